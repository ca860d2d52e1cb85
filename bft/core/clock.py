"""The agreed clock, by which leases end: it advances only as fast as time passes at correct replicas.

The primary puts a reading of the agreed clock into each batch.  When a batch is executed, a backup notes the offset
between that reading and its own monotonic clock.  It refuses a later reading that claims more elapsed time than it has
measured.  A quorum of votes holds f + 1 correct replicas, so no faulty primary can end a lease early.  Wall clocks and
their steps do not matter.

Example: replica 0 is a faulty primary.  Two seconds after the last batch, it proposes a reading that is 9 seconds
later.  Replicas 1 to 3 have measured two seconds, and reject the batch.  Between batches that are in flight together,
no time has passed: a lease in the first batch would otherwise end with the second.

A replica that executes a batch late, because a connection was down, measures too little time.  So every replica reports
its reading in STATUS, and counts as much time as f + 1 replicas do that have executed as far, because at least one of
them is correct.  A restarted replica has measured no time.  Until it has heard all peers, or no peer that counts more
time, it neither reports nor proposes a reading: with a liar's help that reading would become the cluster's, and an idle
hour would be lost.

The clock may run slow: it counts at most ``_COMMIT_NS`` of the time that a batch needs, and stands still at a replica
that is paused or hears no quorum.  Leases then last longer, just when renewals take longer.  Faulty replicas cannot
stop the clock, because the correct replicas alone are a quorum.  Backups do not follow a primary that holds the clock
back for long.

The error: a backup that executed reading r counts at most r + ``_COMMIT_NS`` plus the time since, and votes for at most
``_AHEAD_NS`` more.  The sum is `CLOCK_ERROR_NS`, by which every lease ends late.  On slow connections a correct primary
may be further ahead of a backup.  The backup then votes once the time has passed, which adds nothing to the error.
"""

from __future__ import annotations

from collections.abc import Iterable

from bft.core.context import ReplicaContext
from bft.core.execution import Execution
from bft.core.held_batches import HeldBatch
from bft.core.message_log import MessageLog
from bft.protocol.messages import NULL_DIGEST, Batch, ReplicaId, Seq, Status
from bft.protocol.parameters import MS
from bft.rules.limits import CLOCK_ERROR_NS

_COMMIT_NS = 500 * MS  # a batch that takes longer from proposal to execution makes the clock run slow
_AHEAD_NS = CLOCK_ERROR_NS - _COMMIT_NS  # a backup votes at once for a reading so far ahead of the backup's own
_EMPTY_BATCH_GAP_NS = 25 * MS  # between the readings of any batch and of an empty batch for work that is due


