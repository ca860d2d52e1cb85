"""Simulated clients, which decide what to call and record what they are told.  The SDK does the rest (see `sdk`)."""

import math
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from bft import kv
from bft.client import ResultLost
from bft.client.protocol.collector import AcceptedOutcome
from bft.errors import ApplicationError, BftError
from bft.governance.pending_commands import CommandKind, encode_decision
from bft.governance.policy import Policy
from bft.kv.encoding import encode_lease_grant, encode_lease_keep_alive
from bft.protocol.messages import WANTS_CHECKPOINT, Authenticated, ClientKey, Digest, ReplicaId, Request, RequestKind
from bft.sim import typed_service
from bft.sim.behaviours.conspiracy import Conspiracy
from bft.sim.byzantine_clients import ClientBehaviour, ClientContext
from bft.sim.clients.sdk import Call, Program
from bft.sim.clients.workload import Workload, is_read
from bft.sim.linearizability.history import Action, RecordedCall, Witness, decoded, encoded
from bft.sim.members import Members
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND, WALL_EPOCH_NS, Scheduler
from bft.sim.signatures.symbolic import ClientSigner, Registry, Sealed

_DELAY_NS = 5 * MS  # message delay; on a slower network, Byzantine clients strike proportionally less often
_NEXT_KEY = 1000  # the distance between the numbers of one client's keys
_SESSIONS_PER_KEY = 5
_POLICY_CHANGED = 0.15  # the fraction of a client's requests that change the policy
_STRANGERS = 100  # certificates that nobody uses, revoked while a Byzantine client strikes
_STRIKES_PER_NAME = 25  # for a client of the hostile member

type Transmit = Callable[[int, ReplicaId, Authenticated[Request]], None]
type OnAccepted = Callable[["SimulatedClient", Request, AcceptedOutcome], None]
type OnLease = Callable[..., None]  # has the signature of `TimeChecker.on_lease`
type OnProposed = Callable[["SimulatedClient", Digest], None]


@dataclass(slots=True, eq=False)
class _Turn:
    """Calls that the client made together.  The SDK usually sends them as one request."""

    key: ClientKey
    submitted_ns: int
    waiting: dict[bytes, Action]  # by operation


@dataclass(slots=True, eq=False)
class _Lease:
    """The calls that give a key a lifetime, or renew it."""

    number: int
    ttl_ns: int
    calls: list[Call] = field(default_factory=list)

    @property
    def key(self) -> bytes:
        """A key outside every range that the history reads."""
        return b"key-~~%d" % self.number


