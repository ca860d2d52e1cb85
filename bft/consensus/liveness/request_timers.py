"""A backup's request timers, which decide when to relay a request to the primary and when it must be executed.

A timer starts when the request is relayed, and relays stay within a budget that a correct primary always grants (see
`RelayBudget`).  Each tenant's requests are relayed in order and at that tenant's pace, whether or not the earlier ones
have been executed.  Small requests from all tenants are timed concurrently, and large ones one at a time.  The length
of a timer depends on the request and its tenant, never on anything that the primary chooses.  The resulting bound on
delay is derived in ``docs/consensus.md``.

An overloaded cluster may execute less than that budget, and the timers would then end one view after another.  A backup
therefore times no more of a tenant's requests than the bound covers, and no more in all than it could execute itself in
a fraction of the timeout (`ExecutionSpeed`).  While a timer is running, a further request also waits a little for
each tenant beyond `TENANTS`.  Otherwise relays would take all of the capacity, and starve older requests.

Deviation (§4.4): the paper has a single timer, which restarts whenever a request is executed.  A faulty primary with
hostile clients could then keep a request waiting for as many timeouts as there are requests ahead of it.
"""

from collections import Counter
from collections.abc import Callable, Container, Iterable

from msgspec import Struct

from bft.consensus.context import CurrentView, ReplicaContext
from bft.consensus.scheduling.admission import TENANTS, RelayBudget
from bft.consensus.scheduling.request_pool import PendingRequest, RequestPool
from bft.protocol.cost import Estimate, ExpectedCosts, Tenant, pace_ns
from bft.protocol.messages import Authenticated, Request, RequestId
from bft.protocol.rules.prices import SMALL

_BYTES_A_TIMEOUT = 1 << 20  # the slowest link is assumed to carry at least this much per timeout
_FEW_TENANTS = 4  # while relays pile up, a tenant gets at most this part of the budget
_EXECUTED_IN_PART = 5  # of a timeout: the backup could execute all the small requests that it times in that
_SENDS = 4  # how often a request is sent while its timer runs, in case a copy is lost


class RequestTimer(Struct, gc=False):
    """The timer for one request.  All times are monotonic."""

    request: Authenticated[Request]
    estimate: Estimate
    started_ns: int  # the time of the first send
    length_ns: int
    due_ns: int
    check_ns: int  # when to send the request next
    payer: Tenant = ""  # the tenant in whose queue the request waited
    was_paused: bool = False  # a pause of the replica has moved ``due_ns``


