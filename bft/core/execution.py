"""Committed batches are executed in sequence order, each once (OSDI'99 §4.2).

Ordering, catch-up and replay all execute through `Execution`.  `Executor` defines the effect of a batch.
"""

from bft.core.executed_batches import ExecutedBatches
from bft.core.held_batches import CommittedBatch
from bft.core.ports import BatchOutcomes, Executor
from bft.invariants import invariant
from bft.protocol.messages import Batch, Seq
from bft.protocol.parameters import Parameters
from bft.scheduling.disk_guard import TRANSIENT_BYTES


class Execution:
    """Keeps the executor and the archive of executed batches in step."""

    def __init__(self, parameters: Parameters, executor: Executor) -> None:
        self._interval = parameters.checkpoint_interval
        self.executor = executor
        self.archive = ExecutedBatches(parameters)

    @property
    def last_executed(self) -> Seq:
        return self.executor.last_executed

    @property
    def is_over(self) -> bool:
        """Whether the last batch of the epoch is executed: no later batch may be executed."""
        end = self.executor.epoch_end
        return end is not None and self.last_executed >= end

    @property
    def can_continue(self) -> bool:
        """Whether the next batch may be executed here, once it has committed."""
        return self.executor.may_execute and not self.is_over

    def wants_batch(self, seq: Seq) -> bool:
        """Whether an empty batch at ``seq`` brings the end of the epoch nearer."""
        end = self.executor.epoch_end
        return end is not None and seq <= end

    def frees_space(self, seq: Seq) -> bool:
        """Whether an empty batch at ``seq`` brings a checkpoint nearer that frees much disk space.

        That follows from the executed batches, so a backup accepts such a batch whatever it knows of the disks.
        """
        return seq <= self._next_checkpoint and self.executor.transient_bytes >= TRANSIENT_BYTES

    def completes_journal(self, seq: Seq, clock_ns: int) -> bool:
        """Whether an empty batch at ``seq``, with this reading, brings a checkpoint nearer that the journal waits for.

        Replicas sign the journal only at a stable checkpoint, which an idle cluster would never reach.
        """
        due_ns = self.executor.journal_due_ns
        return due_ns is not None and due_ns <= clock_ns and seq <= self._next_checkpoint

    @property
    def _next_checkpoint(self) -> Seq:
        return (self.last_executed // self._interval + 1) * self._interval

    def execute(self, committed: CommittedBatch, *, with_disk_costs: bool = False) -> tuple[Batch, BatchOutcomes]:
        """Execute the next batch; only ``last_executed + 1`` may come."""
        seq = committed.batch.seq
        invariant(seq == self.last_executed + 1, f"executing {seq} after {self.last_executed}")
        invariant(not self.is_over, f"executing {seq} after the end of the epoch")
        invariant(self.executor.may_execute, f"executing {seq} with a release that is not approved")
        self.archive.add(committed)
        batch = committed.batch.load()
        return batch, self.executor.execute(batch, with_disk_costs=with_disk_costs)

    def adopt(self, seq: Seq) -> None:
        """The state is now the state of checkpoint ``seq``: continue from there."""
        invariant(seq >= self.last_executed, f"state transfer back from {self.last_executed} to {seq}")
        self.replace(seq)

    def replace(self, seq: Seq) -> None:
        """As ``adopt``, in place of a wrong state; the archive keeps the later batches, to be executed again.

        It has none if it has dropped the next batch, which happens once a later checkpoint is stable.
        """
        self.archive.restart_at(seq + 1)
        self.executor.adopt(seq)
