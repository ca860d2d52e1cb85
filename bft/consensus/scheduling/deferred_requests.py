"""Keeps the requests that `JournalGuard` does not admit yet, and moves them to the pool in their order of arrival.

If these requests were dropped, admission would be a lottery.  A client retransmits a refused request less and less
often, while its newer requests use up whatever has been paid off, so a few calls would do all the waiting.

A deferred request is not in the pool, so it is neither proposed nor timed, and does not count as overdue.  It only
borrows memory that the pool is not using.  Dropping it is always safe, because its client still retransmits it.
"""

from collections.abc import Callable
from typing import Final

from bft.consensus.scheduling.admission import make_capacity
from bft.consensus.scheduling.disk_guard import DiskCost
from bft.consensus.scheduling.journal_guard import JournalGuard, accounts_of, owner_of
from bft.consensus.scheduling.request_pool import PendingRequest, RequestPool
from bft.protocol.cost import Tenant
from bft.protocol.messages import Authenticated, ClientKey, Request
from bft.protocol.parameters import MS, Parameters

_CHECKED_EVERY_NS: Final = 20 * MS


class DeferredRequests:
    """A queue in front of the pool for each account that is throttled, or was recently.  All times are monotonic."""

    def __init__(self, pool: RequestPool, guard: JournalGuard, limits: Parameters) -> None:
        self._pool: Final = pool
        self._guard: Final = guard
        self._limits: Final = limits
        self.requests: Final = RequestPool()  # with accounts in place of tenants
        self.due_ns: int | None = None  # when to call `admit_due`

    def must_wait(self, account: Tenant, now_ns: int) -> bool:
        """Return whether a new request has to be deferred, because of a debt or so as not to overtake another."""
        return account in self.requests.queues or not self._guard.admits(account, now_ns)

    def add(
        self, request: Authenticated[Request], account: Tenant, now_ns: int, disk_estimate: DiskCost | None
    ) -> None:
        """Defer a request if there is room for it.  A retransmission keeps its place."""
        if self.requests.get(request.message.id) is None:
            self.requests.add(request, account, now_ns, disk_estimate)
            self._on_added(now_ns)

    def take_back(self, now_ns: int) -> None:
        """Defer the pool's queued requests of throttled accounts.  Running timers continue."""
        for account in self._guard.throttled(now_ns):
            queue = self._pool.queues.get(owner_of(account))
            if queue is None:
                continue
            taken = [pending for pending in queue.values() if pending.account == account]
            for pending in taken:
                self._pool.move(pending, self.requests, account, now_ns)
            self.requests.put_back([pending.id for pending in taken])
            self._on_added(now_ns)

    def _on_added(self, now_ns: int) -> None:
        self.evict()
        if self.due_ns is None:
            self.due_ns = now_ns + _CHECKED_EVERY_NS

    def evict(self) -> None:
        """Drop the newest requests of the largest accounts until the rest fit beside the pool."""
        requests = self.requests
        while requests.queues:
            largest = max(requests.queues, key=requests.bytes_of.__getitem__)
            has_room = self._pool.bytes + requests.bytes <= self._limits.pending_bytes_max
            if has_room and requests.bytes_of[largest] <= self._limits.pending_bytes_per_tenant_max:
                return
            requests.remove(next(reversed(requests.queues[largest])))

    def drop_client(self, tenant: Tenant, client: ClientKey) -> None:
        """Drop a client's requests from all accounts of its tenant."""
        for account in accounts_of(tenant):
            self.requests.drop_queued(account, client)

    def admit_due(self, now_ns: int, is_wanted: Callable[[PendingRequest], bool]) -> list[Authenticated[Request]]:
        """Move the oldest requests of each account that is no longer throttled to the pool, and return them.

        An account gets one request, and more while its credit covers what its tenant has in the pool.  Admitting the
        whole queue would only make `take_back` move most of it again after the next batch.
        """
        admitted = []
        for account in list(self.requests.queues):
            tenant = owner_of(account)
            credit = self._guard.credit(account, now_ns)
            while credit >= 0 and account in self.requests.queues:
                pending = self.requests.head(account)
                if not is_wanted(pending) or not make_capacity(self._pool, tenant, pending.size, self._limits):
                    self.requests.remove(pending.id)
                    continue
                self.requests.move(pending, self._pool, tenant, now_ns)
                admitted.append(pending.request)
                if self._pool.bytes_of[tenant] > credit:
                    break
        self.due_ns = now_ns + _CHECKED_EVERY_NS if self.requests else None
        return admitted
