"""The pool of unexecuted requests that arrived on clients' own connections, with a queue for each tenant."""

from collections import Counter, OrderedDict
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from msgspec import Struct

from bft.consensus.scheduling.disk_guard import DiskCost
from bft.protocol import footprint
from bft.protocol.cost import Tenant
from bft.protocol.messages import Authenticated, ClientKey, Request, RequestId

ENTRY_BYTES: Final = 4096  # the minimum size charged for a request, so that a limit on bytes also limits their number
EXPEDITED_MAX: Final = 64
_QUEUED_BYTES: Final = 1024  # the memory used by a request's entries in the pool and by its timer


def size_of(request: Authenticated[Request]) -> int:
    """Return the memory that a request occupies in the pool, in bytes."""
    return max(ENTRY_BYTES, _QUEUED_BYTES + footprint.of_request(request))


class PendingRequest(Struct, gc=False):
    """A request that is waiting to be executed."""

    request: Authenticated[Request]
    id: RequestId
    tenant: Tenant  # the tenant of the connection on which the request arrived
    arrived_ns: int  # monotonic
    size: int  # `size_of` the request
    disk_estimate: DiskCost | None = None  # the dry run's result, if the request was admitted while disk space was low
    account: Tenant = ""  # the account that is charged for the request's part of the journal
    was_left_out: bool = False  # whether the account was already charged for a batch that left the request out
    overtaken: int = 0  # see `RequestPool.expedite`


class RequestPool:
    """Holds at most one pending request for each id (client, session, number).

    A request waits in its tenant's queue until the primary proposes it or a backup starts a timer for it.  It remains
    in the pool until it has been executed.
    """

    def __init__(self) -> None:
        self._by_id: dict[RequestId, PendingRequest] = {}  # in order of arrival
        self._arrivals: dict[Tenant, OrderedDict[RequestId, int]] = {}  # monotonic times, oldest first; none is empty
        self.queues: OrderedDict[Tenant, OrderedDict[RequestId, PendingRequest]] = OrderedDict()  # none is empty
        self.bytes_of: Counter[Tenant] = Counter()  # only for the tenants that have a request here
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._by_id)

    def __iter__(self) -> Iterator[PendingRequest]:
        """Iterate over the requests, oldest first.  It is safe to remove requests during the iteration."""
        return iter(list(self._by_id.values()))

    def get(self, request_id: RequestId) -> PendingRequest | None:
        return self._by_id.get(request_id)

    def head(self, tenant: Tenant) -> PendingRequest:
        """Return the first request in the tenant's queue, which must not be empty."""
        return next(iter(self.queues[tenant].values()))

    def add(
        self,
        request: Authenticated[Request],
        tenant: Tenant,
        now_ns: int,
        disk_estimate: DiskCost | None = None,
        account: Tenant = "",
    ) -> None:
        """Append a request with a new id to the tenant's queue."""
        pending = PendingRequest(
            request, request.message.id, tenant, now_ns, size_of(request), disk_estimate, account or tenant
        )
        self._by_id[pending.id] = self._queue_of(tenant)[pending.id] = pending
        if tenant not in self._arrivals:
            self._arrivals[tenant] = OrderedDict()
        self._arrivals[tenant][pending.id] = now_ns
        self.bytes_of[tenant] += pending.size
        self.bytes += pending.size

    def dequeue(self, pending: PendingRequest) -> None:
        """Remove a request from its queue, if it is queued, but keep it in the pool."""
        queue = self.queues.get(pending.tenant)
        if queue is not None and queue.pop(pending.id, None) is not None and not queue:
            del self.queues[pending.tenant]

    def put_back(self, request_ids: Iterable[RequestId]) -> None:
        """Move requests to the front of their queues in the given order, ignoring any that are not in the pool."""
        for pending in reversed([self._by_id[each] for each in request_ids if each in self._by_id]):
            queue = self._queue_of(pending.tenant)
            queue[pending.id] = pending
            queue.move_to_end(pending.id, last=False)

    def expedite(self, request_id: RequestId) -> None:
        """Move a queued request ahead of its tenant's ordinary requests, unless the first was overtaken too often."""
        tenant = self._by_id[request_id].tenant
        ahead: list[RequestId] = []
        for pending in islice(self.queues[tenant].values(), EXPEDITED_MAX):
            if pending.account == tenant:
                if pending.overtaken < EXPEDITED_MAX:
                    pending.overtaken += 1
                    self.put_back([*ahead, request_id])
                return
            ahead.append(pending.id)

    def remove(self, request_id: RequestId) -> None:
        """Remove a request from the pool, if it is present."""
        pending = self._by_id.pop(request_id, None)
        if pending is not None:
            self.dequeue(pending)
            self.bytes -= pending.size
            self.bytes_of[pending.tenant] -= pending.size
            del self._arrivals[pending.tenant][request_id]
            if not self.bytes_of[pending.tenant]:
                del self._arrivals[pending.tenant]
                del self.bytes_of[pending.tenant]

    def move(self, pending: PendingRequest, to: RequestPool, tenant: Tenant, now_ns: int) -> None:
        """Move a request to the end of a tenant's queue in another pool, which must not contain its id."""
        self.remove(pending.id)
        to.add(pending.request, tenant, now_ns, pending.disk_estimate, pending.account)
        to._by_id[pending.id].was_left_out = pending.was_left_out

    def drop_queued(self, tenant: Tenant, client: ClientKey) -> None:
        """Remove all of a client's requests that are still in the tenant's queue."""
        for request_id in [queued for queued in self.queues.get(tenant, ()) if queued[0] == client]:
            self.remove(request_id)

    def waits_ns(self, now_ns: int) -> dict[Tenant, int]:
        """Return how long each tenant's oldest pending request has been waiting, including across view changes."""
        return {tenant: now_ns - next(iter(arrivals.values())) for tenant, arrivals in self._arrivals.items()}

    def _queue_of(self, tenant: Tenant) -> OrderedDict[RequestId, PendingRequest]:
        if tenant not in self.queues:
            self.queues[tenant] = OrderedDict()
        return self.queues[tenant]
