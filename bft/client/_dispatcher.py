"""The client's protocol without sockets and clocks: opens a session, bundles calls, sends, retries, accepts results.

Time is an argument, in seconds of any monotonic clock.  After every method that takes ``now``, ``next_deadline`` says
when to call ``on_deadline``.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from typing import Final
from weakref import WeakValueDictionary

from msgspec.structs import replace

from bft.client._bundler import Bundler, PendingCall, Waiter
from bft.client._errors import DISK_FULL, NotAuthorised, ResultLost, UpgradeRefused
from bft.client._exchange import Exchange
from bft.client._ports import ReplicaConnections
from bft.client._result import NOTHING, Result
from bft.client._retry import Backoff, Jitter, RoundTrip
from bft.client._settings import ClientSettings
from bft.client._vouchers import Vouchers
from bft.client.protocol.collector import AcceptedOutcome, ReplyCollector, ViewTracker
from bft.client.protocol.latest_seen import LatestSeen
from bft.client.protocol.primary_probe import PrimaryProbe
from bft.client.protocol.session import SessionWindow
from bft.codec import encode_frame
from bft.core.effects import Rejection
from bft.core.ports import Signer
from bft.core.quorum import Quorums
from bft.errors import ApplicationError, BftError, Overloaded, RolledBack, SessionLost, Timeout
from bft.proofs.epochs import Epochs
from bft.protocol.messages import (
    NO_OP,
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
)
from bft.protocol.parameters import SECOND
from bft.rules.prices import SMALL
from bft.scheduling.cost import declared
from bft.service.results import Ok, decode_result

_SESSION_ID_BYTES: Final = 8
_TO_ALL: Final = 2  # the second transmission goes to every replica
IDLE_S: Final = 60.0  # after this time without an outcome, ask whether the session is still there


class Dispatcher:
    """A client's requests, from submission to outcome.

    The dispatcher sends nothing while fewer replicas are connected than must report an outcome.  So a call that times
    out in an outage was never sent, and the caller learns that the operation did not execute.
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
        on_refused: Callable[[str], bool] = lambda _: False,  # whether the owner changed the identity
        jitter: Jitter | None = None,  # None: the settings'
        chance: Callable[[], float] | None = None,  # None: the system's
    ) -> None:
        parameters = epochs.current.parameters
        self._epochs = epochs
        self._quorums = Quorums.of(parameters.n)
        self._session_window = parameters.session_window
        # The bound on delay: with the most jitter, backups hear of a small request within a quarter of the timeout.
        self._small_first_s = parameters.request_timeout_ns / SECOND / 4 / (1 + settings.retry.jitter)
        self._bundles_max = settings.bundles_max
        self._client = client
        self._certificate = certificate
        self._signer = signer
        self._connections = connections
        self._nonce = nonce
        self._on_refused = on_refused
        self._retry = settings.retry
        self._jitter = jitter or settings.retry.spread
        self._bundler = Bundler(
            operations_max=min(settings.bundle_operations_max, parameters.operations_max),
            bundle_bytes_max=min(settings.bundle_bytes_max, parameters.request_bytes_max),
        )
        self._views = ViewTracker(self._quorums, parameters.begins.view)
        self._round_trip = RoundTrip()
        self.last_seq = 0  # of the latest result
        self.seen: Final = LatestSeen(self._quorums)
        self._probe = PrimaryProbe(chance)
        self._window: SessionWindow | None = None
        self._session_fresh_until = 0.0  # until then the replicas will not have evicted the session as idle
        self._registration: Exchange | None = None
        self._exchanges: dict[int, Exchange] = {}  # of the current session, by number: at most `bundles_max`
        self._due = math.inf  # no exchange is due earlier; replies do not move the time, so it may be early
        # By session and number, for answered requests while a caller waits for the receipt: late replies are added.
        self._vouchers: WeakValueDictionary[tuple[int, int], Vouchers] = WeakValueDictionary()
        # Makes the error for every call from now on: a new instance each time, because an error keeps its traceback.
        self._failure: Callable[[bool], BftError] | None = None
        self._on_registered: list[Waiter] = []
        self._revoked_by: set[ReplicaId] = set()
        self._is_draining = False
        self.is_lazy = False  # whether a session is opened only for a call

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
        """The error that every call gets from now on."""
        return None if self._failure is None else self._failure(False)

    @property
    def round_trip_s(self) -> float | None:
        """Smoothed time from a request to its accepted outcome."""
        return self._round_trip.smoothed

    @property
    def queued(self) -> int:
        """Calls that wait to be sent."""
        return len(self._bundler)

    @property
    def in_flight(self) -> int:
        """Bundles sent and not yet answered."""
        return len(self._exchanges)

    @property
    def is_drained(self) -> bool:
        """Whether no caller waits for a request of the present session any more."""
        return all(call.waiter.done() for each in self._exchanges.values() for call in each.calls)

    @property
    def next_deadline(self) -> float:
        """When to call ``on_deadline`` at the latest; infinity means never."""
        return min(self._bundler.earliest_deadline, self._due)

    # --- from the caller

    def when_registered(self, waiter: Waiter) -> None:
        """Tell ``waiter`` that a session is open, or why none will be."""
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
            self._bundler.add(call)

    def flush(self, now: float) -> None:
        """Send the waiting calls in as few requests as possible, as far as the limits allow."""
        # First, because a busy event loop may come here late, when a call must not be sent any more.
        self._expire_unsent(now)
        if self._failure is not None or self._is_draining or not self.has_enough_connections():
            return
        window = self._window
        if window is None:
            if self._registration is None and (len(self._bundler) or not self.is_lazy):
                self._register(now)
            return
        if now > self._session_fresh_until:
            # The replicas may have evicted the idle session.  A no-op request finds out, so that no call fails with
            # "may have executed".
            if len(self._bundler) and not self._exchanges:
                self._send_first(self._begin(window, *NO_OP, []), now)
            return
        begun = []
        while len(self._exchanges) < self._bundles_max and window.is_open and (calls := self._bundler.take()):
            begun.append(self._begin(window, calls[0].kind, tuple([call.operation for call in calls]), calls))
        for exchange in begun:  # only now: `PrimaryProbe` has to know how many requests are outstanding
            self._send_first(exchange, now)

    def enter_epoch(self, epochs: Epochs, signer: Signer) -> None:
        """New replicas took over the sessions: sign the outstanding requests for the new epoch, to be sent later."""
        self._epochs = epochs
        self._signer = signer
        cluster = epochs.current
        self._quorums = Quorums.of(cluster.parameters.n)
        self._views = ViewTracker(self._quorums, cluster.parameters.begins.view)
        self.seen.enter_epoch(self._quorums)
        self._vouchers.clear()
        self._revoked_by.clear()
        exchanges = list(self._outstanding())
        for exchange in (*exchanges, *[each.in_place_of for each in exchanges if each.in_place_of is not None]):
            signed = signer.sign(exchange.request.message)
            earlier = exchange.collector.signed.values()
            collector = ReplyCollector(signed, self._quorums, earlier=earlier)
            exchange.sign_again(signed, encode_frame(signed), collector)

    def drain(self) -> None:
        """Begin no further request until `change_identity`; the calls wait."""
        self._is_draining = True

    def change_identity(self, client: ClientKey, certificate: bytes, signer: Signer) -> None:
        """Leave the session, and open the next session with another certificate.  Ends a refusal of the client."""
        self._client = client
        self._certificate = certificate
        self._signer = signer
        self._leave_session("the client's certificate ended before the result came; the operation may have executed")
        self._registration = self._failure = None
        self._is_draining = self.is_lazy = False  # a session shows whether the replicas accept the certificate
        self._revoked_by.clear()

    def refuse(self, reason: str) -> None:
        """The certificate admits the client no more: fail all calls, unless the owner has another certificate."""
        if not self._on_refused(reason):
            self.close(_not_authorised(reason))

    def on_rolled_back(self, seen: Seq, found: Seq) -> None:
        """Fail all calls, because the cluster is at batch `found` although it had reached batch `seen`."""
        self.close(lambda ambiguous: RolledBack(seen=seen, found=found, ambiguous=ambiguous))

    def close(self, error: Callable[[bool], BftError]) -> None:
        """Fail every call, also future calls, with ``error(whether the call was sent)``."""
        if self._failure is None:
            self._failure = error
        for call in self._bundler.drain():
            _fail(call.waiter, error(False))
        for exchange in self._exchanges.values():
            for call in exchange.calls:
                _fail(call.waiter, error(True))
        self._exchanges.clear()
        self._registration = None
        self._settle_registered(self._failure(False))

    # --- from the replicas

    def on_connected(self, replica: ReplicaId, now: float) -> None:
        """Send the requests that this replica may have missed."""
        self._revoked_by.discard(replica)
        for exchange in self._outstanding():
            if exchange.attempts > 1 or replica == self.primary or not self._connections.is_up(self.primary):
                self._connections.send(replica, exchange.frame)
        self.flush(now)

    def on_disconnected(self, replica: ReplicaId, now: float) -> None:
        """If the primary disconnected, send to the backups at once, because a request starts a backup's timer."""
        if replica == self.primary:
            for exchange in self._outstanding():
                if exchange.attempts == 1:  # only once, so that a flapping connection does not flood the backups
                    self._send_again(exchange, now)

    def on_replies(self, sender: ReplicaId, replies: Sequence[Reply], now: float) -> None:
        """Take the replies of one frame, at least one."""
        is_news = False
        for reply in replies:
            outcome = reply.outcome
            exchange = self._find(outcome.session, outcome.number)
            if exchange is not None:
                is_news |= self._on_reply(sender, reply, exchange, now)
            elif (vouchers := self._vouchers.get((outcome.session, outcome.number))) is not None:
                vouchers.add(sender, reply)
        if self._views.report(sender, replies[0].result.message.view):
            for exchange in self._outstanding():
                self._connections.send(self.primary, exchange.frame)
        if is_news and (len(self._bundler) or self._window is None):
            self.flush(now)

    def on_early_reply(self, sender: ReplicaId, reply: EarlyReply, now: float) -> None:
        """Take an early reply, unless the caller wants a receipt, which takes signed replies."""
        exchange = self._find(reply.outcome.session, reply.outcome.number)
        if exchange is None or exchange is self._registration or exchange.vouchers is not None:
            return
        accepted = exchange.collector.add_early(sender, reply)
        if accepted is not None and self._follows_seen(exchange, accepted.outcome):
            self._on_outcome(exchange, accepted, now)
            if len(self._bundler):
                self.flush(now)

    def _on_reply(self, sender: ReplicaId, reply: Reply, answered: Exchange, now: float) -> bool:
        """Whether the reply completes the votes for an outcome."""
        accepted = answered.collector.add(sender, reply)
        if accepted is None and answered.in_place_of is not None:
            answered = answered.in_place_of
            accepted = answered.collector.add(sender, reply)
        if accepted is None or not self._follows_seen(answered, accepted.outcome):
            return False
        if answered is self._registration:
            self._on_registration(accepted.outcome, now)
        else:
            self._on_outcome(answered, accepted, now)
        return True

    def _follows_seen(self, exchange: Exchange, outcome: Outcome) -> bool:
        """Whether the request was ordered after all that the client had seen; otherwise every call fails."""
        if 0 < outcome.seq <= exchange.after:
            self.on_rolled_back(exchange.after, outcome.seq - 1)
            return False
        self.seen.on_accepted(outcome.seq)
        return True

    def on_refusal(self, sender: ReplicaId, refusal: Refusal, now: float) -> None:
        """Act on refusals by f+1 replicas: no capacity, a request that cannot be ordered, or a revoked client.

        If there is no capacity, the client backs off.  A replica counts once for each transmission, so a faulty replica
        that keeps refusing does not postpone the retransmission for ever.
        """
        if refusal.reason == Rejection.REVOKED:
            self._revoked_by.add(sender)
            if len(self._revoked_by) == self._quorums.weak:
                self.refuse("this client's certificate is revoked")
            return
        exchange = self._find(refusal.session, refusal.number)
        if exchange is None or sender in exchange.refused_by:
            return
        is_unfit = refusal.reason in _NOT_ORDERED and exchange.in_place_of is None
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
        """Fail the late calls; send the unanswered requests again."""
        for exchange in self._outstanding():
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

    def has_enough_connections(self) -> bool:
        """Whether as many replicas are connected as must report an outcome."""
        return sum(map(self._connections.is_up, range(self._quorums.n))) >= self._quorums.weak

    def _expire_unsent(self, now: float) -> None:
        if now < self._bundler.earliest_deadline:
            return
        refusal = next((exchange.refusal for exchange in self._outstanding() if exchange.refusal), "")
        for call in self._bundler.expired(now):
            _fail(call.waiter, self._unsent(now, refusal))

    def _begin(
        self, window: SessionWindow, kind: RequestKind, operations: tuple[bytes, ...], calls: list[PendingCall]
    ) -> Exchange:
        request = Request(self._client, window.session, window.allocate(), window.acked, kind, operations)
        exchange = self._exchanges[request.number] = self._exchange(request, calls)
        return exchange

    def _exchange(self, request: Request, calls: list[PendingCall]) -> Exchange:
        signed = self._signer.sign(request)
        measured = self._round_trip.timeout
        first = self._retry.first_s or (min(measured, self._small_first_s) if declared(signed) <= SMALL else measured)
        backoff = Backoff(first, self._retry.ceiling_s, self._jitter)
        collector = ReplyCollector(signed, self._quorums)
        return Exchange(signed, encode_frame(signed), calls, collector, backoff, self.seen.seq)

    def _send_first(self, exchange: Exchange, now: float) -> None:
        """Send to the primary, or to all if `PrimaryProbe` says so.  OSDI'99 §4.1"""
        exchange.attempts = 1
        exchange.sent_at = now
        exchange.resend_at = now + exchange.backoff.next()
        self._due = min(self._due, exchange.earliest_deadline, exchange.resend_at)
        exchange.to_all = not self._connections.is_up(self.primary) or self._probe.chooses(
            outstanding=max(1, len(self._exchanges))
        )
        for replica in range(self._quorums.n) if exchange.to_all else (self.primary,):
            self._connections.send(replica, exchange.frame)

    def _send_again(self, exchange: Exchange, now: float) -> None:
        """Send to all, so that the backups relay the request and watch the primary. OSDI'99 §4.1

        From the third transmission on, skip a replica while an answer from that replica is arriving, unless the replica
        refused the request.  Otherwise a large result on a slow connection would begin again each time.
        """
        exchange.attempts += 1
        exchange.resend_at = now + exchange.backoff.next()
        self._due = min(self._due, exchange.resend_at)
        refused_by = exchange.refused_by
        exchange.refused_by = {}
        for replica in range(self._quorums.n):
            if exchange.attempts == _TO_ALL or replica in refused_by or not self._connections.is_answering(replica):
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
        if outcome.status is ReplyStatus.EXECUTED and exchange.in_place_of is None:
            self._finish(exchange, now)
            vouchers = exchange.vouchers
            if vouchers is not None:
                vouchers.begin(self._epochs, exchange.collector.signed[outcome.request_digest], accepted)
                self._vouchers[outcome.session, outcome.number] = vouchers
            self.last_seq = outcome.seq
            _answer(exchange.calls, outcome)
            executed = len(outcome.results)
            # The remaining operations were too much work for one request, and go out again.
            self._bundler.put_back(exchange.calls[executed:], executed=executed)
        elif outcome.status is ReplyStatus.EXECUTED:
            self._finish(exchange, now)
            self._on_withdrawn(exchange.calls, exchange.withdrawn_for)
        elif outcome.status is ReplyStatus.UNKNOWN_SESSION:
            self._lose_session(now)
        elif outcome.status is ReplyStatus.RESULT_DISCARDED and exchange.calls[0].kind is RequestKind.QUERY:
            self._finish(exchange, now)  # a query changes nothing, so it can be asked again
            self._bundler.put_back(exchange.calls, executed=len(exchange.calls))
        elif outcome.status is ReplyStatus.RESULT_DISCARDED:
            # Only the first operation surely executed: how many more did was part of the lost result.  Not even that is
            # sure after a no-op with the same number, because the answer is the same whichever of the two executed.
            surely = 1 if self._exchanges[exchange.number].in_place_of is None else 0
            self._finish(exchange, now)
            for call in exchange.calls[:surely]:
                _fail(call.waiter, ResultLost("the operation executed, but its result is no longer held"))
            text = "the result is no longer held; the operation was sent and may have executed"
            for call in exchange.calls[surely:]:
                _fail(call.waiter, Timeout(text, ambiguous=True))
        # REFUSED answers only a registration.
        # OUTSIDE_WINDOW does not happen, because `SessionWindow` keeps to the window.

    def _finish(self, exchange: Exchange, now: float) -> None:
        self._probe.observe(now - exchange.sent_at, to_all=exchange.to_all, retried=exchange.attempts > 1)
        if exchange.attempts == 1:
            self._round_trip.observe(now - exchange.sent_at)
        del self._exchanges[exchange.number]
        self._session_fresh_until = now + IDLE_S
        if self._window is not None:
            self._window.accept(exchange.number)

    def _withdraw(self, exchange: Exchange, reason: str, now: float) -> None:
        """Send a no-op in place of a request that the replicas cannot order yet.

        The replicas that refused may only be behind, and the other replicas may order the request.  Either the request
        or the no-op executes, because both have the same number.  Only then is it certain whether the calls executed.
        """
        nothing = replace(exchange.request.message, kind=NO_OP[0], operations=NO_OP[1])
        instead = self._exchanges[exchange.number] = self._exchange(nothing, exchange.calls)
        instead.in_place_of = exchange
        instead.withdrawn_for = reason
        self._send_first(instead, now)

    def _on_withdrawn(self, calls: list[PendingCall], reason: str) -> None:
        """The no-op has executed, so the calls never will."""
        if reason == Rejection.NO_SESSION:  # the replicas that refused were only behind
            self._bundler.put_back(calls, executed=len(calls))
        elif reason == Rejection.DISK_FULL and len(calls) > 1:  # a delete or a renewal must not fail with a put
            self._bundler.put_back_singly(calls)
        else:
            is_disk = reason == Rejection.DISK_FULL
            for call in calls:
                _fail(call.waiter, ApplicationError(DISK_FULL, _DISK_ADVICE) if is_disk else UpgradeRefused())

    def _lose_session(self, now: float) -> None:
        """Open another session. The outstanding requests may have executed before the old session was evicted."""
        self._leave_session("the replicas forgot this session; the operation may have executed")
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
        self._registration = self._exchange(request, [])
        self._send_first(self._registration, now)

    def _on_registration(self, outcome: Outcome, now: float) -> None:
        if outcome.status is ReplyStatus.EXECUTED and len(outcome.results[0]) == _SESSION_ID_BYTES:
            self._registration = None
            self._window = SessionWindow(int.from_bytes(outcome.results[0], "big"), self._session_window)
            self._session_fresh_until = now + IDLE_S
            self._settle_registered(None)
        elif outcome.status is ReplyStatus.REFUSED:
            reason = outcome.results[0].decode("utf-8", "replace") if outcome.results else "no reason given"
            self.refuse(f"the replicas refuse to open a session: {reason}")
        else:
            self._register(now)  # the session was opened and closed again before the result arrived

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
        text = "no result in time, but the operation was sent and may execute"
        return Timeout(f"{text}: {why}" if why else text, ambiguous=True)

    def _unsent(self, now: float, refusal: str) -> BftError:
        if refusal:
            text = f"{_NO_CAPACITY[refusal]}; the operation was not sent: try again later"
            again_at = min((e.resend_at for e in self._outstanding() if e.refusal), default=now)
            return Overloaded(text, retry_after=max(again_at - now, self._round_trip.timeout))
        errors = self._connections.describe_errors()
        why = errors if errors and not self.has_enough_connections() else "no answer to earlier requests"
        return Timeout(f"the operation could not be sent in time: {why}", ambiguous=False)


