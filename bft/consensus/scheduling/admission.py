"""Admission control, which limits how much a tenant may have in the pool and how much a backup may relay."""

from typing import Final

from bft.consensus.scheduling.request_pool import RequestPool
from bft.protocol import footprint
from bft.protocol.cost import Estimate, Tenant, pace_ns
from bft.protocol.parameters import Parameters
from bft.protocol.ration import Ration
from bft.protocol.rules.prices import SMALL

TENANTS: Final = 12  # a backup may relay small requests at the full pace for this many tenants


def make_capacity(pool: RequestPool, tenant: Tenant, size: int, limits: Parameters, *, is_urgent: bool = False) -> bool:
    """Try to make room in the pool for ``size`` more bytes from a tenant, and return whether they fit.

    If the pool is full, the newest requests of the largest tenant are evicted, so a tenant can never crowd out one that
    holds less.  A request that has left its queue is never evicted.  An urgent request may also evict the newest
    ordinary requests of its own tenant.
    """
    while not _evict_others(pool, tenant, size, limits):
        if not is_urgent or tenant not in pool.queues:
            return False
        newest = next(reversed(pool.queues[tenant].values()))
        if newest.account != tenant:
            return False
        pool.remove(newest.id)
    return True


def _evict_others(pool: RequestPool, tenant: Tenant, size: int, limits: Parameters) -> bool:
    wanted = pool.bytes_of[tenant] + size
    if wanted > max(limits.pending_bytes_per_tenant_max, size):  # otherwise a large request could never execute
        return False
    while pool.bytes + size > limits.pending_bytes_max:
        largest = max(pool.queues, key=pool.bytes_of.__getitem__, default=None)
        if largest is None or pool.bytes_of[largest] <= wanted:
            return False
        pool.remove(next(reversed(pool.queues[largest])))
    return True


def relayed_bytes_max(limits: Parameters, *, is_small: bool) -> int:
    """Return the maximum footprint of one backup's small or large relays that the primary keeps unexecuted.

    A correct backup stays below this limit as long as the primary is timely.  It times only one large request at a
    time.  Within one timeout, including its burst, it relays small requests that cost 2.5 `SMALL` for each of
    `TENANTS`, and a request's footprint is at most a quarter of its cost.
    """
    return 3 * TENANTS * SMALL // 4 if is_small else 2 * footprint.of_request_max(limits)


class RelayBudget:
    """The rate at which one backup may relay in one view: small requests for `TENANTS` tenants, large ones for one.

    The backup stays within this budget.  The primary enforces a budget that is a third larger and tolerates longer
    bursts.  A correct primary therefore accepts every relay from a correct backup, while a faulty backup gains little
    more.
    """

    def __init__(self, timeout_ns: int, *, at_primary: bool) -> None:
        self._timeout_ns = timeout_ns * 3 // 4 if at_primary else timeout_ns
        burst_ns = timeout_ns * 3 // 4 if at_primary else timeout_ns // 4
        self._rations = {True: Ration(burst_ns), False: Ration(burst_ns)}  # by whether the requests are small

    def allowed_from_ns(self, estimate: Estimate) -> int:
        """Return the monotonic time from which a request with this estimate may be relayed."""
        return self._rations[estimate.is_small].allowed_from_ns

    def charge(self, estimate: Estimate, now_ns: int) -> int:
        """Charge a relay to the budget and return when it is paid off, which is later the more was relayed recently."""
        is_small = estimate.is_small
        pause_ns = pace_ns(estimate.cost, self._timeout_ns) // (TENANTS if is_small else 1)
        self._rations[is_small].spend(pause_ns, now_ns)
        return self._rations[is_small].full_from_ns

    def refund(self, estimate: Estimate, now_ns: int) -> None:
        """Refund the latest request of this size, which was executed before its relay was due.

        The next request then does not have to wait.
        """
        self._rations[estimate.is_small].refill(now_ns)
