"""The loop that connects a replica's core to its connections and its disk.

One pass through the loop is a *round*, which reads input, lets the core settle, writes to disk and sends:

1. The peers and the tenants get their turns (`turns`).  Each frame passes through the `gate` and goes to the core or
   to `answers`.
2. The core consumes the replica's own events, settles, and checks its timers.  Roll calls, releases and the
   journal are attended to only if they are due or something has happened that concerns them (`_keep_up`).
3. The round's records are written to the WAL, and its messages wait until they are durable (`outgoing`).
4. A stable checkpoint is written to disk (`saves`), after its part of the `journal`.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple, cast

from bft.common.codec import FrameMessage, Limits, MessageType
from bft.consensus import effects as fx
from bft.consensus.effects import Effect, Record
from bft.consensus.events import ClientRequest, Event, Instant, Received, Start, StateDamaged, Throttled, Tick
from bft.consensus.replica import Replica
from bft.consensus.timers import earliest
from bft.execution.executor import BatchExecutor
from bft.execution.kept_journal import PausedSegment
from bft.execution.paused import Paused
from bft.governance.releases import subject_of
from bft.protocol.cost import UNIT_NS, Tenant
from bft.protocol.messages import Authenticated, CheckpointCertificate, NewView, Request, RequestKind, ShortNewView
from bft.protocol.parameters import MS, Parameters
from bft.protocol.rejections import Rejection
from bft.replica.rounds.accounts import AccountedConnection, Frame
from bft.replica.rounds.answers import Answers
from bft.replica.rounds.connections import Connections
from bft.replica.rounds.epoch_end import EpochEnd
from bft.replica.rounds.fair_share import FairShare
from bft.replica.rounds.gate import Gate, JournalFrame, ProbeFrame
from bft.replica.rounds.interruptions import Interruptions
from bft.replica.rounds.journal import JournalKeeper
from bft.replica.rounds.outgoing import Outgoing
from bft.replica.rounds.ports import Ports
from bft.replica.rounds.prober import Prober
from bft.replica.rounds.readiness import Readiness
from bft.replica.rounds.release_statements import ReleaseStatements
from bft.replica.rounds.saves import Saves
from bft.replica.rounds.turns import ASKED, USEFUL, WATCHED, Turns, Work

SWEEP_NS: Final = 250 * MS  # the interval for checking the watches' progress and retrying blocked connections
# These are served even while it is unknown which clients are admitted.
NEED_NO_STATE: Final = frozenset({MessageType.INSPECT, MessageType.POLL, MessageType.BEGIN})
# These give `_keep_up` no work, unless they cause a batch to be executed.
_FREQUENT: Final = frozenset({MessageType.PROPOSAL, MessageType.PREPARE, MessageType.COMMIT, MessageType.QUERY})
_REQUEST: Final = MessageType.REQUEST
_PROGRESS: Final = frozenset({fx.Useful, fx.Executed, fx.CatchingUp})  # a peer's frame with such an effect was useful


class PausedRounds(NamedTuple):
    """The work that a process has done since its saved state, so that the next one need not execute it again."""

    epoch: int
    execution: Paused
    segment: PausedSegment


class Rounds:
    """The rounds of one replica in one epoch.

    Call `recover` if the disk contains any data, then `start`, and then `run` whenever a round is due.

    Transports report to `connections`, and the disk reports to `outgoing` and `saves`.  Every method propagates
    exceptions from the core, the state and the disk, after which the replica must stop.
    """

    def __init__(self, core: Replica, executor: BatchExecutor, parameters: Parameters, ports: Ports) -> None:
        self._core = core
        self._executor = executor
        self._state = state = executor.state
        self._process = ports.process
        self._clock = ports.clock
        self._local: list[Event] = []  # the replica's own events, for the next round
        self._is_lost = False  # blocks of the saved state are missing
        self._now = Instant(0, 0)  # when the round began, handled its latest frame, or began to settle
        self._throttled: frozenset[Tenant] = frozenset()  # as last reported to the core
        self._throttled_at_ns = 0  # monotonic: when that set was last known to be current
        self._sweep_ns = 0  # monotonic
        self._upkeep_ns = 0  # monotonic: when `_keep_up` is due; 0 after anything that may have given it work
        self.count = 0  # the number of rounds so far
        self.connections: Final = Connections(core.id, Limits.of(parameters), ports, self.post)
        self.accounts: Final = self.connections.accounts
        self.shares: Final = FairShare(core.waiting_tenants)
        self.gate: Final = Gate(ports.opener, self.connections, core)
        self.outgoing: Final = Outgoing(self.connections, ports)
        self.prober: Final = Prober(self.connections, self.outgoing, ports.clock, parameters)
        self.journal: Final = JournalKeeper(core, executor, self.connections, self.outgoing, ports)
        self.saves: Final = Saves(state, self.journal, ports, self.post)
        self.epoch_end: Final = EpochEnd(core, self.saves, self.post)
        self.answers: Final = Answers(
            core,
            state,
            parameters,
            accounts=self.accounts,
            outgoing=self.outgoing,
            journal=self.journal,
            process=ports.process,
            post=self.post,
        )
        self.readiness: Final = Readiness(core, executor, self.outgoing, ports.process, self.post)
        self._release_statements = ReleaseStatements(
            core, executor, self.outgoing, ports.process, self.readiness.submit
        )
        self._turns = Turns(core, self.accounts, self.shares, self.outgoing, ports.clock, self)
        self.interruptions: Final = Interruptions()

    # --- start and stop

    def recover(
        self,
        records: Iterable[Record],
        saved: CheckpointCertificate,
        *,
        is_salvaged: bool = False,
        is_lost: bool = False,
        paused: PausedRounds | None = None,
    ) -> None:
        """Recover from the saved state and the WAL's records.

        The replicated state must already contain the saved state, unless `is_lost` is true.  If the previous process
        has `paused` in this epoch, execution continues from there.
        """
        self._is_lost = is_lost
        self.saves.on_recovered(saved)
        if is_salvaged and not is_lost:
            self.saves.want(saved.seq)  # saving the state completes the healing
        if paused is not None and paused.epoch == self._executor.parameters.begins.epoch:
            self._is_lost = False
            self._executor.resume(paused.execution)
            self.journal.kept.resume(paused.segment)
        self._state.release.load()
        with self._state.checkpoints.replaying():
            self._core.recover(records, saved, is_lost=is_lost)

    def start(self, start: Start) -> None:
        """Run the first round.  Call this before any connection is open."""
        self.epoch_end.on_start(start)
        self.saves.on_stable(self._core.stable)  # a new replica also saves the initial state of its first epoch
        if self._is_lost:
            self.step(start, StateDamaged())
        else:
            self.step(start)

    def step(self, *events: Event) -> None:
        """Run a round for events that must be handled before any frame."""
        self._now = self._read_clock()
        self._upkeep_ns = 0
        for event in events:
            self._gather(event, self._core.step(event, self._now))
        self._submit()
        self._process.wake()

    def post(self, event: Event) -> None:
        """Queue an event, which the next round passes to the core."""
        self._local.append(event)
        self._process.wake()

    @property
    def blocks_shutdown(self) -> bool:
        """Whether a planned stop must wait, because this replica leads and its connected peers alone form a quorum."""
        connected = sum(map(self.connections.is_connected, self.accounts.peers))
        return self._core.blocks_shutdown and connected >= self._core.quorums.quorum

    def stop(self) -> None:
        """Write the final record for a clean shutdown.

        The messages of earlier rounds are still sent, but no further round may run.
        """
        self.outgoing.stop(self._core.last_record())

    @property
    def needs_new_process(self) -> bool:
        """Whether to `pause` and `stop` now, because the next batch needs another release.

        A wrong state is replaced first, because the next process would not know that it is wrong.
        """
        return self._executor.is_switching and not self._core.repairing

    def pause(self) -> PausedRounds | None:
        """Return the argument for the next process's `recover`.  The blocks must be committed, and no round follow."""
        if not self._executor.last_executed:
            return None
        return PausedRounds(self._executor.parameters.begins.epoch, self._executor.pause(), self.journal.kept.pause())

    # --- one round

    def run(self) -> int | None:
        """Run one round, and return the monotonic time at which the next one is due.

        A result of 0 means immediately, and None means not until `Process.wake` is called.
        """
        self._state.calls.require_intact()  # the status reads the state between the rounds
        if self.outgoing.is_full or self.saves.lags:
            return self.saves.commit_if_due(self._clock.monotonic_ns())  # the disk wakes the process
        self.count += 1
        self._now = self._read_clock()
        began_ns = self._now.monotonic_ns
        self._turns.serve(began_ns)
        self._now = self._read_clock()  # the last frame may have caused a long execution
        self._settle()
        if self._upkeep_ns <= self._now.monotonic_ns:
            self._keep_up()
        self._submit()
        ended_ns = self._clock.monotonic_ns()
        self.interruptions.note_work(began_ns, ended_ns)
        return self._plan_next(ended_ns)

    def _keep_up(self) -> None:
        """Do the work that depends on the state, on time or on rare messages, but not on requests and votes."""
        now_ns = self._now.monotonic_ns
        roll_call_ns = self.readiness.answer_if_due(now_ns)
        release_ns = self._release_statements.say_if_due(now_ns)
        journal_ns = self.journal.run_if_due(now_ns)
        self._upkeep_ns = earliest((roll_call_ns, release_ns, journal_ns)) or 0

    def _read_clock(self) -> Instant:
        return Instant(self._clock.monotonic_ns(), self._clock.time_ns())

    def _settle(self) -> None:
        core = self._core
        now = self._now
        began_ns = now.monotonic_ns
        for tenant in self._throttled:
            if account := self.accounts.tenants.get(tenant):
                account.throttled_ns += began_ns - self._throttled_at_ns
        self._throttled_at_ns = began_ns
        throttled = self.shares.throttled(began_ns)
        if (throttled or self._throttled) and throttled.keys() != self._throttled:
            self._throttled = frozenset(throttled)
            self._local.append(Throttled(self._throttled))
        if measured := self.saves.measure_if_due(began_ns, self._executor.last_executed):
            self._local.append(measured)
        if compared := self.prober.compare_clocks_if_due(now):
            self._local.append(compared)
        while self._local:
            self._upkeep_ns = 0
            event = self._local.pop(0)
            self._gather(event, core.absorb(event, now))
        if effects := core.settle(now):
            self._gather(None, effects)
        due_ns = core.next_deadline_ns
        if due_ns is not None and due_ns <= began_ns:
            tick = Tick(self._turns.backlog_ns(core.quorums.weak, began_ns))
            self._gather(tick, core.step(tick, self._read_clock()))
            self.outgoing.on_tick()
            self._upkeep_ns = 0

    def _submit(self) -> None:
        self._state.calls.require_intact()
        self.outgoing.submit(is_idle=not (self.accounts.ready_peers or self.accounts.ready_tenants))
        self._disconnect_revoked()

    def _disconnect_revoked(self) -> None:
        """Disconnect revoked clients.  Also called before each read: a round may execute a revocation, then writes."""
        self.connections.admit_by(self._executor.admin_commands.revocations.lists, is_known=self._core.knows_admitted)

    def _plan_next(self, now_ns: int) -> int | None:
        due = [self._core.next_deadline_ns, self._upkeep_ns, self.saves.commit_if_due(now_ns)]
        watches = self.answers.watches
        if self.answers.waiting or watches.watchers or self.accounts.is_any_blocked:
            sweep = self._sweep_ns <= now_ns
            if sweep:
                self._sweep_ns = now_ns + SWEEP_NS
                self.accounts.retry_blocked()
            self.answers.announce(sweep=sweep)
            watches.announce(now_ns, sweep=sweep)
            due.append(0 if watches.is_behind else self._sweep_ns)
        due.append(self._turns.due_ns)
        if self._throttled:
            due += map(self.shares.throttled_until_ns, self._throttled)
        due_ns = earliest(due)
        return 0 if due_ns is not None and due_ns <= now_ns else due_ns

    # --- the work of a turn

    def on_frame(self, connection: AccountedConnection, frame: Frame) -> Work:
        """Handle a frame.  Its effects are encoded immediately, so the sender is charged for the cost of the answer."""
        # The process may have been paused since the round began.  A message that was sent during that pause must not be
        # dated before it: a peer's reading of the agreed clock would seem to be ahead, and a lease would end early.
        self._now = self._read_clock()
        is_unknown = not self.connections.knows_admitted and connection.account.replica is None
        if is_unknown and frame.type not in NEED_NO_STATE:
            self.connections.refuse(connection.transport, Rejection.ADMISSION_UNKNOWN)
            return ASKED
        opened = self.gate.open(connection, frame)
        if opened is None:
            return ASKED
        if type(opened) is ClientRequest:
            is_copy = self._core.is_pending(opened.request.message)
            effects = self._core.absorb(opened, self._now)
            self._gather(opened, effects)
            return ASKED if effects or is_copy else USEFUL  # an effect is a refusal, or a repeated result
        if frame.type not in _FREQUENT:
            self._upkeep_ns = 0
        if isinstance(opened, Received):
            return self._on_received(opened, frame.type)
        if isinstance(opened, JournalFrame):
            return USEFUL if self.journal.on_peer(*opened, self._now.monotonic_ns) else ASKED
        if isinstance(opened, ProbeFrame):
            self.prober.on_probe(opened.sender, opened.probe, connection)
        else:
            self._disconnect_revoked()
            if connection.is_open:
                self.answers.on_question(connection, opened, self._now)
        return ASKED

    def _on_received(self, received: Received, frame_type: int) -> Work:
        if frame_type == _REQUEST and self._took_statement(received):
            return ASKED
        effects = self._core.absorb(received, self._now)
        self._gather(received, effects)
        return ASKED if _PROGRESS.isdisjoint(map(type, effects)) else USEFUL

    def _took_statement(self, received: Received) -> bool:
        """Handle a peer's READY.  Returns False for other requests, and for a READY that is relayed to the primary."""
        statement = cast("Authenticated[Request]", received.message)
        if statement.message.kind is not RequestKind.READY or self._core.id == self._core.primary:
            return False
        handler = self.readiness if subject_of(statement.message) is None else self._release_statements
        handler.on_statement(received.sender, statement, self._now)
        return True

    def answer_waiting(self, connection: AccountedConnection) -> Work | None:
        if connection not in self.answers.waiting and connection not in self.answers.watches.watchers:
            return None
        self._disconnect_revoked()
        if connection.is_open and self.answers.answer_query(connection):
            return ASKED
        return WATCHED if connection.is_open and self.answers.watches.answer_due(connection) else None

    # --- effects

    def _gather(self, event: Event | None, effects: list[Effect]) -> None:
        """Add the effects' records and messages to the round, and charge the tenants for their requests."""
        self._process.on_step(event, effects)
        outgoing = self.outgoing
        replies: list[fx.SendReply] = []
        for effect in effects:
            # Comparing types is several times faster than `match`.
            if type(effect) is fx.SendReply:
                replies.append(effect)
            elif type(effect) is fx.Persist:
                outgoing.persist(effect.record, is_late=effect.is_late)
                if type(effect.record) is fx.Stable:
                    self.saves.on_stable(effect.record.certificate)
            elif type(effect) is fx.Broadcast:
                outgoing.send(self.accounts.peers, effect.message)
            elif type(effect) is fx.Send:
                outgoing.send((effect.to,), _wire_form(effect))
            elif type(effect) is fx.Proposed:
                self._charge(effect.costs)
            elif type(effect) is fx.Executed:
                self._upkeep_ns = 0
                self._core.note_execution(self._clock.monotonic_ns() - self._now.monotonic_ns)
                outgoing.on_executed(effect.seq)
                self._charge(effect.surpluses)
                self.shares.on_executed(effect.commit_ns, self._now.monotonic_ns)
            elif type(effect) is fx.SaveSnapshot:
                self.saves.want(effect.seq)
            elif type(effect) is fx.TruncateWal:
                outgoing.truncate(effect.seq, saved=min(effect.seq, self.saves.durable))
        if replies:
            outgoing.reply(replies)

    def _charge(self, costs: Iterable[tuple[Tenant, int]]) -> None:
        """Charge tenants according to the cost model, because a batch's CPU time cannot be split by tenant."""
        together: dict[Tenant, int] = {}
        for tenant, cost in costs:
            together[tenant] = together.get(tenant, 0) + cost
        for tenant, cost in together.items():
            self.shares.charge(tenant, cost * UNIT_NS, now_ns=self._now.monotonic_ns)


def _wire_form(send: fx.Send) -> FrameMessage:
    if send.omitted:
        return ShortNewView.of(cast("Authenticated[NewView]", send.message), send.omitted)
    return send.message
