"""The generic liar: a single attacker that controls all faulty replicas of an epoch and follows no scripted attack.

The liar sees every frame and knows how far each replica has progressed.  It replays messages, alters any of their
fields, assembles certificates from observed votes and its own, and signs whatever its keys allow.  Its replicas also
run the correct core, so that the cluster comes to depend on them, and the liar withholds or alters their messages.
"""

import random
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial
from typing import Any, ClassVar, Final

from msgspec import Struct
from msgspec.structs import replace

from bft.common.codec import Entries, FetchEntries, FetchHashes, FetchRecords, Hashes, JournalSignature, Probe, Records
from bft.consensus.effects import Broadcast, Effect, Send
from bft.consensus.events import Event, Received
from bft.consensus.new_view import headers
from bft.consensus.replica import Replica
from bft.errors import InvalidMessage
from bft.governance.releases import Override, Runs
from bft.protocol.messages import (
    NULL_BATCH,
    NULL_DIGEST,
    Authenticated,
    Batch,
    Batches,
    Bodies,
    CertifiedBatch,
    Checkpoint,
    CheckpointCertificate,
    Commit,
    Complaint,
    Digest,
    DiskRoom,
    Evidence,
    FetchBatches,
    FetchBodies,
    FetchState,
    NewView,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Proposal,
    QueryStable,
    ReplicaId,
    ReplyStable,
    Request,
    RequestKind,
    Seq,
    ShortNewView,
    StableCheckpoint,
    StateChunk,
    Status,
    View,
    ViewChange,
    ViewChangeAck,
)
from bft.protocol.quorum import Quorums
from bft.protocol.rules.limits import CLOCK_ERROR_NS, CODE_DIGITS
from bft.sim.behaviours.base import Behaviour, receivers
from bft.sim.behaviours.context import BehaviourContext
from bft.sim.machine.hosts import Host
from bft.sim.machine.network import SimulatedNetwork
from bft.sim.options import SimOptions
from bft.sim.scheduler import WALL_EPOCH_NS, Scheduler
from bft.sim.signatures.symbolic import Registry, SymbolicSigner, unwrapped

type Header = Authenticated[PrePrepare]
type Move = Callable[["Liar", Replica], Sequence[Any]]  # the messages for a replica with this core

_ANSWERS: Final = {FetchBatches: "serve", FetchBodies: "serve", FetchState: "serve_state", QueryStable: "answer"}
_CLAIMS: Final = frozenset({Status, ReplyStable, ViewChangeAck, StateChunk, Batches})
_SLOPPY: Final = 0.2  # the fraction of incomplete certificates that are sent anyway
_ALTERED: Final = 0.05  # the fraction of each move's messages that are altered
_REPEATED: Final = 0.3  # the fraction of moves about readiness that repeat old statements
_REPLICA_STATEMENTS: Final = (PrePrepare, Prepare, Commit, Checkpoint, ViewChange)


class _Impossible(Exception):
    """The move requires a message that the liar has not seen, or a key that it does not have."""


