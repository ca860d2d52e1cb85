"""When a backup stops waiting for the primary (OSDI'99 §4.4).

Two timers judge the primary, never both at once.  In normal operation the oldest pending request has to be executed in
time.  During a view change the NEW-VIEW has to come in time, counted from the moment at which a quorum sent
VIEW-CHANGEs.  Both timeouts double with every view that fails, and shrink again with progress.

A local delay is not the primary's fault: a pause of the process, messages that waited here unread, a state that is
still being fetched.
"""

from __future__ import annotations

from bft.core.context import CurrentView, ReplicaContext
from bft.core.effects import ViewChangeCause
from bft.protocol.messages import RequestId, Seq, View
from bft.scheduling.request_pool import RequestPool

_ARRIVAL_TIMEOUTS = 4  # so many more the primary gets while a message of the primary is still coming in
_THROTTLED_TIMEOUTS = 4  # for a request of a client that the primary may throttle
_BACKLOG_TIMEOUTS = 16  # a request may wait so many timeouts in all, however long the backlog is
_BATCHES_PER_SHRINK = 32  # executed in a row before a doubled timeout is halved again
_TIMES_A_REQUEST = 8  # a doubled timeout that is so many times a request's latency is halved at once
_BATCHES_OF_A_GOOD_VIEW = 8  # after so many executed batches, the end of a view says nothing about the timeouts


