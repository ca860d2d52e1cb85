"""Which tenants may add to the journal, so that it lasts for a stated time whatever hostile tenants send.

A request of 150 bytes can have a result of megabytes, and the journal keeps both.  So each replica keeps an account:

1. All tenants share a reserve of a third of the journal's size, which is refilled once in the stated time.  While the
   reserve lasts, nobody is limited.
2. Beyond that, each tenant owes its own bytes.  The refill then goes to the debtors in equal parts, and each of them is
   also forgiven `FREE_BYTES_PER_S`.
3. The requests of a tenant that owes more than `DEBT_BYTES_MAX` are refused, and its client sends them again later.

A tenant has a second account for its administrators' commands, so that a hostile client cannot block its revocation.

So within the stated time the tenants add at most two thirds of the size, and each account its free bytes, its debt and
its requests in flight.  As `DiskGuard` does, the guard decides only what enters the pool.  A primary takes every relay,
so no difference between the replicas' settings or accounts ends a view.
"""

from collections.abc import Callable, Iterable
from typing import Final

from bft.protocol.parameters import SECOND
from bft.scheduling.cost import Tenant

FREE_BYTES_PER_S: Final = 64 << 10
DEBT_BYTES_MAX: Final = 4 << 20
_RESERVE_PART: Final = 3
OF_ADMINISTRATORS: Final = "+admin"  # after a tenant's name, for its second account


class JournalGuard:
    """Limits nobody if `size_bytes` or `lasts_ns` is 0.  Times are monotonic."""

    def __init__(self, *, size_bytes: int, lasts_ns: int) -> None:
        self._is_on: Final = bool(size_bytes and lasts_ns)
        self._reserve_max: Final = size_bytes / _RESERVE_PART
        self._bytes_per_ns: Final = self._reserve_max / lasts_ns if self._is_on else 0
        self._reserve = self._reserve_max
        self._debts: dict[Tenant, float] = {}
        self._refilled_ns = 0

    def on_executed(self, size: int, shares: Callable[[], Iterable[tuple[Tenant, int]]], now_ns: int) -> None:
        """A batch has added `size` bytes.  `shares` tells each tenant's part, and is called only if that matters."""
        if not self._is_on:
            return
        self._refill(now_ns)
        if size <= self._reserve:
            self._reserve -= size
            return
        for tenant, share in shares():
            self._debts[tenant] = self._debts.get(tenant, 0) + share

    def admits(self, tenant: Tenant, now_ns: int) -> bool:
        """Whether a request of the tenant may enter the pool."""
        if self._debts.get(tenant, 0) > DEBT_BYTES_MAX:
            self._refill(now_ns)
        return self._debts.get(tenant, 0) <= DEBT_BYTES_MAX

    def throttled(self, now_ns: int) -> list[Tenant]:
        """The tenants whose requests are refused now."""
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
