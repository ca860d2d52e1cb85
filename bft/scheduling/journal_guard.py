"""Limits what tenants add to the journal, so that it lasts for a configured time even if some of them are hostile.

A 150-byte request can produce megabytes of results, and the journal keeps both.  Each replica therefore keeps accounts:

1. All tenants share a reserve of a third of the journal's size, which is refilled once per configured period.  Nobody
   is limited while the reserve lasts.
2. Beyond that, each tenant owes the bytes that it adds.  The refill is then divided equally among the debtors, and each
   of them is also forgiven `FREE_BYTES_PER_S`.
3. Requests from a tenant that owes more than `DEBT_BYTES_MAX` are refused, and the client retries them later.

Each tenant has a second account for its administrators' commands, so that a hostile client cannot block its own
revocation.

Within the configured period, the tenants therefore add at most two thirds of the journal's size, plus each account's
free bytes, debt and requests in flight.  Like `DiskGuard`, this guard only decides what enters the pool.  A primary
accepts every relay, so differences between the replicas' settings or accounts never cause a view change.
"""

from collections.abc import Callable, Iterable
from typing import Final

from bft.protocol.parameters import SECOND
from bft.scheduling.cost import Tenant

FREE_BYTES_PER_S: Final = 64 << 10
DEBT_BYTES_MAX: Final = 4 << 20
_RESERVE_PART: Final = 3
OF_ADMINISTRATORS: Final = "+admin"  # appended to a tenant's name to form the name of its second account


class JournalGuard:
    """Tracks how much each tenant has added to the journal, and throttles those that add too much.

    The guard is disabled if `size_bytes` or `lasts_ns` is 0.  All times are monotonic.
    """

    def __init__(self, *, size_bytes: int, lasts_ns: int) -> None:
        self._is_on: Final = bool(size_bytes and lasts_ns)
        self._reserve_max: Final = size_bytes / _RESERVE_PART
        self._bytes_per_ns: Final = self._reserve_max / lasts_ns if self._is_on else 0
        self._reserve = self._reserve_max
        self._debts: dict[Tenant, float] = {}
        self._refilled_ns = 0

    def on_executed(self, size: int, shares: Callable[[], Iterable[tuple[Tenant, int]]], now_ns: int) -> None:
        """Account for a batch that has added `size` bytes to the journal.

        `shares` returns each tenant's part of that, and is called only if the reserve does not cover the batch.
        """
        if not self._is_on:
            return
        self._refill(now_ns)
        if size <= self._reserve:
            self._reserve -= size
            return
        for tenant, share in shares():
            self._debts[tenant] = self._debts.get(tenant, 0) + share

    def admits(self, tenant: Tenant, now_ns: int) -> bool:
        """Return whether a request from this tenant may enter the pool."""
        if self._debts.get(tenant, 0) > DEBT_BYTES_MAX:
            self._refill(now_ns)
        return self._debts.get(tenant, 0) <= DEBT_BYTES_MAX

    def throttled(self, now_ns: int) -> list[Tenant]:
        """Return the tenants whose requests are currently refused."""
        if not self._debts:
            return []
        self._refill(now_ns)
        return [tenant for tenant, debt in self._debts.items() if debt > DEBT_BYTES_MAX]

    def _refill(self, now_ns: int) -> None:
        passed_ns = max(0, now_ns - self._refilled_ns)
        self._refilled_ns += passed_ns
        left = self._bytes_per_ns * passed_ns
        forgiven = FREE_BYTES_PER_S * passed_ns / SECOND
        debtors = sorted(self._debts, key=self._debts.__getitem__)  # a small debt leaves more for the later ones
        for place, tenant in enumerate(debtors):
            debt = max(0, self._debts.pop(tenant) - forgiven)
            paid = min(debt, left / (len(debtors) - place))
            left -= paid
            if debt > paid:
                self._debts[tenant] = debt - paid
        self._reserve = min(self._reserve_max, self._reserve + left)
