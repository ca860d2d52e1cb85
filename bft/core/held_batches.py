"""The batches that a replica holds: in memory as far as ``batch_memory_bytes_max`` allows, otherwise in the WAL alone.

A replica has to produce every batch above the stable checkpoint that it prepared or executed, and faulty primaries can
give it several large batches for each sequence number.  All of them are in the WAL.  So the message log and the archive
keep only the parts of a batch that the protocol looks at, and read the requests back for an execution or for a peer.
No message and no result depends on where a batch is.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable

from msgspec import Struct

from bft.core.ports import WrittenBatches
from bft.protocol import footprint
from bft.protocol.messages import Authenticated, Batch, CertifiedBatch, Commit, Digest, RequestId, Seq
from bft.protocol.parameters import Parameters

REQUEST_ID = struct.Struct(">32sQQ")


class HeldBatch:
    """A batch at a sequence number.  Its record is among the effects of this or an earlier step."""

    __slots__ = ("_batch", "_ids", "_wal", "accused", "clock_ns", "digest", "footprint", "requests", "seq", "size")

    def __init__(self, seq: Seq, batch: Batch, wal: WrittenBatches) -> None:
        self.seq = seq
        self.digest = batch.digest
        self.size = batch.size
        self.clock_ns = batch.clock_ns
        self.requests = len(batch.requests)
        self.accused = [evidence.accused for evidence in batch.evidence]
        self.footprint = footprint.of_batch(batch)
        self._batch: Batch | None = batch
        self._ids: bytes | None = None  # of the requests of an evicted batch
        self._wal = wal

    @property
    def is_in_memory(self) -> bool:
        return self._batch is not None

    def load(self) -> Batch:
        """The batch.  An evicted batch is read each time, and only if it lies above the stable checkpoint."""
        return self._batch or self._wal.read(self.seq, self.digest)

    def request_ids(self) -> Iterable[RequestId]:
        """The ids of the batch's requests."""
        if self._ids is not None:
            return REQUEST_ID.iter_unpack(self._ids)
        return [request.message.id for request in self.load().requests]

    def evict(self, *, is_executed: bool) -> None:
        """Give up the batch's memory.  Timers often look for their requests in the batches that are not executed."""
        if not is_executed:
            self._ids = b"".join([REQUEST_ID.pack(*request_id) for request_id in self.request_ids()])
        self._batch = None


class CommittedBatch(Struct, frozen=True):  # the collector has to see it: a held batch refers to the WAL
    """A `CertifiedBatch` as the replica holds it."""

    batch: HeldBatch
    commits: tuple[Authenticated[Commit], ...]

    def load(self) -> CertifiedBatch:
        return CertifiedBatch(self.batch.load(), self.commits)


class HeldBatches:
    """Counts the memory of new batches.  The parts drop batches without telling, so `evict` counts again."""

    def __init__(self, parameters: Parameters, wal: WrittenBatches) -> None:
        self._bytes_max = parameters.batch_memory_bytes_max
        self._wal = wal
        self._room_bytes = self._bytes_max  # until the next eviction

    def hold(self, seq: Seq, batch: Batch) -> HeldBatch:
        held = HeldBatch(seq, batch, self._wal)
        self._room_bytes -= held.footprint
        return held

    def read(self, seq: Seq, digest: Digest) -> HeldBatch | None:
        """Hold a batch of the WAL again."""
        return self.hold(seq, self._wal.read(seq, digest)) if self._wal.holds(seq, digest) else None

    @property
    def is_full(self) -> bool:
        """Whether `evict` is due."""
        return self._room_bytes < 0

    def evict(self, held: Iterable[HeldBatch], *, last_executed: Seq, stable: Seq) -> None:
        """Make an eighth of the memory free: the oldest executed batches go, then those that are executed last.

        ``held`` are all batches of the replica.  A batch up to ``stable`` is lost by this.
        """
        resident = [batch for batch in dict.fromkeys(held) if batch.is_in_memory]
        resident.sort(key=lambda batch: (0, batch.seq) if batch.seq <= last_executed else (1, -batch.seq))
        room_bytes = self._bytes_max - sum([batch.footprint for batch in resident])
        for batch in resident:
            if room_bytes >= self._bytes_max // 8:
                break
            if batch.seq <= stable or self._wal.holds(batch.seq, batch.digest):
                room_bytes += batch.footprint
                batch.evict(is_executed=batch.seq <= last_executed)
        self._room_bytes = max(room_bytes, self._bytes_max // 8)  # without a WAL, not at each step in vain


class Unwritten:
    """The `WrittenBatches` of a replica without a WAL: every batch above the stable checkpoint stays in memory."""

    def holds(self, seq: Seq, digest: Digest) -> bool:
        return False

    def read(self, seq: Seq, digest: Digest) -> Batch:
        raise KeyError(seq)
