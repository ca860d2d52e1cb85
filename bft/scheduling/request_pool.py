"""The queue: requests that came from clients' own connections and are not executed yet, by tenant."""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec import Struct

from bft.protocol import footprint
from bft.protocol.messages import Authenticated, ClientKey, Request, RequestId
from bft.scheduling.cost import Tenant
from bft.scheduling.disk_guard import DiskCost

ENTRY_BYTES: Final = 4096  # the least that a request counts, so that a bound on bytes also bounds the number
_QUEUED_BYTES: Final = 1024  # of a request's entries in the pool, and of its timer


def size_of(request: Authenticated[Request]) -> int:
    """The memory that the request takes in the pool."""
    return max(ENTRY_BYTES, _QUEUED_BYTES + footprint.of_request(request))


class PendingRequest(Struct, gc=False):
    """A request that waits for execution."""

    request: Authenticated[Request]
    id: RequestId
    tenant: Tenant  # of the connection that brought the request
    arrived_ns: int  # monotonic
    size: int  # `size_of` the request
    foreseen: DiskCost | None = None  # by which the request was admitted while disk space was low
    account: Tenant = ""  # that pays for its part of the journal
    was_left_out: bool = False  # of a batch's execution, at the account's expense


class RequestPool:
    """One request for each id (client, session, number).

    A request stands in its tenant's queue until the primary proposes the request, or a backup starts a timer for the
    request.  The request stays in the pool until executed.
    """

    def __init__(self) -> None:
        self._by_id: dict[RequestId, PendingRequest] = {}  # in order of arrival
        self.queues: OrderedDict[Tenant, OrderedDict[RequestId, PendingRequest]] = OrderedDict()  # none is empty
        self.bytes_of: Counter[Tenant] = Counter()  # of the tenants that have a request here
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._by_id)

    def __iter__(self) -> Iterator[PendingRequest]:
        """Oldest first; requests may be removed meanwhile."""
        return iter(list(self._by_id.values()))

    def get(self, request_id: RequestId) -> PendingRequest | None:
        return self._by_id.get(request_id)

    def head(self, tenant: Tenant) -> PendingRequest:
        """The first request in the tenant's queue, which must exist."""
        return next(iter(self.queues[tenant].values()))

    def add(
        self,
        request: Authenticated[Request],
        tenant: Tenant,
        now_ns: int,
        foreseen: DiskCost | None = None,
        account: Tenant = "",
    ) -> None:
        """Append a request with a new id to the tenant's queue."""
        pending = PendingRequest(
            request, request.message.id, tenant, now_ns, size_of(request), foreseen, account or tenant
        )
        self._by_id[pending.id] = self._queue_of(tenant)[pending.id] = pending
        self.bytes_of[tenant] += pending.size
        self.bytes += pending.size

    def dequeue(self, pending: PendingRequest) -> None:
        """Take the request out of its queue, if the request stands there."""
        queue = self.queues.get(pending.tenant)
        if queue is not None and queue.pop(pending.id, None) is not None and not queue:
            del self.queues[pending.tenant]

    def put_back(self, request_ids: Iterable[RequestId]) -> None:
        """Put those requests that are in the pool at the front of their queues, in the given order."""
        for pending in reversed([self._by_id[each] for each in request_ids if each in self._by_id]):
            queue = self._queue_of(pending.tenant)
            queue[pending.id] = pending
            queue.move_to_end(pending.id, last=False)

    def remove(self, request_id: RequestId) -> None:
        """Forget the request, if the pool holds the request."""
        pending = self._by_id.pop(request_id, None)
        if pending is not None:
            self.dequeue(pending)
            self.bytes -= pending.size
            self.bytes_of[pending.tenant] -= pending.size
            if not self.bytes_of[pending.tenant]:
                del self.bytes_of[pending.tenant]

    def drop_queued(self, tenant: Tenant, client: ClientKey) -> None:
        """Forget the client's requests that stand in the tenant's queue."""
        for request_id in [queued for queued in self.queues.get(tenant, ()) if queued[0] == client]:
            self.remove(request_id)

    def waits_ns(self, now_ns: int) -> dict[Tenant, int]:
        """For each tenant with a pending request: how long the oldest has waited, across view changes."""
        return {pending.tenant: now_ns - pending.arrived_ns for pending in reversed(self._by_id.values())}

    def _queue_of(self, tenant: Tenant) -> OrderedDict[RequestId, PendingRequest]:
        if tenant not in self.queues:
            self.queues[tenant] = OrderedDict()
        return self.queues[tenant]
