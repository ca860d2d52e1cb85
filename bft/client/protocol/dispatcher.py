"""The client's protocol logic, without sockets or clocks.

The dispatcher opens a session, bundles calls into requests, sends and retransmits them, and accepts their results.
The current time is passed in as an argument, in seconds on any monotonic clock. After calling a method that has a
``now`` parameter, check ``next_deadline`` to find out when to call ``on_deadline``.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from msgspec.structs import replace

from bft.client._errors import DISK_FULL, NotAuthorised, ReplicasDisagree, ResultLost, UpgradeRefused
from bft.client._ports import ReplicaConnections, Signer
from bft.client._result import NOTHING, Result
from bft.client._retry import Backoff, Jitter, RoundTrip
from bft.client._settings import ClientSettings
from bft.client.protocol.bundler import PendingCall, Waiter
from bft.client.protocol.collector import AcceptedOutcome, ReplyCollector, ViewTracker
from bft.client.protocol.disagreement import CrossCheck, OnContradicted
from bft.client.protocol.exchange import Exchange
from bft.client.protocol.latest_seen import LatestSeen
from bft.client.protocol.outbox import Outbox, load_of
from bft.client.protocol.primary_probe import PrimaryProbe
from bft.client.protocol.session import SessionWindow
from bft.common.codec import encode_frame
from bft.common.proofs.epochs import Epochs
from bft.errors import ApplicationError, BftError, Overloaded, RolledBack, SessionLost, Timeout
from bft.protocol.contract.results import Ok, decode_result
from bft.protocol.cost import declared
from bft.protocol.messages import (
    NO_OP,
    URGENT_NO_OP,
    ClientKey,
    EarlyReply,
    Outcome,
    Refusal,
    ReplicaId,
    Reply,
    ReplyStatus,
    Request,
    RequestKind,
    Seq,
    View,
)
from bft.protocol.parameters import SECOND
from bft.protocol.quorum import Quorums
from bft.protocol.rejections import Rejection
from bft.protocol.rules.prices import SMALL
from bft.protocol.rules.refusals import REGISTRATION_NOT_RECENT

if TYPE_CHECKING:
    from bft.client.protocol.vouchers import Vouchers


_SESSION_ID_BYTES: Final = 8
_TO_ALL: Final = 2  # the second transmission goes to every replica
_OVERDUE_LATENCIES: Final = 2
_OVERDUE_MAX_S: Final = 10.0
_BEYOND_CLONES: Final = 1 << 48  # request numbers
IDLE_S: Final = 60.0  # after this long without an outcome, check that the session still exists
CLOSING_S: Final = 1.0  # a client that closes its session waits for no request that is older than this


class Dispatcher:
    """Tracks a client's requests from submission to outcome.

    The dispatcher sends nothing while too few replicas are connected to confirm an outcome. A call that times out
    during such an outage was therefore never sent, and the caller can be told that the operation did not execute.
    """

    def __init__(
        self,
        *,
        epochs: Epochs,
        settings: ClientSettings,
        client: ClientKey,
        certificate: bytes,
        signer: Signer,
        connections: ReplicaConnections,
        nonce: Callable[[], int],  # the wall clock in ns
        on_refused: Callable[[str], bool] = lambda _: False,  # returns whether the owner switched identities
        on_contradicted: OnContradicted = lambda _: None,
        jitter: Jitter | None = None,  # defaults to the jitter in the settings
        chance: Callable[[], float] | None = None,  # defaults to the system's random generator
    ) -> None:
        parameters = epochs.current.parameters
        self._epochs = epochs
        self._quorums = Quorums.of(parameters.n)
        self._session_window = parameters.session_window
        # Bounds the delay: even with maximum jitter, backups see a small request within a quarter of the timeout.
        self._small_first_s = parameters.request_timeout_ns / SECOND / 4 / (1 + settings.retry.jitter)
        self._client = client
        self._certificate = certificate
        self._signer = signer
        self._connections = connections
        self._nonce = nonce
        self._on_refused = on_refused
        self._on_contradicted = on_contradicted
        self._cross_check = CrossCheck(self._quorums)
        self._retry = settings.retry
        self._jitter = jitter or settings.retry.spread
        self._outbox = Outbox(settings, parameters)
        self._views = ViewTracker(self._quorums, parameters.begins.view)
        self._round_trip = RoundTrip()
        self.last_seq = 0  # the batch of the latest result
        self.seen: Final = LatestSeen(self._quorums)
        self._probe = PrimaryProbe(chance)
        self._window: SessionWindow | None = None
        self._session_fresh_until = 0.0  # until then the replicas will not have evicted the session as idle
        self._registration: Exchange | None = None
        self._exchanges: dict[int, Exchange] = {}  # for the current session, by number
        self._due = math.inf  # no exchange is due before this; replies do not update it, so it may be too early
        # Collects late replies to answered requests whose caller is waiting for a receipt; by session and number.
        self._vouchers: WeakValueDictionary[tuple[int, int], Vouchers] = WeakValueDictionary()
        # Creates the error for all further calls. Each gets a new instance, because an exception keeps its traceback.
        self._failure: Callable[[bool], BftError] | None = None
        self._on_registered: list[Waiter] = []
        self._revoked_by: set[ReplicaId] = set()
        self._is_draining = False
        self.is_lazy = False  # whether opening a session is deferred until there is a call

    # --- observable state

    @property
    def session(self) -> int | None:
        return None if self._window is None else self._window.session

    @property
    def view(self) -> int:
        return self._views.view

    @property
    def primary(self) -> ReplicaId:
        return self._views.primary

    @property
    def failure(self) -> BftError | None:
        """The error with which all further calls fail, or None if the client is still usable."""
        return None if self._failure is None else self._failure(False)

    @property
    def round_trip_s(self) -> float | None:
        """The smoothed time between sending a request and accepting its outcome."""
        return self._round_trip.smoothed

    @property
    def queued(self) -> int:
        """The number of calls waiting to be sent."""
        return len(self._outbox)

    @property
    def in_flight(self) -> int:
        """The number of bundles that have been sent but not yet answered."""
        return len(self._exchanges)

    @property
    def is_drained(self) -> bool:
        """Whether all callers have stopped waiting for requests in the current session."""
        return not any(map(_is_awaited, self._exchanges.values()))

    @property
    def next_deadline(self) -> float:
        """The latest time at which ``on_deadline`` must be called. Infinity means never."""
        return min(self._outbox.earliest_deadline, self._due)

    # --- from the caller

    def when_registered(self, waiter: Waiter) -> None:
        """Notify ``waiter`` once a session is open, or fail it if no session can be opened."""
        if self._failure is not None:
            waiter.set_exception(self._failure(False))
        elif self._window is not None:
            waiter.set_result(NOTHING)
        else:
            self._on_registered.append(waiter)

    def submit(self, call: PendingCall) -> None:
        """Queue a call for `flush`."""
        if self._failure is not None:
            call.waiter.set_exception(self._failure(False))
        else:
            self._outbox.add(call)

    def flush(self, now: float) -> None:
        """Send the queued calls in as few requests as the limits allow."""
        # Expire calls first: a busy event loop may get here late, and a call must not be sent after its deadline.
        self._expire_unsent(now)
        if self._failure is not None or not self.has_enough_connections():
            return
        if self._is_draining and not any(_is_awaited(each) for each in self._exchanges.values() if not each.is_renewal):
            return
        window = self._window
        if window is None:
            if self._registration is None and (len(self._outbox) or not self.is_lazy):
                self._register(now)
            return
        if now > self._session_fresh_until:
            # The replicas may have evicted the idle session. Probe it with a no-op request, so that no real call has
            # to fail with "may have executed". That also measures the path, which may have changed meanwhile.
            if len(self._outbox) and not self._exchanges:
                self._send_first(self._begin(window, *URGENT_NO_OP, [], now), now)
            return
        begun = []
        while window.is_open and (calls := self._next_bundle(window, now)):
            begun.append(self._begin(window, calls[0].kind, tuple([call.operation for call in calls]), calls, now))
        if window.is_open and self._outbox.needs_probe(self._exchanges.values()):
            probe = URGENT_NO_OP if self._outbox.measures_path else NO_OP
            begun.append(self._begin(window, *probe, [], now))
        for exchange in begun:  # a separate loop, because `PrimaryProbe` needs the number of outstanding requests
            self._send_first(exchange, now)

    def enter_epoch(self, epochs: Epochs, signer: Signer) -> None:
        """Re-sign the outstanding requests for a new epoch, whose replicas have taken over the sessions.

        The requests are sent later, as the new replicas connect.
        """
        self._epochs = epochs
        self._signer = signer
        cluster = epochs.current
        self._quorums = Quorums.of(cluster.parameters.n)
        self._views = ViewTracker(self._quorums, cluster.parameters.begins.view)
        self.seen.enter_epoch(self._quorums)
        self._cross_check = CrossCheck(self._quorums)
        self._vouchers.clear()
        self._revoked_by.clear()
        exchanges = list(self._outstanding())
        for exchange in (*exchanges, *[each.in_place_of for each in exchanges if each.in_place_of is not None]):
            signed = signer.sign(exchange.request.message)
            earlier = exchange.collector.signed.values()
            collector = ReplyCollector(signed, self._quorums, earlier=earlier)
            exchange.sign_again(signed, encode_frame(signed), collector)

    def doubt_session(self) -> None:
        """Check the session with a no-op before the next call is sent."""
        self._session_fresh_until = -math.inf

    def drain(self) -> None:
        """Queue new calls until `change_identity`. Leases are renewed as long as ordinary calls delay that."""
        self._is_draining = True

    def change_identity(self, client: ClientKey, certificate: bytes, signer: Signer) -> None:
        """Leave the current session and use another certificate for the next one, clearing any earlier refusal."""
        self._client = client
        self._certificate = certificate
        self._signer = signer
        self._leave_session(
            "the client's certificate became invalid before the result arrived; the operation may have executed"
        )
        self._registration = self._failure = None
        self._is_draining = self.is_lazy = False  # a session shows whether the replicas accept the certificate
        self._revoked_by.clear()

    def refuse(self, reason: str) -> None:
        """Fail all calls because the certificate is no longer accepted, unless the owner can switch to another one."""
        if not self._on_refused(reason):
            self.close(_not_authorised(reason))

    def on_rolled_back(self, seen: Seq, found: Seq) -> None:
        """Fail all calls, because the cluster is at batch `found` although it had reached batch `seen`."""
        self.close(lambda ambiguous: RolledBack(seen=seen, found=found, ambiguous=ambiguous))

    def close(self, error: Callable[[bool], BftError]) -> None:
        """Fail all current and future calls with ``error(was_sent)``."""
        if self._failure is None:
            self._failure = error
        for call in self._outbox.expired(math.inf):
            _fail(call.waiter, error(False))
        for exchange in self._exchanges.values():
            for call in exchange.calls:
                _fail(call.waiter, error(True))
        self._exchanges.clear()
        self._registration = None
        self._settle_registered(self._failure(False))

    def close_session(self, error: Callable[[bool], BftError], now: float) -> float:
        """Do as `close`, and then tell the replicas that they may evict the session, if the client still had one.

        Returns how long to stay connected while that request is `in_flight`, because a replica drops the pending
        requests of a client that disconnects.
        """
        window = self._window if self._failure is None else None
        waiting_since = min([exchange.sent_at for exchange in self._exchanges.values()], default=now)
        self.close(error)
        if window is None:
            return 0.0
        # The request abandons all earlier numbers, so a full window is no obstacle. A clone of this process must not
        # get past it, because `_on_discarded` would take the discarded result of this no-op for that of its own call.
        number = window.next_number + _BEYOND_CLONES
        self._exchanges[number] = self._exchange(Request(self._client, window.session, number, number, *NO_OP), [], now)
        self._send_first(self._exchanges[number], now)
        return max(0.0, waiting_since + CLOSING_S - now)

    # --- from the replicas

    def on_connected(self, replica: ReplicaId, now: float) -> None:
        """Send the requests that this replica may have missed."""
        self._revoked_by.discard(replica)
        for exchange in self._outstanding():
            if exchange.attempts > 1 or replica == self.primary or not self._connections.is_up(self.primary):
                self._connections.send(replica, exchange.frame)
        self.flush(now)

    def on_disconnected(self, replica: ReplicaId, now: float) -> None:
        """Resend to the backups immediately if the primary disconnected, since a request starts a backup's timer."""
        if replica == self.primary:
            self._note_interruption()
            for exchange in self._outstanding():
                if exchange.attempts == 1:  # only once, so that a flapping connection does not flood the backups
                    self._send_again(exchange, now)

    def on_replies(self, sender: ReplicaId, replies: Sequence[Reply], now: float) -> bool:
        """Process the replies in one frame, which has at least one. Returns whether they ended a request."""
        is_new_view = self._views.report(sender, replies[0].result.message.view)
        if is_new_view:
            self._note_interruption()
        is_news = False
        for reply in replies:
            outcome = reply.outcome
            self._compare(sender, outcome, early_in=None)
            exchange = self._find(outcome.session, outcome.number)
            if exchange is not None:
                is_news |= self._on_reply(sender, reply, exchange, now)
            elif self._vouchers and (vouchers := self._vouchers.get((outcome.session, outcome.number))):
                vouchers.add(sender, reply)
        if is_new_view:
            for exchange in self._outstanding():
                self._connections.send(self.primary, exchange.frame)
        if is_news and (len(self._outbox) or self._window is None):
            self.flush(now)
        return is_news

    def on_early_reply(self, sender: ReplicaId, reply: EarlyReply, now: float) -> bool:
        """Process an early reply, and return whether it ended a request. A receipt has to wait for signed replies."""
        self._compare(sender, reply.outcome, early_in=reply.view)
        exchange = self._find(reply.outcome.session, reply.outcome.number)
        if exchange is None or exchange is self._registration or exchange.vouchers is not None:
            return False
        accepted = exchange.collector.add_early(sender, reply)
        if accepted is None:
            return False
        if self._follows_seen(exchange, accepted, now):
            if reply.view > self.view:
                self._note_interruption()
            self._on_outcome(exchange, accepted, now)
            if len(self._outbox):
                self.flush(now)
        return True

    def _compare(self, sender: ReplicaId, outcome: Outcome, *, early_in: View | None) -> None:
        """Report contradicted replicas. A view change may undo an early reply, so it is compared within its view."""
        if outcome.status is ReplyStatus.EXECUTED:
            question = outcome.request_digest, Reply if early_in is None else EarlyReply
            for replica in self._cross_check.add(question, sender, (outcome.seq, early_in), outcome.results):
                self._on_contradicted(replica)

    def _on_reply(self, sender: ReplicaId, reply: Reply, exchange: Exchange, now: float) -> bool:
        """Count a reply, and return whether it ended the exchange."""
        answered = exchange
        accepted = answered.collector.add(sender, reply)
        if accepted is None and exchange.in_place_of is not None:
            answered = exchange.in_place_of
            accepted = answered.collector.add(sender, reply)
        if accepted is None:
            other = exchange.collector.other_request()
            if other is None or other in answered.collector.signed:
                return self._ends_in_disagreement(answered, now, may_answer=self._connections.is_up)
            self._lose_session(_SHARED, now)
        elif not self._follows_seen(answered, accepted, now):
            return True
        elif answered is self._registration:
            self._outbox.on_registered(now - answered.sent_at, now)
            self._on_registration(accepted, now)
        else:
            self._on_outcome(answered, accepted, now)
        return True

    def _follows_seen(self, exchange: Exchange, accepted: AcceptedOutcome, now: float) -> bool:
        """Check that the request was ordered after everything the client had seen. If it was not, fail the calls.

        Either the cluster was rolled back, or a clone of this process sent the same bytes earlier and the outcome comes
        from the replicas' caches. If both are possible, the registration of the next session tells them apart.
        """
        outcome = accepted.outcome
        if not 0 < outcome.seq <= exchange.after:
            self.seen.on_accepted(outcome.seq)
            return True
        may_be_cached = outcome.status is ReplyStatus.EXECUTED and bool(accepted.replies)
        if may_be_cached and outcome.seq > exchange.after_own and exchange is not self._registration:
            self._lose_session(_SHARED_OR_ROLLED_BACK, now)
        else:
            self.on_rolled_back(exchange.after, outcome.seq - 1)
        return False

    def on_refusal(self, sender: ReplicaId, refusal: Refusal, now: float) -> None:
        """Count a refusal, and act once f+1 replicas have refused.

        The reason may be a lack of capacity (in which case the client backs off), a request that cannot be ordered, or
        a revoked certificate. Each replica is counted once per transmission, so a faulty replica that keeps refusing
        cannot postpone the retransmission forever.
        """
        if refusal.reason == Rejection.REVOKED:
            self._revoked_by.add(sender)
            if len(self._revoked_by) == self._quorums.weak:
                self.refuse("this client's certificate has been revoked")
            return
        exchange = self._find(refusal.session, refusal.number)
        if exchange is None or sender in exchange.refused_by:
            return
        is_unfit = refusal.reason in _NOT_ORDERED and exchange.in_place_of is None and not exchange.checks_session
        if not is_unfit and refusal.reason not in _NO_CAPACITY:
            return
        if is_unfit and refusal.reason == Rejection.DISK_FULL and exchange.attempts == 1 and not exchange.to_all:
            self._send_again(exchange, now)  # the backups refuse the request too, or relay it
        exchange.refused_by[sender] = refusal.reason
        if is_unfit and list(exchange.refused_by.values()).count(refusal.reason) == self._quorums.weak:
            self._withdraw(exchange, refusal.reason, now)
        elif len(exchange.refused_by) == self._quorums.weak:
            reasons = {*exchange.refused_by.values()}
            exchange.refusal = refusal.reason if len(reasons) == 1 else Rejection.OVERLOADED
            exchange.resend_at = max(exchange.resend_at, now + exchange.backoff.next())

    def on_deadline(self, now: float) -> None:
        """Fail the calls that have timed out, and retransmit the unanswered requests that are due."""
        for exchange in self._outstanding():
            is_due = min(exchange.resend_at, exchange.earliest_deadline) <= now
            if is_due and self._ends_in_disagreement(exchange, now, may_answer=lambda _: False):
                continue  # the remaining replicas have had their time
            for call in exchange.expired(now):
                _fail(call.waiter, self._unanswered(exchange))
            if exchange.resend_at <= now:
                self._send_again(exchange, now)
        self._due = min([min(e.earliest_deadline, e.resend_at) for e in self._outstanding()], default=math.inf)
        self.flush(now)

    # --- sending

    def _outstanding(self) -> Iterable[Exchange]:
        exchanges = list(self._exchanges.values())
        return exchanges if self._registration is None else [self._registration, *exchanges]

    def _note_interruption(self) -> None:
        for exchange in self._exchanges.values():
            exchange.was_interrupted = True

    def has_enough_connections(self) -> bool:
        """Return whether enough replicas are connected to confirm an outcome."""
        return sum(map(self._connections.is_up, range(self._quorums.n))) >= self._quorums.weak

    def _expire_unsent(self, now: float) -> None:
        if now < self._outbox.earliest_deadline:
            return
        refusal = next((exchange.refusal for exchange in self._outstanding() if exchange.refusal), "")
        for call in self._outbox.expired(now):
            _fail(call.waiter, self._unsent(call, now, refusal))

    def _next_bundle(self, window: SessionWindow, now: float) -> list[PendingCall]:
        in_flight = self._exchanges.values()
        renewals = self._outbox.take_renewals(in_flight, now)
        if renewals or self._is_draining or window.is_nearly_full:
            return renewals
        return self._outbox.take_ordinary(in_flight, now)

    def _begin(
        self,
        window: SessionWindow,
        kind: RequestKind,
        operations: tuple[bytes, ...],
        calls: list[PendingCall],
        now: float,
    ) -> Exchange:
        request = Request(self._client, window.session, window.allocate(), window.acked, kind, operations)
        exchange = self._exchanges[request.number] = self._exchange(request, calls, now)
        exchange.load = load_of(self._exchanges.values())
        return exchange

    def _exchange(self, request: Request, calls: list[PendingCall], now: float) -> Exchange:
        signed = self._signer.sign(request)
        if request.kind is RequestKind.APPLICATION:  # an ordered query may be answered again from a later state
            self._cross_check.expect((signed.digest, Reply))
            self._cross_check.expect((signed.digest, EarlyReply))
        first = self._round_trip.timeout
        # The bound on delay does not cover a request behind many others, whose early copies would only add load.
        if declared(signed) + sum([each.cost for each in self._exchanges.values()]) <= SMALL:
            first = min(first, self._small_first_s)
        return Exchange(
            signed,
            encode_frame(signed),
            calls,
            ReplyCollector(signed, self._quorums),
            Backoff(self._retry.first_s or first, self._retry.ceiling_s, self._jitter),
            after=self.seen.seq,
            after_own=self.last_seq,
            sent_at=now,
            latency_before=self._outbox.latest_latency,
        )

    def _send_first(self, exchange: Exchange, now: float) -> None:
        """Send a new request to the primary, or to all replicas if `PrimaryProbe` selects it.  OSDI'99 §4.1

        A renewal also goes to all if other calls are in flight, because a relay can overtake them.
        """
        exchange.attempts = 1
        exchange.resend_at = now + exchange.backoff.next()
        is_sampled = exchange.is_small and self._probe.chooses(now, outstanding=max(1, len(self._exchanges)))
        must_overtake = exchange.is_renewal and exchange.load.calls > 0
        exchange.to_all = is_sampled or must_overtake or not self._connections.is_up(self.primary)
        if exchange.to_all:
            for replica in range(self._quorums.n):
                self._connections.send(replica, exchange.frame)
        else:
            self._connections.send(self.primary, exchange.frame)
            if exchange.is_small and exchange.load.cost <= SMALL:  # behind many others, copies would only add load
                exchange.resend_at = min(exchange.resend_at, now + self._probe.hedge_s)
        self._due = min(self._due, exchange.earliest_deadline, exchange.resend_at)

    def _send_again(self, exchange: Exchange, now: float) -> None:
        """Retransmit to all replicas, so that the backups relay the request and monitor the primary. OSDI'99 §4.1

        A replica that already has the request gets no copy while such a delay is usual, because copies would prolong an
        overload. From the third transmission on, it is also skipped while an answer from it is still arriving, or a
        large result on a slow connection would start over each time. A replica that has refused is never skipped.
        """
        exchange.attempts += 1
        exchange.resend_at = now + exchange.backoff.next()
        self._due = min(self._due, exchange.resend_at)
        refused_by = exchange.refused_by
        exchange.refused_by = {}
        is_overdue = now - exchange.sent_at >= min(_OVERDUE_LATENCIES * self._outbox.latest_latency, _OVERDUE_MAX_S)
        for replica in range(self._quorums.n):
            if exchange.attempts == _TO_ALL:
                is_needed = is_overdue or not (exchange.to_all or replica == self.primary)
            else:
                is_needed = is_overdue and not self._connections.is_answering(replica)
            if is_needed or replica in refused_by:
                self._connections.send(replica, exchange.frame)

    # --- outcomes

    def _find(self, session: int, number: int) -> Exchange | None:
        if session == 0:
            registration = self._registration
            return registration if registration is not None and registration.number == number else None
        window = self._window
        return self._exchanges.get(number) if window is not None and window.session == session else None

    def _on_outcome(self, exchange: Exchange, accepted: AcceptedOutcome, now: float) -> None:
        outcome = accepted.outcome
        self._probe.note_batch(accepted.batch_requests)
        if outcome.status is ReplyStatus.EXECUTED and exchange.checks_session:
            self._on_session_checked(exchange, now)
        elif outcome.status is ReplyStatus.EXECUTED and exchange.in_place_of is None:
            self._finish(exchange, now)
            vouchers = exchange.vouchers
            if vouchers is not None:
                vouchers.begin(self._epochs, exchange.collector.signed[outcome.request_digest], accepted)
                self._vouchers[outcome.session, outcome.number] = vouchers
            self.last_seq = outcome.seq
            _answer(exchange.calls, outcome)
            self._outbox.on_executed(exchange, outcome)
        elif outcome.status is ReplyStatus.EXECUTED:
            self._finish(exchange, now)
            self._on_withdrawn(exchange)
        elif outcome.status is ReplyStatus.UNKNOWN_SESSION:
            self._lose_session(_EVICTED, now)
        elif outcome.status is ReplyStatus.RESULT_DISCARDED:
            self._on_discarded(exchange, now)
        # REFUSED is only sent in response to a registration.
        # OUTSIDE_WINDOW cannot happen, because `SessionWindow` stays within the window.

    def _on_discarded(self, exchange: Exchange, now: float) -> None:
        """Some request with this number has executed. Find out with a no-op whether it was this client's.

        A clone of this process makes the replicas discard a result by acknowledging it in a later request. That request
        has a number which this client is using or will use next, so one of them gets another's outcome or none.
        """
        if exchange.checks_session or not exchange.calls:
            self._lose_session(_PROBABLY_SHARED, now)
            return
        was_withdrawn = self._exchanges[exchange.number].in_place_of is not None
        self._finish(exchange, now)
        self.doubt_session()
        if exchange.is_read_only:  # a query changes nothing, so it is safe to repeat
            self._outbox.put_back(exchange)
        elif was_withdrawn or self._window is None or not self._window.is_open:
            _fail_as_discarded(exchange.calls)  # the answer is the same whether the request or its replacement ran
        else:
            # Only the first operation is known to have executed, because the count was part of the lost result.
            _fail_as_discarded(exchange.calls[1:])
            check = self._begin(self._window, *NO_OP, exchange.calls[:1], now)
            check.checks_session = True
            self._send_first(check, now)

    def _on_session_checked(self, check: Exchange, now: float) -> None:
        self._finish(check, now)
        if any(number < check.number for number in self._exchanges):  # a clone may have used that number
            _fail_as_discarded(check.calls)
            return
        for call in check.calls:
            _fail(call.waiter, ResultLost("the operation executed, but the replicas no longer have its result"))

    def _ends_in_disagreement(self, exchange: Exchange, now: float, *, may_answer: Callable[[ReplicaId], bool]) -> bool:
        """Fail a request's calls and return True if correct replicas have executed it with different results."""
        seq = exchange.collector.disputed_batch(may_answer) if exchange.calls else None
        if seq is None:
            return False
        self._finish(exchange, now)
        if exchange.is_read_only and len(exchange.calls) > 1:  # the other queries must not fail because of one
            self._outbox.put_back_singly(exchange)
            return True
        for call in exchange.calls:
            _fail(call.waiter, ReplicasDisagree(f"a result in batch {seq}", ambiguous=not exchange.is_read_only))
        return True

    def _finish(self, exchange: Exchange, now: float) -> None:
        if exchange.is_small:
            self._probe.observe(now - exchange.sent_at, now, to_all=exchange.to_all, outstanding=len(self._exchanges))
        if exchange.attempts == 1:
            self._round_trip.observe(now - exchange.sent_at)
        elif exchange.latency_before > self._round_trip.timeout:  # otherwise every request would be sent twice
            self._round_trip.observe(min(now - exchange.sent_at, exchange.latency_before))
        self._outbox.on_latency(exchange, now)
        del self._exchanges[exchange.number]
        self._session_fresh_until = now + IDLE_S
        if self._window is not None:
            self._window.accept(exchange.number)

    def _withdraw(self, exchange: Exchange, reason: str, now: float) -> None:
        """Send a no-op in place of a request that the replicas cannot order yet.

        The replicas that refused may simply be lagging, and the others may still order the request. Because the request
        and the no-op have the same number, only one of them executes. Only then is it known whether the calls executed.
        """
        nothing = replace(exchange.request.message, kind=NO_OP[0], operations=NO_OP[1])
        instead = self._exchanges[exchange.number] = self._exchange(nothing, exchange.calls, now)
        instead.in_place_of = exchange
        instead.withdrawn_for = reason
        self._send_first(instead, now)

    def _on_withdrawn(self, exchange: Exchange) -> None:
        """The no-op has executed, so the calls never will."""
        calls = exchange.calls
        reason = exchange.withdrawn_for
        if reason == Rejection.NO_SESSION:  # the replicas that refused were merely lagging
            self._outbox.put_back(exchange)
        elif reason == Rejection.DISK_FULL and len(calls) > 1:  # a delete must not fail because of a put
            self._outbox.put_back_singly(exchange)
        elif reason == Rejection.DISK_FULL:
            for call in calls:
                _fail(call.waiter, ApplicationError(DISK_FULL, _DISK_ADVICE))
        else:
            for call in calls:
                _fail(call.waiter, UpgradeRefused())

    def _lose_session(self, reason: str, now: float) -> None:
        """Open another session. The outstanding requests may have executed in the old one."""
        self._leave_session(f"{reason}; the operation may have executed")
        if self._failure is None:
            self._register(now)

    def _leave_session(self, text: str) -> None:
        exchanges = self._exchanges
        self._exchanges = {}
        self._window = None
        for exchange in exchanges.values():
            for call in exchange.calls:
                _fail(call.waiter, SessionLost(text))

    def _register(self, now: float) -> None:
        request = Request(self._client, 0, self._nonce(), 0, RequestKind.REGISTER, (self._certificate,))
        self._registration = self._exchange(request, [], now)
        self._send_first(self._registration, now)

    def _on_registration(self, accepted: AcceptedOutcome, now: float) -> None:
        outcome = accepted.outcome
        if outcome.status is ReplyStatus.EXECUTED and len(outcome.results[0]) == _SESSION_ID_BYTES:
            self._registration = None
            self._window = SessionWindow(int.from_bytes(outcome.results[0], "big"), self._session_window)
            self._session_fresh_until = now + IDLE_S
            self._settle_registered(None)
        elif outcome.results == (REGISTRATION_NOT_RECENT,) and self._has_registration_aged(now):
            self._register(now)
        elif outcome.status is ReplyStatus.REFUSED:
            reason = outcome.results[0].decode("utf-8", "replace") if outcome.results else "no reason given"
            self.refuse(f"the replicas refused to open a session: {reason}")
        else:
            self._register(now)  # the session was opened and closed again before the result arrived

    def _has_registration_aged(self, now: float) -> bool:
        """Return whether the registration has waited through an outage, so that its age does not show a wrong clock."""
        return self._registration is not None and now > self._registration.sent_at + IDLE_S

    def _settle_registered(self, failure: BftError | None) -> None:
        waiters = self._on_registered
        self._on_registered = []
        for waiter in waiters:
            if failure is not None:
                _fail(waiter, failure)
            elif not waiter.done():
                waiter.set_result(NOTHING)

    def _unanswered(self, exchange: Exchange) -> BftError:
        why = _NO_CAPACITY.get(exchange.refusal or exchange.withdrawn_for) or self._connections.describe_errors()
        text = "timed out waiting for the result; the operation was sent and may still execute"
        return Timeout(f"{text}: {why}" if why else text, ambiguous=True)

    def _unsent(self, call: PendingCall, now: float, refusal: str) -> BftError:
        if refusal:
            text = f"{_NO_CAPACITY[refusal]}; the operation was not sent: try again later"
            again_at = min((e.resend_at for e in self._outstanding() if e.refusal), default=now)
            return Overloaded(text, retry_after=max(again_at - now, self._round_trip.timeout))
        why = "" if self.has_enough_connections() else self._connections.describe_errors()
        if not why:
            why = _TOO_BUSY if self._outbox.answered_at > call.began else "no answer to earlier requests"
        return Timeout(f"the operation could not be sent in time: {why}", ambiguous=False)


