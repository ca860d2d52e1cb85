"""The primary's choice of requests: first those that backups wait for, then each tenant's in turn.

Only the first rule matters for the bound on delay.  Turns and throttling share out the remaining time.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Sequence

from msgspec import Struct

from bft.protocol import footprint
from bft.protocol.messages import Authenticated, Digest, ReplicaId, Request, RequestId
from bft.protocol.parameters import Parameters
from bft.scheduling.admission import RelayBudget, relayed_bytes_max
from bft.scheduling.cost import Estimate, ExpectedCosts, Tenant, batch_declared_max, declared
from bft.scheduling.request_pool import RequestPool


class Relay(Struct, gc=False):
    """A request for which a backup's timer runs."""

    request: Authenticated[Request]
    estimate: Estimate
    arrived_ns: int
    paid_ns: int  # relays are proposed in this order, so that one backup's burst delays no other backup
    backups: tuple[ReplicaId, ...] = ()  # that relayed the request; the first pays for it


class Batcher:
    """The primary's side of one view; all times monotonic."""

    def __init__(
        self, parameters: Parameters, pool: RequestPool, throttled: Container[Tenant], expected: ExpectedCosts
    ) -> None:
        self.set_parameters(parameters)
        self._pool = pool
        self._throttled = throttled
        self._expected = expected
        # By digest: a client may give each replica another request with the same id, and executing any settles all.
        self._relays: dict[Digest, Relay] = {}
        self._relayed_bytes: Counter[tuple[ReplicaId, bool]] = Counter()  # by backup, and whether they are small
        self._in_flight: set[RequestId] = set()
        self._expensive: set[RequestId] = set()  # in flight, of expensive tenants
        self._stale_until_ns: dict[Tenant | None, int] = {}  # see `on_expensive`

    def set_parameters(self, parameters: Parameters) -> None:
        """Each backup's budget restarts, at the pace of this request timeout."""
        self._parameters = parameters
        self._budgets = [RelayBudget(parameters.request_timeout_ns, at_primary=True) for _ in range(parameters.n)]

    def __len__(self) -> int:
        """The requests that are relayed or in flight."""
        return len(self._in_flight.union([relay.request.message.id for relay in self._relays.values()]))

    # --- relays

    @property
    def relayed_bytes(self) -> int:
        """The footprint of the relayed requests."""
        return self._relayed_bytes.total()

    def on_relay(self, backup: ReplicaId, request: Authenticated[Request], now_ns: int) -> bool:
        """Take a relayed request, whatever the pool holds; False for a second copy, or beyond the backup's budget."""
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
        """The tenant's requests ceased to be small: drop the relays that backups sent before they knew that.

        The backups stop those timers.  Relays that are still under way must not use up the budget for large requests.
        """
        self._stale_until_ns = {
            other: until_ns for other, until_ns in self._stale_until_ns.items() if until_ns > now_ns
        }
        self._stale_until_ns[tenant] = now_ns + self._parameters.request_timeout_ns // 8
        self._forget(lambda relay: relay.estimate.is_small and relay.estimate.tenant == tenant)

    def longest_wait_ns(self, now_ns: int) -> int:
        """How long the oldest relayed request has waited here."""
        return next((now_ns - relay.arrived_ns for relay in self._relays.values()), 0)

    # --- proposing

    def ready_count(self, now_ns: int) -> int:
        """About how many requests may be proposed now."""
        queues = self._pool.queues
        return len(self._ready_relays(now_ns)) + sum([len(queues[tenant]) for tenant in self._ready_tenants(now_ns)])

    def take(
        self, bytes_max: int, now_ns: int, *, written_max: float = math.inf
    ) -> list[tuple[Authenticated[Request], Tenant | None, int]]:
        """The next batch's requests, each with tenant and declared cost; only a single request exceeds ``bytes_max``.

        No request is taken from a queue once those from the queues are foreseen to write ``written_max`` bytes.
        """
        taken: list[tuple[Authenticated[Request], Tenant | None, int]] = []
        expensive: set[RequestId] = set()
        size = cost = 0
        cost_max = batch_declared_max(self._parameters)
        for request, tenant in self._candidates(now_ns, written_max):
            own = declared(request)
            size = size + len(request.payload)
            cost = cost + own
            is_full = cost > cost_max or len(taken) == self._parameters.batch_requests_max
            if taken and (is_full or size > bytes_max):
                break
            taken.append((request, tenant, own))
            self.on_proposed((request.message.id,))
            if self._expected.is_expensive(tenant, now_ns):
                expensive.add(request.message.id)
        self._expensive |= expensive
        return taken

    def _candidates(self, now_ns: int, written_max: float) -> Iterator[tuple[Authenticated[Request], Tenant | None]]:
        """Requests in the order of proposing.  The caller proposes each request before asking for the next."""
        for relay in sorted(self._ready_relays(now_ns), key=lambda relay: (not relay.estimate.is_small, relay.paid_ns)):
            if relay.request.message.id not in self._in_flight:
                yield relay.request, relay.estimate.tenant
        pool = self._pool
        while tenants := self._ready_tenants(now_ns):
            for tenant in tenants:
                if written_max <= 0:
                    return
                pending = pool.head(tenant)
                written_max -= pending.foreseen.written if pending.foreseen else 0
                yield pending.request, tenant
                if tenant in pool.queues:
                    pool.queues.move_to_end(tenant)

    def _ready_relays(self, now_ns: int) -> list[Relay]:
        relays = [relay for relay in self._relays.values() if relay.request.message.id not in self._in_flight]
        return [relay for relay in relays if not self._waits_for_batch(relay.estimate.tenant, now_ns)]

    def _ready_tenants(self, now_ns: int) -> list[Tenant]:
        tenants = [tenant for tenant in self._pool.queues if tenant not in self._throttled]
        return [tenant for tenant in tenants if not self._waits_for_batch(tenant, now_ns)]

    def _waits_for_batch(self, tenant: Tenant | None, now_ns: int) -> bool:
        """All expensive tenants share one batch in flight, so that a small request waits for only one such batch."""
        return bool(self._expensive) and self._expected.is_expensive(tenant, now_ns)

    # --- requests in flight

    def on_request(self, request: Authenticated[Request]) -> None:
        """The pool took a client's request, which a backup's relay may have overtaken."""
        if request.message.id in self._in_flight:
            self.on_proposed((request.message.id,))

    def on_proposed(self, request_ids: Iterable[RequestId]) -> None:
        """The requests are in a batch of this view."""
        for request_id in request_ids:
            self._in_flight.add(request_id)
            pending = self._pool.get(request_id)
            if pending is not None:
                self._pool.dequeue(pending)

    def on_executed(self, executed: Iterable[RequestId], ordered: Sequence[RequestId]) -> None:
        """A batch was executed.  The ``ordered`` requests that execution left out are proposed again."""
        done = set(executed)
        self._pool.put_back([request_id for request_id in ordered if request_id in self._in_flight])
        self._in_flight.difference_update(done, ordered)
        self._expensive &= self._in_flight
        self._forget(lambda relay: relay.request.message.id in done)

    def _forget(self, is_over: Callable[[Relay], bool]) -> None:
        for digest in [digest for digest, relay in self._relays.items() if is_over(relay)]:
            relay = self._relays.pop(digest)
            self._relayed_bytes[relay.backups[0], relay.estimate.is_small] -= footprint.of_request(relay.request)
