"""Executed batches and their COMMITs, kept for lagging replicas, view changes and the replacement of a wrong state."""

from collections import OrderedDict
from collections.abc import Iterator

from bft.consensus.held_batches import CommittedBatch, HeldBatch
from bft.protocol.messages import CertifiedBatch, Seq
from bft.protocol.parameters import Parameters


class ExecutedBatches:
    """A run of consecutive committed batches.

    After a fetch or the replacement of a wrong state, the last few may still be waiting to be executed.
    """

    def __init__(self, parameters: Parameters) -> None:
        self._parameters = parameters
        self._batches: OrderedDict[Seq, CommittedBatch] = OrderedDict()  # ascending
        self._bytes = 0  # the total size of the payloads

    def __len__(self) -> int:
        return len(self._batches)

    def __iter__(self) -> Iterator[HeldBatch]:
        return (committed.batch for committed in self._batches.values())

    def get(self, seq: Seq) -> CommittedBatch | None:
        return self._batches.get(seq)

    @property
    def oldest(self) -> Seq | None:
        """The lowest sequence number that can be served to a peer, or None if no batches are kept."""
        return next(iter(self._batches), None)

    def after(self, after: Seq, bytes_max: int) -> tuple[CertifiedBatch, ...]:
        """Return the consecutive certified batches that follow ``after``, up to ``bytes_max`` in total.

        The first batch is returned even if it exceeds the limit.
        """
        found: list[CertifiedBatch] = []
        size = 0
        seq = after + 1
        while (committed := self._batches.get(seq)) is not None:
            size += committed.batch.size
            if found and (size > bytes_max or len(found) >= self._parameters.window):
                break
            found.append(committed.load())
            seq += 1
        return tuple(found)

    def add(self, committed: CommittedBatch) -> None:
        """Append a committed batch.  If it does not follow the last one, the earlier batches are dropped."""
        seq = committed.batch.seq
        if seq in self._batches:
            return
        if seq - 1 not in self._batches:
            self.restart_at(seq)
        self._batches[seq] = committed
        self._bytes += committed.batch.size

    def trim(self, stable: Seq, *, settled: Seq) -> None:
        """Drop old batches to stay within the limits, but keep every batch above the stable checkpoint.

        A lagging replica can transfer the checkpoint's state instead of older batches, but there is no substitute for
        the later ones.  Every peer claims to have executed up to ``settled``, so only a few batches up to that point
        are kept.  The WAL drops the batches up to the checkpoint, so those are kept only while they are in memory.
        """
        limits = self._parameters
        lost = max([batch.seq for batch in self if batch.seq <= stable and not batch.is_in_memory], default=0)
        while (seq := self.oldest) is not None and seq <= stable:
            is_spare = seq <= settled and self._bytes > limits.archive_settled_bytes_max
            if not (seq <= lost or is_spare or len(self._batches) > limits.archive_batches_max):
                break
            self._bytes -= self._batches.pop(seq).batch.size

    def restart_at(self, seq: Seq) -> None:
        """Keep only the batches that follow without a gap when execution resumes at ``seq`` on another state."""
        later = self._batches.items() if seq in self._batches else ()
        self._batches = OrderedDict([(kept, committed) for kept, committed in later if kept >= seq])
        self._bytes = sum([batch.size for batch in self])
