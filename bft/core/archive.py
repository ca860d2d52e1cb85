"""The executed batches with their COMMITs, kept for lagging replicas and for view changes."""

from collections import OrderedDict

from bft.protocol.messages import Batch, CertifiedBatch, Digest, Seq
from bft.protocol.parameters import Parameters


class BatchArchive:
    """Consecutive certified batches, up to the last executed batch."""

    def __init__(self, parameters: Parameters) -> None:
        self._parameters = parameters
        self._batches: OrderedDict[Seq, CertifiedBatch] = OrderedDict()  # ascending
        self._seq_of: dict[Digest, Seq] = {}  # where each batch was executed last
        self._bytes = 0

    def get(self, seq: Seq) -> CertifiedBatch | None:
        return self._batches.get(seq)

    def body(self, digest: Digest) -> Batch | None:
        """The executed batch with the given digest."""
        seq = self._seq_of.get(digest)
        return None if seq is None else self._batches[seq].batch

    @property
    def oldest(self) -> Seq | None:
        """The lowest sequence number that can be served; None while the archive is empty."""
        return next(iter(self._batches), None)

    def after(self, after: Seq, bytes_max: int) -> tuple[CertifiedBatch, ...]:
        """Consecutive certified batches after ``after``, up to a size; the first batch may exceed the size."""
        found: list[CertifiedBatch] = []
        size = 0
        seq = after + 1
        while (certified := self._batches.get(seq)) is not None:
            size += certified.batch.size
            if found and (size > bytes_max or len(found) >= self._parameters.window):
                break
            found.append(certified)
            seq += 1
        return tuple(found)

    def add(self, certified: CertifiedBatch) -> None:
        """Keep the batch that was executed just now."""
        self._batches[certified.seq] = certified
        self._seq_of[certified.batch.digest] = certified.seq
        self._bytes += certified.batch.size

    def trim(self, stable: Seq, *, settled: Seq) -> None:
        """Keep the archive within its limits, but keep every batch above the stable checkpoint.

        A lagging replica can transfer the state of the checkpoint instead of older batches, but nothing replaces the
        later batches.  ``settled``: every peer claims to have executed up to here, so few batches up to here are kept.
        """
        limits = self._parameters
        while self._batches:
            seq, oldest = next(iter(self._batches.items()))
            bytes_max = limits.archive_settled_bytes_max if seq <= settled else limits.archive_bytes_max
            is_full = len(self._batches) > limits.archive_batches_max or self._bytes > bytes_max
            if seq > stable or not is_full:
                break
            del self._batches[seq]
            if self._seq_of[oldest.batch.digest] == seq:
                del self._seq_of[oldest.batch.digest]
            self._bytes -= oldest.batch.size

    def since(self, seq: Seq) -> list[CertifiedBatch]:
        """All batches after ``seq``; none if the batch right after ``seq`` was dropped."""
        found: list[CertifiedBatch] = []
        while (certified := self._batches.get(seq + len(found) + 1)) is not None:
            found.append(certified)
        return found

    def clear(self) -> None:
        """Forget all batches, because execution continues from another state."""
        self._batches.clear()
        self._seq_of.clear()
        self._bytes = 0
