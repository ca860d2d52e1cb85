"""The replicas that the agreed history proves faulty, in the replicated state.

Every change happens while a batch executes, so it is the same at every correct replica, under the state's Merkle root.
"""

from __future__ import annotations

from collections.abc import Iterator

from bft.core.ports import Application
from bft.messagepack import pack_strict, unpack
from bft.protocol.messages import Authenticated, Evidence, ReplicaId, Seq

_PREFIX = b"evidence/"


class Convictions:
    """The sequence number at which the first proof against each replica was executed; later ones are no-ops."""

    def __init__(self) -> None:
        self._at: dict[ReplicaId, Seq] = {}  # at most one a replica

    def __contains__(self, replica: ReplicaId) -> bool:
        return replica in self._at

    def __iter__(self) -> Iterator[tuple[ReplicaId, Seq]]:
        return iter(sorted(self._at.items()))

    def precede(self, seq: Seq, replica: ReplicaId) -> bool:
        """Whether a batch before ``seq`` convicted this replica, so that a further proof changes nothing."""
        return self._at.get(replica, seq) < seq

    def record(self, evidence: Evidence, *, seq: Seq, application: Application) -> bool:
        """Execute one piece of evidence; True for the first against a replica."""
        if evidence.accused in self._at:
            return False
        self._at[evidence.accused] = seq
        record = pack_strict([seq, *_signed(evidence.first), *_signed(evidence.second)])
        application.put_system(_key(evidence.accused), record)
        return True

    def forget(self, replica: ReplicaId, application: Application) -> None:
        """Another replica has this number now, or none."""
        if self._at.pop(replica, None) is not None:
            application.put_system(_key(replica), None)

    def load(self, application: Application) -> None:
        """Take them over from the replicated state.

        A quorum certified it, so this is as good as the proofs, which STATUS brings (``EvidenceBook``).
        """
        records = application.range_system(_PREFIX)
        self._at = {int.from_bytes(key[len(_PREFIX) :], "big"): _seq_of(record) for key, record in records}


def _key(replica: ReplicaId) -> bytes:
    return _PREFIX + replica.to_bytes(8, "big")


def _signed(statement: Authenticated[object]) -> tuple[str, bytes, bytes]:
    return type(statement.message).__name__, statement.payload, statement.signature


def _seq_of(record: bytes) -> Seq:
    seq: Seq = unpack(record)[0]
    return seq
