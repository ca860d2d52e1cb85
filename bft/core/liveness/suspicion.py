"""When a backup stops waiting for the primary (OSDI'99 §4.4).

Two kinds of timer judge the primary, never both at once.  In normal operation each relayed request has to be executed
in time (`RequestTimers`).  During a view change the NEW-VIEW has to come in time, counted from the moment at which a
quorum sent VIEW-CHANGEs.  Both timeouts double with every view that fails, and are halved again whenever a timeout
passes in which no request waited long.

A local delay is not the primary's fault: a pause of the process, or messages of correct peers that wait here unread.
"""

from __future__ import annotations

from bft.core.context import CurrentView, ReplicaContext
from bft.core.effects import ViewChangeCause
from bft.core.liveness.pending_requests import PendingRequests


class Suspicion:
    """The timeouts, and the delays that do not count against the primary; all times monotonic, in nanoseconds."""

    def __init__(self, context: ReplicaContext, current: CurrentView, pending: PendingRequests) -> None:
        self._context = context
        self._current = current
        self._pending = pending
        self._doublings = 0
        self._calm_since_ns = 0  # since then no request has waited for a quarter of its time
        self._was_calm = False  # for a whole timeout, in this view
        self._new_view_due_ns: int | None = None
        self._was_paused = False  # while waiting for this NEW-VIEW
        self._stuck_since_ns: int | None = None  # as primary: since then an empty batch has waited for votes
        self._backlog_ns = 0  # as of the latest tick
        self.timed_out: ViewChangeCause | None = None  # the timeout that the latest tick found to be over

    # --- how long to wait

    @property
    def request_timeout_ns(self) -> int:
        return self._lengthened(self._context.parameters.request_timeout_ns)

    def _lengthened(self, agreed_ns: int) -> int:
        return max(agreed_ns, self._context.parameters.timeout_min_ns) << self._doublings

    def leave_view(self) -> None:
        """The current view is about to be left: the timeouts double if the view failed.

        A view failed if the view never began, or if a request is overdue and the view never worked well.  An idle view
        that ends has not failed.  Replicas time out at different moments, so half the time counts as overdue.
        """
        if not self._current.active or (self._has_waited(part=2) and not self._was_calm):
            self._doublings = min(self._doublings + 1, self._context.parameters.timeout_doublings_max)
        self._new_view_due_ns = self.timed_out = None

    def enter_view(self) -> None:
        """A view begins.  A timeout that was noted earlier in this round belongs to the view before."""
        self._new_view_due_ns = self._stuck_since_ns = self.timed_out = None
        self._calm_since_ns = self._context.now_ns
        self._was_calm = False

    def _shrink_timeouts(self) -> None:
        """Time shrinks the timeouts, not work.  Otherwise a liar could lengthen an idle cluster's, view after view."""
        now_ns = self._context.now_ns
        if not self._current.active or self._has_waited(part=4):
            self._calm_since_ns = now_ns
        elif now_ns >= self._calm_since_ns + self.request_timeout_ns:
            self._calm_since_ns = now_ns
            self._was_calm = True
            self._doublings = max(0, self._doublings - 1)

    def _has_waited(self, *, part: int) -> bool:
        """Whether a relayed request has waited for 1 / ``part`` of its time, at this backup or at this primary."""
        at_primary_ns = self._pending.batcher.longest_wait_ns(self._context.now_ns)
        return part * at_primary_ns >= self.request_timeout_ns or self._pending.timers.has_waited(part=part)

    def on_pause(self, overdue_ns: int) -> None:
        """The process did not run for a while (SIGSTOP, suspend): extend each timer, once."""
        self._pending.timers.on_pause()
        if self._new_view_due_ns is not None and not self._was_paused:
            self._new_view_due_ns += overdue_ns
            self._was_paused = True

    # --- the timers

    def expect_new_view(self) -> None:
        """A quorum sent VIEW-CHANGEs, so the NEW-VIEW is due; before that, peers may still wait for a request."""
        if self._new_view_due_ns is None and not self._context.recovering:
            timeout_ns = self._lengthened(self._context.parameters.view_change_timeout_ns)
            self._new_view_due_ns = self._context.now_ns + timeout_ns
            self._was_paused = False

    @property
    def new_view_due_ns(self) -> int | None:
        return self._once_read(self._new_view_due_ns)

    @property
    def request_due_ns(self) -> int | None:
        """When the next request has to be executed; None while the replica waits for no primary."""
        return self._once_read(self._pending.timers.due_ns) if self._current.active else None

    def _once_read(self, due_ns: int | None) -> int | None:
        """A timeout is over when the replica has read what had come by then."""
        return None if due_ns is None or self._context.recovering else due_ns + self._backlog_ns

    def on_status_timeout(self, *, is_stuck: bool) -> None:
        """``is_stuck``: the primary hears a quorum, but its empty batch has not committed since the last STATUS.

        No backup times an empty batch, and a backup in doubt votes again only in the next view.  So the primary ends
        its view itself.  Otherwise an idle cluster would end no lease and no epoch, and help no amnesiac.
        """
        now_ns = self._context.now_ns
        self._stuck_since_ns = (self._stuck_since_ns or now_ns) if is_stuck else None
        if self._stuck_since_ns is not None and now_ns >= self._stuck_since_ns + self.request_timeout_ns:
            self.timed_out = ViewChangeCause.EMPTY_BATCH_TIMEOUT

    def on_tick(self, backlog_ns: int) -> None:
        """Note in ``timed_out`` which of the two timeouts is over."""
        now_ns = self._context.now_ns
        self._backlog_ns = backlog_ns
        self._shrink_timeouts()
        due_ns = self.request_due_ns
        if due_ns is not None and due_ns <= now_ns:
            self.timed_out = ViewChangeCause.REQUEST_TIMEOUT
        elif (due_ns := self.new_view_due_ns) is not None and due_ns <= now_ns:
            self.timed_out = ViewChangeCause.NEW_VIEW_TIMEOUT
