"""Verifies each accusation in a replica's status before the accused replica is reported as faulty."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from bft.common.config.status import Accusation
from bft.errors import VerificationFailed

if TYPE_CHECKING:
    from bft.common.config import ClusterConfig
    from bft.protocol.messages import Evidence


def verify_accusations(shown: Sequence[Accusation], config: "ClusterConfig") -> "tuple[tuple[Evidence, ...], str]":
    """Return the valid proofs, and the reason why the first invalid one failed verification ("" if all are valid).

    `shown` is the `evidence` field of a replica's status.  An invalid accusation says something about the accuser, but
    nothing about the accused.
    """
    from bft.common.proofs.evidence import open_evidence

    proofs = []
    trouble = ""
    for accusation in shown:
        try:
            proofs.append(open_evidence(bytes.fromhex(accusation.frame), config))
        except (VerificationFailed, ValueError) as error:
            trouble = trouble or str(error)
    return tuple(proofs), trouble
