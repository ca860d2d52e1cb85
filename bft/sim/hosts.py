"""A replica's process in the simulated world: disk, core, and the rules of the asyncio shell."""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from bft.core.effects import (
    Broadcast,
    CannotRepair,
    Effect,
    Executed,
    Persist,
    Record,
    SaveSnapshot,
    Send,
    SendReply,
    TruncateWal,
)
from bft.core.events import ClientRequest, Event, Received, SnapshotSaved, Start, StateDamaged, Tick, TransferLeadership
from bft.core.replica import Replica
from bft.execution.executor import BatchExecutor
from bft.governance.versions import UnknownVersion
from bft.invariants import InvariantViolated
from bft.protocol.messages import (
    Authenticated,
    Batches,
    Bodies,
    ClientKey,
    Commit,
    EarlyReply,
    PeerMessage,
    Prepare,
    Proposal,
    Refusal,
    ReplicaId,
    Reply,
    ReplyStable,
    Seq,
    StateChunk,
)
from bft.sim.behaviours.base import Behaviour
from bft.sim.behaviours.replica import ByzantineReplica
from bft.sim.clock import Clock
from bft.sim.conspiracy import Conspiracy
from bft.sim.disk import Disk, SavedState
from bft.sim.members import Members
from bft.sim.network import Address
from bft.sim.observed_state import ObservedState
from bft.sim.options import SimOptions
from bft.sim.scheduler import Scheduler
from bft.sim.symbolic import Registry, SymbolicSigner

_INBOX_MAX = 20_000  # of a paused process; more is dropped, as full socket buffers would
_OPERATION_NS = 10_000  # to execute an operation, where execution takes time
_SCRUB_CHANCE = 0.03  # of a slice of the scrub, after a step with effects
_SCRUB_BYTES_MAX = 512 << 10  # of a slice


class Observer(ABC):
    """Is told everything that a replica does."""

    @abstractmethod
    def on_step(self, host: Host, event: Event, effects: list[Effect]) -> None: ...

    @abstractmethod
    def on_durable(self, host: Host, records: list[Record]) -> None: ...

    @abstractmethod
    def on_sent(self, host: Host, message: PeerMessage) -> None: ...

    @abstractmethod
    def on_answered(self, host: Host, seq: Seq) -> None: ...

    @abstractmethod
    def on_crash(self, host: Host) -> None: ...

    @abstractmethod
    def on_truncated(self, host: Host, seq: Seq) -> None: ...

    @abstractmethod
    def on_restart(self, host: Host) -> None: ...

    @abstractmethod
    def on_not_authentic(self, host: Host) -> None: ...

    @abstractmethod
    def on_redundant(self, host: Host) -> None: ...


class Carrier(ABC):
    """Carries a replica's outgoing messages."""

    @abstractmethod
    def to_replica(self, source: Address, target: ReplicaId, message: PeerMessage) -> None: ...

    @abstractmethod
    def to_client(self, source: Address, client: bytes, reply: Reply | EarlyReply | Refusal) -> None: ...


_Release = tuple[int, Sequence[Effect | partial[None]]]  # leaves when that many WAL records are durable
_OnAnswer = Callable[[Seq, bytes], None]


