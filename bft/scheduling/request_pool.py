"""Requests that this replica has received and that are not executed yet, oldest first."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto
from itertools import islice
from typing import Protocol, TypeAlias

from msgspec import Struct

from bft.protocol.messages import Authenticated, ClientKey, ReplicaId, Request, RequestId, RequestKind
from bft.protocol.parameters import Parameters
from bft.scheduling.fair_share import ANONYMOUS, FairShare, Tenant

Origin: TypeAlias = ClientKey | ReplicaId | None  # the connection on which a request came; None: an accepted proposal

_JUDGED = 64  # how many of the oldest unproposed requests are judged; as many are relayed
# Under contention, a client with so many bytes in proposals waits for their execution.  Otherwise a batch full of the
# most expensive requests would delay all clients.
_IN_FLIGHT_MAX = 1 << 18
_BACKLOG_MAX = 32 << 20  # bytes of a client: as many as the primary executes before any backup's timeout
_EXPENSIVE = 1 << 16  # bytes of results, or work that took as long
_COST_MAX = 1 << 20  # throttling after a request is bounded, so a higher cost makes no difference
_EXPENSIVE_KEPT = 256  # clients with expensive requests; the least recently active client is evicted first
_MAY_UPGRADE = (RequestKind.UPGRADE, RequestKind.PROPOSAL)
_OPERATION_BYTES = 1000  # to execute an operation takes as long as to store so many bytes


class MonotonicClock(Protocol):
    """The time of the event that the replica handles."""

    now_ns: int


class PoolVerdict(Enum):
    """The pool's answer to a request."""

    ACCEPTED = auto()  # the first copy from this origin
    REPEATED = auto()  # this origin brought the request before; the request stays in the pool
    CONFLICTING = auto()  # the pool holds another request with the same id
    OVERLOADED = auto()


class RoundRobin:
    """Request ids in a queue for each origin, served in turn: a busy origin delays only its own requests.

    Deviation (§4.2 does not say): requests keep their order within a connection, but not across connections.
    """

    def __init__(self) -> None:
        self._queues: OrderedDict[Origin, OrderedDict[RequestId, None]] = OrderedDict()  # in round-robin order

    def length(self, origin: Origin) -> int:
        return len(self._queues.get(origin, ()))

    def add(self, origin: Origin, request_id: RequestId) -> None:
        if origin not in self._queues:
            self._queues[origin] = OrderedDict()
        self._queues[origin][request_id] = None

    def lead(self, origin: Origin, request_id: RequestId) -> None:
        """Put the request before all other requests."""
        self.add(origin, request_id)
        self._queues[origin].move_to_end(request_id, last=False)
        self._queues.move_to_end(origin, last=False)

    def discard(self, origin: Origin, request_id: RequestId) -> None:
        queue = self._queues.get(origin)
        if queue is not None:
            queue.pop(request_id, None)
            if not queue:
                del self._queues[origin]

    def next(self, has_to_wait: Callable[[RequestId], bool] | None) -> tuple[Origin, RequestId] | None:
        """The next origin in turn and its request id; None if all requests that are examined have to wait."""
        for origin, queue in self._queues.items():
            if has_to_wait is None:
                return origin, next(iter(queue))
            for request_id in islice(queue, 1 if isinstance(origin, bytes) else _JUDGED):  # a client waits as a whole
                if not has_to_wait(request_id):
                    return origin, request_id
        return None

    def rotate(self, origin: Origin) -> None:
        """The origin that was just served waits until all other origins were served."""
        if origin in self._queues:
            self._queues.move_to_end(origin)

    def newest(self, origin: Origin) -> RequestId | None:
        queue = self._queues.get(origin)
        return next(reversed(queue)) if queue else None

    def clear(self) -> None:
        self._queues.clear()


