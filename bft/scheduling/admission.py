"""Admission control: how much a tenant may have in the pool, and how much a backup may relay."""

from __future__ import annotations

from typing import Final

from bft.protocol import footprint
from bft.protocol.parameters import Parameters
from bft.rules.prices import SMALL
from bft.scheduling.cost import Estimate, Tenant, pace_ns
from bft.scheduling.request_pool import RequestPool

TENANTS: Final = 12  # a backup may relay small requests at the full pace for so many tenants


def make_capacity(pool: RequestPool, tenant: Tenant, size: int, limits: Parameters) -> bool:
    """Whether ``size`` more bytes of the tenant fit.  In a full pool the largest tenant's newest request is evicted.

    So no tenant crowds out a tenant that holds less.  A request that has left its queue is never evicted.
    """
    wanted = pool.bytes_of[tenant] + size
    if wanted > limits.pending_bytes_per_tenant_max:
        return False
    while pool.bytes + size > limits.pending_bytes_max:
        largest = max(pool.queues, key=pool.bytes_of.__getitem__, default=None)
        if largest is None or pool.bytes_of[largest] <= wanted:
            return False
        pool.remove(next(reversed(pool.queues[largest])))
    return True


def relayed_bytes_max(limits: Parameters, *, is_small: bool) -> int:
    """The footprint of one backup's small or large relays that the primary keeps, should it execute none of them.

    A correct backup stays below this while the primary is timely.  It times one large request at a time.  In a timeout
    and with its burst it relays small requests that cost 2.5 `SMALL` for each of `TENANTS`, and a footprint is at most
    a quarter of the cost.
    """
    return 3 * TENANTS * SMALL // 4 if is_small else 2 * footprint.of_request_max(limits)


class RelayBudget:
    """How fast one backup may relay in one view: small requests for `TENANTS` tenants, and large requests for one.

    The backup keeps to this budget, and the primary holds the backup to a budget that is a third larger and tolerates
    longer bursts.  So a correct primary takes every relay of a correct backup, and a faulty backup gets little more.
    The algorithm is the leaky bucket (virtual scheduling; ITU-T I.371).
    """

    def __init__(self, timeout_ns: int, *, at_primary: bool) -> None:
        self._timeout_ns = timeout_ns * 3 // 4 if at_primary else timeout_ns
        self._burst_ns = timeout_ns * 3 // 4 if at_primary else timeout_ns // 4
        self._paid_until_ns = {True: 0, False: 0}  # monotonic, by whether the requests are small

    def allowed_from_ns(self, estimate: Estimate) -> int:
        """From when on such a request may be relayed, monotonic."""
        return self._paid_until_ns[estimate.is_small] - self._burst_ns

    def charge(self, estimate: Estimate, now_ns: int) -> int:
        """Returns when the relay is paid for: the more a backup has relayed lately, the later."""
        is_small = estimate.is_small
        pause_ns = pace_ns(estimate.cost, self._timeout_ns) // (TENANTS if is_small else 1)
        self._paid_until_ns[is_small] = max(self._paid_until_ns[is_small], now_ns) + pause_ns
        return self._paid_until_ns[is_small]

    def refund(self, estimate: Estimate, now_ns: int) -> None:
        """The latest such request was executed before its relay was due, so the next need not wait."""
        self._paid_until_ns[estimate.is_small] = now_ns