def _not_authorised(text: str) -> Callable[[bool], BftError]:
    """The error factory for `Dispatcher.close` when the replicas refuse the client."""
    return lambda ambiguous: NotAuthorised(
        f"{text}; the operation may have executed" if ambiguous else text, ambiguous=ambiguous
    )


# Reasons of a refusal after which the request may be accepted later, in words for the caller.
_NO_CAPACITY: Final[dict[str, str]] = {
    Rejection.OVERLOADED: "the replicas are overloaded",
    Rejection.DISK_FULL: "the replicas have no disk space",
}
# Reasons of a refusal after which a small no-op takes the request's place.
_NOT_ORDERED: Final[set[str]] = {Rejection.UPGRADE_REFUSED, Rejection.NO_SESSION, Rejection.DISK_FULL}
_DISK_ADVICE: Final = "the replicas have no disk space for this operation or its result: `bft doctor` says more"


def _fail(waiter: Waiter, error: BftError) -> None:
    if not waiter.done():
        waiter.set_exception(error)


def _answer(calls: list[PendingCall], outcome: Outcome) -> None:
    for call, encoded in zip(calls, outcome.results, strict=False):
        if call.waiter.done():
            continue
        try:
            decoded = decode_result(encoded)
        except ValueError:
            call.waiter.set_exception(ApplicationError("bad_result", "the service's answer is not an encoded result"))
            continue
        if isinstance(decoded, Ok):
            call.waiter.set_result(Result(decoded.value, outcome.seq))
        else:
            call.waiter.set_exception(ApplicationError(decoded.code, decoded.message))
