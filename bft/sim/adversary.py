"""Hostile tenants and Byzantine replicas that cooperate to carry out the plans in `bft.sim.attacks`."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import count
from typing import Any

from bft.consensus.effects import Broadcast, Effect, Send
from bft.consensus.events import ClientRequest, Event, Received
from bft.governance.pending_commands import CommandKind
from bft.protocol.messages import (
    Authenticated,
    Batch,
    ClientKey,
    Commit,
    NewView,
    PeerMessage,
    Prepare,
    PrePrepare,
    Proposal,
    QueryStable,
    ReplicaId,
    Reply,
    ReplyStatus,
    Request,
    RequestId,
    RequestKind,
    Seq,
    SessionId,
    Status,
    View,
)
from bft.protocol.quorum import Quorums
from bft.sim.attacks import RequestStream, Sabotage
from bft.sim.behaviours.base import Behaviour, own_statement
from bft.sim.behaviours.context import BehaviourContext
from bft.sim.members import HOSTILE, Members
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND, WALL_EPOCH_NS, Scheduler
from bft.sim.signatures.symbolic import Padded, Registry

NO_SESSION: SessionId = 1  # no registration ever opens this session
MADE_UP = b"made up "  # the prefix of every client key that a replica invents
_POLL_NS = 20 * MS  # how often a Byzantine replica checks its plan
_UNKNOWN_VERSIONS = "9.9"

type Addressed = tuple[ReplicaId, Authenticated[Request]]


class Adversary:
    """Creates the requests of all attackers, which share their keys and sessions."""

    def __init__(
        self,
        options: SimOptions,
        scheduler: Scheduler,
        registry: Registry,
        *,
        members: Members,
        keys: list[ClientKey],
        primary: Callable[[], ReplicaId],
        transmit: Callable[[ClientKey, ReplicaId, Authenticated[Request]], None],
    ) -> None:
        """Create an adversary for the hostile tenants identified by `keys`.

        `primary` returns the primary of the highest view that a correct replica has reached.
        """
        self.keys = keys
        self._options = options
        self._scheduler = scheduler
        self._registry = registry
        self._members = members
        self._primary = primary
        self._transmit = transmit
        self._window = options.parameters.session_window
        self._sessions: dict[ClientKey, list[SessionId]] = {key: [] for key in keys}  # the newest last
        self._numbers: Counter[SessionId] = Counter()  # the last number used
        self._serials = count(1)
        self._made: Counter[tuple[ClientKey | None, RequestStream]] = Counter()

    def start(self) -> None:
        """Open one session per stream for each tenant, plus one for the Byzantine replicas, and start the streams."""
        for key, streams in zip(self.keys, self._options.tenants, strict=True):
            for addressed in self.burst(RequestStream(kind="register", count=len(streams) + 1), key):
                self._scheduler.at(200 * MS, self._transmit, key, *addressed)
            for place, stream in enumerate(streams):
                self._scheduler.at(SECOND + stream.offset_ms * MS, self._strike, stream, key, place + 1)

    def _strike(self, stream: RequestStream, key: ClientKey, place: int) -> None:
        for addressed in self.burst(stream, key, place):
            self._transmit(key, *addressed)
        self._scheduler.after(stream.every_ms * MS, self._strike, stream, key, place)

    def receive(self, key: ClientKey, reply: Any) -> None:
        """Learn a tenant's new session from the first reply."""
        if isinstance(reply, Reply) and reply.outcome.session == 0 and reply.outcome.status is ReplyStatus.EXECUTED:
            session = int.from_bytes(reply.outcome.results[0], "big")
            known = self._sessions[key]
            if not known or session > known[-1]:
                known.append(session)

    def is_hostile(self, key: ClientKey) -> bool:
        return key in self._sessions or key.startswith(MADE_UP)

    def burst(self, stream: RequestStream, key: ClientKey | None = None, place: int = 0) -> Iterator[Addressed]:
        """Yield the stream's next burst as (receiver, request) pairs.  See `request` for the arguments."""
        primary = self._primary()
        n = self._options.n
        backups = [(primary + step) % n for step in range(1, n)]
        receivers = {"all": [primary, *backups], "primary": [primary], "backups": backups, "one backup": backups[:1]}
        for _ in range(stream.count):
            first = self.request(stream, key, place)
            for index, receiver in enumerate(receivers[stream.to]):
                if index == 0 or stream.copies == "equal":
                    yield receiver, first
                elif stream.copies == "different":
                    yield receiver, self.request(stream, key, place)
                else:
                    m = first.message
                    operations = (Padded(b"copy %d" % next(self._serials), stream.size, stream.work), *m.operations[1:])
                    yield receiver, self._registry.mint(Request(*m.id, m.acked, m.kind, operations))

    def request(self, stream: RequestStream, key: ClientKey | None = None, place: int = 0) -> Authenticated[Request]:
        """Create the stream's next request, using the tenant's session at index `place`, counting from the newest.

        If `key` is None, the request originates at a replica.  An operation then uses the key of one of the tenants.
        Any other request, or an operation in a run without tenants, uses an invented key.
        """
        serial = next(self._serials)
        self._made[key, stream] += 1
        size, work = (0, 0) if self._made[key, stream] % (stream.cheap + 1) else (stream.size, stream.work)
        if key is None:
            is_tenants = stream.kind == "operations" and self.keys
            key = self.keys[serial % len(self.keys)] if is_tenants else MADE_UP + serial.to_bytes(24, "big")
        if stream.kind == "register":
            certificate = Padded(self._members.certificate_of(key) if key in self._sessions else b"", size, 0)
            nonce = WALL_EPOCH_NS + self._scheduler.now_ns + serial
            return self._registry.mint(Request(key, 0, nonce, 0, RequestKind.REGISTER, (certificate,)))
        sessions = self._sessions.get(key, [])[-1 - place :]
        session = sessions[0] if sessions and stream.kind != "no session" else NO_SESSION
        self._numbers[session] = number = self._numbers[session] + 1
        kind = RequestKind.APPLICATION
        operations: tuple[bytes, ...] = (Padded(b"%d" % serial, size, work), *[b""] * (stream.operations - 1))
        if stream.kind == "upgrade":
            versions = str(self._options.versions) if serial % 5 else _UNKNOWN_VERSIONS
            command = versions.encode()
            kind = RequestKind.PROPOSAL
            operations = (self._members.propose(HOSTILE, CommandKind.UPGRADE, command)[1],)
        return self._registry.mint(Request(key, session, number, max(0, number - self._window), kind, operations))