class Suspicion:
    """The timeouts, and the delays that do not count against the primary; all times monotonic, in nanoseconds."""

    def __init__(self, context: ReplicaContext, current: CurrentView, pending: RequestPool) -> None:
        self._context = context
        self._current = current
        self._pending = pending
        self._doublings = 0
        self._executed_in_row = 0  # batches with requests, since the replica last left a view
        self._new_view_due_ns: int | None = None
        self._discounted_at: tuple[View, RequestId | Seq] | None = None  # the position at the last discounted pause
        self._delay_ns = 0  # how long the primary's latest message had waited here
        self._delay_seen_ns = 0  # when the replica handled that message
        self._arriving_until_ns = 0  # while a message of the primary is coming in, no timeout is over
        self.arrived_ns = 0  # when the current message was read from the connection
        self.wait_from_ns = 0  # waiting counts from here at the earliest
        self.timed_out: ViewChangeCause | None = None  # the timeout that the latest tick found to be over

    # --- how long to wait

    @property
    def request_timeout_ns(self) -> int:
        return self._doubled(self._context.parameters.request_timeout_ns)

    @property
    def is_doubled(self) -> bool:
        return self._doublings > 0

    def _doubled(self, timeout_ns: int) -> int:
        return timeout_ns << min(self._doublings, self._context.parameters.timeout_doublings_max)

    def on_progress(self, waited_ns: int | None) -> None:
        """A batch with requests was executed in normal operation: shrink the timeouts, step by step.

        ``waited_ns``: how long the replica had known of the requests; None for unknown requests.  Quick requests shrink
        the timeouts at once.  Otherwise a replica that causes a timeout now and then keeps the timeouts long in a
        cluster that has little to do.
        """
        self._executed_in_row += 1
        was_quick = waited_ns is not None and waited_ns < self.request_timeout_ns // _TIMES_A_REQUEST
        if was_quick or self._executed_in_row % _BATCHES_PER_SHRINK == 0:
            self._doublings = max(0, self._doublings - 1)

    def leave_view(self) -> None:
        """The current view is about to be left: the timeouts double if the view failed.

        A view failed if the view never began, or if a request was overdue before the view had executed much.  An idle
        view that ends has not failed.  Otherwise a faulty replica could make an idle cluster change views until every
        timeout is at the maximum, and then become primary.
        """
        if not self._current.active or (self.is_overdue and self._executed_in_row < _BATCHES_OF_A_GOOD_VIEW):
            self._doublings = min(self._doublings + 1, self._context.parameters.timeout_doublings_max)
        self._executed_in_row = self._arriving_until_ns = 0
        self._new_view_due_ns = self.timed_out = None

    def enter_view(self) -> None:
        self._new_view_due_ns = None

    # --- delays that are not the primary's fault

    def on_message(self, arrived_ns: int | None, *, from_primary: bool) -> None:
        """The replica handles a message that was read from the connection at ``arrived_ns`` (None: just now)."""
        now_ns = self._context.now_ns
        self.arrived_ns = now_ns if arrived_ns is None else min(arrived_ns, now_ns)
        if from_primary:
            self._delay_ns = now_ns - self.arrived_ns
            self._delay_seen_ns = now_ns

    def discount_pause(self, overdue_ns: int, *, last_executed: Seq) -> bool:
        """The process did not run for a while (SIGSTOP, suspend): extend the timers. False: the pause is ignored.

        A pause is discounted once in a view while the same request is the oldest, or, if there is none, until something
        is executed.  Otherwise a peer that keeps the replica busy could keep the replica from suspecting the primary.
        """
        position = (self._current.view, self._pending.oldest or last_executed)
        if position == self._discounted_at:
            return False
        self._discounted_at = position
        self.restart_wait()
        if self._new_view_due_ns is not None:
            self._new_view_due_ns += overdue_ns
        return True

    def restart_wait(self) -> None:
        """Count all waiting from now."""
        self.wait_from_ns = self._context.now_ns

    # --- the timers

    def expect_new_view(self) -> None:
        """A quorum sent VIEW-CHANGEs, so the NEW-VIEW is due; before that, peers may still wait for a request."""
        if self._new_view_due_ns is None and not self._context.recovering:
            timeout_ns = self._doubled(self._context.parameters.view_change_timeout_ns)
            self._new_view_due_ns = self._context.now_ns + timeout_ns

    @property
    def new_view_due_ns(self) -> int | None:
        if self._context.recovering or self._new_view_due_ns is None:
            return None
        return self._while_arriving(self._new_view_due_ns)

    def _while_arriving(self, due_ns: int) -> int:
        """Extend a timeout while a message of the primary comes in, up to a bound: a liar could send slowly."""
        latest_ns = due_ns + _ARRIVAL_TIMEOUTS * self.request_timeout_ns
        return max(due_ns, min(self._arriving_until_ns, latest_ns))

    @property
    def request_due_ns(self) -> int | None:
        """When the oldest pending request has to be executed; None while the replica waits for no primary.

        The time begins anew when another request becomes the oldest.  A backlog therefore deposes no primary that makes
        progress, but a request that the primary leaves out becomes and stays the oldest.  A second, absolute bound
        finds a primary that makes a request wait behind ever new requests.
        """
        if not self._current.active or self._context.recovering or not self._pending:
            return None
        if self._context.quorums.primary(self._current.view) == self._context.id:
            return None
        return self._request_due_ns(delay_ns=self._delay_ns)

    def _request_due_ns(self, *, delay_ns: int = 0) -> int:
        # A primary throttles a client that exceeds its fair share, after each request.  Requests from the client's
        # connection and requests that backups relayed take turns, so the awaited request may be the fourth.
        timeout_ns = self.request_timeout_ns * (_THROTTLED_TIMEOUTS if self._pending.oldest_may_wait else 1)
        relative_ns = max(self._pending.oldest_since_ns, self.wait_from_ns) + timeout_ns
        # While the primary's messages wait here unread, so does the awaited proposal.  The extension is at most half a
        # timeout, because a primary must not earn time by sending much.
        delayed_ns = min(relative_ns + delay_ns, self._delay_seen_ns + timeout_ns // 2)
        absolute_ns = max(self._pending.oldest_heard_ns, self.wait_from_ns) + _BACKLOG_TIMEOUTS * timeout_ns
        return min(max(self._while_arriving(relative_ns), delayed_ns), absolute_ns)

    @property
    def is_overdue(self) -> bool:
        """The oldest request has waited for half the timeout.

        Replicas time out at different moments: a replica shortly before its timeout judges the view as the peers do.
        """
        return bool(self._pending) and self._context.now_ns >= self._request_due_ns() - self.request_timeout_ns // 2

    def on_tick(self, *, primary_is_sending: bool = False) -> None:
        """Note in ``timed_out`` which of the two timeouts is over.

        A batch of a megabyte takes longer than a timeout on a slow connection, and the primary is not to blame.
        """
        now_ns = self._context.now_ns
        if primary_is_sending:
            self._arriving_until_ns = now_ns + self._context.parameters.status_interval_ns
        if (due_ns := self.request_due_ns) is not None and due_ns <= now_ns:
            self.timed_out = ViewChangeCause.REQUEST_TIMEOUT
        elif (due_ns := self.new_view_due_ns) is not None and due_ns <= now_ns:
            self.timed_out = ViewChangeCause.NEW_VIEW_TIMEOUT
