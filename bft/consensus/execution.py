"""Executes committed batches in sequence order, each exactly once (OSDI'99 §4.2).

Ordering, catch-up and replay all execute batches through `Execution`.  The effect of a batch is defined by `Executor`.
"""

from bft.consensus.executed_batches import ExecutedBatches
from bft.consensus.held_batches import CommittedBatch
from bft.consensus.ports import BatchOutcomes, Executor
from bft.consensus.scheduling.disk_guard import TRANSIENT_BYTES
from bft.protocol.invariants import invariant
from bft.protocol.messages import Batch, Seq
from bft.protocol.parameters import Parameters


class Execution:
    """Keeps the executor and the store of executed batches consistent with each other."""

    def __init__(self, parameters: Parameters, executor: Executor) -> None:
        self._interval = parameters.checkpoint_interval
        self.executor = executor
        self.executed_batches = ExecutedBatches(parameters)

    @property
    def last_executed(self) -> Seq:
        return self.executor.last_executed

    @property
    def is_over(self) -> bool:
        """Whether the last batch of the epoch has been executed, after which no further batch may be."""
        end = self.executor.epoch_end
        return end is not None and self.last_executed >= end

    @property
    def can_continue(self) -> bool:
        """Whether the next batch may be executed here, once it has committed."""
        return self.executor.may_execute and not self.is_over

    def wants_batch(self, seq: Seq) -> bool:
        """Return whether an empty batch at ``seq`` brings the end of the epoch closer."""
        end = self.executor.epoch_end
        return end is not None and seq <= end

    def frees_space(self, seq: Seq) -> bool:
        """Return whether an empty batch at ``seq`` leads towards a checkpoint that frees a lot of disk space.

        The answer depends only on the executed batches, so a backup accepts such a batch regardless of what it knows
        about the disks.
        """
        return seq <= self._next_checkpoint and self.executor.transient_bytes >= TRANSIENT_BYTES

    def completes_journal(self, seq: Seq, clock_ns: int) -> bool:
        """Return whether an empty batch at ``seq`` leads towards a checkpoint that the journal needs by ``clock_ns``.

        Replicas sign the journal only at a stable checkpoint, which an idle cluster would otherwise never reach.
        """
        due_ns = self.executor.journal_due_ns
        return due_ns is not None and due_ns <= clock_ns and seq <= self._next_checkpoint

    @property
    def _next_checkpoint(self) -> Seq:
        return (self.last_executed // self._interval + 1) * self._interval

    def execute(self, committed: CommittedBatch, *, with_disk_costs: bool = False) -> tuple[Batch, BatchOutcomes]:
        """Execute the next batch, whose sequence number must be ``last_executed + 1``."""
        seq = committed.batch.seq
        invariant(seq == self.last_executed + 1, "cannot execute a batch out of order")
        invariant(not self.is_over, "cannot execute a batch after the end of the epoch")
        invariant(self.executor.may_execute, "cannot execute a batch without the release in force")
        self.executed_batches.add(committed)
        batch = committed.batch.load()
        return batch, self.executor.execute(batch, with_disk_costs=with_disk_costs)

    def adopt(self, seq: Seq) -> None:
        """Continue execution from the state of checkpoint ``seq``, which must not be behind the current state."""
        invariant(seq >= self.last_executed, f"cannot adopt checkpoint {seq} after executing {self.last_executed}")
        self.replace(seq)

    def replace(self, seq: Seq) -> None:
        """Continue execution from checkpoint ``seq``, whose state has replaced a wrong local state.

        The later batches are kept so that they can be executed again.  None are kept if the next batch has already been
        dropped, which happens once a later checkpoint is stable.
        """
        self.executed_batches.restart_at(seq + 1)
        self.executor.adopt(seq)