class Host:
    """Runs one core: steps the core, writes the WAL, and releases each message once all earlier records are durable.

    As in `bft.node.outgoing`, nothing waits for a late record.  So a crash may lose the record of a vote that has
    left, or of a batch whose results have left.  While a correct replica executes, it handles and sends nothing.
    """

    def __init__(
        self,
        replica: ReplicaId,
        *,
        options: SimOptions,
        scheduler: Scheduler,
        registry: Registry,
        carrier: Carrier,
        observer: Observer,
        clock: Callable[[], Clock],
        behaviour: Behaviour | None,
        address: Address,
        conspiracy: Conspiracy,
        members: Members,
    ) -> None:
        self.id = replica
        self.address = address  # differs only for the second twin
        self.behaviour = behaviour
        self.correct = behaviour is None
        self.disk = Disk()
        self.incarnation = 0
        self._continues = False
        self.paused = False
        self.stopped = False  # for good
        self.old_code = replica in options.old_code  # knows version 1 alone; changes with the next start
        self.after_late_vote: list[Callable[[], None]] = []  # each is called once, when such a vote has left
        self._options = options
        self._parameters = options.parameters
        self._members = members
        self._scheduler = scheduler
        self._carrier = carrier
        self._observer = observer
        self._registry = registry
        self._signer = SymbolicSigner(registry, replica)
        self._new_clock = clock
        self._conspiracy = conspiracy
        if behaviour is not None:
            conspiracy.join(replica, self._signer)
        self._behaviour_random = random.Random(f"behaviour {scheduler.random.random()}")
        self._scrub_random = random.Random(f"scrub {options.seed} {address}")
        self._inbox: deque[Event] = deque()
        self.core: Replica | None = None
        self._boot()

    # --- life -----------------------------------------------------------------------------------------------------

    @property
    def up(self) -> bool:
        return self.core is not None

    def _boot(self) -> Replica:
        self.clock = self._new_clock()
        self.state = ObservedState(
            self._members.first_policy, old_code=self.old_code, has_ballast=self._options.ballast
        )
        self._releases: deque[_Release] = deque()
        self._awaited = 0  # messages wait until so many WAL records are durable
        self._written = 0  # so many records are to be synced; the remainder are late records
        self._is_quiet = True  # no urgent record came since the last tick
        self._syncing = False
        self._timer_ns: int | None = None  # virtual time
        self._armed_for_ns: int | None = None  # the deadline that the alarm is for, on the host's clock
        self._inbox.clear()
        self._round_due = False
        self._executes_until_ns = 0  # virtual time
        self._queries: list[tuple[Seq, bytes, ClientKey, _OnAnswer]] = []  # each waits for the execution of a batch
        self.paused = False
        self.is_outdated = False
        make: Callable[..., Replica] = Replica
        if self.behaviour is not None:
            make = partial(
                ByzantineReplica,
                behaviour=self.behaviour,
                chance=self._behaviour_random,
                conspiracy=self._conspiracy,
            )
        self.executor = BatchExecutor(self._parameters, self._members.admission(), self.state)
        core = make(
            id=self.id,
            parameters=self._parameters,
            signer=self._signer,
            executor=self.executor,
            state=self.state,
        )
        self.core = core
        return core

    def begin_epoch(self, disk: Disk) -> None:
        """Wait for the start of an epoch, with the replica's disk from the previous epoch.

        If the disk has the final state, the process goes on, and has certainly signed nothing in the new epoch.
        """
        self.core, self.disk = None, disk
        self._continues = self.correct and self._parameters.begins.seq in disk.snapshots

    def start(self) -> None:
        """The first of all starts."""
        self._step(Start(nonce=self.incarnation + 1))

    def crash(self) -> None:
        """The process and the unsynced records are gone."""
        if self.core is None:
            return
        self.incarnation += 1
        self._observer.on_durable(self, self.disk.crash(self._scheduler.random))
        self._observer.on_crash(self)
        self.core = None

    def restart(self, *, is_damaged: bool = False) -> None:
        """A new process recovers from the disk; if that `is_damaged`, after a salvage."""
        if self.core is not None or self.stopped:
            return
        core = self._boot()
        records, certificate, saved = self.disk.recover()
        try:
            is_lost = saved is not None and not self.state.open_saved(certificate.seq, saved, is_damaged=is_damaged)
            core.recover(records, certificate, is_lost=is_lost)
        except (InvariantViolated, UnknownVersion) as error:
            self._on_core_exception(error)
            return
        self._observer.on_restart(self)
        continues, self._continues = self._continues, False
        self._step(Start() if continues else Start(nonce=self.incarnation + 1, amnesiac=self.disk.amnesiac))
        if is_lost:
            self._step(StateDamaged())

    def transfer_leadership(self) -> None:
        """The process will stop soon, as planned."""
        self._handle(TransferLeadership())

    def shut_down(self) -> None:
        """Stop in order: write all records, and the last."""
        if self.core is not None:
            self.disk.append(self.core.last_record())
            self._observer.on_durable(self, self.disk.sync(self.disk.appended))
            self.crash()

    def stop(self) -> None:
        """Crash, and never come back."""
        self.crash()
        self.stopped = True

    def _on_core_exception(self, error: InvariantViolated | UnknownVersion) -> None:
        """A Byzantine core may fail on its own lies; a correct core must never fail while at most f are faulty.

        An outdated replica stops in the middle of something, until newer code is there.
        """
        if isinstance(error, UnknownVersion):
            self.is_outdated = True
            self.crash()
        elif self.behaviour is None and self._options.within_f:
            raise error
        else:
            self.stop()

    def pause(self) -> None:
        self.paused = self.up

    def resume(self) -> None:
        self.paused = False
        self._take_round()  # all that waited; the alarm may have been dropped from a full inbox, too
        self._step(Tick())

    @property
    def can_repair(self) -> bool:
        """Whether damage can be repaired: the first in this life, and after a stable checkpoint."""
        if self.core is None or self.paused or self.state.damaged:
            return False
        return 0 < self.core.stable.seq <= self.core.last_executed

    def damage(self, chance: random.Random) -> None:
        """Lose a block on disk or change a value, in turn; the replica notices before executing anything more."""
        self._take_round()
        if self.executor.last_executed % 2 and self.disk.recover()[2] is not None:
            self.crash()
            self.restart(is_damaged=True)
            return
        self.state.corrupt(chance)
        self._step(StateDamaged())

    # --- input ----------------------------------------------------------------------------------------------------

    def receive(self, sender: ReplicaId, sealed: Any) -> None:
        """Take a message from the link of a replica."""
        if self.core is None:
            return
        message = self._registry.open(self.id, sender, sealed)
        if message is None:
            self._observer.on_not_authentic(self)
        else:
            now = self.clock.read(self._scheduler.now_ns)
            size = message.batch.size if isinstance(message, Proposal) else 0  # other messages of a primary are short
            self._handle(Received(sender, message, now.monotonic_ns, self._options.sending_ns(size)))

    def receive_request(self, client: ClientKey, sealed: Any) -> None:
        """Take a message from the link of a client."""
        if self.core is not None:
            request = self._registry.open_request(self.id, client, sealed)
            if request is not None:
                self._handle(ClientRequest(request, self._members.name_of(client)))

    def query(self, operation: bytes, client: ClientKey, on_answer: _OnAnswer) -> None:
        """Answer by the rules of `bft.node.answers`: once every batch is executed that is prepared now."""
        core = self.core
        if core is not None and core.readable and not self.paused:
            self._queries.append((core.last_prepared, operation, client, on_answer))
            self._answer_queries(core)

    def _answer_queries(self, core: Replica) -> None:
        due = [query for query in self._queries if query[0] <= core.last_executed]
        self._queries = [query for query in self._queries if query[0] > core.last_executed]
        if due and core.readable:
            answers = [partial(on_answer, *self.read(operation, client)) for _, operation, client, on_answer in due]
            self._releases.append((self._awaited, answers))
            self._release()

    def read(self, operation: bytes, client: ClientKey) -> tuple[Seq, bytes]:
        """The last executed sequence number, and the result of the query there."""
        result = self.state.query(operation, client=client, client_name=self._members.name_of(client))
        return self.executor.last_executed, result

    @property
    def _is_executing(self) -> bool:
        return self._scheduler.now_ns < self._executes_until_ns

    def _handle(self, event: Event) -> None:
        if self.core is None:
            return
        if self.paused or self._is_executing:
            if len(self._inbox) < _INBOX_MAX:
                self._inbox.append(event)
        elif self._options.round_events_max == 1:
            self._step(event)
        else:
            self._inbox.append(event)
            if len(self._inbox) >= self._options.round_events_max:
                self._take_round()
            elif not self._round_due:
                self._round_due = True
                self._scheduler.after(self._options.round_ns, self._end_round, self.incarnation)

    def _end_round(self, incarnation: int) -> None:
        if incarnation == self.incarnation:
            self._round_due = False
            if not self.paused:
                self._take_round()

    def _take_round(self) -> None:
        """Absorb all waiting events, settle once, and apply the effects together, as `bft.node` does."""
        if self._is_executing:
            return
        core, events = self.core, list(self._inbox)
        self._inbox.clear()
        if core is None or not events:
            return
        now = self.clock.read(self._scheduler.now_ns)
        effects: list[Effect] = []
        try:
            for event in events[:-1]:
                if not self._is_redundant(core, event):
                    effects += self._observed(event, core.absorb(event, now))
            effects += self._observed(events[-1], core.absorb(events[-1], now) + core.settle(now))
        except (InvariantViolated, UnknownVersion) as error:
            self._on_core_exception(error)
            return
        self._apply_effects(effects)
        self._arm(core.next_deadline_ns)

    def _is_redundant(self, core: Replica, event: Event) -> bool:
        """Whether `bft.node.gate` would drop the event before verifying signatures."""
        if not isinstance(event, Received):
            return False
        message = event.message
        if isinstance(message, Authenticated):
            redundant = isinstance(message.message, (Prepare, Commit)) and core.is_redundant(message.message)
        else:
            redundant = isinstance(message, (Batches, Bodies, StateChunk, ReplyStable)) and not core.expects(
                event.sender, type(message)
            )
        if redundant:
            self._observer.on_redundant(self)
        return redundant

    def _observed(self, event: Event, effects: list[Effect]) -> list[Effect]:
        self._observer.on_step(self, event, effects)
        return effects

    # --- the shell ------------------------------------------------------------------------------------------------

    def _step(self, event: Event) -> None:
        core = self.core
        if core is None or self._is_executing or self._is_redundant(core, event):
            return
        now = self.clock.read(self._scheduler.now_ns)
        try:
            effects = core.step(event, now)
        except (InvariantViolated, UnknownVersion) as error:
            self._on_core_exception(error)
            return
        self._observer.on_step(self, event, effects)
        self._apply_effects(effects)
        self._arm(core.next_deadline_ns)

    def _apply_effects(self, effects: list[Effect]) -> None:
        if not effects:
            return
        if self._options.execution_ns_per_byte and self.correct:
            self._take_time([effect for effect in effects if isinstance(effect, Executed)])
        disk = self.disk
        held: list[Effect] = []
        is_urgent = False
        for effect in effects:
            match effect:
                case Persist():
                    disk.append(effect.record)
                    is_urgent |= not effect.is_late
                case Send() | Broadcast() | SendReply() | TruncateWal():
                    held.append(effect)
                case SaveSnapshot():
                    self._save_snapshot(effect.seq)
                case CannotRepair():  # for a correct replica only with more than f faulty: the process stops
                    self.stop()
                    return
                case _:
                    pass  # an observation
        if is_urgent:
            self._awaited = self._written = disk.appended
            self._is_quiet = False
        if held:
            self._releases.append((self._awaited, held))
            self._release()
        if self._queries and self.core is not None:
            self._answer_queries(self.core)
        self._sync()
        if self._scrub_random.random() < _SCRUB_CHANCE:
            self.state.scrub_slice(self._scrub_random.randint(1, _SCRUB_BYTES_MAX))

    def _take_time(self, executed: list[Executed]) -> None:
        size, self.state.work = self.state.work + sum([each.batch.size for each in executed]), 0
        operations = sum([each.operations for each in executed])
        if took_ns := size * self._options.execution_ns_per_byte + operations * _OPERATION_NS:
            self._executes_until_ns = self._scheduler.now_ns + took_ns
            self._scheduler.after(took_ns, self._end_execution, self.incarnation)

    def _end_execution(self, incarnation: int) -> None:
        """As in `bft.node`, the timers come before the messages that arrived meanwhile."""
        if incarnation != self.incarnation or self.core is None or self._is_executing:
            return
        self._release()
        self._sync()
        if self._is_timer_due(self.core):
            self._step(Tick(self._backlog_ns(self.core.quorums.weak)))
        self._take_round()
        if self.core is not None:
            self._arm(self.core.next_deadline_ns)

    def _backlog_ns(self, peers: int) -> int:
        """How long messages of so many peers have waited in the inbox."""
        oldest = {event.sender: event.arrived_ns for event in reversed(self._inbox) if isinstance(event, Received)}
        arrivals_ns = sorted(filter(None, oldest.values()))
        now_ns = self.clock.read(self._scheduler.now_ns).monotonic_ns
        return now_ns - arrivals_ns[peers - 1] if len(arrivals_ns) >= peers else 0

    def _save_snapshot(self, seq: Seq) -> None:
        saved = self.state.saved_at(seq)
        if saved is None:
            return  # the same step went on to a later checkpoint and released this checkpoint
        delay = int(self._scheduler.random.random() * 2 * self._options.snapshot_ns)
        self._scheduler.after(delay, self._snapshot_saved, self.incarnation, seq, saved)

    def _snapshot_saved(self, incarnation: int, seq: Seq, saved: SavedState) -> None:
        if incarnation == self.incarnation:
            self.disk.save_snapshot(seq, saved)
            self._handle(SnapshotSaved(seq))

    def _sync(self) -> None:
        """Begin to sync the written records, unless a sync is under way."""
        if self._syncing or self._is_executing or self.disk.synced >= self._written:
            return
        self._syncing = True
        delay = int(self._options.sync_ns * (0.5 + self._scheduler.exponential() / 2))
        self._scheduler.after(delay, self._synced, self.incarnation, self._written)

    def _synced(self, incarnation: int, upto: int) -> None:
        if incarnation != self.incarnation:
            return
        self._observer.on_durable(self, self.disk.sync(upto))
        self._syncing = False
        self._release()
        self._sync()

    def _release(self) -> None:
        while self._releases and self._releases[0][0] <= self.disk.synced and not self._is_executing:
            for effect in self._releases.popleft()[1]:
                self._send(effect)

    def _send(self, effect: Effect | partial[None]) -> None:
        match effect:
            case Broadcast():
                self._observer.on_sent(self, effect.message)
                for target in range(self._parameters.n):
                    if target != self.id:
                        self._carrier.to_replica(self.address, target, effect.message)
                while self.after_late_vote and self.disk.may_lose(effect.message):
                    self._scheduler.after(0, self.after_late_vote.pop())
            case Send():
                self._observer.on_sent(self, effect.message)
                self._carrier.to_replica(self.address, effect.to, effect.message)
            case SendReply():
                if isinstance(effect.reply, Reply):
                    self._observer.on_answered(self, effect.reply.outcome.seq)
                self._carrier.to_client(self.address, effect.client, effect.reply)
            case TruncateWal():
                self.disk.truncate(effect.seq)
                self._observer.on_truncated(self, effect.seq)
            case partial():
                effect()
            case _:
                pass

    def _arm(self, deadline_ns: int | None) -> None:
        if deadline_ns is None or (self._armed_for_ns is not None and deadline_ns >= self._armed_for_ns):
            return  # the deadline is checked again when the timer fires
        at_ns = max(self.clock.when(deadline_ns), self._scheduler.now_ns + 1)
        self._armed_for_ns = deadline_ns
        self._timer_ns = at_ns
        self._scheduler.at(at_ns, self._on_timer, self.incarnation, at_ns)

    def _on_timer(self, incarnation: int, at_ns: int) -> None:
        if incarnation != self.incarnation or at_ns != self._timer_ns or self.core is None:
            return
        self._timer_ns = self._armed_for_ns = None
        if self.paused or self._is_executing:
            return  # the timers are checked when the host goes on
        if self._is_timer_due(self.core):
            self._take_round()
            self._step(Tick())
            if self._is_quiet and self.core is not None:
                self._written = self.disk.appended
                self._sync()
            self._is_quiet = True
        else:
            self._arm(self.core.next_deadline_ns)

    def _is_timer_due(self, core: Replica) -> bool:
        deadline_ns = core.next_deadline_ns
        return deadline_ns is not None and deadline_ns <= self.clock.read(self._scheduler.now_ns).monotonic_ns
