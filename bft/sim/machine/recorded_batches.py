"""An implementation of the core's `WrittenBatches` for a WAL that is a list of records."""

from collections.abc import Callable, Iterable

from bft.consensus.effects import Record, batch_in
from bft.protocol.invariants import InvariantViolated
from bft.protocol.messages import Batch, Digest, Seq


class RecordedBatches:
    """Looks up batches directly in the WAL records, so a core that relies on a lost or truncated record fails."""

    def __init__(self, records: Callable[[], Iterable[Record]]) -> None:
        self._records = records

    def holds(self, seq: Seq, digest: Digest) -> bool:
        return self._find(seq, digest) is not None

    def read(self, seq: Seq, digest: Digest) -> Batch:
        batch = self._find(seq, digest)
        if batch is None:
            raise InvariantViolated(f"the WAL does not contain batch {seq}")
        return batch

    def _find(self, seq: Seq, digest: Digest) -> Batch | None:
        found = filter(None, map(batch_in, self._records()))
        return next((batch for at, batch in found if at == seq and batch.digest == digest), None)
