"""Tracks a request from its arrival to its execution: first in the pool, then in the batcher or under a timer.

The primary and the backups judge a request by the same rule, `PendingRequests.refusal`, so a backup never waits for a
request that a correct primary refuses.  `DiskGuard` and `JournalGuard` depend on what each replica has seen, so they
are not applied to relayed requests.
"""

from collections.abc import Iterable
from functools import partial
from typing import Final

from bft.consensus.context import CurrentView, ReplicaContext
from bft.consensus.effects import USEFUL, Proposed
from bft.consensus.liveness.request_timers import RequestTimers
from bft.consensus.ports import BatchOutcomes, Disposition, Executor, Upgrade
from bft.consensus.recovery.state_transfer import StateReplacement
from bft.consensus.replies import send_replies, send_reply
from bft.consensus.scheduling.admission import make_capacity
from bft.consensus.scheduling.batcher import Batcher
from bft.consensus.scheduling.deferred_requests import DeferredRequests
from bft.consensus.scheduling.disk_guard import DiskCost, DiskGuard, DiskUse
from bft.consensus.scheduling.journal_guard import OF_ADMINISTRATORS, OF_RENEWALS, JournalGuard
from bft.consensus.scheduling.request_pool import PendingRequest, RequestPool, size_of
from bft.protocol.cost import SESSIONLESS_MAX, ExpectedCosts, Tenant, declared
from bft.protocol.messages import (
    SERVICE_KINDS,
    Authenticated,
    Batch,
    DiskRoom,
    ReplicaId,
    Request,
    RequestId,
    RequestKind,
    Seq,
)
from bft.protocol.rejections import Rejection
from bft.protocol.renewals import is_urgent
from bft.protocol.rules.prices import SMALL
from bft_crypto.names import tenant_of

# The journal space that a request needs besides its payload and results, for a signature, a name and an entry.
_REQUEST_BYTES: Final = 400
_RESULT_BYTES: Final = 5  # the overhead in the journal for each result
_REFUSAL_BYTES: Final = 256  # a generous estimate of the result of a refused operation
_REVOCATION_LIST_BYTES: Final = 128 << 10  # the longest list that a CA can sign


