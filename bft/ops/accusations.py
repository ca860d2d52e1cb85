"""Accusations that a replica shows: each is verified before anybody reads that a replica is faulty."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from bft.errors import InvalidMessage, VerificationFailed

if TYPE_CHECKING:
    from bft.config import ClusterConfig
    from bft.protocol.messages import Evidence


def open_evidence(body: bytes, config: "ClusterConfig") -> "Evidence":
    """The evidence in a frame's body, if it proves the accused faulty.  Raises VerificationFailed."""
    from bft.codec import Limits, MessageType
    from bft.codec.auth import Authenticator
    from bft.core.evidence import proves
    from bft.core.quorum import Quorums

    authenticator = Authenticator(config.domain, config.replica_keys, Limits.of(config.parameters))
    try:
        proof: Any = authenticator.open_peer(0, MessageType.EVIDENCE, body)
    except InvalidMessage as error:
        raise VerificationFailed(str(error)) from error
    # The authenticator refuses such evidence too.  It is checked again, because a verdict depends on it.
    if not proves(proof, Quorums.of(config.parameters.n), config.parameters):
        raise VerificationFailed("the two statements do not contradict each other")
    opened: Evidence = proof
    return opened


def sort_out(shown: Sequence[dict[str, Any]], config: "ClusterConfig") -> "tuple[tuple[Evidence, ...], str]":
    """The proofs that hold, and what is wrong with the first of the others; "" if all hold.

    `shown` is the `evidence` of a replica's status.  An accusation that does not hold says something about the replica
    that shows it, and nothing about the accused.
    """
    proofs, trouble = [], ""
    for accusation in shown:
        try:
            proofs.append(open_evidence(bytes.fromhex(accusation["frame"]), config))
        except (VerificationFailed, ValueError) as error:
            trouble = trouble or str(error)
    return tuple(proofs), trouble