class AgreedClock:
    """A replica's estimate of the agreed clock; the offset is the agreed clock less the local monotonic clock."""

    def __init__(self, context: ReplicaContext, execution: Execution) -> None:
        self._context = context
        self._execution = execution
        self._lag_max_ns = context.parameters.thresholds.clock_lag_max_ns
        self._offset_ns: int | None = None  # None until a batch was executed: the clock begins as a wall clock
        self._claims: dict[ReplicaId, tuple[Seq, int]] = {}  # by peer: the last executed batch, and the offset
        self._view_began: tuple[int, int] | None = None  # when the view began, monotonic, and the offset then
        self._learns_until_ns = 0  # monotonic, after a restart: by then every peer has reported a reading
        self._heard_ns = [0] * context.quorums.n  # monotonic, by replica: the last message; here, the last event
        self._silence_ns = context.parameters.idle_status_interval_ns * 3 // 2  # a peer's next STATUS is overdue
        self._runs_until_ns = 0  # monotonic: then the clock stands still, unless a quorum was heard again
        self._reports_from_ns = 0  # monotonic, after an outage: by then the old messages in the connections are read

    def on_event(self, sender: ReplicaId | None) -> None:
        """Before each event: take back the time in which the replica did not run, or heard no quorum."""
        now_ns = self._context.now_ns
        if now_ns > self._runs_until_ns and (outage_ns := now_ns - self._extend_run()) > 0:
            self._runs_until_ns = now_ns
            self._discount(outage_ns)
        self._heard_ns[self._context.id] = now_ns
        if sender is not None:
            self._heard_ns[sender] = now_ns

    def hears_quorum(self) -> bool:
        """Whether a quorum was heard lately, so that the clock runs."""
        return self._extend_run() > self._context.now_ns

    def _extend_run(self) -> int:
        """Until when the clock runs, by the latest messages of a quorum."""
        heard_ns = sorted(self._heard_ns)[-self._context.quorums.quorum]
        self._runs_until_ns = max(self._runs_until_ns, heard_ns + self._silence_ns)
        return self._runs_until_ns

    def _discount(self, outage_ns: int) -> None:
        """A replica that was paused or cut off alone learns the time from its peers again, as after a restart."""
        if self._offset_ns is None or self._view_began is None:
            return
        now_ns = self._context.now_ns
        self._offset_ns -= outage_ns
        self._view_began = self._view_began[0] + outage_ns, self._view_began[1] - outage_ns
        self._claims = {
            peer: (seq, offset_ns - outage_ns)
            for peer, (seq, offset_ns) in self._claims.items()
            if now_ns < self._heard_ns[peer] + self._silence_ns
        }
        self._reports_from_ns = self._learns_until_ns = now_ns + self._context.parameters.idle_status_interval_ns

    def read_ns(self) -> int:
        """The reading now."""
        return self._context.wall_ns if self._offset_ns is None else self._context.now_ns + self._offset_ns

    @property
    def is_learning(self) -> bool:
        """Whether more time may have passed than the replica counts, because some peer has reported no reading yet."""
        if self._context.now_ns >= self._learns_until_ns or self._offset_ns is None:
            return False
        more_ns = self._offset_ns + _AHEAD_NS
        others = self._context.quorums.n - 1
        return len(self._claims) < others and any(offset_ns > more_ns for _, offset_ns in self._claims.values())

    def report_ns(self) -> int:
        """The reading for a STATUS; 0: not known yet."""
        is_unsure = self._context.recovering or self.is_learning or self._context.now_ns < self._reports_from_ns
        return 0 if is_unsure else self.read_ns()

    def wait_ns(self, batch: Batch, seq: Seq, log: MessageLog) -> int:
        """How long a fresh batch has to wait here at least, until `accepts`; 0: the batch is to be judged now.

        On slow connections a backup executes later than the primary, and so measures less time.  A correct primary's
        batch should not be refused for that reason.  No batch waits for as long as a request's timeout.
        """
        slot = log.get(seq)
        if slot is not None and slot.header is not None:
            return 0
        limits_ns = [other.clock_ns + CLOCK_ERROR_NS for other_seq, other in self._in_flight(log) if other_seq < seq]
        if self._offset_ns is not None:
            limits_ns.append(self.read_ns() + _AHEAD_NS)
        wait_ns = batch.clock_ns - min(limits_ns, default=batch.clock_ns)
        return wait_ns if 0 < wait_ns < self._context.parameters.request_timeout_ns else 0

    def due_in_ns(self, log: MessageLog) -> int | None:
        """As primary with no batch in flight, how long until the service needs an empty batch; None: never."""
        due_ns = self._due_ns
        if due_ns is None or not self.hears_quorum():  # no timer while the clock stands still
            return None
        return max(0, due_ns - self.propose_ns(log))

    def is_due(self, batch: Batch, log: MessageLog) -> bool:
        """Whether the service needs another primary's batch even if the batch is empty.

        The gap holds among batches in flight too, so that a faulty primary cannot fill the window with empty batches.
        """
        due_ns = self._due_ns
        if due_ns is None or batch.clock_ns < due_ns:
            return False
        return all(abs(batch.clock_ns - other.clock_ns) >= _EMPTY_BATCH_GAP_NS for _, other in self._in_flight(log))

    @property
    def _due_ns(self) -> int | None:
        """The first reading that is worth an empty batch; the gap paces a service that always has work."""
        executor = self._execution.executor
        return None if executor.due_ns is None else max(executor.due_ns, executor.time_ns + _EMPTY_BATCH_GAP_NS)

    def propose_ns(self, log: MessageLog) -> int:
        """As primary, a reading for the next batch in ``log`` that a quorum will accept."""
        reading_ns = self.read_ns()
        for _, batch in self._in_flight(log):
            reading_ns = min(reading_ns, batch.clock_ns + _COMMIT_NS)
        offsets_ns = sorted([offset_ns for _, offset_ns in self._claims.values()])
        others = self._context.quorums.n - self._context.quorums.quorum  # a quorum can do without so many, all liars
        if len(offsets_ns) > others:
            reading_ns = min(reading_ns, self._context.now_ns + offsets_ns[others] + _AHEAD_NS)
        return reading_ns

    def accepts(self, batch: Batch, seq: Seq, log: MessageLog) -> bool:
        """Whether as much time has passed here as another primary's fresh batch says."""
        for other_seq, other in self._in_flight(log):
            earlier, later = (other, batch) if other_seq < seq else (batch, other)
            if later.clock_ns - earlier.clock_ns > CLOCK_ERROR_NS:
                return False  # a lease that begins with the earlier batch would end too soon
        ahead_ns = batch.clock_ns - self.read_ns()
        if self._offset_ns is None:
            return abs(ahead_ns) <= self._context.parameters.clock_bound_ns
        if ahead_ns > _AHEAD_NS:
            return False
        return self._held_back_too_far_ns(batch) <= 0

    def is_safe(self, batch: Batch | HeldBatch, seq: Seq) -> bool:
        """Whether an accepted batch ends no lease early, whichever batches take the open sequence numbers before it.

        A prepared batch may be executed behind batches of other views, which the voters never saw.  Such a batch does
        not set the clock back, so a lease in such a batch begins at the executed reading or later.

        Example: after 20 idle seconds, batch 2 of view 0 is lost, and only the faulty replica 1 has batch 3 prepared.
        In view 1 replica 1 orders a lease at 2, with a reading that is 20 s old.  In view 2 replica 1 shows batch 3.
        """
        if self._offset_ns is None:
            return True
        is_next = seq <= self._execution.last_executed + 1
        is_near = batch.clock_ns <= self._execution.executor.time_ns + CLOCK_ERROR_NS
        return (is_next or is_near) and batch.clock_ns <= self.read_ns() + _AHEAD_NS

    def _in_flight(self, log: MessageLog) -> list[tuple[Seq, HeldBatch]]:
        """The batches that are accepted here and not executed: no time has passed since such a batch."""
        return [
            (slot.seq, slot.batch)
            for slot in log.beyond(self._execution.last_executed)
            if slot.batch is not None and slot.batch.digest != NULL_DIGEST
        ]

    def _held_back_too_far_ns(self, batch: Batch) -> int:
        """How far the batch's reading is below the lowest acceptable reading in the view; negative: not below."""
        if self._view_began is None:
            return 0
        began_ns, offset_ns = self._view_began
        held_back_ns = self._context.now_ns + offset_ns - batch.clock_ns
        return held_back_ns - self._lag_max_ns - (self._context.now_ns - began_ns) * 3 // 4

    def enter_view(self) -> None:
        self._view_began = None if self._offset_ns is None else (self._context.now_ns, self._offset_ns)

    def lead(self, reproposed: Iterable[HeldBatch]) -> None:
        """As the new primary, count as little time as the backups will: some backups execute old batches only now.

        Example: replica 1 executed a batch, replicas 2 and 3 did not, and the view changes after two seconds.  Replicas
        2 and 3 count the time from when they execute the batch, and would refuse a reading two seconds later.

        After a long outage the replicas that did execute the batch would refuse a clock that is held back so far.  The
        other replicas soon learn from two STATUS messages how much time has passed.
        """
        executed = sorted([seq for seq, _ in self._claims.values()], reverse=True)
        needed = self._context.quorums.quorum - 1
        if not 0 < needed <= len(executed):  # a single replica needs no backup
            return
        for batch in reproposed:
            is_late = batch.seq > executed[needed - 1] and batch.digest != NULL_DIGEST
            if is_late and self.read_ns() - batch.clock_ns < self._lag_max_ns:
                self._count_from(batch.clock_ns)

    def on_executed(self, batch: Batch) -> None:
        """A batch was executed here; peers may have executed the batch long ago."""
        if batch.digest == NULL_DIGEST:
            return
        self._count_from(batch.clock_ns)
        if self._view_began is None:
            self.enter_view()
        elif (too_far_ns := self._held_back_too_far_ns(batch)) > 0:  # f + 1 correct replicas accepted the batch
            began_ns, offset_ns = self._view_began
            self._view_began = began_ns, offset_ns - too_far_ns

    def on_state(self) -> None:
        """The state came from the WAL, from a snapshot or from peers: nothing tells how much time has passed since."""
        if not self._execution.executor.time_ns:
            return
        if self._offset_ns is None:
            # Earlier readings are lost, and the last reading may be ahead of them by as much as ``accepts`` allows.
            self._offset_ns = self._execution.executor.time_ns - _AHEAD_NS - self._context.now_ns
            self._learns_until_ns = self._context.now_ns + self._context.parameters.idle_status_interval_ns
            self._runs_until_ns = self._context.now_ns + self._silence_ns
            self.enter_view()
        self._count_from(self._execution.executor.time_ns)

    def _count_from(self, clock_ns: int) -> None:
        """No more time has passed than since ``clock_ns``, nor than since any earlier reading."""
        offset_ns = clock_ns - self._context.now_ns
        self._offset_ns = offset_ns if self._offset_ns is None else min(self._offset_ns, offset_ns + _COMMIT_NS)

    def on_status(self, sender: ReplicaId, status: Status) -> None:
        """A peer reports a reading: count as much time as f + 1 replicas do that have executed at least as far."""
        if not status.clock_ns or self._offset_ns is None:
            return
        self._claims[sender] = (status.last_executed, status.clock_ns - self._context.now_ns)
        as_far = [offset_ns for seq, offset_ns in self._claims.values() if seq >= self._execution.last_executed]
        weak = self._context.quorums.weak
        if len(as_far) >= weak:
            self._offset_ns = max(self._offset_ns, sorted(as_far, reverse=True)[weak - 1])
            if self._view_began is not None:
                began_ns, offset_ns = self._view_began
                self._view_began = began_ns, max(offset_ns, self._offset_ns)
