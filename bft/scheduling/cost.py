"""The one cost model: how much of a replica's time a request takes, in units of about 5 ns.

A cost is a function of the request and of the agreed state, and so is the same at every replica.  The *declared* cost
can be read off the request.  The *surplus* shows only in execution: a request of 100 bytes may read a megabyte.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, TypeAlias

from bft.protocol.messages import Authenticated, Request, RequestKind
from bft.protocol.parameters import Parameters
from bft.rules.prices import CERTIFICATE_COST, OPERATION_COST, REQUEST_BYTE_COST, REQUEST_COST, RESULT_BYTE_COST, SMALL

Tenant: TypeAlias = str  # see `bft_crypto.names.tenant_of`: more keys or names give a member no more shares

UNIT_NS: Final = 5
SESSIONLESS_MAX: Final = SMALL // 4  # of a request without a session; a registration fits
_REMEMBERED_TIMEOUTS: Final = 4


def declared(request: Authenticated[Request]) -> int:
    """The cost that is known before execution."""
    message = request.message
    each = CERTIFICATE_COST if message.kind is RequestKind.REGISTER else OPERATION_COST
    return REQUEST_COST + REQUEST_BYTE_COST * len(request.payload) + each * len(message.operations)


def batch_declared_max(limits: Parameters) -> int:
    """What the requests of a correct primary's batch declare together, unless the batch has only one.

    Half of a batch's cost, so that execution seldom leaves a request out.  It leaves out nothing within `SMALL`.
    """
    return max(limits.batch_cost_max // 2, SMALL)


def batch_operations_max(limits: Parameters) -> int:
    """The most operations in a correct primary's batch."""
    return max(limits.operations_max, batch_declared_max(limits) // OPERATION_COST)


def surplus(declared_cost: int, *, work: int, result_bytes: int) -> int:
    """By how much the service's work, or the results, exceeded the declared cost."""
    return max(0, max(work, RESULT_BYTE_COST * result_bytes) - declared_cost)


def pace_ns(cost: int, timeout_ns: int) -> int:
    """The pause that a relay of this cost earns: half the timeout for `SMALL`, and at most the timeout."""
    return min(timeout_ns, timeout_ns * cost // (2 * SMALL))


class Estimate(NamedTuple):
    """What a request is expected to cost."""

    tenant: Tenant | None  # of the request's session; None: no session, so the request cannot reach the service
    declared: int
    surplus: int

    @property
    def cost(self) -> int:
        """The cost by which relays are paced.  Without a session, always half of `SMALL`: keys can be made up."""
        if self.tenant is None:
            return 2 * SESSIONLESS_MAX
        return min(self.declared + self.surplus, SMALL) if self.is_small else self.declared + self.surplus

    @property
    def is_small(self) -> bool:
        return self.declared <= SMALL and self.surplus < SMALL


class ExpectedCosts:
    """Each request is expected to have the highest surplus that its tenant had within the last few timeouts."""

    def __init__(self, timeout_ns: int, tenant_of: Callable[[Request], Tenant | None]) -> None:
        self.timeout_ns = timeout_ns
        self._tenant_of = tenant_of
        self._until_ns: dict[Tenant | None, dict[int, int]] = {}  # by surplus, rounded down to a power of two

    def note(self, tenant: Tenant, found: int, now_ns: int) -> bool:
        """A request of the tenant had a surplus; True if the tenant's requests thereby cease to be small."""
        was_expensive = self.is_expensive(tenant, now_ns)
        remembered_ns = _REMEMBERED_TIMEOUTS * self.timeout_ns
        own = self._until_ns[tenant] = self._until_ns.pop(tenant, {})
        own[1 << found.bit_length() - 1] = now_ns + remembered_ns
        least_recent = next(iter(self._until_ns))
        if not self._surplus(least_recent, now_ns - remembered_ns):
            del self._until_ns[least_recent]
        return found >= SMALL and not was_expensive

    def is_expensive(self, tenant: Tenant | None, now_ns: int) -> bool:
        """Whether none of the tenant's requests is expected to be small."""
        return tenant in self._until_ns and self._surplus(tenant, now_ns) >= SMALL

    def estimate(self, request: Authenticated[Request], as_of_ns: int) -> Estimate:
        """An earlier ``as_of_ns`` gives an estimate that is no lower."""
        tenant = self._tenant_of(request.message)
        return Estimate(tenant, declared(request), self._surplus(tenant, as_of_ns))

    def _surplus(self, tenant: Tenant | None, as_of_ns: int) -> int:
        own = self._until_ns.get(tenant)
        return max([found for found, until_ns in own.items() if until_ns > as_of_ns], default=0) if own else 0
