"""The agreed clock, by which leases end: it advances only as fast as time passes at correct replicas.

The primary puts a reading of the agreed clock into each batch.  When a replica executes the batch, it notes the offset
between the agreed time and its own monotonic clock.  It votes for no later reading that claims more elapsed time than
it has measured, so no faulty primary can end a lease early.  Wall clocks and their steps do not matter.

Example: replica 0 is a faulty primary.  Two seconds after the last batch, it proposes a reading that is 9 seconds
later.  Replicas 1 to 3 have measured two seconds, and reject the batch.

A reading that is behind never costs a vote, because it only makes leases last longer.  A backup complains if the
primary holds the clock back for long (`liveness.complaints`).

A replica that executes a batch late, because a connection was down, measures too little time.  So every replica reports
its reading in STATUS, and counts as much time as f + 1 replicas do that have executed as far, because at least one of
them is correct.  A restarted replica has measured no time.  Until it has heard all peers, or no peer that counts more
time, it neither reports nor proposes a reading: with a liar's help that reading would become the cluster's, and an idle
hour would be lost.

The clock may run slow: it counts at most ``_COMMIT_NS`` of the time that a batch needs, and stands still at a replica
that is paused or hears no quorum.  Leases then last longer, just when renewals take longer.

The error: a replica that executed a batch at the agreed time t counts at most t + ``_COMMIT_NS`` plus the time since,
and votes for at most ``_AHEAD_NS`` more.  The sum is `CLOCK_ERROR_NS`, by which every lease ends late.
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
        self._expected: tuple[int, int] | None = None  # see `on_proposal`: a monotonic time, and the offset then
        self._learns_until_ns = 0  # monotonic, after a restart: by then every peer has reported a reading
        self._heard_ns = [0] * context.quorums.n  # monotonic, by replica: the last message; here, the last event
        self._silence_ns = context.parameters.idle_status_interval_ns * 3 // 2  # a peer's next STATUS is overdue
        self._runs_until_ns = 0  # monotonic: then the clock stands still, unless a quorum was heard again
        self._reports_from_ns = 0  # monotonic, after an outage: by then the old messages in the connections are read
        self._inherited_until: Seq = 0  # the batches up to here are of earlier views
        self.is_held_back = False  # by the primary of the current view

    # --- counting

    def read_ns(self) -> int:
        """The reading now."""
        return self._context.wall_ns if self._offset_ns is None else self._context.now_ns + self._offset_ns

    def on_executed(self, batch: Batch) -> None:
        """A batch was executed here; peers may have executed the batch long ago."""
        if batch.digest != NULL_DIGEST:
            self._count_from(self._execution.executor.time_ns)

    def on_state(self) -> None:
        """The state came from the WAL, from a snapshot or from peers: nothing tells how much time has passed since.

        The earlier readings are unknown, and the last one may have been ahead of them by as much as a vote allows.
        """
        executor = self._execution.executor
        now_ns = self._context.now_ns
        if executor.wall_ns:  # otherwise the cluster has executed only null requests, which have no time
            self._offset_ns = executor.time_ns - _AHEAD_NS - now_ns
            self._learns_until_ns = now_ns + self._context.parameters.idle_status_interval_ns
            self._runs_until_ns = now_ns + self._silence_ns
            self._learn()

    def _count_from(self, clock_ns: int) -> None:
        """No more time has passed than since ``clock_ns``, nor than since any earlier batch.

        But as much has passed as the executed batches say, because a correct replica has counted that time.
        """
        now_ns = self._context.now_ns
        reading_ns = clock_ns if self._offset_ns is None else min(self.read_ns(), clock_ns + _COMMIT_NS)
        self._offset_ns = max(reading_ns, self._execution.executor.time_ns - _AHEAD_NS) - now_ns

    # --- outages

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
        if self._offset_ns is None:
            return
        now_ns = self._context.now_ns
        self._offset_ns -= outage_ns
        if self._expected is not None:
            self._expected = self._expected[0] + outage_ns, self._expected[1] - outage_ns
        self._claims = {
            peer: (seq, offset_ns - outage_ns)
            for peer, (seq, offset_ns) in self._claims.items()
            if now_ns < self._heard_ns[peer] + self._silence_ns
        }
        self._reports_from_ns = self._learns_until_ns = now_ns + self._context.parameters.idle_status_interval_ns

    # --- learning from the peers

    def on_status(self, sender: ReplicaId, status: Status) -> None:
        """A peer reports a reading."""
        if not status.clock_ns or self._offset_ns is None:
            return
        self._claims[sender] = (status.last_executed, status.clock_ns - self._context.now_ns)
        self._learn()

    def _learn(self) -> None:
        """Count as much time as f + 1 replicas do that have executed at least as far."""
        as_far = [offset_ns for seq, offset_ns in self._claims.values() if seq >= self._execution.last_executed]
        weak = self._context.quorums.weak
        if len(as_far) >= weak and self._offset_ns is not None:
            self._offset_ns = max(self._offset_ns, sorted(as_far, reverse=True)[weak - 1])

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

    # --- voting

    def is_safe(self, reading_ns: int, seq: Seq) -> bool:
        """Whether the replica vouches that this reading at ``seq`` ends no lease early.

        The replica has counted the time only since the batches that it has executed.  An open sequence number may still
        get any batch, also in another view, and a lease in that batch may begin as early as the executed time.

        Example: after 20 idle seconds, batch 2 of view 0 is lost, and only the faulty replica 1 has batch 3 prepared.
        In view 1 replica 1 orders a lease at 2, with a reading that is 20 s old.  In view 2 replica 1 shows batch 3.
        """
        is_next = seq <= self._execution.last_executed + 1
        is_near = reading_ns <= self._execution.executor.time_ns + CLOCK_ERROR_NS
        return (is_next or is_near) and not self._ahead_ns(reading_ns)

    def wait_ns(self, reading_ns: int) -> int:
        """How long a fresh batch has to wait until as much time has passed here; 0: the batch is to be judged now.

        On slow connections a backup executes later than the primary, and so measures less time.  A correct primary's
        batch should not be refused for that reason.  No batch waits for as long as a request's timeout.
        """
        wait_ns = self._ahead_ns(reading_ns)
        return wait_ns if wait_ns < self._context.parameters.request_timeout_ns else 0

    def accepts(self, reading_ns: int) -> bool:
        """Whether as much time has passed here as the reading says.  The first reading is a wall clock's."""
        if self._offset_ns is None:
            return abs(reading_ns - self._context.wall_ns) <= self._context.parameters.clock_bound_ns
        return not self._ahead_ns(reading_ns)

    def _ahead_ns(self, reading_ns: int) -> int:
        return 0 if self._offset_ns is None else max(0, reading_ns - self.read_ns() - _AHEAD_NS)

    def on_proposal(self, reading_ns: int) -> None:
        """Note whether the primary holds the clock back: by more than the limit, plus three quarters of the time.

        The replica's own offset follows every batch down.  The expected offset follows only that slowly.  The time
        that earlier primaries took away does not count, and is known only when their batches are executed.
        """
        now_ns = self._context.now_ns
        offset_ns = self._offset_ns
        if offset_ns is None or self._execution.last_executed < self._inherited_until:
            return
        if self._expected is not None:
            then_ns, expected_ns = self._expected
            offset_ns = max(offset_ns, expected_ns - (now_ns - then_ns) * 3 // 4)
        self._expected = now_ns, offset_ns
        self.is_held_back |= now_ns + offset_ns - reading_ns > self._lag_max_ns

    def enter_view(self, last_reproposed: Seq) -> None:
        """Forget what the last primary did."""
        self._inherited_until = last_reproposed
        self._expected = None
        self.is_held_back = False

    # --- proposing

    def propose_ns(self) -> int:
        """As primary, a reading that a quorum will accept.

        A peer that is far behind even the executed time has to learn the time first: the others would complain of
        its reading.  That happens to a replica of release 0.1, which counts from a batch's reading, however old.
        """
        least_ns = self._execution.executor.time_ns - self._lag_max_ns // 2 - self._context.now_ns
        offsets_ns = sorted([offset_ns for _, offset_ns in self._claims.values() if offset_ns >= least_ns])
        others = self._context.quorums.n - self._context.quorums.quorum  # a quorum can do without so many, all liars
        if len(offsets_ns) <= others:
            return self.read_ns()
        return min(self.read_ns(), self._context.now_ns + offsets_ns[others] + _AHEAD_NS)

    def lead(self, reproposed: Iterable[HeldBatch]) -> None:
        """As the new primary, count as little time as the backups will: some backups execute old batches only now.

        Example: replica 1 executed a batch, replicas 2 and 3 did not, and the view changes after two seconds.  Replicas
        2 and 3 count the time from when they execute the batch, and would refuse a reading two seconds later.

        After a long outage the replicas that did execute the batch would complain of a clock that is held back so far.
        The other replicas soon learn from two STATUS messages how much time has passed.
        """
        executed = sorted([seq for seq, _ in self._claims.values()], reverse=True)
        needed = self._context.quorums.quorum - 1
        if not 0 < needed <= len(executed):  # a single replica needs no backup
            return
        for batch in reproposed:
            is_late = batch.seq > executed[needed - 1] and batch.digest != NULL_DIGEST
            if is_late and self.read_ns() - batch.clock_ns < self._lag_max_ns:
                self._count_from(batch.clock_ns)

    # --- work that is due

    def due_in_ns(self) -> int | None:
        """As primary with no batch in flight, how long until the service needs an empty batch; None: never."""
        if self._due_ns(0) is None or not self.hears_quorum():  # no timer while the clock stands still
            return None
        reading_ns = self.propose_ns()
        lead_ns = self._context.wall_ns - reading_ns
        due_ns = self._due_ns(lead_ns) or 0
        return max(0, due_ns - reading_ns)

    def is_due(self, batch: Batch, log: MessageLog) -> bool:
        """Whether the service needs another primary's batch even if the batch is empty.

        The gap holds among batches in flight too, so that a faulty primary cannot fill the window with empty batches.
        """
        due_ns = self._due_ns(batch.time_ns - batch.clock_ns)
        if due_ns is None or batch.clock_ns < due_ns:
            return False
        in_flight = [slot.batch for slot in log.beyond(self._execution.last_executed) if slot.batch is not None]
        return all(abs(batch.clock_ns - other.clock_ns) >= _EMPTY_BATCH_GAP_NS for other in in_flight)

    def _due_ns(self, lead_ns: int) -> int | None:
        """The first reading that is worth an empty batch; the gap paces a service that always has work."""
        executor = self._execution.executor
        due_ns = executor.due_ns_at(lead_ns)
        return None if due_ns is None else max(due_ns, executor.time_ns + _EMPTY_BATCH_GAP_NS)