class SimulatedClient:
    """A correct client that submits `options.requests` requests.

    After `options.session_requests` requests it restarts its program, which opens a new session.  Occasionally the new
    session uses a new certificate, in which case the client revokes the old one and checks that it is refused.

    With `options.access_control`, the client also proposes policy changes.  An operation that fails is considered
    complete, whereas an admin command is repeated until it has executed.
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
        self._on_lease = on_lease
        self._encoded = typed_service.encoded if options.typed else encoded
        self._decoded = typed_service.decoded if options.typed else decoded
        self._workload = Workload(index, options)
        self._policy_random = random.Random(f"policy {options.seed} {index}")
        self._fault_random = random.Random(f"client faults {options.seed} {index}")
        self._fault_odds = options.client_faults
        self._think_ns = options.think_ns
        self._issued = 0
        self._issued_before = 0  # by earlier programs
        self._sessions = 0
        self._nonce = 0  # from the latest registration
        self._turns: list[_Turn] = []  # unfinished, as are the next two
        self._leases: list[_Lease] = []
        self._commands: list[tuple[RequestKind, bytes]] = []
        self._renewable: list[_Lease] = []
        self._proposed: dict[bytes, Digest] = {}  # by operation, until the answer
        self._former_key: ClientKey | None = None  # to be revoked
        self._finished_calls: list[RecordedCall] = []
        self._failed: list[tuple[ClientKey, Action, BftError]] = []  # except those that the service refused
        self._program = self._new_program(self.key)
        self._is_open = False  # the program has had a session
        self._visitor: Program | None = None  # a second program, which only opens a session

    @property
    def done(self) -> bool:
        return self.accepted == self.wanted and self._is_idle

    @property
    def _is_idle(self) -> bool:
        return self._program.is_idle and not (self._turns or self._leases or self._commands or self._visitor)

    @property
    def is_governing(self) -> bool:
        """Whether a request about a proposal has no result yet."""
        return any(kind is RequestKind.PROPOSAL for kind, _ in self._commands)

    @property
    def waiting(self) -> str:
        """A description of what the client is waiting for."""
        dispatcher = self._program.dispatcher
        if dispatcher.session is None or self._visitor is not None:
            return "for a session"
        return f"for {dispatcher.in_flight} requests in session {dispatcher.session}"

    @property
    def history(self) -> list[RecordedCall]:
        """The client's operations and their results.  An operation without a result has an unknown outcome."""
        unknown = [
            RecordedCall(self._name, action, turn.submitted_ns)
            for turn in self._turns
            for action in turn.waiting.values()
        ]
        return self._finished_calls + unknown

    @property
    def errors(self) -> list[str]:
        """The coverage bucket of each error that the SDK has raised."""
        return [f"call failed with {type(error).__name__}, executed: {error.executed}" for _, _, error in self._failed]

    def false_claim(self, was_executed: Callable[[ClientKey, bytes], bool]) -> str:
        """Describe an error that was wrong about whether its write executed, or return "" if there is none."""
        for key, action, error in self._failed:
            truth = "yes" if was_executed(key, self._encoded(action)) else "no"
            if error.executed not in (truth, "maybe") and not is_read(action):
                return f"{action} failed with executed={error.executed!r}, expected {truth!r}: {error}"
        return ""

    # --- programs

    def start(self) -> None:
        self._program.open(self._on_open)

    def _on_open(self) -> None:
        self._is_open = True
        if self._former_key is not None:
            self._govern(RequestKind.REVOKE, self._authority.revocations())
        if self._scheduler.now_ns < self._options.quiet_start_ns:
            self._scheduler.at(self._options.quiet_start_ns, self._next)
        else:
            self._next()

    def _new_program(self, key: ClientKey) -> Program:
        return Program(
            key,
            certificate=self._members.certificate_of(key),
            options=self._options,
            scheduler=self._scheduler,
            registry=self._registry,
            nonce=self._next_nonce,
            transmit=partial(self._transmit, self.index),
            on_accepted=partial(self._on_accepted, self),
        )

    def _next_nonce(self) -> int:
        self._nonce = max(self._nonce + 1, WALL_EPOCH_NS + self._scheduler.now_ns)
        return self._nonce

    def _end_program(self) -> None:
        """Restart the program.  In every other run, every other program closes its session first.

        The remaining runs are needed because a table that has closed sessions never evicts a live one.
        """
        self._is_open = False
        if self._options.seed % 2 and self._sessions % 2:
            self._program.close(self._restart)
        else:
            self._restart()

    def _restart(self) -> None:
        """Start a new program.  Every fifth one also uses a new certificate."""
        self._issued_before = self._issued
        self._sessions += 1
        if self._sessions % _SESSIONS_PER_KEY == 0:
            self._former_key = self.key
            self._authority.revoked.append(self.key)
            self.key = self._new_key()
        self._program = self._new_program(self.key)
        self.start()

    def _new_key(self) -> ClientKey:
        """Create a key with a new name and a certificate from the client's member."""
        self.keys.append(self._registry.client_key(self.index + _NEXT_KEY * len(self.keys)))
        self._members.enrol(self.keys[-1], self._member)
        return self.keys[-1]

    def _visit(self, key: ClientKey) -> None:
        """Have a second program open a session, unless a program is already waiting for one."""
        if self._visitor is None and self._program.dispatcher.session is not None:
            self._visitor = self._new_program(key)
            self._visitor.open(self._on_visited)

    def _on_visited(self) -> None:
        self._visitor = None

    @property
    def _programs(self) -> list[Program]:
        return [self._program] if self._visitor is None else [self._program, self._visitor]

    def receive(self, sender: ReplicaId, key: ClientKey, frame: Sealed) -> None:
        """Handle a frame received from `sender` on the connection that belongs to `key`."""
        for program in self._programs:
            if program.key == key:
                program.receive(sender, frame)

    def enter_epoch(self, options: SimOptions, registry: Registry) -> None:
        """Switch to the replicas of a later epoch, keeping the session and the requests in flight."""
        self._options = options
        self._registry = registry
        for program in self._programs:
            program.enter_epoch(options, registry)

    def on_primary_disconnected(self) -> None:
        self._program.on_primary_disconnected()

    # --- operations

    def _next(self) -> None:
        """Submit another request if possible, and schedule the next attempt."""
        if not self._is_open or self._issued == self.wanted:
            return
        if self._issued - self._issued_before == self._options.session_requests > 0:
            if self._is_idle:
                self._end_program()
                return
        elif self._has_room:
            if self._options.access_control and self._policy_random.random() < _POLICY_CHANGED:
                self.change_policy()
                self._scheduler.after(MS, self._next)
                return
            self._issue()
        self._scheduler.after(int(self._think_ns * self._scheduler.exponential()), self._next)

    @property
    def _has_room(self) -> bool:
        """Whether `in_flight` allows another request."""
        return self._is_open and len(self._turns) + len(self._commands) < self._options.in_flight

    def request_once_more(self) -> None:
        """Submit one additional request immediately, if possible."""
        if self._has_room and not self._options.session_requests:
            self.wanted += 1
            self._issue()

    def hurry(self) -> None:
        """End the client's faults, and immediately submit a single final request instead of the remaining ones."""
        self.wanted = self._issued + 1
        self._think_ns = self._options.delay_ns
        self._fault_odds = 0
        self._next()

    def _issue(self) -> None:
        self._issued += 1
        actions = self._workload.draw_request()
        kind = RequestKind.QUERY if all(map(is_read, actions)) else RequestKind.APPLICATION
        turn = _Turn(self.key, self._scheduler.now_ns, {self._encoded(action): action for action in actions})
        self._turns.append(turn)
        self._inject_faults()
        self._program.call(kind, list(turn.waiting), partial(self._record, turn), timeout_s=self._draw_timeout_s())
        if self._options.leases and self._random.random() < self._options.leases:
            self._take_or_renew_lease()

    def _inject_faults(self) -> None:
        """Sometimes lose the replies, sleep, or have the session evicted by another one of the same key."""
        chance = self._fault_random
        timeout_ns = self._options.request_timeout_ns
        if chance.random() < self._fault_odds:
            self._program.miss_replies(chance.randrange(timeout_ns))
        if chance.random() < self._fault_odds / 2:
            self._program.sleep()
        if chance.random() < self._fault_odds / 2:
            self._scheduler.after(chance.choice((0, chance.randrange(timeout_ns))), self._evict)

    def _evict(self) -> None:
        if self._fault_odds:
            self._visit(self.key)

    def _draw_timeout_s(self) -> float:
        if self._fault_random.random() < self._fault_odds:
            return self._fault_random.randint(1, self._options.request_timeout_ns) / SECOND
        return math.inf

    def _record(self, turn: _Turn, call: Call) -> None:
        """Add a finished call to the history, unless the service refused it or the SDK says that it never executed."""
        now_ns = self._scheduler.now_ns
        action = turn.waiting.pop(call.operation)
        is_refused = isinstance(call.error, ApplicationError) and call.outcome is not None
        if call.result is not None:
            observed, revision = self._decoded(action, call.result.value)
            witness = Witness(call.result.seq, revision or None)
            self._finished_calls.append(RecordedCall(self._name, action, turn.submitted_ns, now_ns, observed, witness))
        elif call.error is not None and not is_refused:
            self._failed.append((turn.key, action, call.error))
            if call.error.executed != "no":
                self._finished_calls.append(RecordedCall(self._name, action, turn.submitted_ns))
        if not turn.waiting:
            self._turns.remove(turn)
            self.accepted += 1
            self.latencies_ns.append(now_ns - turn.submitted_ns)

    # --- leases

    def _take_or_renew_lease(self) -> None:
        """Write a new key with a TTL or with a new lease, or renew a lease."""
        if self._renewable and self._random.random() < 0.5:
            lease = self._renewable.pop()
            operations = [encode_lease_keep_alive(lease.number)]
        else:
            number = self.index * _NEXT_KEY + self._issued
            ttl_ms = self._random.randint(1, 2 * self._options.request_timeout_ns // MS)
            lease = _Lease(number, ttl_ms * MS)
            if self._random.random() < 0.5:
                operations = [kv.encode_put(lease.key, b"held", ttl=ttl_ms / 1000)]
            else:
                operations = [
                    encode_lease_grant(number, ttl_ms / 1000),
                    kv.encode_put(lease.key, b"held", lease=number),
                ]
        self._leases.append(lease)
        lease.calls = self._program.call(RequestKind.APPLICATION, operations, lambda _: self._on_leased(lease))

    def _on_leased(self, lease: _Lease) -> None:
        if lease not in self._leases or not all(call.done() for call in lease.calls):
            return
        self._leases.remove(lease)
        first = lease.calls[0].outcome
        last = lease.calls[-1].outcome
        if first is None or last is None or any(call.error for call in lease.calls):
            return
        self._on_lease(lease.key, lease.ttl_ns, client=first.client, request=first.request_digest, seq=last.seq)
        if len(lease.calls) > 1:
            self._renewable.append(_Lease(lease.number, lease.ttl_ns))

    # --- admin commands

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

    def request_checkpoint(self) -> None:
        self._govern(RequestKind.OFFSET, WANTS_CHECKPOINT)

    def approve(self, digest: Digest) -> None:
        """Approve a proposal on behalf of the client's member."""
        self._govern(RequestKind.PROPOSAL, self._members.approve(self._member, digest))

    def _govern(self, kind: RequestKind, operation: bytes) -> None:
        self._commands.append((kind, operation))
        self._submit_command(kind, operation)

    def _submit_command(self, kind: RequestKind, operation: bytes) -> None:
        self._program.call(kind, [operation], partial(self._on_governed, kind), goes_alone=True)

    def _on_governed(self, kind: RequestKind, call: Call) -> None:
        if call.outcome is None and not isinstance(call.error, ResultLost):
            self._scheduler.after(self._options.request_timeout_ns // 2, self._submit_command, kind, call.operation)
            return
        self._commands.remove((kind, call.operation))
        if kind is RequestKind.POLICY and call.result is not None:
            policy = Policy.decode(call.result.value)
            wanted = self._members.draw_policy(policy, self.key, self._policy_random)
            self.propose(CommandKind.POLICY, policy.change_to(wanted).encode(), goal=wanted.record)
        elif call.operation in self._proposed:
            self._on_proposed(self, self._proposed.pop(call.operation))
        elif kind is RequestKind.REVOKE and self._former_key is not None:
            self._visit(self._former_key)
            self._former_key = None


class ByzantineClient(SimulatedClient):
    """A client that registers normally and then sends the requests produced by its behaviour."""

    def __init__(
        self,
        index: int,
        *,
        behaviour: ClientBehaviour,
        heard: Sequence[Authenticated[Request]],
        conspiracy: Conspiracy,
        **world: Any,
    ) -> None:
        super().__init__(index, on_accepted=lambda *_: None, on_proposed=lambda *_: None, **world)
        self._behaviour = behaviour
        self._heard = heard
        self._conspiracy = conspiracy
        self._every_ns = behaviour.every_ns * max(1, self._options.delay_ns // _DELAY_NS)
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

    def _on_visited(self) -> None:
        """Continue under the visitor's new name if it has a session."""
        if self._visitor is not None and self._visitor.dispatcher.session is not None:
            self._program = self._visitor
            self.key = self._visitor.key
        super()._on_visited()

    def _register_new_name(self) -> Authenticated[Request]:
        key = self._new_key()
        request = Request(key, 0, self._next_nonce(), 0, RequestKind.REGISTER, (self._members.certificate_of(key),))
        return ClientSigner(self._registry, key).sign(request)

    def _strike(self) -> None:
        self._strikes += 1
        if self._members.are_several and self._strikes % _STRIKES_PER_NAME == 0 and self._visitor is None:
            self._visit(self._new_key())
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
            session=self._program.dispatcher.session or 0,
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
