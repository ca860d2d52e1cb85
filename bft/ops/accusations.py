"""Verifies each accusation in a replica's status before the accused replica is reported as faulty."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from bft.errors import InvalidMessage, VerificationFailed

if TYPE_CHECKING:
    from bft.config import ClusterConfig
    from bft.protocol.messages import Evidence


def open_evidence(body: bytes, config: "ClusterConfig") -> "Evidence":
    """The evidence in a frame's body, if the evidence proves the accused faulty. Raises VerificationFailed."""
    from bft.codec import Limits, MessageType
    from bft.codec.auth import Authenticator
    from bft.core.evidence import proves
    from bft.core.quorum import Quorums

    authenticator = Authenticator(config.domain, config.replica_keys, Limits.of(config.parameters))
    try:
        proof: Any = authenticator.open_peer(0, MessageType.EVIDENCE, body)
    except InvalidMessage as error:
        raise VerificationFailed(str(error)) from error
    # The authenticator refuses such evidence too.  The check is repeated, because a verdict depends on the result.
    if not proves(proof, Quorums.of(config.parameters.n), config.parameters):
        raise VerificationFailed("the two statements do not contradict each other")
    opened: Evidence = proof
    return opened


def verify_accusations(shown: Sequence[dict[str, Any]], config: "ClusterConfig") -> "tuple[tuple[Evidence, ...], str]":
    """The valid proofs, and the reason why the first invalid proof fails; "" if all are valid.

    `shown` is the `evidence` of a replica's status.  An invalid accusation says something about the accuser, and
    nothing about the accused.
    """
    proofs, trouble = [], ""
    for accusation in shown:
        try:
            proofs.append(open_evidence(bytes.fromhex(accusation["frame"]), config))
        except (VerificationFailed, ValueError) as error:
            trouble = trouble or str(error)
    return tuple(proofs), trouble