def _not_authorised(text: str) -> Callable[[bool], BftError]:
    """Return the error factory to pass to `Dispatcher.close` when the replicas reject the client."""
    return lambda ambiguous: NotAuthorised(
        f"{text}; the operation may have executed" if ambiguous else text, ambiguous=ambiguous
    )


_TOO_BUSY: Final = (
    "calls arrive faster than the cluster answers them; check with `bft doctor` whether it has become slow, and "
    "otherwise make fewer calls or allow them more time"
)
# Reasons for leaving a session.
_EVICTED: Final = "the replicas have evicted this session"
_SHARED: Final = "another process has used this client's session, for example on a clone of this machine"
_PROBABLY_SHARED: Final = f"the replicas no longer have the results, probably because {_SHARED}"
_SHARED_OR_ROLLED_BACK: Final = f"the result is older than the call: either the cluster was rolled back, or {_SHARED}"
# Temporary reasons for a refusal, each with the explanation shown to the caller.
_NO_CAPACITY: Final[dict[str, str]] = {
    Rejection.OVERLOADED: "the replicas are overloaded",
    Rejection.DISK_FULL: "the replicas have no disk space",
}
# Reasons for a refusal after which the request is replaced by a small no-op.
_NOT_ORDERED: Final[set[str]] = {Rejection.UPGRADE_REFUSED, Rejection.NO_SESSION, Rejection.DISK_FULL}
_DISK_ADVICE: Final = "the replicas have no disk space for this operation or its result: run `bft doctor` for details"


def _is_awaited(exchange: Exchange) -> bool:
    return not all(call.waiter.done() for call in exchange.calls)


def _fail(waiter: Waiter, error: BftError) -> None:
    if not waiter.done():
        waiter.set_exception(error)


def _fail_as_discarded(calls: list[PendingCall]) -> None:
    text = "the replicas no longer have the result; the operation was sent and may have executed"
    for call in calls:
        _fail(call.waiter, Timeout(text, ambiguous=True))


def _answer(calls: list[PendingCall], outcome: Outcome) -> None:
    for call, encoded in zip(calls, outcome.results, strict=False):
        if call.waiter.done():
            continue
        try:
            decoded = decode_result(encoded)
        except ValueError:
            call.waiter.set_exception(
                ApplicationError("bad_result", "could not decode the service's answer as a result")
            )
            continue
        if isinstance(decoded, Ok):
            call.waiter.set_result(Result(decoded.value, outcome.seq))
        else:
            call.waiter.set_exception(ApplicationError(decoded.code, decoded.message))