class PendingRequests:
    """The request pool and its two consumers: the batcher on the primary, and the request timers on a backup."""

    def __init__(
        self, context: ReplicaContext, current: CurrentView, executor: Executor, replacement: StateReplacement
    ) -> None:
        self._context = context
        self._current = current
        self._executor = executor
        self._replacement = replacement
        self._expected = ExpectedCosts(context.parameters.request_timeout_ns, executor.tenant_of)
        self.speed: Final = self._expected.speed
        self.pool = RequestPool()
        self._throttled: set[Tenant] = set()
        self.disk = DiskGuard(quorum=context.quorums.quorum, silence_max_ns=context.parameters.silence_max_ns)
        self.journal = JournalGuard(
            burst_bytes=context.parameters.journal_burst_bytes, refill_ns=context.parameters.journal_refill_ns
        )
        self.deferred = DeferredRequests(self.pool, self.journal, context.parameters)
        self._pools = (self.pool, self.deferred.requests)  # no id is in both
        self._begin_anew()

    def _begin_anew(self) -> None:
        """Put all requests back in their queues, so that none is proposed or timed."""
        context = self._context
        self.pool.put_back([pending.id for pending in self.pool])
        self.batcher = Batcher(context.parameters, self.pool, self._throttled, self._expected)
        self.timers = RequestTimers(context, self._current, self.pool, self._expected)
        self._drop_for_disk()

    def refusal(self, request: Authenticated[Request]) -> Rejection | None:
        """Return the reason not to order a request, based on the replica's current state, or None if there is none."""
        if not self._executor.may_execute:  # the request would time out here, however good the primary
            return Rejection.NOT_WANTED
        if self._replacement.under_way:  # while the state is wrong, so are the sessions in the state
            return None if declared(request) <= SESSIONLESS_MAX else Rejection.OVERLOADED
        message = request.message
        disposition = self._executor.judge(message)
        if disposition is Disposition.EXECUTED:
            return Rejection.ALREADY_EXECUTED
        if disposition is Disposition.OUTSIDE_WINDOW:
            return Rejection.OUTSIDE_WINDOW
        # Anyone can generate a key.  A small request is ordered anyway, because this replica may simply be behind.
        if declared(request) > SESSIONLESS_MAX and self._executor.tenant_of(message) is None:
            return Rejection.NO_SESSION
        if message.kind in SERVICE_KINDS:
            return None
        return None if self._executor.upgrade_in(message) in (None, Upgrade.PERMITTED) else Rejection.UPGRADE_REFUSED

    def on_request(self, request: Authenticated[Request], tenant: Tenant, name: str, *, is_administrator: bool) -> None:
        """Handle a request that arrived on the client's own connection."""
        context = self._context
        client = request.message.client
        is_command = is_administrator and request.message.kind not in SERVICE_KINDS
        account = tenant
        if is_command:
            account += OF_ADMINISTRATORS
        elif is_urgent(request.message):
            account += OF_RENEWALS
        if is_command or not name or self._executor.has_any_right(name):
            reason = self.refusal(request) or self._admit(request, tenant, account)
        else:
            reason = self.refusal(request) or self._admit_without_rights(request, tenant, name)
        if reason is None:
            return
        if reason is Rejection.ALREADY_EXECUTED:
            context.reject(client, request, reason)
            outcome = self._executor.last_reply(request)
            send_reply(context, outcome, view=self._current.view, seq=outcome.seq)
        else:
            context.refuse(request, reason)

    def wait_for(self, requests: Iterable[Authenticated[Request]]) -> None:
        """Add requests from a batch to the pool, as if their clients had sent them to this replica."""
        for request in requests:
            tenant = self._executor.tenant_of(request.message)
            if tenant is not None and not self.refusal(request):
                self._add(request, tenant, tenant)

    def _admit_without_rights(self, request: Authenticated[Request], tenant: Tenant, name: str) -> Rejection | None:
        """Add a request to the pool if the client's ration covers it.  A retransmission is not charged again."""
        size = _REQUEST_BYTES + len(request.payload) + _REFUSAL_BYTES * len(request.message.operations)
        if request.message.kind is RequestKind.REVOKE:  # an old, short list is answered with the latest one
            size += _REVOCATION_LIST_BYTES
        is_deferred = request.message.id in self.deferred.requests.queues.get(tenant, ())
        is_new = not is_deferred and self.pool.get(request.message.id) is None
        if is_new and not self.journal.take_ration(tenant, name, size, self._context.now_ns):
            return Rejection.OVERLOADED
        return self._admit(request, tenant, tenant)

    def _admit(self, request: Authenticated[Request], tenant: Tenant, account: Tenant) -> Rejection | None:
        """Add a request to the pool, after a dry run if disk space is low.

        The dry run happens while the client's frame is being handled, so the tenant is charged for it.
        """
        if not self.disk.is_low or self.pool.get(request.message.id) is not None:
            return self._add(request, tenant, account)
        if self._replacement.under_way:
            return Rejection.OVERLOADED
        disk_estimate = self._executor.estimate_disk_cost(request)
        if disk_estimate is None:
            return Rejection.NO_SESSION
        return (
            self._add(request, tenant, account, disk_estimate)
            if self.disk.admits(disk_estimate)
            else Rejection.DISK_FULL
        )

    def _add(
        self, request: Authenticated[Request], tenant: Tenant, account: Tenant, disk_estimate: DiskCost | None = None
    ) -> Rejection | None:
        """Add a request to the pool, or return the reason for refusing it.

        A second request with the same id is the client's fault.  The first is kept, and executing either settles both.
        A deferred request is refused too, so that its client retransmits it less often and can explain a timeout.
        """
        known = self.pool.get(request.message.id)
        if known is not None:
            return None if known.request.digest == request.digest else Rejection.CONFLICTING
        if self.deferred.must_wait(account, self._context.now_ns):
            self.deferred.add(request, account, self._context.now_ns, disk_estimate)
            return Rejection.OVERLOADED
        is_renewal = account == tenant + OF_RENEWALS
        if not make_capacity(self.pool, tenant, size_of(request), self._context.parameters, is_urgent=is_renewal):
            return Rejection.OVERLOADED
        self.pool.add(request, tenant, self._context.now_ns, disk_estimate, account)
        # A backup relays in the order of arrival, on which the bound on delay depends.
        if is_renewal and self._context.quorums.primary(self._current.view) == self._context.id:
            self.pool.expedite(request.message.id)
        if self.deferred.requests.queues:
            self.deferred.requests.remove(request.message.id)  # another account may have sent the same id
            self.deferred.evict()
        self.batcher.on_request(request)
        return None

    def admit_deferred(self) -> None:
        """Move the deferred requests whose turn has come to the pool."""
        for request in self.deferred.admit_due(self._context.now_ns, self._is_still_wanted):
            self.batcher.on_request(request)

    def _is_still_wanted(self, pending: PendingRequest) -> bool:
        return self._fits_on_disk(pending) and not self.refusal(pending.request)

    def _fits_on_disk(self, pending: PendingRequest) -> bool:
        if not self.disk.is_low:
            return True
        return pending.disk_estimate is not None and self.disk.admits(pending.disk_estimate)

    def on_relay(self, sender: ReplicaId, request: Authenticated[Request]) -> None:
        """Handle a request that was relayed by a peer.

        Only the primary accepts relays, so a peer can never decide what a backup waits for.
        """
        context = self._context
        if not self._current.active or context.quorums.primary(self._current.view) != context.id:
            context.reject(sender, request, Rejection.NOT_WANTED)
        elif reason := self._relay_refusal(request):
            context.reject(sender, request, reason)
        elif self.batcher.on_relay(sender, request, context.now_ns):
            context.note(USEFUL)
        else:
            context.reject(sender, request, Rejection.OVERLOADED)

    def _relay_refusal(self, request: Authenticated[Request]) -> Rejection | None:
        """Like `refusal`, but allow for a backup that has already executed the batches in flight.

        They may open the request's session or move its window.  The backup would repeat a refused relay only after a
        quarter of a timeout, and count that as lost time.  Accepting it is safe, because execution checks both again.
        """
        reason = self.refusal(request)
        if reason not in (Rejection.NO_SESSION, Rejection.OUTSIDE_WINDOW):
            return reason
        # `refusal` has not yet checked whether a proposal is a permitted upgrade.
        if declared(request) > SMALL or request.message.kind is RequestKind.PROPOSAL:
            return reason
        return None if self.batcher.has_in_flight(request.message.client) else reason

    def on_throttled(self, tenants: frozenset[Tenant]) -> None:
        self._throttled.clear()
        self._throttled.update(tenants)

    def take(self, bytes_max: int, *, written_max: float) -> tuple[Authenticated[Request], ...]:
        """Return the requests for the primary's next batch.  See `Batcher.take` for the arguments."""
        taken = self.batcher.take(bytes_max, self._context.now_ns, written_max=written_max)
        if costs := tuple([(tenant, cost) for _, tenant, cost in taken if tenant is not None]):
            self._context.note(Proposed(costs))
        return tuple([request for request, _, _ in taken])

    def answer(self, executed: BatchOutcomes, seq: Seq) -> None:
        """Send one reply for each request in an executed batch.  Call this before `on_executed`.

        A cached outcome is sent only if the client has asked this replica.  Otherwise a faulty primary could flood a
        client's connections by repeatedly ordering old requests.  An outcome produced by this batch is always sent,
        because the client needs f + 1 replies about the same batch.
        """
        indexes: dict[RequestId, int] = {}
        for index, (request, outcome) in enumerate(zip(executed.requests, executed.outcomes, strict=True)):
            request_id = request.message.id
            if outcome.seq == seq or self.pool.get(request_id):
                indexes.setdefault(request_id, index)
        for request_id, answer in executed.answers.items():
            del indexes[request_id]
            if answer is not None:  # signed separately, because it may differ between replicas
                send_reply(self._context, answer, view=self._current.view, seq=seq)
        send_replies(
            self._context, executed.outcomes, executed.tree, indexes.values(), view=self._current.view, seq=seq
        )

    def longest_wait_ns(self, executed: BatchOutcomes) -> int:
        """Return how long the oldest executed request has been in the pool, or 0.  Call this before `on_executed`."""
        waiting = [self.pool.get(request.message.id) for request in executed.requests] if self.pool else []
        return max([self._context.now_ns - each.arrived_ns for each in waiting if each is not None], default=0)

    def on_executed(self, batch: Batch, executed: BatchOutcomes) -> None:
        """Remove the executed requests, and note which tenants have turned out to be expensive."""
        now_ns = self._context.now_ns
        self.journal.on_executed(executed.journal_bytes, partial(self._journal_shares, batch, executed), now_ns)
        for request, disk_cost in executed.disk_costs:
            pending = self.pool.get(request.message.id)
            is_same = pending is not None and pending.request.digest == request.digest
            self.disk.on_executed(disk_cost, pending.disk_estimate if pending and is_same else None)
        if self.deferred.requests.queues:
            for request in executed.requests:
                self.deferred.requests.remove(request.message.id)
        if self.pool or self.batcher:
            done = [request.message.id for request in executed.requests]
            # In this state the primary refuses these relays, although a later batch may restore the permission.
            timed = [timer.request.message for timer in self.timers.running.values()]
            done += [request.id for request in timed if self._executor.upgrade_in(request) is Upgrade.NOT_PERMITTED]
            for request_id in done:
                self.pool.remove(request_id)
            self.batcher.on_executed(done, [request.message.id for request in batch.requests])
            self.timers.stop(done)
        for tenant, surplus in executed.surpluses:
            if surplus and self._expected.note(tenant, surplus, now_ns):
                self.batcher.on_expensive(tenant, now_ns)
                self.timers.on_expensive(tenant)
        self._expected.note_batch(executed.surpluses)
        surpluses = sum([surplus for _, surplus in executed.surpluses])
        self.speed.on_executed(sum(map(declared, executed.requests)) + surpluses)
        self._drop_for_disk()
        self.deferred.take_back(now_ns)

    def _journal_shares(self, batch: Batch, executed: BatchOutcomes) -> list[tuple[Tenant, int]]:
        """Return the account to charge for each request's part of the journal, with the number of bytes.

        A request is charged to the account that submitted it here, or failing that to the tenant that it ran for.  A
        request that execution leaves out is in the journal too.  It is charged for that only once, because otherwise a
        faulty primary could get an honest tenant throttled by proposing the request repeatedly.
        """
        seq = self._executor.last_executed
        outcomes = {outcome.request_digest: outcome for outcome in executed.outcomes if outcome.seq == seq}
        shares: dict[bytes, tuple[Tenant, int]] = {}
        for place, request in enumerate(batch.requests):
            pending = self.pool.get(request.message.id)
            if pending is not None and pending.request.digest != request.digest:
                pending = None
            size = _REQUEST_BYTES + len(request.payload) + executed.event_bytes.get(place, 0)
            outcome = outcomes.get(request.digest)
            if outcome is not None:
                size += outcome.result_bytes + _RESULT_BYTES * len(outcome.results)
                if pending is not None:
                    shares.setdefault(request.digest, (pending.account, size))
                elif outcome.name:
                    shares.setdefault(request.digest, (tenant_of(outcome.name), size))
            elif pending is not None and not pending.was_left_out:
                pending.was_left_out = True
                shares[request.digest] = pending.account, size
        return list(shares.values())

    def on_disk_measured(self, use: DiskUse) -> None:
        before = self.disk.room
        self.disk.on_measured(use, self._context.now_ns)
        if self.disk.room > before:
            self._drop_for_disk()

    def on_disk_report(self, sender: ReplicaId, room: DiskRoom) -> None:
        before = self.disk.room
        self.disk.on_report(sender, room, self._context.now_ns)
        if self.disk.room > before:
            self._drop_for_disk()

    def _drop_for_disk(self) -> None:
        """Drop the queued requests that no dry run admits while disk space is low.  Their clients will retry.

        Running timers continue.  Otherwise a peer could save a faulty primary by changing its disk report.
        Deferred requests are checked only when their turn comes, because thousands of them may outlast many batches.
        """
        if not self.disk.is_low:
            return
        for pending in [pending for queue in self.pool.queues.values() for pending in queue.values()]:
            if not self._fits_on_disk(pending):
                self.pool.remove(pending.id)

    def on_new_timeouts(self) -> None:
        """Adapt the pace of relays to a new request timeout.  Primary and backups do so after the same batch."""
        self._expected.timeout_ns = self._context.parameters.request_timeout_ns
        self.batcher.set_parameters(self._context.parameters)
        self.timers.set_pace()

    def on_state(self) -> None:
        """Recheck the pool after a state transfer, since the skipped batches may have contained any pending request.

        Only a session shows that a request was executed, so requests without one are dropped, and their senders repeat
        them if necessary.  Otherwise this replica would relay them after every transfer, and the primary would order
        them again and again, which can keep an idle cluster ahead of this replica for ever.
        """
        for pool in self._pools:
            for pending in pool:
                if self.refusal(pending.request) or self._executor.tenant_of(pending.request.message) is None:
                    pool.remove(pending.id)
        self._begin_anew()

    def enter_view(self, *, keeps_upgrade: bool) -> None:
        """Reset the requests for a new view, in which none is proposed yet and each gets its full timeout again.

        Unless the view change was planned, a pending upgrade is dropped, and its administrator has to repeat the
        command.  If too few replicas know the next version, no primary can commit the command, so keeping it would
        cause endless view changes.
        """
        if not keeps_upgrade:
            for pool in self._pools:
                for pending in pool:
                    if self._executor.upgrade_in(pending.request.message) is not None:
                        pool.remove(pending.id)
        self._begin_anew()