class Account(Struct, gc=False):
    """The pending requests of one client, in sum; sizes as in ``PendingRequest``."""

    tenant: Tenant
    backlog: int = 0  # size of all; the account is closed at 0
    in_flight: int = 0  # size of the requests in proposals
    unproposed: int = 0  # how many are in none
    expensive_since_ns: int | None = None  # since when ``in_flight`` is as much as a client may have


class PendingRequest(Struct, gc=False):
    """A request that waits for execution; times are monotonic."""

    request: Authenticated[Request]
    id: RequestId
    size: int  # the cost of execution, in bytes that cost as much to store
    arrived_ns: int  # unlike ``heard_ns``, the same in every view
    heard_ns: int
    origin: Origin  # the request counts against the limits of this origin
    account: Account  # of the client that asks
    proposed: bool  # in an accepted proposal of the current view
    relayed_ns: int | None = None  # when the replica relayed the request to the primary of the current view
    blamed: bool = False  # the primary has already been blamed for the request
    queued: tuple[Origin, ...] = ()  # the origins whose queues hold the request while unproposed
    in_flight: int = 0  # the size of the request while in a proposal, otherwise 0
    brought_by: tuple[Origin, ...] = ()  # the connections that delivered the request


class RequestPool:
    """Bounded in count, in bytes and for each origin; one request for each id (client, session, number).

    No client can crowd out another client.  When the pool is full, a request of the largest origin is evicted, and
    requests are proposed round-robin by origin.  A backup that relays requests is an origin too, so the request that
    the backup's timer waits for is soon proposed.

    A second request with the same id is the client's fault: the first request stays, and ordering either settles both.
    Requests of accepted proposals are always admitted, because the window and the limits of a batch bound their number.
    A full pool drops a request that was known from a proposal alone once the proposal is over: the client retransmits.
    """

    def __init__(self, parameters: Parameters, clock: MonotonicClock, tenant_of: Callable[[ClientKey], Tenant]) -> None:
        self._clock = clock
        self._tenant_of = tenant_of
        self._parameters = parameters
        self._by_id: OrderedDict[RequestId, PendingRequest] = OrderedDict()  # in order of arrival
        self._unproposed: OrderedDict[RequestId, None] = OrderedDict()  # in order of arrival
        self._turns = RoundRobin()  # the unproposed requests, in the order of proposing
        self._brought = RoundRobin()  # the unproposed requests, each under its first origin
        self._bytes = 0
        self._of_origin: dict[Origin, list[int]] = {}  # [requests, bytes] that each connection brought
        self._accounts: dict[Tenant, Account] = {}  # of the clients that have a pending request
        # The cost of a client's latest requests beyond their size; the client with the latest expensive request is
        # last.
        self._costs: OrderedDict[Tenant, int] = OrderedDict()
        self.shares = FairShare(self._accounts)  # the shell charges each client for the time spent on the client
        self._view_since_ns = -1  # when the view began, monotonic
        self.oldest_since_ns = 0  # when the present oldest request became the oldest, monotonic

    def __len__(self) -> int:
        return len(self._by_id)

    def __contains__(self, request_id: RequestId) -> bool:
        return request_id in self._by_id

    # --- admission

    def add(self, request: Authenticated[Request], *, origin: ClientKey | ReplicaId) -> PoolVerdict:
        """Add the request, unless the request conflicts with another request or exceeds a limit."""
        request_id = request.message.id
        known = self._by_id.get(request_id)
        if known is not None:
            if known.request.digest != request.digest:
                return PoolVerdict.CONFLICTING
            self._also_wanted_by(origin, known)
            if origin in known.brought_by:
                return PoolVerdict.REPEATED
            known.brought_by += (origin,)
            return PoolVerdict.ACCEPTED
        tenant = self._tenant_of(request.message.client)
        is_too_much = tenant != ANONYMOUS and self._exceeds_backlog(tenant, _size(request))
        if is_too_much or not self._evict_for(len(request.payload), origin):
            return PoolVerdict.OVERLOADED
        self._insert(request, request_id, origin=origin, proposed=False).brought_by = (origin,)
        return PoolVerdict.ACCEPTED

    def add_proposed(self, requests: Iterable[Authenticated[Request]]) -> None:
        """Record that the requests are in an accepted proposal of the current view."""
        for request in requests:
            request_id = request.message.id
            entry = self._by_id.get(request_id)
            if entry is None:
                entry = self._insert(request, request_id, origin=None, proposed=True)
            else:
                self._set_proposed(entry)
            self._mark_in_flight(entry)

    def _exceeds_backlog(self, tenant: Tenant, size: int) -> bool:
        """Whether the primary could not execute the client's whole backlog before a backup's timeout.

        Under contention a client is throttled after each expensive request, so only a few such requests may wait.
        """
        account = self._account_of(tenant)
        backlog = account.backlog + size
        if tenant in self._costs and self.shares.is_contended:
            backlog += account.unproposed * min(self._costs[tenant], _COST_MAX)
        return backlog > _BACKLOG_MAX

    def _evict_for(self, size: int, origin: Origin) -> bool:
        """Evict requests of the largest origins until ``size`` more bytes of ``origin`` fit."""
        limits = self._parameters
        requests, held = self._of_origin.get(origin, (0, 0))
        if requests >= limits.pending_per_origin_max or held + size > limits.pending_bytes_per_origin_max:
            return False
        while len(self._by_id) >= limits.pending_requests_max or self._bytes + size > limits.pending_bytes_max:
            if not self._evict_from_largest(than=(requests + 1, held + size)):
                return False
        return True

    def _is_over_capacity(self) -> bool:
        limits = self._parameters
        return len(self._by_id) > limits.pending_requests_max or self._bytes > limits.pending_bytes_max

    def _evict_from_largest(self, *, than: tuple[int, int]) -> bool:
        """Evict the newest unproposed request of the largest origin; False if no origin holds more than ``than``.

        A request that another origin brought stays, even if the largest origin waits for that request too.
        """
        short = 0 if len(self._by_id) >= self._parameters.pending_requests_max else 1  # of requests, or of bytes
        able = [origin for origin in self._of_origin if self._brought.length(origin)]
        largest = max(able, key=lambda origin: self._of_origin[origin][short], default=None)
        newest = self._brought.newest(largest)
        if newest is None or self._of_origin[largest][short] <= than[short]:
            return False
        self.remove(newest)
        return True

    def _also_wanted_by(self, origin: Origin, known: PendingRequest) -> None:
        """A backup waits for the request too, so the request may also be proposed in that backup's turn."""
        if (
            isinstance(origin, int)
            and not known.proposed
            and origin not in known.queued
            and self._turns.length(origin) < self._parameters.pending_per_origin_max
        ):
            known.queued += (origin,)
            self._turns.add(origin, known.id)

    # --- proposing

    @property
    def ready_count(self) -> int:
        """How many requests may be proposed now."""
        return len(self._unproposed) - sum(self._account_of(tenant).unproposed for tenant in self._held_back())

    @property
    def ready_ns(self) -> int | None:
        """When the first throttled client may be served again; None if no throttled client has a request waiting."""
        throttled = self.shares.throttled(self._clock.now_ns)
        waiting = [until_ns for tenant, until_ns in throttled.items() if self._account_of(tenant).unproposed]
        return min(waiting, default=None)

    def _held_back(self) -> set[Tenant]:
        """The clients that must wait although a batch has capacity, because other clients want a share."""
        if not self.shares.is_contended:
            return set()
        full = [tenant for tenant, account in self._accounts.items() if account.in_flight >= _IN_FLIGHT_MAX]
        return {*self.shares.throttled(self._clock.now_ns), *full}

    def take(self) -> tuple[Authenticated[Request], ...]:
        """Take unproposed requests round-robin by origin, up to the limits of a batch, and mark each as proposed."""
        taken: list[Authenticated[Request]] = []
        size = 0
        held_back = self._held_back()

        def has_to_wait(request_id: RequestId) -> bool:
            return self._by_id[request_id].account.tenant in held_back

        while (following := self._turns.next(has_to_wait if held_back else None)) is not None:
            origin, request_id = following
            entry = self._by_id[request_id]
            size += len(entry.request.payload)
            if taken and (size > self._parameters.batch_bytes_max or len(taken) >= self._parameters.batch_requests_max):
                break
            self._turns.rotate(origin)
            self._set_proposed(entry)
            taken.append(entry.request)
            self._mark_in_flight(entry)
            if entry.account.in_flight >= _IN_FLIGHT_MAX and self.shares.is_contended:
                held_back.add(entry.account.tenant)
        return tuple(taken)

    # --- removal

    def remove(self, *request_ids: RequestId) -> None:
        """Remove requests that were executed, or never can be."""
        by_id = self._by_id
        oldest = next(iter(by_id), None)
        for request_id in request_ids:
            gone = by_id.pop(request_id, None)
            if gone is None:
                continue
            if not gone.proposed:
                self._set_proposed(gone)
            self._clear_in_flight(gone)
            account, length = gone.account, len(gone.request.payload)
            account.backlog -= gone.size
            if not account.backlog:
                del self._accounts[account.tenant]
            self._bytes -= length
            share = self._of_origin[gone.origin]
            share[0] -= 1
            share[1] -= length
            if not share[0]:
                del self._of_origin[gone.origin]
        if oldest is not None and oldest not in by_id:
            self.oldest_since_ns = self._clock.now_ns

    def on_executed(self, requests: Sequence[Authenticated[Request]], costs: Sequence[int]) -> None:
        """A prefix of a batch was executed; ``costs`` has each request's bytes of results, or equivalent work.

        The remaining requests lead the next batch.
        """
        self.remove(*[request.message.id for request in requests[: len(costs)]])
        if self._costs or max(costs, default=0) > _EXPENSIVE:
            for request, cost in zip(requests, costs, strict=False):
                self.note_cost(request.message.client, cost)
        if len(costs) < len(requests):
            self.put_back(requests[len(costs) :])

    def note_cost(self, client: ClientKey, cost: int) -> None:
        """Expect the client's next requests to cost at least half as much each, because no request declares a cost.

        A client that alternates expensive and cheap requests gains nothing.
        """
        tenant = self._tenant_of(client)
        expected = max(cost, self._costs.pop(tenant, 0) // 2)
        if expected > _EXPENSIVE:
            self._costs[tenant] = expected
            if len(self._costs) > _EXPENSIVE_KEPT:
                self._costs.popitem(last=False)

    def put_back(self, requests: Sequence[Authenticated[Request]]) -> None:
        """The requests were ordered but not executed: each request that is pending here leads the next batch."""
        for request in reversed(requests):
            entry = self._by_id.get(request.message.id)
            if entry is not None and entry.origin is None and self._is_over_capacity():
                self.remove(request.message.id)
            elif entry is not None:
                self._set_proposed(entry)  # catch-up brings batches with requests that are unproposed here
                self._set_unproposed(entry)
                entry.relayed_ns = None
                self._unproposed.move_to_end(request.message.id, last=False)
                self._turns.lead(entry.origin, request.message.id)

    def pass_over(self, requests: Iterable[Authenticated[Request]]) -> None:
        """The watermarks moved beyond the requests' proposal, which only other replicas executed."""
        for request in requests:
            entry = self._by_id.get(request.message.id)
            if entry is not None and entry.origin is None:
                self.remove(request.message.id)

    def enter_view(self) -> None:
        """In the new view nothing is proposed yet, and every request gets the full timeout again.

        An upgrade command is dropped, and its administrator must repeat the command: if too few replicas know the next
        version, no primary can commit the command, and view would follow view for ever.  A PROPOSAL may hold an
        upgrade.
        """
        for request in [r for r in self.requests() if r.message.kind in _MAY_UPGRADE]:
            self.remove(request.message.id)
        if self._is_over_capacity():
            for request_id in [i for i, entry in reversed(self._by_id.items()) if entry.origin is None]:
                self.remove(request_id)
                if not self._is_over_capacity():
                    break
        self._turns.clear()
        self._brought.clear()
        self._unproposed.clear()
        for account in self._accounts.values():
            account.unproposed = 0
        now_ns = self._clock.now_ns
        for entry in self._by_id.values():
            entry.heard_ns = now_ns
            entry.relayed_ns, entry.blamed = None, False
            self._set_unproposed(entry)
        self.oldest_since_ns = self._view_since_ns = now_ns

    # --- judging the primary

    def mark_relayed(self, request: Authenticated[Request]) -> None:
        """Record that the replica relays the request now to the primary, which may not have known the request."""
        entry = self._by_id.get(request.message.id)
        if entry is not None and entry.relayed_ns is None:
            entry.relayed_ns = self._clock.now_ns

    def judge(self, batch: Sequence[Authenticated[Request]], *, in_turn: bool, relayed_by_ns: int) -> bool | None:
        """Whether an accepted proposal shows a late primary; None if the proposal shows nothing either way.

        The primary is late if a request that was relayed by ``relayed_by_ns`` is proposed only now, or is still left
        out. The primary is blamed once for each request.  Call before ``add_proposed``. ``in_turn``: no earlier
        proposal is missing here, so a request that ``batch`` leaves out is in no proposal.
        """
        limits = self._parameters
        size = sum(len(request.payload) for request in batch)
        if len(batch) >= limits.batch_requests_max or 2 * size >= limits.batch_bytes_max:
            return None  # the batch is full, so some requests have to wait
        here = {request.message.id for request in batch}
        candidates = [entry for request_id in here if (entry := self._by_id.get(request_id)) is not None]
        if in_turn:
            oldest = islice(self._unproposed, _JUDGED)
            candidates += [self._by_id[request_id] for request_id in oldest if request_id not in here]
        relayed = [entry for entry in candidates if not entry.proposed and entry.relayed_ns is not None]
        relayed = [entry for entry in relayed if not self._may_be_held_back(entry.account)]
        late = [entry for entry in relayed if entry.relayed_ns is not None and entry.relayed_ns <= relayed_by_ns]
        if any(not entry.blamed for entry in late):
            for entry in late:
                entry.blamed = True
            return True
        return False if in_turn and not late and any(entry.request.message.id in here for entry in relayed) else None

    def _may_be_held_back(self, account: Account) -> bool:
        """The primary may be throttling the client, so the client's requests say nothing about the primary."""
        may_be_throttled = self.shares.may_be_throttled_elsewhere(account.tenant, self._clock.now_ns)
        is_expensive = account.tenant in self._costs or account.backlog >= _IN_FLIGHT_MAX
        return may_be_throttled or (is_expensive and self.shares.is_contended)

    @property
    def oldest_may_wait(self) -> bool:
        """The primary may serve other clients before the oldest request."""
        if not self.shares.is_contended or self.oldest is None:
            return False
        return self._may_be_held_back(self._by_id[self.oldest].account)

    @property
    def owes_earlier_views(self) -> bool:
        """A request that was waiting when the view began is still not executed."""
        return bool(self._by_id) and self.oldest_heard_ns <= self._view_since_ns

    def longest_wait_ns(self, requests: Iterable[Authenticated[Request]]) -> int | None:
        """The longest wait of the requests in the current view; None if all were known from a proposal alone."""
        known = [self._by_id.get(request.message.id) for request in requests]
        waits = [self._clock.now_ns - entry.heard_ns for entry in known if entry and entry.origin is not None]
        return max(waits, default=None)

    # --- reading

    @property
    def oldest(self) -> RequestId | None:
        """The request that the timer waits for."""
        return next(iter(self._by_id), None)

    @property
    def oldest_heard_ns(self) -> int:
        """When the oldest request arrived, or the view began. The pool must not be empty."""
        return next(iter(self._by_id.values())).heard_ns

    @property
    def unproposed_count(self) -> int:
        return len(self._unproposed)

    @property
    def has_unproposed(self) -> bool:
        return bool(self._unproposed)

    def unproposed(self, limit: int, *, heard_before_ns: int) -> list[Authenticated[Request]]:
        """The oldest requests that are in no accepted proposal and arrived by the given time."""
        oldest = [self._by_id[request_id] for request_id in islice(self._unproposed, limit)]
        return [entry.request for entry in oldest if entry.heard_ns <= heard_before_ns]

    def requests(self) -> list[Authenticated[Request]]:
        """All pending requests, oldest first."""
        return [entry.request for entry in self._by_id.values()]

    def waits_ns(self, now_ns: int) -> dict[str, int]:
        """For each tenant with a pending request: how long the oldest has waited, across view changes."""
        return {str(entry.account.tenant): now_ns - entry.arrived_ns for entry in reversed(self._by_id.values())}

    # --- accounting

    def _account_of(self, tenant: Tenant) -> Account:
        """An empty account if the client has no pending request."""
        return self._accounts.get(tenant) or Account(tenant)

    def _mark_in_flight(self, entry: PendingRequest) -> None:
        """Count the request as part of a proposal.

        Backups count too, to know the clients that the primary throttles.
        """
        account = entry.account
        if not entry.in_flight and account.tenant != ANONYMOUS:  # without a session no request is expensive
            entry.in_flight = entry.size + self._costs.get(account.tenant, 0)
            account.in_flight += entry.in_flight
            if account.in_flight >= _IN_FLIGHT_MAX and account.expensive_since_ns is None:
                account.expensive_since_ns = self._clock.now_ns

    def _clear_in_flight(self, entry: PendingRequest) -> None:
        """The request is no longer part of a proposed batch."""
        account = entry.account
        account.in_flight -= entry.in_flight
        entry.in_flight = 0
        if account.expensive_since_ns is not None and account.in_flight < _IN_FLIGHT_MAX:
            self.shares.delayed_others(account.tenant, since_ns=account.expensive_since_ns)
            account.expensive_since_ns = None

    def _set_proposed(self, entry: PendingRequest) -> None:
        if entry.proposed:
            return
        entry.proposed = True
        del self._unproposed[entry.id]
        entry.account.unproposed -= 1
        self._brought.discard(entry.origin, entry.id)
        for origin in entry.queued:
            self._turns.discard(origin, entry.id)
        entry.queued = ()

    def _set_unproposed(self, entry: PendingRequest) -> None:
        """The request waits for the turn of its first origin, and of no other origin."""
        self._clear_in_flight(entry)
        entry.proposed = False
        entry.queued = (entry.origin,)
        entry.account.unproposed += 1
        self._unproposed[entry.id] = None
        self._turns.add(entry.origin, entry.id)
        self._brought.add(entry.origin, entry.id)

    def _insert(
        self, request: Authenticated[Request], request_id: RequestId, *, origin: Origin, proposed: bool
    ) -> PendingRequest:
        if not self._by_id:
            self.oldest_since_ns = self._clock.now_ns
        tenant = self._tenant_of(request.message.client)
        account = self._accounts.get(tenant) or self._accounts.setdefault(tenant, Account(tenant))
        now_ns = self._clock.now_ns
        entry = PendingRequest(request, request_id, _size(request), now_ns, now_ns, origin, account, proposed)
        self._by_id[request_id] = entry
        if not proposed:
            self._set_unproposed(entry)
        account.backlog += entry.size
        length = len(request.payload)
        self._bytes += length
        share = self._of_origin.setdefault(origin, [0, 0])
        share[0] += 1
        share[1] += length
        return entry


def _size(request: Authenticated[Request]) -> int:
    """The cost of executing the request, in bytes that cost as much to store."""
    return len(request.payload) + _OPERATION_BYTES * len(request.message.operations)