class Liar:
    """The attacker.  Call `see` with every message between replicas, and call `strike` to make a move."""

    def __init__(
        self, options: SimOptions, scheduler: Scheduler, registry: Registry, network: SimulatedNetwork
    ) -> None:
        self.is_active = bool(options.parameters.begins.epoch)  # until the fault phase, its replicas behave correctly
        self.hosts: Sequence[Host] = ()  # all replicas of the epoch
        self._scheduler = scheduler
        self._registry = registry
        self._network = network
        self._parameters = options.parameters
        self._quorums = Quorums.of(options.n)
        self._own = options.liars
        self._standing_lie = options.standing_lie
        self._signers = {replica: SymbolicSigner(registry, replica) for replica in options.liars}
        self._random = random.Random(f"liar {options.seed}")
        self._seen: defaultdict[type, list[Any]] = defaultdict(list)  # by the type of the message or statement
        self._headers: dict[PrePrepare, Header] = {}
        self._bodies: dict[Digest, Batch] = {NULL_DIGEST: NULL_BATCH}
        self._votes: defaultdict[tuple[Any, ...], dict[ReplicaId, Any]] = defaultdict(dict)  # by correct replicas
        self._certificates = [CheckpointCertificate((), self._parameters.begins)]
        self._nonces: dict[ReplicaId, int] = {}  # from each replica's latest QUERY-STABLE
        self._lost_until: Seq = 0  # the checkpoint that the liar claims to wait for, as an amnesiac
        self._clock_offset_ns = WALL_EPOCH_NS  # the agreed clock minus virtual time, as last reported by a replica
        self.overruled: set[type] = set()  # the claims that its replicas withhold, because of a standing lie

    # --- what the liar knows

    def see(self, sender: ReplicaId | None, message: Any) -> None:
        """Record a message from a replica, or a request from a client."""
        inner = unwrapped(message)
        self._seen[type(inner)].append(message)
        match inner:
            case Prepare(header=header):
                self._note_vote((Prepare, header.message), message)
            case Commit():
                self._note_vote((Commit, inner.view, inner.seq, inner.digest), message)
            case Checkpoint():
                self._note_vote((Checkpoint, inner.seq, inner.root), message)
            case ViewChange():
                self._note_vote((ViewChange, inner.view), message)
                self._certificates.append(inner.stable)
            case Proposal(header, batch):
                self._headers[header.message] = header
                self._bodies[batch.digest] = batch
            case NewView():
                self._headers.update((header.message, header) for header in inner.pre_prepares)
            case ShortNewView():
                self._see_whole(sender, inner)
            case Status(clock_ns=clock_ns) if clock_ns and sender not in self._own:
                self._clock_offset_ns = clock_ns - self._scheduler.now_ns
            case QueryStable(nonce) if nonce and sender is not None:
                self._nonces[sender] = nonce
            case Request(kind=RequestKind.READY) if self.is_active and sender is not None and sender not in self._own:
                answer = partial(self.strike, self._random, ["say_ready"], [self.hosts[sender]], is_direct=False)
                self._scheduler.after(0, answer)

    def _see_whole(self, sender: ReplicaId | None, short: ShortNewView) -> None:
        """Rebuild and record a genuine NEW-VIEW.  This is always possible, as the liar has seen every VIEW-CHANGE."""
        held = {vote.digest: vote for vote in self._seen[ViewChange]}
        with suppress(InvalidMessage):
            whole = self._registry.opener(self._own[0]).open_short_new_view(self._registry.seal(short), held)
            if whole is not None and whole not in self._seen[NewView]:
                self.see(sender, whole)

    def _note_vote(self, subject: tuple[Any, ...], vote: Authenticated[Any]) -> None:
        if vote.message.replica not in self._own:
            self._votes[subject][vote.message.replica] = vote

    # --- a strike

    def strike(self, chance: random.Random, moves: Sequence[str], audience: Sequence[Host], *, is_direct: bool) -> str:
        """Make the first of `moves` that is possible against one replica in `audience`, and send it to all of them.

        Returns the name of the move, or an empty string if none is possible.  If `is_direct` is true, the messages
        bypass all network faults.  Otherwise they may be held back like any others, and arrive as part of a backlog.
        """
        self._random = chance
        cores = [host.core for host in audience if host.core is not None]
        if not (cores and self._own):
            return ""
        target = chance.choice(cores)
        for name in moves:
            try:
                messages = self.moves[name](self, target)
            except _Impossible:
                continue
            if name == self._standing_lie:
                self.overruled |= _CLAIMS.intersection(map(type, messages))
            for message in messages:
                sent = self.altered(message) if chance.random() < _ALTERED else message
                self._send(sent, audience, is_direct=is_direct)
            return name
        return ""

    def _send(self, message: Any, audience: Sequence[Host], *, is_direct: bool) -> None:
        """Send a message from its signer if the liar controls that replica, and otherwise from each faulty replica."""
        statement = message.header if isinstance(message, Proposal) else message
        signer = getattr(statement.message, "replica", None) if isinstance(statement, Authenticated) else None
        senders = (signer,) if signer in self._own else self._own
        if not self.is_encodable(message):
            return
        self.see(senders[0], message)
        frame = self._registry.seal(message)
        for host in audience:
            for sender in [self.hosts[sender] for sender in senders]:
                sender.lies.on_lie("invented", host.id, message)
                if is_direct:
                    self._network.deliver_now(sender.address, host.address, host.receive, sender, frame)
                else:
                    self._network.transmit(sender.address, host.address, host.receive, sender, frame, kind=frame.kind)

    def is_encodable(self, message: Any) -> bool:
        try:
            self._registry.seal(message)
        except InvalidMessage, ValueError, OverflowError:
            return False
        return True

    def _any[T](self, items: Sequence[T]) -> T:
        """Choose a random item, favouring the most recent ones."""
        if not items:
            raise _Impossible
        return self._random.choice(items[-self._random.choice((2, 8, len(items))) :])

    # --- any message, unchanged or with one field changed

    def _replay(self, _: Replica) -> list[Any]:
        kinds = [kind for kind, messages in self._seen.items() if messages]
        if not kinds:
            raise _Impossible
        return [self._any(self._seen[self._random.choice(kinds)])]

    def _alter(self, target: Replica) -> list[Any]:
        """Alter a message.  All faulty replicas sign an altered vote, so that it is as convincing as it can be."""
        message = self.altered(self._replay(target)[0])
        statement = getattr(message, "message", None)
        if isinstance(statement, Prepare | Commit | Checkpoint | ViewChange) and statement.replica in self._own:
            return [self._sign(replace(statement, replica=replica)) for replica in self._own]
        return [message]

    def altered[T](self, message: T) -> T:
        """Return the message with one field changed at any depth, or unchanged if the liar cannot sign the result."""
        with suppress(_Impossible):
            changed: T = self._vary(message)
            return changed
        return message

    def _vary(self, value: Any) -> Any:  # noqa: PLR0911 (one case a type)
        chance = self._random
        match value:
            case Authenticated(message=Request()):
                return self._any(self._seen[Request])
            case Authenticated():
                return self._sign(self._vary(value.message))
            case Struct():
                name = chance.choice([name for name in value.__struct_fields__ if name not in ("replica", "begins")])
                return replace(value, **{name: self._vary(getattr(value, name))})
            case bool():
                return not value
            case Enum():
                return chance.choice(list(type(value)))
            case int():
                step = chance.choice((1, 1, 2, self._parameters.window, value))
                return max(0, min(value + chance.choice((step, -step)), (1 << 64) - 1))
            case bytes() if len(value) == len(NULL_DIGEST):
                return chance.choice(list(self._bodies))
            case bytes():
                return value[:-1] + bytes([byte ^ 1 for byte in value[-1:]])
            case (_, *_):
                return self._vary_items(value)
            case _:
                raise _Impossible

    def _vary_items(self, items: tuple[Any, ...]) -> tuple[Any, ...]:
        """Alter, omit, duplicate or replace one of the items."""
        at = self._random.randrange(len(items))
        is_pair = isinstance(items[at], bytes) and len(items) == 2  # may be a node's name and block
        if is_pair or self._random.random() < 0.4:
            return (*items[:at], self._vary(items[at]), *items[at + 1 :])
        instead = self._random.choice(((), (), (items[at], items[at]), (self._random.choice(items),)))
        return (*items[:at], *instead, *items[at + 1 :])

    def _sign(self, statement: Any) -> Any:
        """Sign the statement on behalf of a faulty replica that is entitled to make it."""
        signer = statement.replica
        if isinstance(statement, PrePrepare | NewView):
            signer = self._quorums.primary(statement.view)
        elif signer not in self._own:
            signer = self._random.choice(self._own)
        if signer not in self._own:
            raise _Impossible
        return self._signers[signer].sign(replace(statement, replica=signer))

    # --- certificates

    def _quorum(
        self, subject: tuple[Any, ...], make: Callable[[ReplicaId], Any], *, without: ReplicaId | None = None
    ) -> tuple[Any, ...]:
        """Assemble a quorum on `subject` from observed votes and the liar's own.  `without` counts without voting."""
        known = self._votes.get(subject, {})
        voters = sorted({*known, *self._own} - {without})
        size = self._quorums.quorum - (without is not None)
        if len(voters) >= size:
            voters = self._random.sample(voters, size)
        elif not voters or self._random.random() > _SLOPPY:
            raise _Impossible
        elif self._random.random() < 0.3:
            voters += self._random.choices(voters, k=size - len(voters))
        elif self._random.random() < 0.6:  # fill up with votes on other subjects, or the vote that must not count
            known = {vote.message.replica: vote for vote in self._seen[subject[0]][-20:]} | known
            known = {voter: vote for voter, vote in known.items() if voter not in self._own}
            voters += sorted({*known, *self._own} - {*voters})[: size - len(voters)]
        return tuple([known.get(voter) or self._sign(make(voter)) for voter in sorted(voters)])

    def _prepared(self, header: Header) -> PreparedCertificate:
        votes = self._quorum(
            (Prepare, header.message), lambda voter: Prepare(header, voter), without=header.message.replica
        )
        return PreparedCertificate(header, votes)

    def _committed(self, seq: Seq) -> CertifiedBatch:
        candidates = [header for header in self._headers if header.seq == seq and header.digest in self._bodies]
        self._random.shuffle(candidates)
        for header in candidates:
            place = header.view, header.seq, header.digest
            with suppress(_Impossible):
                commits = self._quorum((Commit, *place), lambda voter: Commit(*place, voter))  # noqa: B023 (used at once)
                digest = self._any(list(self._bodies)) if self._random.random() < _SLOPPY / 2 else header.digest
                return CertifiedBatch(self._bodies[digest], commits)
        raise _Impossible

    def _stable(self) -> CheckpointCertificate:
        """Choose a stable checkpoint, possibly one that no correct replica knows to be stable."""
        with suppress(_Impossible):
            if self._random.random() < 0.5:
                vote = self._any(self._seen[Checkpoint]).message
                subject = Checkpoint, vote.seq, vote.root
                return CheckpointCertificate(self._quorum(subject, lambda voter: replace(vote, replica=voter)))
        return self._random.choice(self._certificates)

    def _view_change(self, view: View, replica: ReplicaId) -> ViewChange:
        """Create a VIEW-CHANGE with a random subset of the prepared certificates that the liar can assemble."""
        stable = self._stable()
        shown = self._random.choice((0, 0.5, 1, 1))
        is_sloppy = self._random.random() < _SLOPPY / 2
        prepared: dict[Seq, PreparedCertificate] = {}
        candidates = [
            header
            for said, header in self._headers.items()
            if is_sloppy or (said.view < view and stable.seq < said.seq <= stable.seq + self._parameters.window)
        ]
        self._random.shuffle(candidates)
        for header in candidates:
            if header.message.seq not in prepared and self._random.random() < shown:
                with suppress(_Impossible):
                    prepared[header.message.seq] = self._prepared(header)
        return ViewChange(view, stable, tuple([prepared[seq] for seq in sorted(prepared)]), replica)

    # --- moves that the liar signs

    def _votes_for(self, header: Header) -> list[Any]:
        said = header.message
        prepares = [Prepare(header, replica) for replica in self._own if replica != said.replica]
        commits = [Commit(said.view, said.seq, said.digest, replica) for replica in self._own]
        return [
            self._sign(vote)
            for vote in self._random.choice((prepares, commits, [*prepares, *commits], [*prepares, *commits]))
        ]

    def _vote(self, _: Replica) -> list[Any]:
        if self._random.random() < 0.25:
            vote = self._any(self._seen[Checkpoint]).message
            return [self._sign(replace(vote, replica=replica)) for replica in self._own]
        return self._votes_for(self._any(list(self._headers.values())))

    def _propose(self, target: Replica) -> list[Any]:
        if target.primary not in self._own:
            raise _Impossible
        seq = max(target.last_executed, target.stable.seq) + self._random.choice((1, 1, 1, 2, 2, 3, 5))
        requests = tuple([self._any(self._seen[Request]) for _ in range(self._random.choice((0, 1, 1, 1, 2)))])
        batch = Batch(WALL_EPOCH_NS + self._scheduler.now_ns, requests, (), self.reading_ns())
        if self._random.random() < _SLOPPY:
            batch = self._unacceptable(batch)
        header = self._sign(PrePrepare(target.view, seq, batch.digest, target.primary))
        return [Proposal(header, batch), *self._votes_for(header)]

    def _unacceptable(self, batch: Batch) -> Batch:
        """Return the null batch, or the batch with a wrong date or with evidence that may be old or invalid."""
        error_ns = self._random.choice((-2, 2)) * self._parameters.clock_bound_ns
        misdated = Batch(batch.time_ns + error_ns, batch.requests, (), batch.clock_ns)
        far_behind = Batch(batch.time_ns, batch.requests, (), batch.clock_ns - abs(error_ns))
        accusing = Batch(batch.time_ns, batch.requests, tuple(self._seen[Evidence][-1:]), batch.clock_ns)
        return self._random.choice((NULL_BATCH, misdated, far_behind, accusing))

    def reading_ns(self) -> int:
        """Return a reading of the agreed clock that either matches the correct replicas' or is off by a random span."""
        limits = self._parameters
        span_ns = self._random.choice((0, CLOCK_ERROR_NS // 6, CLOCK_ERROR_NS, *[limits.clock_bound_ns // 2] * 3))
        error_ns = self._random.choice((span_ns, self._random.randint(-span_ns, span_ns)))
        return self._scheduler.now_ns + self._clock_offset_ns + error_ns

    def _leave_view(self, target: Replica) -> list[Any]:
        view = target.view + self._random.choice((0, 1, 1, 1, 2, 3, self._quorums.n))
        return [self._sign(self._view_change(view, replica)) for replica in self._own]

    def _begin_view(self, target: Replica) -> list[Any]:
        """Send a NEW-VIEW that the target could still enter, either a correct primary's or one built by the liar."""
        shown = [each for each in self._seen[NewView] if each.message.view >= target.view + target.active]
        views = [
            subject[1]
            for subject in self._votes
            if subject[0] is ViewChange
            and subject[1] >= target.view + target.active
            and self._quorums.primary(subject[1]) in self._own
        ]
        shown = [each for each in shown if each.message.replica not in self._own]
        if shown and (not views or self._random.random() < 0.2):
            return [self._random.choice(shown)]
        view = self._any(views)
        changes = self._quorum((ViewChange, view), lambda voter: self._view_change(view, voter))
        proposed = tuple(map(self._sign, headers(view, [change.message for change in changes], self._quorums)))
        votes = [vote for header in proposed for vote in self._votes_for(header)]
        return [self._sign(NewView(view, changes, proposed, self._quorums.primary(view))), *votes]

    def _acknowledge(self, target: Replica) -> list[Any]:
        """Claim to hold any of the VIEW-CHANGEs, so that a primary chooses one that few correct replicas have."""
        votes = [vote for vote in self._seen[ViewChange] if vote.message.view == target.view]
        if not votes:
            raise _Impossible
        count = self._random.randint(1, min(len(votes), self._quorums.n))
        return [ViewChangeAck(target.view, tuple([vote.digest for vote in self._random.sample(votes, count)]))]

    def _shorten(self, target: Replica) -> list[Any]:
        """Send a NEW-VIEW that omits some VIEW-CHANGEs, whether or not the target has them."""
        new_view, *votes = self._begin_view(target)
        omitted = {vote.digest for vote in new_view.message.view_changes if self._random.random() < 0.5}
        if self._random.random() < 0.7:
            omitted &= target.acknowledged_view_changes.keys()
        return [ShortNewView.of(new_view, omitted), *votes]

    # --- proofs

    def _serve(self, target: Replica) -> list[Any]:
        """Send the batches that the target is missing, and claim to have more so that it asks again."""
        batches: list[CertifiedBatch] = []
        with suppress(_Impossible):
            while len(batches) < self._parameters.window:
                batches.append(self._committed(target.last_executed + len(batches) + 1))
        bodies = Bodies((self._any(list(self._bodies.values())),))
        status = Status(target.view, True, target.last_executed + len(batches) + 1, 0, 1)
        return [Batches(tuple(batches)), bodies, status]

    def _certify(self, _: Replica) -> list[Any]:
        return [StableCheckpoint(self._stable())]

    def _statements_of(self, replica: ReplicaId) -> list[Any]:
        seen = [*self._headers.values(), *[vote for kind in _REPLICA_STATEMENTS for vote in self._seen[kind]]]
        return [statement for statement in seen if statement.message.replica == replica]

    def _accuse(self, _: Replica) -> list[Any]:
        """Present two arbitrary statements of a replica as evidence against it."""
        statements = self._statements_of(self._random.randrange(self._quorums.n))
        first = self._any(statements)
        if self._random.random() < _SLOPPY:
            statements = self._statements_of(self._random.randrange(self._quorums.n))
        kinds = {type(first.message), ViewChange} if isinstance(first.message, Commit) else {type(first.message)}
        return [Evidence(first, self._any([each for each in statements if type(each.message) in kinds]))]

    # --- claims that nothing proves

    def _claim(self, target: Replica) -> list[Any]:
        chance = self._random
        view = max(0, target.view + chance.choice((-1, 0, 0, 1)))
        executed = chance.choice((0, target.last_executed, target.last_executed + 1, target.last_executed + 100))
        stable = chance.choice((0, target.stable.seq, executed + 1))
        clock_ns = chance.choice((0, 1, self.reading_ns(), self.reading_ns()))
        oldest = chance.choice((1, executed + 1))
        disk = chance.choice((DiskRoom.AMPLE, DiskRoom.AMPLE, *DiskRoom))
        return [
            Status(
                view=view,
                active=chance.random() < 0.7,
                last_executed=executed,
                stable=stable,
                oldest_batch=oldest,
                accused=(),
                clock_ns=clock_ns,
                disk=disk,
            )
        ]

    def _complain(self, target: Replica) -> list[Any]:
        return [Complaint(target.view + self._random.choice((0, 0, 1)))]

    def _ask(self, target: Replica) -> list[Any]:
        """Pose as a replica that has restarted, or has lost its disk."""
        chance = self._random
        if not self._lost_until or chance.random() < 0.2:  # mostly it sticks to its story
            self._lost_until = chance.choice((0, 1, 1, target.stable.seq + 2 * self._parameters.window))
        above = target.view + chance.randrange(self._quorums.f + 4)
        return [QueryStable(chance.randrange(2), self._lost_until, above)]

    def _answer(self, target: Replica) -> list[Any]:
        """Return none, some or all of a restarted replica's statements."""
        chance = self._random
        shown = chance.choice((0, 0.2, 1))
        statements = [each for each in dict.fromkeys(self._statements_of(target.id)) if chance.random() < shown]
        votes = [each for each in statements if not isinstance(each.message, ViewChange)]
        changes = [each for each in statements if isinstance(each.message, ViewChange)]
        view = chance.choice((0, target.view, target.view + 100))
        nonce = self._nonces.get(target.id, 0)
        latest = votes[-4 * self._parameters.window :]
        return [ReplyStable(nonce, view, self._stable(), tuple(latest), tuple(changes[-1:]))]

    def _say_ready(self, target: Replica) -> list[Any]:
        """Claim to be ready for a change of members, or to run a release, or repeat anybody's claims."""
        chance = self._random
        earlier = [each for each in self._seen[Request] if each.message.kind is RequestKind.READY]
        if earlier and chance.random() < _REPEATED:
            return chance.choices(earlier, k=self._quorums.n)
        victim = self.hosts[target.id]
        in_force = victim.state.in_force
        signers = [self.hosts[replica] for replica in self._own if self.hosts[replica].up]
        proposals = list(victim.executor.admin_commands.proposals.waiting.values())
        if proposals and chance.random() < 0.5:
            return list(filter(None, [host.say_ready(proposals[0]) for host in signers]))
        code = victim.state.release.own.code or "0" * CODE_DIGITS
        places = [in_force.releases.next_place(host.key, code, in_force.rules) for host in signers]
        subjects: list[Override | Runs] = [
            *[successor.release for successor in in_force.releases.successors],
            *[Override(code, target.last_executed, place) for place in (None, *places)],
            Runs(code, in_force.versions),
        ]
        subject = chance.choice(subjects).encode()
        return [host.sign_statement(subject) for host in signers]

    # --- questions, and answers that hashes must expose

    def _fetch(self, target: Replica) -> list[Any]:
        chance = self._random
        seq = chance.choice((target.stable.seq, chance.randint(0, target.last_executed + 1)))
        names = [name for chunk in self._seen[StateChunk][-4:] for name, _ in chunk.nodes if chunk.seq == seq]
        return [FetchBatches(seq), FetchBodies(tuple(reversed(self._bodies))[:4]), FetchState(seq, (b"", *names))]

    def _serve_state(self, target: Replica) -> list[Any]:
        """Deny having the state that the target may be fetching, or answer with blocks from any other answer."""
        asked = [query.seq for query in self._seen[FetchState][-1:]]
        nodes = self._random.choice(((), *[chunk.nodes for chunk in self._seen[StateChunk][-2:]]))
        return [StateChunk(self._random.choice((target.stable.seq, *asked)), nodes)]

    def _bypass_core(self, target: Replica) -> list[Any]:
        """Invent frames that only the rounds handle."""
        chance = self._random
        size = chance.choice((target.stable.seq, chance.randint(0, target.stable.seq + self._parameters.window)))
        first = max(1, size + 1 - self._parameters.checkpoint_interval)
        data = chance.randbytes(chance.choice((0, 64)))
        messages = (
            JournalSignature(size, chance.randbytes(32), chance.randbytes(64)),
            *(FetchEntries(first, size), FetchRecords(first, 0), FetchHashes(size)),
            *(Entries(size, data, b""), Records(first, 0, data), Hashes(size, data)),
            Probe(sent_ns=size, echo_ns=size, held_ns=first, wall_ns=0, votes=bool(data)),
        )
        return chance.sample(messages, 2)

    #: Together, the moves produce every kind of frame that a replica reads from a peer.
    moves: ClassVar[dict[str, Move]] = {
        "replay": _replay,
        "alter": _alter,
        "vote": _vote,
        "propose": _propose,
        "leave_view": _leave_view,
        "acknowledge": _acknowledge,
        "begin_view": _begin_view,
        "shorten": _shorten,
        "serve": _serve,
        "certify": _certify,
        "accuse": _accuse,
        "claim": _claim,
        "complain": _complain,
        "ask": _ask,
        "answer": _answer,
        "say_ready": _say_ready,
        "fetch": _fetch,
        "serve_state": _serve_state,
        "bypass_core": _bypass_core,
    }


MOVES: Final = tuple(Liar.moves)
#: A claim that nothing proves can mislead a replica only while it stands, so those moves are drawn more often.
STANDING_LIES: Final = (*MOVES, *2 * ("claim", "complain", "ask", "answer", "say_ready"))


class LiarsReplica(Behaviour):
    """The behaviour of a faulty replica that runs a correct core, but whose output is controlled by the liar."""

    def __init__(self, liar: Liar, chance: random.Random, *, wrong_readings: float) -> None:
        self._liar = liar
        self._wrong_readings = wrong_readings  # this and the next three are fractions
        self._altered = chance.choice((0, 0, 0, 0.02, 0.2))
        self._withheld = chance.choice((0, 0, 0, 0, 0.1, 0.4))
        self._answered = chance.choice((0, 0.3, 0.7))
        self._ignored = chance.choice((None, None, None, None, QueryStable, Request, ViewChange))

    def hear(self, event: Event, context: BehaviourContext) -> Iterable[Event]:
        """Ignore one kind of message, such as a request for help, and let the liar answer some of the queries."""
        if not (self._liar.is_active and isinstance(event, Received)):
            return (event,)
        kind: type = type(unwrapped(event.message))
        asker = self._liar.hosts[event.sender]
        if kind in _ANSWERS and asker.correct and context.random.random() < self._answered:
            self._liar.strike(context.random, [_ANSWERS[kind]], [asker], is_direct=False)
            return ()
        return () if kind is self._ignored else (event,)

    def propose(self, batch: Batch, context: BehaviourContext) -> Batch:
        if self._liar.is_active and context.random.random() < self._wrong_readings:
            return Batch(batch.time_ns, batch.requests, batch.evidence, self._liar.reading_ns())
        return batch

    def alter(self, effect: Send | Broadcast, context: BehaviourContext) -> Iterable[Effect]:
        if type(effect.message) in self._liar.overruled:
            return ()
        if not self._liar.is_active or not (self._altered or self._withheld):
            return (effect,)
        sends = []
        for receiver in receivers(effect, context):
            luck = context.random.random()
            if luck >= self._withheld + self._altered:
                sends.append(effect if isinstance(effect, Send) else Send(receiver, effect.message))
            elif luck >= self._withheld:
                changed = self._liar.altered(effect.message)
                if self._liar.is_encodable(changed):
                    sends.append(Send(receiver, changed))
        return sends
