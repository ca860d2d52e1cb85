"""The part of the replicated state that lists the replicas that the agreed history proves faulty.

Convictions only change while a batch executes, so they are the same on all correct replicas, under the Merkle root.
"""

from collections.abc import Iterator, Mapping, Sequence

from bft.protocol.messagepack import pack_strict, unpack
from bft.protocol.messages import Authenticated, Evidence, ReplicaId, Seq
from bft.state.store import SystemRecords
from bft.state.system_records import SystemRecord


class Convictions(Mapping[ReplicaId, Seq]):
    """Maps each convicted replica to the sequence number of the first proof against it.  Later proofs are no-ops."""

    def __init__(self) -> None:
        self._at: dict[ReplicaId, Seq] = {}  # at most one per replica

    def __getitem__(self, replica: ReplicaId) -> Seq:
        return self._at[replica]

    def __iter__(self) -> Iterator[ReplicaId]:
        return iter(sorted(self._at))

    def __len__(self) -> int:
        return len(self._at)

    def record(self, evidence: Evidence, *, seq: Seq, records: SystemRecords) -> bool:
        """Execute one piece of evidence.  Return True if it is the first against that replica."""
        if evidence.accused in self._at:
            return False
        self._at[evidence.accused] = seq
        record = pack_strict([seq, *_signed(evidence.first), *_signed(evidence.second)])
        records.put(SystemRecord.CONVICTION, record, evidence.accused.to_bytes(8))
        return True

    def renumber(self, previous: Sequence[ReplicaId | None], records: SystemRecords) -> None:
        """Carry the convictions into a new epoch (see `Beginning.previous`), dropping those of replicas that left."""
        before = {
            replica: (seq, records.get(SystemRecord.CONVICTION, replica.to_bytes(8))) for replica, seq in self.items()
        }
        for replica in before:
            records.put(SystemRecord.CONVICTION, None, replica.to_bytes(8))
        self._at = {}
        for replica, earlier in enumerate(previous):
            if earlier is not None and earlier in before:
                self._at[replica], record = before[earlier]
                records.put(SystemRecord.CONVICTION, record, replica.to_bytes(8))

    def load(self, records: SystemRecords) -> None:
        """Load the convictions from the replicated state.

        A quorum certified the state, so its records are as trustworthy as the proofs themselves, which arrive with
        STATUS (see ``EvidenceBook``).
        """
        found = records.items(SystemRecord.CONVICTION)
        self._at = {int.from_bytes(replica): unpack(record)[0] for replica, record in found}


def _signed(statement: Authenticated[object]) -> tuple[str, bytes, bytes]:
    return type(statement.message).__name__, statement.payload, statement.signature
