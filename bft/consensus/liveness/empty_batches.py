"""Decides when a batch without requests is wanted, both for the primary that proposes it and for the backups.

Some things happen only when a batch is executed, so an idle cluster has to order empty batches for them:

- The epoch has to reach its last sequence number.
- A primary that is about to transfer leadership needs a checkpoint.
- A disk is running out of space, and the next checkpoint would free some.
- The journal needs a checkpoint, so that its latest entries are signed.
- An amnesiac needs a checkpoint before it may sign again.
- A client has asked for a checkpoint, for example for a receipt or a backup.
- The service has work that is due, such as the end of a lease.

All but the last lead to a checkpoint, and are called *padding*.  Many such batches may be in flight at once.

The primary's list is `EmptyBatches.primary_needs_one`, and a backup's is `EmptyBatches.backup_expects`.  A backup
cannot see every reason that the primary has, for example a leadership transfer, so it also accepts a limited number of
empty batches that it does not expect (see `AmnesiacHelper.tolerates_batch`).
"""

from bft.consensus.clock import AgreedClock
from bft.consensus.context import CurrentView, ReplicaContext
from bft.consensus.execution import Execution
from bft.consensus.liveness.leadership_transfer import LeadershipTransfer
from bft.consensus.ordering import Ordering
from bft.consensus.ports import BatchOutcomes
from bft.consensus.recovery.amnesia import AmnesiaGuard
from bft.consensus.recovery.rejoin_help import AmnesiacHelper
from bft.consensus.scheduling.disk_guard import DiskGuard
from bft.protocol.messages import Batch, DiskRoom, Request, Seq
from bft.protocol.ration import Ration

LEFT_TO_CLIENT = 2  # the last batches before its checkpoint, so that its own requests do not go beyond that


