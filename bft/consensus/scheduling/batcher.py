"""Chooses the requests for the primary's batches: first those that backups are waiting for, then each tenant's in turn.

Only the first rule matters for the bound on delay.  Taking turns and throttling distribute the remaining time.
"""

import math
from collections import Counter, deque
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from typing import Final

from msgspec import Struct

from bft.consensus.scheduling.admission import RelayBudget, relayed_bytes_max
from bft.consensus.scheduling.batch_budget import BatchBudget
from bft.consensus.scheduling.journal_guard import OF_RENEWALS
from bft.consensus.scheduling.request_pool import PendingRequest, RequestPool
from bft.protocol import footprint
from bft.protocol.cost import Estimate, ExpectedCosts, Tenant, batch_declared_max, declared
from bft.protocol.messages import Authenticated, ClientKey, Digest, ReplicaId, Request, RequestId
from bft.protocol.parameters import MS, Parameters
from bft.protocol.rules.prices import SMALL

_EARLY_TURNS: Final = 4
_BATCH_MAX_NS: Final = 125 * MS  # twice what `batch_cost_max` allows by the cost model


class Relay(Struct, gc=False):
    """A request that a backup has relayed to the primary and is timing."""

    request: Authenticated[Request]
    estimate: Estimate
    arrived_ns: int
    paid_ns: int  # relays are proposed in this order, so that one backup's burst delays no other backup
    backups: tuple[ReplicaId, ...] = ()  # the backups that relayed the request; the first one pays for it


def _is_short_renewal(pending: PendingRequest) -> bool:
    return pending.account.endswith(OF_RENEWALS) and declared(pending.request) <= SMALL // 4


