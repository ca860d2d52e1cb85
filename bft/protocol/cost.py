"""The cost model, which measures how much of a replica's time a request takes, in units of about 5 ns.

A cost depends only on the request and the agreed state, so it is the same at every replica.  The *declared* cost can be
computed from the request alone.  The *surplus* becomes known only during execution; for example, a 100-byte request may
read a megabyte.
"""

import math
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from bft.protocol.messages import Authenticated, Request, RequestKind
from bft.protocol.parameters import MS, Parameters
from bft.protocol.rules.prices import (
    CERTIFICATE_COST,
    OPERATION_COST,
    REQUEST_BYTE_COST,
    REQUEST_COST,
    RESULT_BYTE_COST,
    SMALL,
)

Tenant = str  # see `bft_crypto.names.tenant_of`: more keys or names give a member no more shares

UNIT_NS: Final = 5
SESSIONLESS_MAX: Final = SMALL // 4  # the maximum cost of a request without a session; enough for a registration
_REMEMBERED_TIMEOUTS: Final = 4
_BATCH_NS: Final = 3 * MS  # the part of a batch's time that is not due to its requests
_COMPARED: Final = 4  # a measured time counts for at most twice the longest of this many earlier ones
_MEASURED_NS: Final = 500 * MS  # the speed is averaged over about this much execution


def declared(request: Authenticated[Request]) -> int:
    """Return the part of a request's cost that is known before execution."""
    message = request.message
    each = CERTIFICATE_COST if message.kind is RequestKind.REGISTER else OPERATION_COST
    return REQUEST_COST + REQUEST_BYTE_COST * len(request.payload) + each * len(message.operations)


