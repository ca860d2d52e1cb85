"""Simulated clients, which open sessions, pipeline and retry requests, and wait for f + 1 matching outcomes."""

from __future__ import annotations

import random
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from bft import kv
from bft.client.protocol.collector import AcceptedOutcome, ReplyCollector, ViewTracker
from bft.client.protocol.primary_probe import PrimaryProbe
from bft.client.protocol.session import SessionWindow
from bft.core.effects import Rejection
from bft.core.quorum import Quorums
from bft.governance.pending_commands import CommandKind, encode_decision
from bft.governance.policy import Policy
from bft.kv.encoding import encode_lease_grant, encode_lease_keep_alive
from bft.protocol.messages import (
    Authenticated,
    ClientKey,
    Digest,
    EarlyReply,
    Outcome,
    Refusal,
    ReplicaId,
    Reply,
    ReplyStatus,
    Request,
    RequestKind,
)
from bft.service.results import Ok, decode_result
from bft.sim import typed_service
from bft.sim.behaviours.conspiracy import Conspiracy
from bft.sim.byzantine_clients import ClientBehaviour, ClientContext
from bft.sim.linearizability.history import (
    Action,
    CasAction,
    PutAction,
    RangeAction,
    RecordedCall,
    Witness,
    decoded,
    encoded,
)
from bft.sim.machine import ballast
from bft.sim.members import KEYS, Members
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND, WALL_EPOCH_NS, Scheduler
from bft.sim.signatures.symbolic import ClientSigner, Registry, Sealed
from bft_crypto.merkle import verify_inclusion

_RETRY_NS = 700 * MS  # for runs that are not timely
_RETRY_MAX_NS = 4 * SECOND
_DELAY_NS = 5 * MS  # message delay; on a slower network, Byzantine clients strike proportionally less often
_DENSE_TO_ALL = 10  # a dense run has few requests, so they are broadcast this many times more often
_NEXT_KEY = 1000  # the distance between the numbers of one client's keys
_SESSIONS_PER_KEY = 5
_POLICY_CHANGED = 0.15  # the fraction of a client's requests that change the policy
_STRANGERS = 100  # certificates that nobody uses, revoked while a Byzantine client strikes
_STRIKES_PER_NAME = 25  # for a client of the hostile member

Transmit = Callable[[int, ReplicaId, Authenticated[Request]], None]
OnAccepted = Callable[["SimulatedClient", Request, AcceptedOutcome], None]
OnLease = Callable[..., None]  # has the signature of `TimeChecker.on_lease`
OnProposed = Callable[["SimulatedClient", Digest], None]


@dataclass(frozen=True, slots=True)
class _InFlight:
    """A request that has no result yet."""

    signed: Authenticated[Request]
    actions: tuple[Action, ...]  # only in a request for the service
    collector: ReplyCollector
    submitted_ns: int
    to_all: bool  # sent to all replicas from the start