class EmptyBatches:
    """Collects the reasons for an empty batch from the other parts of the replica.  It produces no effects."""

    def __init__(
        self,
        context: ReplicaContext,
        current: CurrentView,
        *,
        ordering: Ordering,
        execution: Execution,
        clock: AgreedClock,
        disk: DiskGuard,
        amnesia: AmnesiaGuard,
        amnesiac_helper: AmnesiacHelper,
        leadership_transfer: LeadershipTransfer,
    ) -> None:
        self._context = context
        self._current = current
        self._ordering = ordering
        self._execution = execution
        self._clock = clock
        self._disk = disk
        self._amnesia = amnesia
        self._amnesiac_helper = amnesiac_helper
        self._leadership_transfer = leadership_transfer
        self._is_idle = False  # whether a whole status interval without a batch has passed since the last request
        self._asked_until: Seq = 0  # the end of the padding that a client has asked for
        self._granted_until: Seq = 0  # and of the padding that the ration covers
        thresholds = context.parameters.thresholds
        self._ration = Ration(saved_ns=(thresholds.padding_grants_max - 1) * thresholds.padding_interval_ns)

    # --- the two lists

    def primary_needs_one(self) -> bool:
        """Return whether the primary should propose its next batch even if it is empty."""
        seq = self._ordering.next_seq
        return self._primary_pads(seq) or (seq == self._execution.last_executed + 1 and self._clock.due_in_ns() == 0)

    def _primary_pads(self, seq: Seq) -> bool:
        return (
            seq <= self._granted_until
            or self._is_awaited(seq)
            or self._leadership_transfer.wants_batch(seq)
            or self._helps_disk(seq)
            or (self._is_idle and self._execution.completes_journal(seq, self._clock.read_ns()))
        )

    def backup_expects(self, seq: Seq, batch: Batch) -> bool:
        """Return whether a backup knows of a reason for the empty batch that the primary has proposed at ``seq``."""
        return (
            seq <= self._asked_until
            or self._is_awaited(seq)
            or self._execution.frees_space(seq)
            or self._execution.completes_journal(seq, batch.clock_ns)
            or seq <= self._amnesia.until
            or self._clock.is_due(batch, self._ordering.log)
        )

    def _is_awaited(self, seq: Seq) -> bool:
        """Return whether an amnesiac or the end of the epoch needs a batch at ``seq``."""
        return self._amnesiac_helper.wants_batch(seq) or self._execution.wants_batch(seq)

    def _helps_disk(self, seq: Seq) -> bool:
        """Return whether an empty batch at ``seq`` helps a disk that is short of space.

        The claim of a single replica is considered only while the cluster is idle.
        """
        is_wanted = self._disk.is_tight or (self._is_idle and self._disk.least is not DiskRoom.AMPLE)
        return is_wanted and self._execution.frees_space(seq)

    # --- beyond the pipeline

    def may_be_ahead(self, seq: Seq) -> bool:
        """Return whether an empty batch at ``seq`` may be in flight although it is beyond the pipeline.

        The pipeline bounds the work that a request can find ahead of it.  Even an empty batch runs the work that is
        due, and a request may make work due, so this requires that there is neither.
        """
        executed = self._execution.last_executed
        if seq > executed + self._context.parameters.thresholds.padding_depth:
            return False
        if not self._execution.executor.pads_ahead or self._clock.may_have_due_work:
            return False
        slots = map(self._ordering.log.get, range(executed + 1, seq))
        return all(slot is not None and slot.batch is not None and slot.batch.is_empty for slot in slots)

    def primary_pads_ahead(self) -> bool:
        seq = self._ordering.next_seq
        return self._primary_pads(seq) and self.may_be_ahead(seq)

    # --- clients that ask for a checkpoint

    def on_accepted(self, seq: Seq, batch: Batch) -> None:
        """Note the requests for a checkpoint in a batch that this replica proposes or accepts.

        The primary grants them within a ration that all tenants share.  Every replica keeps that ration, because a
        tenant could otherwise refill it with a view change.  A backup expects the padding in any case, because a faulty
        primary could just as well repeat the request in every batch.
        """
        asking = [each.message for each in batch.requests if each.message.wants_checkpoint]
        if not asking:
            return
        until = seq + -seq % self._context.parameters.checkpoint_interval - LEFT_TO_CLIENT
        self._asked_until = max(self._asked_until, until)
        if until > max(seq, self._granted_until) and self._grant(asking):
            self._granted_until = until

    def _grant(self, asking: list[Request]) -> bool:
        """Spend a grant on the requests, and return whether that was possible."""
        executor = self._execution.executor
        if self._ration.wait_ns(self._context.now_ns):
            return False
        if not (executor.pads_ahead and any(map(executor.is_entitled, asking))):
            return False
        self._ration.spend(self._context.parameters.thresholds.padding_interval_ns, self._context.now_ns)
        return True

    # --- idleness

    def on_executed(self, executed: BatchOutcomes) -> None:
        """Note that the cluster is no longer idle if the batch executed any request."""
        if executed.requests:
            self._is_idle = False

    def on_stalled(self) -> None:
        """Note that the cluster is idle, because no batch was executed during a whole status interval."""
        self._is_idle = True

    # --- the primary's timers

    def next_due_ns(self) -> int | None:
        """Return the monotonic time at which the service's next work will be due.

        The result is None if the work is already due or there is none, and also unless this replica is the primary and
        has no batch in flight.
        """
        ordering = self._ordering
        if not (self._current.active and ordering.is_primary) or ordering.next_seq != self._execution.last_executed + 1:
            return None
        due_in_ns = self._clock.due_in_ns()
        return self._context.now_ns + due_in_ns if due_in_ns else None

    def primary_awaits_votes(self) -> bool:
        """Return whether this replica is the primary, hears a quorum, and is waiting for an empty batch to commit."""
        slot = self._ordering.log.get(self._execution.last_executed + 1)
        if slot is None or slot.batch is None or slot.batch.requests or slot.certified is not None:
            return False
        return self._ordering.is_primary and not self._context.recovering and self._clock.hears_quorum()