class Saboteur(Behaviour):
    """A Byzantine replica that relays the adversary's requests and, as primary, proposes in place of its core."""

    def __init__(self, plan: Sabotage, adversary: Adversary, scheduler: Scheduler) -> None:
        self._plan = plan
        self._adversary = adversary
        self._scheduler = scheduler  # the plan's times are virtual times
        self._relays_due_ns = [0] * len(plan.relays)
        self._waiting: dict[RequestId, tuple[Authenticated[Request], int]] = {}  # with arrival times, oldest first
        self._relayed: set[RequestId] = set()  # requests that a backup has relayed
        self._proposed: set[RequestId] = set()
        self._view: View = 0  # the view of this replica's latest NEW-VIEW
        self._new_view: tuple[PeerMessage, int] | None = None  # a withheld NEW-VIEW, and when it was created
        self._next_seq: Seq = 1
        self._gap: Seq | None = None
        self._batch_due_ns = self._claim_due_ns = 0
        self._clock_offset_ns = WALL_EPOCH_NS  # the agreed clock minus virtual time

    @property
    def _has_begun(self) -> bool:
        return self._scheduler.now_ns >= self._plan.begin_ms * MS

    def _leads(self, context: BehaviourContext) -> bool:
        return self._has_begun and context.view == self._view and context.view % context.n == context.id

    def hear(self, event: Event, context: BehaviourContext) -> Iterable[Event]:
        match event:
            case Received(message=Status(clock_ns=clock_ns)) if clock_ns:
                self._clock_offset_ns = clock_ns - self._scheduler.now_ns
            case ClientRequest(request=request) if self._leads(context):
                self._wait(request)
                return ()
            case Received(message=Authenticated(message=Request()) as relayed) if self._leads(context):
                self._wait(relayed, is_relay=True)
                return ()
        # A core that hears only clients times out, and is then alone in a view change.
        is_deaf = self._plan.claims == "straggler" and self._has_begun and context.view == 0 != context.id
        return () if is_deaf and isinstance(event, Received) else (event,)

    def _wait(self, request: Authenticated[Any], *, is_relay: bool = False) -> None:
        """Queue the request.  The first relayed copy shows that a backup's timer has started."""
        request_id = request.message.id
        is_news = request_id not in self._waiting or (is_relay and request_id not in self._relayed)
        if is_news and request_id not in self._proposed:
            self._waiting[request_id] = request, self._scheduler.now_ns
        if is_relay:
            self._relayed.add(request_id)

    def alter(self, effect: Send | Broadcast, context: BehaviourContext) -> Iterable[Effect]:
        message = effect.message
        new_view = own_statement(message, context, NewView)
        if new_view is not None:
            if new_view.view > self._view:
                self._view = new_view.view
                self._gap = None
                self._next_seq = 1 + max([context.stable, *[header.message.seq for header in new_view.pre_prepares]])
                self._new_view = message, self._scheduler.now_ns
                self._relayed.clear()
            return () if self._new_view is not None and self._has_begun else (effect,)
        if isinstance(message, Proposal) and message.header.message.seq >= self._next_seq:
            if self._has_begun:
                return ()
            self._next_seq = message.header.message.seq + 1
        is_vote = own_statement(message, context, Prepare) or own_statement(message, context, Commit)
        return () if is_vote and self._has_begun and not self._plan.votes else (effect,)

    def transform(self, effects: list[Effect], context: BehaviourContext) -> list[Effect]:
        effects = super().transform(effects, context)
        if context.now_ns >= (self.wake_ns or 0):
            self.wake_ns = context.now_ns + _POLL_NS
            if self._has_begun:
                effects += [*self._relay(context), *self._claim_amnesia(context), *self._propose(context)]
        return effects

    def _relay(self, context: BehaviourContext) -> Iterator[Effect]:
        now_ns = self._scheduler.now_ns
        for index, stream in enumerate(self._plan.relays):
            if now_ns >= self._relays_due_ns[index]:
                self._relays_due_ns[index] = now_ns + stream.every_ms * MS
                for receiver, request in self._adversary.burst(stream):
                    if self._leads(context):
                        self._wait(request)
                    if receiver != context.id:
                        yield Send(receiver, request)

    def _claim_amnesia(self, context: BehaviourContext) -> Iterator[Effect]:
        if self._plan.claims == "amnesiac" and not self._leads(context) and context.now_ns >= self._claim_due_ns:
            self._claim_due_ns = context.now_ns + SECOND
            yield Broadcast(QueryStable(0, context.parameters.checkpoint_interval, context.f + 2))

    def _propose(self, context: BehaviourContext) -> Iterator[Effect]:
        if not self._leads(context):
            return
        plan = self._plan
        adversary = self._adversary
        parameters = context.parameters
        now_ns = self._scheduler.now_ns
        percent_ns = parameters.request_timeout_ns // 100
        held_since_ns = now_ns - plan.hold_percent * percent_ns
        if self._new_view is not None:
            if self._new_view[1] <= held_since_ns:
                yield Broadcast(self._new_view[0])
                self._new_view = None
            return
        due = [request for request, since_ns in self._waiting.values() if since_ns <= held_since_ns]
        if due and now_ns >= self._batch_due_ns:
            self._batch_due_ns = now_ns + plan.pace_percent * percent_ns
            seq = self._gap or self._take_seq()
            self._gap = None
            yield from self._order(seq, due[: plan.batch_requests], context)
            return
        favoured = []
        if plan.favours:
            favoured = [
                request for request, _ in self._waiting.values() if adversary.is_hostile(request.message.client)
            ]
        if favoured:
            yield from self._order(self._take_seq(), favoured, context)
        elif plan.behind_gap and self._gap is None and self._next_seq <= context.executed + 1:
            self._gap = self._take_seq()
            self._wait(adversary.request(RequestStream()))
            for _ in range(min(plan.behind_gap, context.stable + parameters.window - self._gap)):
                yield from self._order(
                    self._take_seq(), [adversary.request(plan.filler)], context, commits=plan.commits
                )

    def _take_seq(self) -> Seq:
        self._next_seq += 1
        return self._next_seq - 1

    def _order(
        self, seq: Seq, requests: list[Authenticated[Request]], context: BehaviourContext, *, commits: bool = True
    ) -> Iterator[Effect]:
        """Propose as many of the requests as fit into a batch, and the padding if it fits too."""
        parameters = context.parameters
        now_ns = self._scheduler.now_ns
        taken: list[Authenticated[Request]] = []
        size = 0
        for request in requests[: parameters.batch_requests_max - 1]:
            if taken and size + len(request.payload) > parameters.batch_bytes_max:
                break
            size += len(request.payload)
            taken.append(request)
            self._waiting.pop(request.message.id, None)
            self._proposed.add(request.message.id)
        if 0 < self._plan.padding < parameters.batch_bytes_max - size:
            taken.append(self._adversary.request(RequestStream(kind="no session", size=self._plan.padding)))
        batch = Batch(WALL_EPOCH_NS + now_ns, tuple(taken), (), now_ns + self._clock_offset_ns)
        proposal = Proposal(context.signer.sign(PrePrepare(context.view, seq, batch.digest, context.id)), batch)
        if commits:
            yield Broadcast(proposal)
        else:
            yield from (Send(backup, proposal) for backup in context.others[: Quorums.of(context.n).quorum - 1])
