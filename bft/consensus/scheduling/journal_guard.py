"""Limits how fast tenants add to the journal, so that hostile ones cannot flush it before an archive has it.

A 150-byte request can produce megabytes of results, and the journal keeps both.  Each replica therefore keeps accounts:

1. All tenants share a reserve for bursts, which is refilled once per period.  Nobody is limited while it lasts.
2. Beyond that, each tenant owes the bytes that it adds.  The refill is then divided equally among the debtors, and each
   of them is also forgiven `FREE_BYTES_PER_S`.
3. Requests from a tenant that owes more than `DEBT_BYTES_MAX` have to wait (see `DeferredRequests`).

Each tenant has a second account for its administrators' commands, so that a hostile client cannot block its own
revocation, and a third for lease renewals, so that its own writes cannot end its leases.

Within one period, the tenants therefore add at most twice the reserve, plus each account's free bytes, debt and
requests in flight.  Like `DiskGuard`, this guard only decides what enters the pool.  A primary accepts every relay, so
differences between the replicas' settings or accounts never cause a view change.

A client without any right adds nothing worth keeping, so it also has to stay within a small *ration*.  That is charged
on admission, so neither a deep pipeline nor a made-up session gets past it.  A ration may be overdrawn by one request,
so that an occasional call of any size is executed and gets its `permission_denied`.  Large requests have a separate
ration, because paying off one of them would otherwise hold up the small ones for an hour.
"""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from bft.protocol.cost import Tenant
from bft.protocol.parameters import SECOND
from bft.protocol.ration import Ration

FREE_BYTES_PER_S: Final = 64 << 10
DEBT_BYTES_MAX: Final = 4 << 20
OF_ADMINISTRATORS: Final = "+admin"  # appended to a tenant's name to form the name of its second account
OF_RENEWALS: Final = "+renewals"
RATION_BYTES_PER_S: Final = 512
RATIONS_PER_TENANT: Final = 4  # because a member can issue any number of names
_RATION_SHARE: Final = 3 / 1024  # an unused ration accumulates up to this share of the reserve
_RATION_BYTES_MIN: Final = 128 << 10  # enough to fill a checkpoint interval with no-ops, as a backup does
_LARGE_BYTES: Final = 4096
_PRUNED_EVERY_NS: Final = 60 * SECOND


def accounts_of(tenant: Tenant) -> tuple[Tenant, ...]:
    """Return the names of a tenant's accounts."""
    return tenant, tenant + OF_ADMINISTRATORS, tenant + OF_RENEWALS


def owner_of(account: Tenant) -> Tenant:
    """Return the tenant to which an account belongs."""
    return account.removesuffix(OF_ADMINISTRATORS).removesuffix(OF_RENEWALS)


class _RationKey(NamedTuple):
    tenant: Tenant
    name: str | None  # None for the one that the tenant's clients share
    is_large: bool


class JournalGuard:
    """Tracks how much each tenant has added to the journal, and throttles those that add too much.

    The guard is disabled if `burst_bytes` or `refill_ns` is 0.  All times are monotonic.
    """

    def __init__(self, *, burst_bytes: int, refill_ns: int) -> None:
        self._is_on: Final = bool(burst_bytes and refill_ns)
        self._reserve_max: Final = burst_bytes
        self._bytes_per_ns: Final = self._reserve_max / refill_ns if self._is_on else 0
        self._reserve: float = self._reserve_max
        self._debts: dict[Tenant, float] = {}
        self._refilled_ns = 0
        self._burst_ns: Final = _paid_in_ns(max(_RATION_BYTES_MIN, round(burst_bytes * _RATION_SHARE)))
        self._rations: dict[_RationKey, Ration] = {}
        self._pruned_ns = 0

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

    def credit(self, tenant: Tenant, now_ns: int) -> float:
        """Return how many more bytes the tenant may owe.  The result is negative while it is throttled."""
        if now_ns > self._refilled_ns:
            self._refill(now_ns)
        return DEBT_BYTES_MAX - self._debts.get(tenant, 0)

    def take_ration(self, tenant: Tenant, name: str, size: int, now_ns: int) -> bool:
        """Charge `size` bytes to a client without any right.  Returns False, and charges nothing, if it has to wait."""
        if not self._is_on:
            return True
        if now_ns >= self._pruned_ns + _PRUNED_EVERY_NS:
            self._pruned_ns = now_ns
            self._rations = {key: ration for key, ration in self._rations.items() if ration.full_from_ns > now_ns}
        own_key = _RationKey(tenant, name, is_large=size > _LARGE_BYTES)
        shared_key = own_key._replace(name=None)
        own = self._rations.get(own_key) or Ration(self._burst_ns)
        shared = self._rations.get(shared_key) or Ration(self._burst_ns)
        if own.wait_ns(now_ns) or shared.wait_ns(now_ns):
            return False
        own.spend(_paid_in_ns(size), now_ns)
        shared.spend(_paid_in_ns(size) // RATIONS_PER_TENANT, now_ns)
        self._rations |= {own_key: own, shared_key: shared}  # only now, so that refused names use no memory
        return True

    def throttled(self, now_ns: int) -> list[Tenant]:
        """Return the tenants whose requests are currently deferred."""
        if not self._debts:
            return []
        self._refill(now_ns)
        return [tenant for tenant, debt in self._debts.items() if debt > DEBT_BYTES_MAX]

    def reported(self, now_ns: int) -> list[Tenant]:
        """Like `throttled`, but without the suffix for renewals, which the status does not allow."""
        return list(dict.fromkeys([account.removesuffix(OF_RENEWALS) for account in self.throttled(now_ns)]))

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


def _paid_in_ns(size: int) -> int:
    return size * SECOND // RATION_BYTES_PER_S