class RequestTimers:
    """The request timers of a backup during one view."""

    def __init__(
        self, context: ReplicaContext, current: CurrentView, pool: RequestPool, expected: ExpectedCosts
    ) -> None:
        self._context = context
        self._current = current
        self._pool = pool
        self._expected = expected
        self.running: dict[RequestId, RequestTimer] = {}  # oldest first
        self.set_pace()

    def set_pace(self) -> None:
        """Set the pace of relays from the agreed timeout, neither doubled nor raised, so it matches the primary's."""
        self._timeout_ns = self._context.parameters.request_timeout_ns
        self._budget = RelayBudget(self._timeout_ns, at_primary=False)
        self._paced_until_ns: dict[Tenant, int] = {}  # by tenant: the earliest time at which its next timer may start

    def advance(
        self,
        timeout_ns: int,
        *,
        refusal: Callable[[Authenticated[Request]], object],
        proposed: Callable[[], Container[RequestId]],
    ) -> int | None:
        """Start timers, relay the timed requests that are not ``proposed``, and return when to call this again.

        ``refusal`` is consulted before each send and at the deadline, because in the meantime the session may have
        ended, or a later request may have given up on this one.
        """
        now_ns = self._context.now_ns
        next_ns = self._start_timers(timeout_ns)
        checked = {key: timer for key, timer in self.running.items() if min(timer.check_ns, timer.due_ns) <= now_ns}
        in_flight = proposed() if checked else ()
        for request_id, timer in checked.items():
            if refusal(timer.request):
                self._pool.remove(request_id)
                del self.running[request_id]
                next_ns.append(now_ns)  # a large request may have waited for this timer
            elif timer.check_ns <= now_ns:
                timer.check_ns = now_ns + timer.length_ns // _SENDS
                if request_id not in in_flight:
                    self._context.send(self._context.quorums.primary(self._current.view), timer.request)
        return min([*next_ns, *[timer.check_ns for timer in self.running.values()]], default=None)

    def _start_timers(self, timeout_ns: int) -> list[int]:
        """Start each tenant's next timer, longest waiting first, and return the times at which more may start."""
        now_ns = self._context.now_ns
        pool = self._pool
        self._paced_until_ns = {
            tenant: until_ns
            for tenant, until_ns in self._paced_until_ns.items()
            if until_ns > now_ns or tenant in pool.queues
        }
        if not pool.queues:
            return []
        is_large_timed = not all(timer.estimate.is_small for timer in self.running.values())
        next_ns = []
        crowded_ns = (len(pool.bytes_of) - TENANTS) * self._timeout_ns // (4 * TENANTS)
        timed = self._small_costs()
        affordable = self._expected.speed.cost_within(timeout_ns // _EXECUTED_IN_PART) - timed.total()
        for pending in sorted(map(pool.head, pool.queues), key=self._ready_ns):
            # A wrong measurement must not keep the first `TENANTS` tenants from having one timer each.
            is_entitled = pending.tenant not in timed and len(timed) < TENANTS
            if timed[pending.tenant] >= SMALL or not (affordable > 0 or is_entitled):
                continue  # until a running timer ends
            if self.running and now_ns < pending.arrived_ns + crowded_ns:
                next_ns.append(pending.arrived_ns + crowded_ns)
                continue
            # Use the estimate from a while ago.  The primary executes slightly earlier, and must not expect a higher
            # cost than this backup does.
            estimate = self._expected.estimate(pending.request, now_ns - self._timeout_ns // 2)
            start_ns = max(self._ready_ns(pending), self._budget.allowed_from_ns(estimate))
            if is_large_timed and not estimate.is_small:
                continue
            if start_ns <= now_ns:
                start_ns = self._start(pending, estimate, timeout_ns)
                if estimate.is_small:
                    timed[pending.tenant] += estimate.declared + estimate.surplus
                    affordable -= estimate.declared + estimate.surplus
                else:
                    is_large_timed = True
            if pending.tenant in pool.queues:
                next_ns.append(start_ns)
        return next_ns

    def _small_costs(self) -> Counter[Tenant]:
        """Return the expected cost of the small requests that are being timed, by tenant."""
        costs: Counter[Tenant] = Counter()
        for timer in self.running.values():
            if timer.estimate.is_small:
                costs[timer.payer] += timer.estimate.declared + timer.estimate.surplus
        return costs

    def _ready_ns(self, pending: PendingRequest) -> int:
        return max(pending.arrived_ns, self._paced_until_ns.get(pending.tenant, 0))

    def _start(self, pending: PendingRequest, estimate: Estimate, timeout_ns: int) -> int:
        """Start a request's timer, and return when the tenant's next timer may start.

        A small request is sent immediately and is given one timeout.  A request that is long or expected to be
        expensive is sent after a delay, during which a correct primary usually proposes the client's own copy.  The
        transfer time on the slowest link is rounded down to sixteenths of a timeout.
        """
        now_ns = self._context.now_ns
        transfer_ns = 16 * len(pending.request.payload) // _BYTES_A_TIMEOUT * self._timeout_ns // 16
        work_ns = 2 * pace_ns(estimate.surplus // 4, self._timeout_ns) if estimate.surplus >= SMALL else 0
        sent_ns = now_ns + transfer_ns + work_ns
        length_ns = timeout_ns + transfer_ns
        timer = RequestTimer(
            pending.request, estimate, sent_ns, length_ns, sent_ns + length_ns, sent_ns, pending.tenant
        )
        self.running[pending.id] = timer
        self._pool.dequeue(pending)
        self._budget.charge(estimate, sent_ns)
        pause_ns = pace_ns(estimate.cost, self._timeout_ns) * self._shares() // TENANTS
        self._paced_until_ns[pending.tenant] = now_ns + pause_ns
        return self._paced_until_ns[pending.tenant]

    def _shares(self) -> int:
        """Return into how many shares the budget is divided, of which each waiting tenant gets one.

        A lone tenant may use all of it while the primary keeps up, because a faulty primary may propose nothing but
        relays.  Otherwise the cluster may be overloaded, and more timers would only end the view.
        """
        tenants = len(self._pool.bytes_of.keys() | self._paced_until_ns.keys())
        if tenants >= _FEW_TENANTS or sum([timer.estimate.cost for timer in self.running.values()]) <= SMALL // 2:
            return tenants
        return _FEW_TENANTS

    def stop(self, request_ids: Iterable[RequestId]) -> None:
        for request_id in request_ids:
            timer = self.running.pop(request_id, None)
            if timer is not None and timer.started_ns > self._context.now_ns:
                self._budget.refund(timer.estimate, self._context.now_ns)

    def on_expensive(self, tenant: Tenant) -> None:
        """Requeue a tenant's requests that are being timed as small, because they no longer count as small."""
        estimates = {request_id: timer.estimate for request_id, timer in self.running.items()}
        stopped = [key for key, estimate in estimates.items() if estimate.is_small and estimate.tenant == tenant]
        self._pool.put_back(stopped)
        self.stop(stopped)

    # --- deadlines

    @property
    def due_ns(self) -> int | None:
        """The earliest deadline of any running timer, or None if none is running."""
        return min([timer.due_ns for timer in self.running.values()]) if self.running else None

    def restart(self) -> None:
        """Give every request its full time again."""
        for timer in self.running.values():
            timer.due_ns = max(timer.due_ns, self._context.now_ns + timer.length_ns)

    def on_pause(self) -> None:
        """Extend the deadlines after the replica was paused, so that it can first read what arrived in the meantime.

        Each request gets only one extension.  Otherwise a primary that keeps the backup busy would never be suspected.
        """
        grace_ns = self._context.now_ns + self._timeout_ns // 4
        for timer in self.running.values():
            if timer.due_ns < grace_ns and not timer.was_paused:
                timer.due_ns = grace_ns
                timer.was_paused = True

    def has_waited(self, *, part: int) -> bool:
        """Return whether any request has used up 1 / ``part`` of its time."""
        now_ns = self._context.now_ns
        return any(part * (now_ns - timer.started_ns) >= timer.length_ns for timer in self.running.values())