class Batcher:
    """Builds the primary's batches during one view.  All times are monotonic."""

    def __init__(
        self, parameters: Parameters, pool: RequestPool, throttled: Container[Tenant], expected: ExpectedCosts
    ) -> None:
        self.set_parameters(parameters)
        self._pool = pool
        self._throttled = throttled
        self._expected = expected
        # Keyed by digest, because a client may send each replica a different request with the same id.  Executing any
        # of them settles them all.
        self._relays: dict[Digest, Relay] = {}
        self._relayed_bytes: Counter[tuple[ReplicaId, bool]] = Counter()  # by backup, and whether they are small
        self._in_flight: set[RequestId] = set()
        self._expensive: set[RequestId] = set()  # the requests in flight that belong to expensive tenants
        self._stale_until_ns: dict[Tenant | None, int] = {}  # see `on_expensive`

    def set_parameters(self, parameters: Parameters) -> None:
        """Apply new parameters, and restart each backup's budget at the pace of the new request timeout."""
        self._parameters = parameters
        self._budgets = [RelayBudget(parameters.request_timeout_ns, at_primary=True) for _ in range(parameters.n)]

    def __len__(self) -> int:
        """Return the number of requests that have been relayed or are in flight."""
        return len(self._in_flight.union([relay.request.message.id for relay in self._relays.values()]))

    def __bool__(self) -> bool:
        return bool(self._in_flight or self._relays)

    # --- relays

    @property
    def has_relays(self) -> bool:
        return bool(self._relays)

    @property
    def relayed_bytes(self) -> int:
        """The total memory footprint of the relayed requests."""
        return self._relayed_bytes.total()

    def on_relay(self, backup: ReplicaId, request: Authenticated[Request], now_ns: int) -> bool:
        """Accept a relayed request, regardless of what the pool contains.

        Returns False if the backup has already relayed this request or has exceeded its budget.
        """
        relay = self._relays.get(request.digest)
        if relay is None:
            estimate = self._expected.estimate(request, now_ns)
            budget = self._budgets[backup]
            if now_ns < max(budget.allowed_from_ns(estimate), self._stale_until_ns.get(estimate.tenant, 0)):
                return False
            size = self._relayed_bytes[backup, estimate.is_small] + footprint.of_request(request)
            if size > relayed_bytes_max(self._parameters, is_small=estimate.is_small):
                return False
            self._relayed_bytes[backup, estimate.is_small] = size
            relay = self._relays[request.digest] = Relay(request, estimate, now_ns, budget.charge(estimate, now_ns))
        if backup in relay.backups:
            return False
        relay.backups += (backup,)
        return True

    def on_expensive(self, tenant: Tenant, now_ns: int) -> None:
        """Drop the small relays of a tenant that has become expensive, which backups sent before they knew that.

        The backups stop those timers too.  Relays that are still in transit must not use up the budget for large
        requests.
        """
        self._stale_until_ns = {
            other: until_ns for other, until_ns in self._stale_until_ns.items() if until_ns > now_ns
        }
        self._stale_until_ns[tenant] = now_ns + self._parameters.request_timeout_ns // 8
        self._forget(lambda relay: relay.estimate.is_small and relay.estimate.tenant == tenant)

    def longest_wait_ns(self, now_ns: int) -> int:
        """Return how long the oldest relayed request has been waiting here."""
        return next((now_ns - relay.arrived_ns for relay in self._relays.values()), 0)

    # --- proposing

    def ready_count(self, now_ns: int) -> int:
        """Return the number of requests that could be proposed now.  A relayed one may be in its queue as well."""
        queues = [self._pool.queues[tenant] for tenant in self._ready_tenants(now_ns)]
        count = sum(map(len, queues))
        for relay in self._ready_relays(now_ns):
            pending = self._pool.get(relay.request.message.id)
            if pending is None or pending.tenant in self._throttled:
                count += 1
        return count

    def take(
        self, bytes_max: int, now_ns: int, *, written_max: float = math.inf
    ) -> list[tuple[Authenticated[Request], Tenant | None, int]]:
        """Return the requests for the next batch, each with its tenant and declared cost.

        The batch exceeds ``bytes_max`` only if it consists of a single request.  No more requests are taken from the
        queues once those already taken from there are expected to write ``written_max`` bytes to disk.  A request that
        execution would probably leave out stays in its queue, because every copy of it would stay in the journal.

        The expected duration limits only what is taken from the queues.  If it divided the relays, each hostile tenant
        could put an expensive batch of its own ahead of a small request.
        """
        taken: list[tuple[Authenticated[Request], Tenant | None, int]] = []
        expensive: set[RequestId] = set()
        size = cost = 0
        cost_max = batch_declared_max(self._parameters)
        affordable = self._expected.speed.cost_within(_BATCH_MAX_NS)
        budget = BatchBudget(self._parameters.batch_cost_max)
        for request, tenant in self._candidates(now_ns, written_max, budget):
            own = declared(request)
            size = size + len(request.payload)
            cost = cost + own
            is_full = cost > cost_max or size > bytes_max or len(taken) == self._parameters.batch_requests_max
            is_too_slow = affordable <= 0 and request.digest not in self._relays
            if taken and (is_full or is_too_slow):
                break
            taken.append((request, tenant, own))
            budget.admit(tenant, own)
            surplus = self._expected.usual_surplus(tenant, now_ns)
            budget.spend(tenant, own, surplus)
            affordable -= own + surplus
            self.on_proposed((request.message.id,))
            if self._expected.is_expensive(tenant, now_ns):
                expensive.add(request.message.id)
        self._expensive |= expensive
        return taken

    def _candidates(
        self, now_ns: int, written_max: float, budget: BatchBudget
    ) -> Iterator[tuple[Authenticated[Request], Tenant | None]]:
        """Yield requests in the order of proposal.  The caller must propose each one before asking for the next."""
        for relay in sorted(self._ready_relays(now_ns), key=lambda relay: (not relay.estimate.is_small, relay.paid_ns)):
            if relay.request.message.id not in self._in_flight:
                yield relay.request, relay.estimate.tenant
        pool = self._pool
        tenants = self._renewals_first(self._ready_tenants(now_ns))
        while tenants and written_max > 0:
            tenant = tenants.popleft()
            pending = pool.head(tenant)
            if not budget.has_room(tenant, declared(pending.request) + self._expected.usual_surplus(tenant, now_ns)):
                continue
            written_max -= pending.disk_estimate.written if pending.disk_estimate else 0
            yield pending.request, tenant
            if tenant in pool.queues:
                pool.queues.move_to_end(tenant)
                tenants.append(tenant)

    def _renewals_first(self, tenants: list[Tenant]) -> deque[Tenant]:
        """Let a few tenants take their turn early to renew leases.  They cannot fill a batch that way."""
        renewing = [tenant for tenant in tenants if _is_short_renewal(self._pool.head(tenant))][:_EARLY_TURNS]
        return deque(dict.fromkeys([*renewing, *tenants]))

    def _ready_relays(self, now_ns: int) -> list[Relay]:
        if not self._relays:
            return []
        relays = [relay for relay in self._relays.values() if relay.request.message.id not in self._in_flight]
        return [relay for relay in relays if not self._waits_for_batch(relay.estimate.tenant, now_ns)]

    def _ready_tenants(self, now_ns: int) -> list[Tenant]:
        tenants = [tenant for tenant in self._pool.queues if tenant not in self._throttled]
        if not self._expensive:
            return tenants
        return [tenant for tenant in tenants if not self._waits_for_batch(tenant, now_ns)]

    def _waits_for_batch(self, tenant: Tenant | None, now_ns: int) -> bool:
        """Return whether the tenant must wait for an expensive batch in flight.

        All expensive tenants share one batch in flight, so that a small request never waits for more than one of them.
        """
        return bool(self._expensive) and self._expected.is_expensive(tenant, now_ns)

    # --- requests in flight

    def has_in_flight(self, client: ClientKey) -> bool:
        return any(sender == client for sender, _, _ in self._in_flight)

    def on_request(self, request: Authenticated[Request]) -> None:
        """Handle a request that was added to the pool, and may already be in flight because a relay overtook it."""
        if request.message.id in self._in_flight:
            self.on_proposed((request.message.id,))

    def on_proposed(self, request_ids: Iterable[RequestId]) -> None:
        """Mark requests as part of a proposed batch in this view, and remove them from their queues."""
        for request_id in request_ids:
            self._in_flight.add(request_id)
            pending = self._pool.get(request_id)
            if pending is not None:
                self._pool.dequeue(pending)

    def on_executed(self, executed: Iterable[RequestId], ordered: Sequence[RequestId]) -> None:
        """Forget the requests of an executed batch, and requeue the ``ordered`` ones that execution left out."""
        done = set(executed)
        self._pool.put_back([request_id for request_id in ordered if request_id in self._in_flight])
        self._in_flight.difference_update(done, ordered)
        self._expensive &= self._in_flight
        if self._relays:
            self._forget(lambda relay: relay.request.message.id in done)

    def _forget(self, is_over: Callable[[Relay], bool]) -> None:
        for digest in [digest for digest, relay in self._relays.items() if is_over(relay)]:
            relay = self._relays.pop(digest)
            self._relayed_bytes[relay.backups[0], relay.estimate.is_small] -= footprint.of_request(relay.request)