class SimulatedClient:
    """A correct client that submits `options.requests` requests.

    The client never signs the same operation twice, so the checker can tell all operations apart.  After
    `options.session_requests` requests it opens a new session, like a program that has restarted.  Occasionally the new
    session uses a new certificate, in which case the client revokes the old one and checks that it is refused.

    With `options.access_control`, the client also proposes policy changes.  An operation that is refused is then
    considered complete.
    """

    def __init__(
        self,
        index: int,
        *,
        options: SimOptions,
        scheduler: Scheduler,
        registry: Registry,
        members: Members,
        transmit: Transmit,
        on_accepted: OnAccepted,
        on_proposed: OnProposed,
        on_lease: OnLease = lambda *_, **__: None,
    ) -> None:
        self.index = index
        self._name = f"client {index}"
        self.key = registry.client_key(index)
        self.keys = [self.key]  # all keys that the client ever had
        self.accepted = 0  # completed requests, excluding registrations
        self.wanted = options.requests
        self.latencies_ns: list[int] = []
        self._options = options
        self._scheduler = scheduler
        self._random = scheduler.random
        self._registry = registry
        self._members = members
        self._member = members.of_clients[index] if index < options.clients else members.of_attackers
        members.enrol(self.key, self._member)
        self._authority = members.authority_of(self.key)
        self._on_proposed = on_proposed
        self._transmit = transmit
        self._on_accepted = on_accepted
        self._quorums = Quorums.of(options.n)
        self._views = ViewTracker(self._quorums)
        to_all = _DENSE_TO_ALL if options.beat_ns else 1
        self._probe = PrimaryProbe(lambda: self._random.random() / to_all)
        self._on_lease = on_lease
        self._encoded = typed_service.encoded if options.typed else encoded
        self._decoded = typed_service.decoded if options.typed else decoded
        self._leases: dict[tuple[bytes, ...], tuple[bytes, int]] = {}  # by a request's operations: key and ttl
        self._renewals: list[tuple[bytes, ...]] = []  # the operations that would renew a lease
        self._policy_random = random.Random(f"policy {options.seed} {index}")
        self._unsent: deque[tuple[RequestKind, bytes]] = deque()  # admin commands waiting for room in the window
        self._proposed: dict[bytes, Digest] = {}  # by operation, until the answer
        self._retry_ns = options.request_timeout_ns // 4 if options.timely else options.scaled_ns(_RETRY_NS)
        self._think_ns = options.think_ns
        self._issued = 0
        self._issued_before = 0  # in earlier sessions
        self._sessions = 0
        self._former_key: ClientKey | None = None  # to be revoked
        self._revoked_by: defaultdict[ClientKey, set[ReplicaId]] = defaultdict(set)
        self._window: SessionWindow | None = None
        self._collecting: dict[tuple[int, int], _InFlight] = {}
        self._told: list[RecordedCall] = []
        self._last_known: dict[bytes, bytes] = {}  # the client's own writes, which compare-and-swaps expect

    @property
    def done(self) -> bool:
        return self.accepted == self.wanted and not (self._collecting or self._unsent)

    @property
    def is_governing(self) -> bool:
        """Whether a request about a proposal has no result yet."""
        kinds = [kind for kind, _ in self._unsent] + [entry.signed.message.kind for entry in self._collecting.values()]
        return RequestKind.PROPOSAL in kinds

    @property
    def waiting(self) -> list[tuple[int, int]]:
        """The (session, number) of each request that has no result yet."""
        return list(self._collecting)

    @property
    def history(self) -> list[RecordedCall]:
        """The client's operations and their results.  An operation without a result has an unknown outcome."""
        unknown = [
            RecordedCall(self._name, action, entry.submitted_ns)
            for entry in self._collecting.values()
            for action in entry.actions
        ]
        return self._told + unknown

    def start(self) -> None:
        self._register()

    def _register(self) -> None:
        self._submit(self._registration(self.key))

    def _registration(self, key: ClientKey) -> Request:
        nonce = WALL_EPOCH_NS + self._scheduler.now_ns
        return Request(key, 0, nonce, 0, RequestKind.REGISTER, (self._members.certificate_of(key),))

    def _next(self) -> None:
        """Submit another request if possible, and schedule the next attempt."""
        if self._window is None or self._issued == self.wanted:
            return
        if self._issued - self._issued_before == self._options.session_requests > 0:
            if not self._collecting:
                self._move()
                return
        elif self._has_room:
            if self._options.access_control and self._policy_random.random() < _POLICY_CHANGED:
                self.change_policy()
                self._scheduler.after(MS, self._next)
                return
            self._issue(self._window)
        self._scheduler.after(int(self._think_ns * self._scheduler.exponential()), self._next)

    @property
    def _has_room(self) -> bool:
        """Whether the session's window and `in_flight` allow another request."""
        return self._window is not None and self._window.is_open and len(self._collecting) < self._options.in_flight

    def _issue(self, window: SessionWindow) -> None:
        self._issued += 1
        count = self._random.randint(1, self._options.operations)
        actions = tuple(self._action(f"{self.index}/{self._issued}/{i}".encode()) for i in range(count))
        if self._options.typed:  # a typed request ends where queries and operations alternate
            is_read = isinstance(actions[0], RangeAction)
            actions = tuple(action for action in actions if isinstance(action, RangeAction) == is_read)
        only_reads = all(isinstance(action, RangeAction) for action in actions)
        kind = RequestKind.QUERY if only_reads else RequestKind.APPLICATION
        self._submit_in_session(window, kind, tuple(map(self._encoded, actions)), actions)
        if self._options.leases and window.is_open and self._random.random() < self._options.leases:
            self._submit_in_session(window, RequestKind.APPLICATION, self._lease_operations())

    def request_once_more(self) -> None:
        """Submit one additional request immediately, if possible."""
        if self._window is not None and self._has_room and not self._options.session_requests:
            self.wanted += 1
            self._issue(self._window)

    def hurry(self) -> None:
        """Replace all remaining requests with a single final request, and submit it immediately."""
        self.wanted = self._issued + 1
        self._think_ns = self._options.delay_ns
        self._next()

    def _lease_operations(self) -> tuple[bytes, ...]:
        """Return operations that write a new key with a TTL or a new lease, or that renew a lease.

        These keys are outside every range that the history reads.
        """
        if self._renewals and self._random.random() < 0.5:
            return self._renewals.pop()
        number = self.index * _NEXT_KEY + self._issued
        key = b"key-~~%d" % number
        ttl_ms = self._random.randint(1, 2 * self._options.request_timeout_ns // MS)
        if self._random.random() < 0.5:
            operations: tuple[bytes, ...] = (kv.encode_put(key, b"held", ttl=ttl_ms / 1000),)
        else:
            operations = (encode_lease_grant(number, ttl_ms / 1000), kv.encode_put(key, b"held", lease=number))
        self._leases[operations] = key, ttl_ms * MS
        return operations

    def _on_leased(self, request: Authenticated[Request], outcome: Outcome) -> None:
        operations = request.message.operations
        key, ttl_ns = self._leases.pop(operations)
        done = [result for result in outcome.results if isinstance(decode_result(result), Ok)]
        if outcome.status is not ReplyStatus.EXECUTED or len(done) < len(operations):
            return
        self._on_lease(key, ttl_ns, client=outcome.client, request=request.digest, seq=outcome.seq)
        if len(operations) > 1:
            renewal = (encode_lease_keep_alive(int(key.removeprefix(b"key-~~"))),)
            self._leases[renewal] = key, ttl_ns
            self._renewals.append(renewal)

    def _move(self) -> None:
        """Open a new session.  Every fifth session also uses a new certificate."""
        self._window = None
        self._issued_before = self._issued
        self._sessions += 1
        if self._sessions % _SESSIONS_PER_KEY == 0:
            self._former_key = self.key
            self._authority.revoked.append(self.key)
            self.key = self._new_key()
        self._register()

    def _new_key(self) -> ClientKey:
        """Create a key with a new name and a certificate from the client's member."""
        self.keys.append(self._registry.client_key(self.index + _NEXT_KEY * len(self.keys)))
        self._members.enrol(self.keys[-1], self._member)
        return self.keys[-1]

    def change_policy(self) -> None:
        """Fetch the current policy, then propose a change to it."""
        self._govern(RequestKind.POLICY, b"")

    def propose(self, kind: CommandKind, command: bytes, *, goal: bytes = b"") -> None:
        """Propose a command on behalf of the client's member, unless the same command is already being proposed."""
        if all(command not in operation for operation in self._proposed):
            digest, operation = self._members.propose(self._member, kind, command, goal=goal)
            self._proposed[operation] = digest
            self._govern(RequestKind.PROPOSAL, operation)

    def publish(self, files: bytes) -> None:
        """Publish a release on behalf of the client's member."""
        self._govern(RequestKind.PROPOSAL, encode_decision("publish", files))

    def request_batch(self) -> None:
        """Submit a request that does nothing, so that the primary has to order a batch."""
        self._govern(RequestKind.NO_OP, b"")

    def approve(self, digest: Digest) -> None:
        """Approve a proposal on behalf of the client's member."""
        self._govern(RequestKind.PROPOSAL, self._members.approve(self._member, digest))

    def _govern(self, kind: RequestKind, operation: bytes) -> None:
        self._unsent.append((kind, operation))
        self._submit_unsent()

    def _submit_unsent(self) -> None:
        while self._unsent and self._window is not None and self._window.is_open:
            kind, operation = self._unsent.popleft()
            self._submit_in_session(self._window, kind, (operation,))

    def enter_epoch(self, options: SimOptions) -> None:
        """Switch to the replicas of a later epoch, keeping the session and the requests in flight."""
        self._options = options
        self._quorums = Quorums.of(options.n)
        self._views = ViewTracker(self._quorums, options.parameters.begins.view)
        self._collecting = {
            request: replace(entry, collector=ReplyCollector(entry.signed, self._quorums))
            for request, entry in self._collecting.items()
        }

    def _submit_in_session(
        self, window: SessionWindow, kind: RequestKind, operations: tuple[bytes, ...], actions: tuple[Action, ...] = ()
    ) -> None:
        number = window.allocate()
        self._submit(Request(self.key, window.session, number, window.acked, kind, operations), actions)

    def _action(self, tag: bytes) -> Action:
        """Draw an action.  `tag` makes it unique, by serving as the written value or as the end of the range."""
        key = b"key-%d" % self._random.randrange(KEYS)
        kind = self._random.random()
        is_long = (self._options.ballast or self._options.typed) and key == ballast.KEY_OF_LONG_VALUES
        value = tag.ljust(ballast.LONG_VALUE_BYTES) if is_long else tag
        if kind < 0.5:
            return PutAction(key, value)
        if kind < 0.75:
            return CasAction(key, self._last_known.get(key), value)
        if kind < 0.95:
            return RangeAction(key, key + b" " + tag)  # one key
        return RangeAction(b"key-", b"key-~" + tag)  # all keys

    def _submit(self, request: Request, actions: tuple[Action, ...] = ()) -> None:
        signed = ClientSigner(self._registry, request.client).sign(request)
        collector = ReplyCollector(signed, self._quorums)
        entry = _InFlight(signed, actions, collector, self._scheduler.now_ns, self._probe.chooses())
        self._collecting[request.session, request.number] = entry
        receivers = range(self._options.n) if entry.to_all else (self._views.primary,)
        for replica in receivers:
            self._transmit(self.index, replica, signed)
        self._scheduler.after(self._retry_ns, self._retry, request.session, request.number, self._retry_ns)

    def on_primary_disconnected(self) -> None:
        """Send all unanswered requests to all replicas, as the SDK does when the primary's connection breaks."""
        for entry in self._collecting.values():
            for replica in range(self._options.n):
                self._transmit(self.index, replica, entry.signed)

    def _retry(self, session: int, number: int, waited_ns: int) -> None:
        """Resend a request to all replicas.  In a timely run the pause doubles each time, as it does in the SDK."""
        entry = self._collecting.get((session, number))
        if entry is not None:
            for replica in range(self._options.n):
                self._transmit(self.index, replica, entry.signed)
            pause_ns = min(2 * waited_ns, _RETRY_MAX_NS) if self._options.timely else waited_ns
            self._scheduler.after(pause_ns, self._retry, session, number, pause_ns)

    def receive(self, sender: ReplicaId, key: ClientKey, frame: Sealed) -> None:
        """Handle a frame received from `sender` on the connection that belongs to `key`."""
        for reply in self._registry.open_replies(sender, frame):
            if not isinstance(reply, Refusal):
                self._on_reply(sender, reply)
            elif reply.reason == Rejection.REVOKED:
                self._on_revoked(sender, key)

    def _on_revoked(self, sender: ReplicaId, key: ClientKey) -> None:
        """Stop using a certificate once f + 1 replicas have refused it, as the SDK does."""
        self._revoked_by[key].add(sender)
        if len(self._revoked_by[key]) >= self._quorums.weak:
            self._collecting = {at: each for at, each in self._collecting.items() if each.signed.message.client != key}

    def _on_reply(self, sender: ReplicaId, reply: Reply | EarlyReply) -> None:
        if isinstance(reply, Reply) and not self._note_reply(sender, reply):
            return
        outcome = reply.outcome
        entry = self._collecting.get((outcome.session, outcome.number))
        if entry is None:
            return
        collector = entry.collector
        accepted = collector.add(sender, reply) if isinstance(reply, Reply) else collector.add_early(sender, reply)
        if accepted is None:
            return
        del self._collecting[outcome.session, outcome.number]
        took_ns = self._scheduler.now_ns - entry.submitted_ns
        self._probe.observe(took_ns / SECOND, to_all=entry.to_all, retried=took_ns > self._retry_ns)
        self._on_accepted(self, entry.signed.message, accepted)
        if outcome.session == 0:
            self._on_registered(outcome)
            return
        if self._window is not None:
            self._window.accept(outcome.number)
        if entry.actions:
            self.accepted += 1
            self.latencies_ns.append(took_ns)
            self._record(entry, outcome)
        elif entry.signed.message.operations in self._leases:
            self._on_leased(entry.signed, outcome)
        else:
            self._on_governed(entry.signed.message, outcome)
        self._submit_unsent()

    def _note_reply(self, sender: ReplicaId, reply: Reply) -> bool:
        """Record the sender's view, and return whether the sender signed the outcome."""
        result = reply.result.message
        if result.replica != sender or not self._registry.is_genuine(reply.result):
            return False
        self._views.report(sender, result.view)
        return verify_inclusion(result.root, reply.outcome.leaf, reply.index, reply.count, reply.path)

    def _on_governed(self, request: Request, outcome: Outcome) -> None:
        answer = decode_result(outcome.results[0]) if outcome.status is ReplyStatus.EXECUTED else None
        if request.kind is RequestKind.POLICY and isinstance(answer, Ok):
            policy = Policy.decode(answer.value)
            wanted = self._members.draw_policy(policy, self.key, self._policy_random)
            self.propose(CommandKind.POLICY, policy.change_to(wanted).encode(), goal=wanted.record)
        elif request.operations[0] in self._proposed:
            self._on_proposed(self, self._proposed.pop(request.operations[0]))
        elif request.kind is RequestKind.REVOKE and self._former_key is not None:
            self._submit(self._registration(self._former_key))
            self._former_key = None

    def _on_registered(self, outcome: Outcome) -> None:
        if outcome.status is ReplyStatus.RESULT_DISCARDED:
            self._register()
        # Any other status means that the certificate was revoked or that the client is Byzantine.
        elif outcome.status is ReplyStatus.EXECUTED:
            window_size = self._options.parameters.session_window
            self._window = window = SessionWindow(int.from_bytes(outcome.results[0], "big"), window_size)
            if self._former_key is not None:
                self._submit_in_session(window, RequestKind.REVOKE, (self._authority.revocations(),))
            self._submit_unsent()
            self._next()

    def _record(self, entry: _InFlight, outcome: Outcome) -> None:
        now_ns = self._scheduler.now_ns
        if outcome.status is not ReplyStatus.EXECUTED:  # executed before, and the results are gone
            self._told += [RecordedCall(self._name, action, entry.submitted_ns) for action in entry.actions]
        # Actions without a result exceeded the result budget.
        for action, result in zip(entry.actions, outcome.results, strict=False):
            answer = decode_result(result)
            if not isinstance(answer, Ok):
                continue  # a refused operation changed nothing
            observed, revision = self._decoded(action, answer.value)
            witness = Witness(outcome.seq, revision or None)
            self._told.append(RecordedCall(self._name, action, entry.submitted_ns, now_ns, observed, witness))
            if isinstance(action, PutAction):
                self._last_known[action.key] = action.value


class ByzantineClient(SimulatedClient):
    """A client that registers normally and then sends the requests produced by its behaviour."""

    def __init__(
        self,
        index: int,
        *,
        behaviour: ClientBehaviour,
        heard: Sequence[Authenticated[Request]],
        conspiracy: Conspiracy,
        options: SimOptions,
        scheduler: Scheduler,
        registry: Registry,
        members: Members,
        transmit: Transmit,
    ) -> None:
        super().__init__(
            index,
            options=options,
            scheduler=scheduler,
            registry=registry,
            members=members,
            transmit=transmit,
            on_accepted=lambda _client, _request, _outcome: None,
            on_proposed=lambda _client, _digest: None,
        )
        self._behaviour = behaviour
        self._heard = heard
        self._conspiracy = conspiracy
        self._every_ns = behaviour.every_ns * max(1, options.delay_ns // _DELAY_NS)
        self._number = 1
        self._strikes = 0

    @property
    def done(self) -> bool:
        return True

    def start(self) -> None:
        super().start()
        self._strike()

    def _next(self) -> None:
        pass

    def _on_registered(self, outcome: Outcome) -> None:
        if outcome.status is ReplyStatus.EXECUTED:
            self.key = outcome.client
        super()._on_registered(outcome)

    def _register_new_name(self) -> Authenticated[Request]:
        key = self._new_key()
        return ClientSigner(self._registry, key).sign(self._registration(key))

    def _strike(self) -> None:
        self._strikes += 1
        if self._members.are_several and self._strikes % _STRIKES_PER_NAME == 0 and not self._collecting:
            self._submit(self._registration(self._new_key()))
        revoked = self._authority.revoked
        if self._number < _STRANGERS:
            revoked.append(bytes((self._number,)) * 32)
        context = ClientContext(
            key=self.key,
            certificate=self._members.certificate_of(self.key),
            revocations=self._authority.revocations(len(revoked) // (1 + self._number % 3)),
            n=self._options.n,
            signer=ClientSigner(self._registry, self.key),
            forge=self._registry.forge,
            random=self._random,
            time_ns=WALL_EPOCH_NS + self._scheduler.now_ns,
            session=0 if self._window is None else self._window.session,
            number=self._number,
            heard=tuple(self._heard),
            members=self._members,
            register_new_name=self._register_new_name,
        )
        self._number += self._behaviour.numbers
        strike = self._behaviour.strike(context)
        self._conspiracy.share([request for _, request in strike if not self._registry.is_genuine(request)])
        for replica, request in strike:
            self._transmit(self.index, replica, request)
        self._scheduler.after(self._every_ns, self._strike)