def batch_declared_max(limits: Parameters) -> int:
    """Return the maximum total declared cost of a correct primary's batch, unless it contains only one request.

    The limit is half of `batch_cost_max`, so that execution rarely has to leave a request out.  Execution never leaves
    anything out of a batch that costs at most `SMALL`.
    """
    return max(limits.batch_cost_max // 2, SMALL)


def batch_operations_max(limits: Parameters) -> int:
    """Return the maximum number of operations in a correct primary's batch."""
    return max(limits.operations_max, batch_declared_max(limits) // OPERATION_COST)


def surplus(declared_cost: int, *, work: int, result_bytes: int) -> int:
    """Return the amount by which the service's work or the size of the results exceeded the declared cost."""
    return max(0, max(work, RESULT_BYTE_COST * result_bytes) - declared_cost)


def pace_ns(cost: int, timeout_ns: int) -> int:
    """Return the pause required after a relay of this cost: half the timeout for `SMALL`, and at most the timeout."""
    return min(timeout_ns, timeout_ns * cost // (2 * SMALL))


class Estimate(NamedTuple):
    """The expected cost of a request."""

    tenant: Tenant | None  # the owner of the session, or None if there is none and the request cannot reach the service
    declared: int
    surplus: int

    @property
    def cost(self) -> int:
        """The cost for pacing relays: at least half of `SMALL` without a session, since anyone can create a key."""
        if self.tenant is None:
            return max(2 * SESSIONLESS_MAX, min(self.declared, SMALL))
        return min(self.declared + self.surplus, SMALL) if self.is_small else self.declared + self.surplus

    @property
    def is_small(self) -> bool:
        return self.declared <= SMALL and self.surplus < SMALL


class ExecutionSpeed:
    """The recent ratio of cost to elapsed time on this replica.

    The cost model does not know about a slow machine, or about a service that computes without charging for it.  The
    primary would then propose seconds of work in one batch, and the backups would time more requests than any primary
    can execute before their deadlines.  The measurement is local, so a peer can only influence it with work that is
    that slow.
    """

    def __init__(self) -> None:
        self._cost = 0
        self._took_ns = 0
        self._earlier_ns = deque([0], maxlen=_COMPARED)
        self._unmeasured_cost = 0

    def on_executed(self, cost: int) -> None:
        self._unmeasured_cost += cost

    def on_measured(self, took_ns: int) -> None:
        """Record how long the batches since the previous measurement took.  A single stall hardly counts."""
        if not self._unmeasured_cost:
            return
        credible_ns = _BATCH_NS + 2 * max(self._earlier_ns)
        self._earlier_ns.append(took_ns)
        took_ns = min(took_ns, credible_ns)
        kept = max(0.0, 1 - max(took_ns, _BATCH_NS) / _MEASURED_NS)
        self._cost = int(kept * self._cost) + self._unmeasured_cost
        self._took_ns = int(kept * self._took_ns) + max(0, took_ns - _BATCH_NS)
        self._unmeasured_cost = 0

    def cost_within(self, span_ns: int) -> float:
        """Return the cost that the replica can execute in that time, or infinity if it has not been measurable."""
        return span_ns * self._cost / self._took_ns if self._took_ns else math.inf


class ExpectedCosts:
    """Estimates the cost of requests, assuming the highest surplus that the tenant had in the last few timeouts."""

    def __init__(self, timeout_ns: int, tenant_of: Callable[[Request], Tenant | None]) -> None:
        self.timeout_ns = timeout_ns
        self.speed: Final = ExecutionSpeed()
        self._tenant_of = tenant_of
        self._until_ns: dict[Tenant | None, dict[int, int]] = {}  # by surplus, rounded down to a power of two
        self._usual: dict[Tenant | None, int] = {}  # for the same tenants

    def note(self, tenant: Tenant, found: int, now_ns: int) -> bool:
        """Record the surplus of a tenant's request, and return True if this makes the tenant expensive."""
        was_expensive = self.is_expensive(tenant, now_ns)
        remembered_ns = _REMEMBERED_TIMEOUTS * self.timeout_ns
        own = self._until_ns[tenant] = self._until_ns.pop(tenant, {})
        own[1 << found.bit_length() - 1] = now_ns + remembered_ns
        least_recent = next(iter(self._until_ns))
        if not self._surplus(least_recent, now_ns - remembered_ns):
            del self._until_ns[least_recent]
            self._usual.pop(least_recent, None)
        return found >= SMALL and not was_expensive

    def note_batch(self, surpluses: Iterable[tuple[Tenant, int]]) -> None:
        """Record the surpluses of a whole batch, after `note` has seen them."""
        by_tenant: dict[Tenant, list[int]] = {}
        for tenant, found in surpluses:
            if tenant in self._until_ns:
                by_tenant.setdefault(tenant, []).append(found)
        for tenant, own in by_tenant.items():
            self._usual[tenant] = sum(own) // len(own)

    def usual_surplus(self, tenant: Tenant | None, now_ns: int) -> int:
        """Return the mean surplus in the tenant's latest batch.  It sizes batches, and no timer depends on it.

        It is forgotten after a timeout, so that one batch tries all tenants that have waited for that long, and shows
        which of them are still expensive.  Otherwise they would stop counting as expensive one after another, and each
        would get a batch of its own ahead of small requests.
        """
        is_recent = self._surplus(tenant, now_ns + (_REMEMBERED_TIMEOUTS - 1) * self.timeout_ns) > 0
        return self._usual.get(tenant, 0) if is_recent else 0

    def is_expensive(self, tenant: Tenant | None, now_ns: int) -> bool:
        """Return whether the tenant's recent surplus is so high that none of its requests is expected to be small."""
        return tenant in self._until_ns and self._surplus(tenant, now_ns) >= SMALL

    def estimate(self, request: Authenticated[Request], as_of_ns: int) -> Estimate:
        """Estimate the cost of a request as of a given time.  An earlier ``as_of_ns`` never gives a lower estimate."""
        tenant = self._tenant_of(request.message)
        return Estimate(tenant, declared(request), self._surplus(tenant, as_of_ns))

    def _surplus(self, tenant: Tenant | None, as_of_ns: int) -> int:
        own = self._until_ns.get(tenant)
        return max([found for found, until_ns in own.items() if until_ns > as_of_ns], default=0) if own else 0
