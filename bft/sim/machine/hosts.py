"""A simulated machine, which runs a replica's production rounds on virtual time, connections and disks."""

import random
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Protocol

from bft.common.codec import Begin, Examine, FrameMessage, Limits
from bft.common.net.remote import Remote
from bft.consensus.effects import Accepted, CannotRepair, Effect, Executed, Persist, Record, Rejoined
from bft.consensus.events import Event, Start, StateDamaged, TransferLeadership
from bft.consensus.ports import Signer
from bft.consensus.replica import Replica
from bft.consensus.scheduling.disk_guard import DiskUse
from bft.execution.own_release import OwnRelease
from bft.governance.pending_commands import PendingCommand
from bft.governance.ports import MemberKeys
from bft.governance.roll_call import ready_statement
from bft.governance.versions import UnknownVersion
from bft.protocol.invariants import InvariantViolated, invariant
from bft.protocol.messages import Authenticated, CheckpointCertificate, ClientKey, ReplicaId, Request, Seq
from bft.replica.rounds.connections import REPLACED
from bft.replica.rounds.epoch_end import Succession
from bft.replica.rounds.ports import Ports
from bft.replica.rounds.prober import PROBE_INTERVAL_NS
from bft.replica.rounds.rounds import PausedRounds, Rounds
from bft.sim.behaviours.base import Behaviour
from bft.sim.behaviours.conspiracy import Conspiracy
from bft.sim.behaviours.lie_counter import LieCounter
from bft.sim.behaviours.replica import ByzantineReplica
from bft.sim.machine.clock import SimulatedClock
from bft.sim.machine.disk import Saved, SimulatedDisk
from bft.sim.machine.journal import journal_ports
from bft.sim.machine.network import Address
from bft.sim.machine.observed_state import ObservedExecutor, ObservedState
from bft.sim.machine.processor import SENDING_NS, Processor
from bft.sim.machine.recording import Recording
from bft.sim.machine.releases import ProcessReleases
from bft.sim.machine.transport import SimulatedTransport
from bft.sim.members import Members
from bft.sim.options import SimOptions
from bft.sim.scheduler import SECOND, Scheduler
from bft.sim.signatures.symbolic import Registry, Sealed, SymbolicSigner, symbolic_replica
from bft.sim.typed_service import PREDECESSOR, SUCCESSOR, Release
from bft.state.snapshot import Snapshot

AMPLE_DISK = DiskUse(1 << 40, 0, 0, 0)
_OPERATION_NS = 10_000  # to execute an operation, in runs where work takes time
_FRAME_NS = 20_000  # to read a frame, plus one nanosecond per byte
_SCRUB_CHANCE = 0.03  # the probability of running a slice of the scrub after a round
_SCRUB_BYTES_MAX = 512 << 10  # per slice


class ProcessObserver(Protocol):
    """Interface for an observer of the rounds of one process."""

    def on_read(self, sender: ReplicaId | None, message: Any) -> None: ...

    def on_encoded(self, message: Any) -> None: ...

    def on_round(self) -> None: ...


class HostObserver(Protocol):
    """Interface for observers that are notified of everything a replica does."""

    def checks_for(self, host: Host) -> ProcessObserver | None:
        """Return the observer for a process that has replayed its WAL and is about to start, if it needs one."""

    def on_step(self, host: Host, event: Event | None, effects: list[Effect]) -> None: ...

    def on_durable(self, host: Host, records: list[Record]) -> None: ...

    def on_sent(self, host: Host, message: Any) -> None: ...

    def on_closed(self, host: Host, transport: SimulatedTransport, reason: str) -> None: ...

    def on_crash(self, host: Host) -> None: ...

    def on_truncated(self, host: Host, seq: Seq) -> None: ...

    def on_sealed(self, host: Host, first: Seq) -> None: ...

    def on_journal_signed(self, host: Host, text: bytes) -> None: ...

    def on_restart(self, host: Host) -> None: ...


class Carrier(Protocol):
    """Interface for the component that connects a replica and delivers its frames."""

    def on_started(self, host: Host) -> None: ...

    def on_crashed(self, host: Host) -> None: ...

    def on_epoch_ended(self, host: Host) -> None: ...

    def to_replica(self, host: Host, transport: SimulatedTransport, frame: Sealed) -> None: ...

    def to_client(self, host: Host, client: ClientKey, frame: Sealed) -> None: ...


class _CannotRepair(Exception):
    """Terminates the process.  At a correct replica, this requires wrong code or more than f faulty replicas."""


class Host:
    """A machine in one epoch.  It implements the `Process`, `Clock` and `Disk` ports for the rounds.

    In runs where work takes time, no message is sent until the preceding work is done.  A host in a later epoch does
    not start until `arrive` is called.
    """

    def __init__(
        self,
        replica: ReplicaId,
        *,
        options: SimOptions,
        scheduler: Scheduler,
        registry: Registry,
        carrier: Carrier,
        observer: HostObserver,
        clock: Callable[[], SimulatedClock],
        behaviour: Behaviour | None,
        address: Address,
        conspiracy: Conspiracy,
        members: Members,
        member_keys: MemberKeys,
        recording: Recording | None,
    ) -> None:
        self.id = replica
        self.address = address
        self.member = members.of_clients[0]
        self.behaviour = behaviour
        self.correct = behaviour is None
        self.lies = LieCounter(behaviour or Behaviour(), lambda: scheduler.now_ns / SECOND)
        self.disk = SimulatedDisk()
        self.disk_use = AMPLE_DISK  # set by the faults, regardless of what is written
        self.incarnation = 0
        self.parameters = options.parameters
        self.successor: Host | None = None  # the same machine in the next epoch
        self.has_arrived = not self.parameters.begins.epoch
        self.has_left = False  # left the epoch; without a successor, it only serves the proofs of the next epoch
        self.has_wrong_code = False  # runs nondeterministic code
        self.had_wrong_code = False  # ran such code at any time, so its WAL may contain votes for wrong states
        self.stopped = False  # permanently
        self.refuses_connections = False  # the machine is running, but the process has ended
        self.is_unapproved = False  # runs a release that is not approved; takes effect at the next start
        self.old_code = replica in options.old_code  # knows only the oldest version; takes effect at the next start
        self.release = PREDECESSOR if options.typed else None  # takes effect at the next start
        self.after_late_vote: list[Callable[[], None]] = []  # each is called once, after a late vote is sent
        self.on_begin: Callable[[Begin], None] = lambda _: None  # see `bft.sim.first_starts`
        self._options = options
        self._member_keys = member_keys
        self._work_ns = options.execution_ns_per_byte if self.correct else 0
        self.sync_ns = options.sync_ns  # the mean, on this machine
        self.slowness_ns = 0  # added to each step of the core; set by the faults
        self._members = members
        self._scheduler = scheduler
        self._carrier = carrier
        self._observer = observer
        self._recording = recording
        self._registry = registry
        self._signer = SymbolicSigner(registry, replica)
        self._new_clock = clock
        self._conspiracy = conspiracy
        if behaviour is not None:
            conspiracy.join(replica, self._signer)
        self._behaviour_random = random.Random(f"behaviour {scheduler.random.random()}")
        self._scrub_random = random.Random(f"scrub {options.seed} {address}")
        self._journal_random = random.Random(f"journal {options.seed} {address}")
        self.core: Replica | None = None
        self.is_serving = self.paused = False
        self.was_handed_over = False  # this process has resumed the execution of the previous one
        if self.has_arrived:
            self._boot()

    # --- life -----------------------------------------------------------------------------------------------------

    @property
    def up(self) -> bool:
        return self.core is not None

    @property
    def current(self) -> Host:
        """The host that currently represents this machine."""
        return self.successor.current if self.has_left and self.successor is not None else self

    @property
    def shown_epoch(self) -> int | None:
        """The later epoch whose proofs this machine currently serves to callers from this epoch, or None."""
        current = self.current
        if not self.has_left or current.stopped or current.paused:
            return None
        if current.has_left:
            return current.parameters.begins.epoch + 1
        return current.parameters.begins.epoch if current.is_serving else None

    @property
    def lacks_release(self) -> bool:
        """Whether the operator has not installed the release for the next batch, so that a replay ends early."""
        return self.is_unapproved or (self.release is PREDECESSOR and self.state.release.code == SUCCESSOR.code)

    def _load_releases(self, installed: Release) -> None:
        """Give the state the releases that are installed or kept.  A new disk gets the first one from the operator."""
        services = {installed.code: installed.service}
        note = self.disk.release_note
        if PREDECESSOR.code in note.needed or not note.approved:
            services[PREDECESSOR.code] = PREDECESSOR.service
        self.state.release.on_change = self._note_releases
        releases = ProcessReleases(services)
        self.state.release.use_releases(OwnRelease(installed.code), releases, is_deferred=True)

    def _boot(self) -> None:
        self.clock = self._new_clock()
        self._read_at_ns = self._monotonic_ns = -1  # in virtual time, and what the clock showed then
        self._frozen_ns: int | None = None  # in virtual time: when a pause interrupted the current round
        self._arrived_frozen: set[SimulatedTransport] = set()  # the connections with frames from during that pause
        self.dated_ns = 0  # monotonic: the date that the process gave its latest event, or a later read of a frame
        self._checks: ProcessObserver | None = None
        self.state = ObservedState(
            self._members.first_policy,
            self._options.versions,
            old_code=self.old_code,
            has_ballast=self._options.ballast,
            churn_seed=self._options.churn_seed,
            release=self.release,
        )
        if self.release is not None:
            self._load_releases(self.release)
        if self._options.unapproved:
            self.state.bind_release(is_approved=not self.is_unapproved)
        self.is_serving = self.paused = self.is_outdated = False
        self._transports: dict[tuple[bytes, ReplicaId | None], SimulatedTransport] = {}  # by key, and who was dialled
        self._busy_until_ns = self._cpu_ns = 0  # the first in virtual time
        self._round_ns: int | None = None  # when the next round runs, in virtual time
        self._arrived = 0  # frames since the last round
        self._late_votes: set[Any] = set()  # whose records are not durable
        self._unsynced: list[Callable[[], None]] = []  # what follows the next sync
        self._is_syncing = False
        self._head: tuple[CheckpointCertificate, bytes] | None = None  # the saved state's, from the next commit on
        make: Callable[..., Replica] = Replica
        if self.behaviour is not None:
            make = partial(
                ByzantineReplica,
                behaviour=self.behaviour,
                chance=self._behaviour_random,
                key=self.key,
                conspiracy=self._conspiracy,
                lies=self.lies,
            )
        self.executor = ObservedExecutor(self.parameters, self._member_keys, self.state)
        if self.has_wrong_code:
            self.install_wrong_code()
        opener = self._registry.opener(self.id)
        signer: Signer = self._signer
        self.processor: Processor | None = None
        if self._options.measured_costs:
            opener = signer = self.processor = Processor(opener, signer, self.parameters, self._work)
        core = self.core = make(
            id=self.id,
            parameters=self.parameters,
            signer=signer,
            executor=self.executor,
            state=self.state,
            wal=self.disk,
        )
        files = self.disk.journal
        files.on_sealed = partial(self._observer.on_sealed, self)
        files.lies = None if self.correct else self._journal_random
        journal = journal_ports(files, self.id, self.parameters.n, partial(self._observer.on_journal_signed, self))
        ports = Ports(process=self, clock=self, disk=self, journal=journal, opener=opener, encode=self._encode)
        self.rounds = Rounds(core, self.executor, self.parameters, ports)

    def leave(self, succession: Succession) -> None:
        """Leave this epoch, closing the process's connections and files."""
        self.shut_down()
        self.has_left = True
        self.disk.is_marked_lost = succession.is_amnesiac
        if self.successor is not None:
            self.successor.disk = self.disk
            self.successor.disk_use = self.disk_use
            self.successor.release = self.release

    def arrive(self, *, is_first: bool) -> None:
        """Start the process in this epoch.  Pass `is_first=True` if it is certain to have signed nothing here."""
        self.has_arrived = True
        self.restart(is_first=is_first)

    def start(self) -> None:
        """Start the replica for the very first time."""
        if self.core is not None and not self.is_serving:
            self.state.release.load()
            self._serve(Start(nonce=self.incarnation + 1))

    def restart(self, *, is_first: bool = False, paused: PausedRounds | None = None) -> None:
        """Start a new process, which recovers from the disk."""
        if self.core is not None or self.stopped or self.has_left or not self.has_arrived:
            return
        self._boot()
        self._guarded(self._recover, paused)
        if self.up:
            self._observer.on_restart(self)
            self._serve(Start() if is_first else Start(nonce=self.incarnation + 1, amnesiac=self.disk.is_marked_lost))

    def _recover(self, paused: PausedRounds | None) -> None:
        self.was_handed_over = paused is not None
        limits = Limits.of(self.parameters) if self._options.keyed else None
        records, certificate, saved = self.disk.recover(self.parameters.begins.seq, limits)
        if paused is not None and saved is None:
            self.state.open_blocks(self.disk.first_blocks)
        is_lost = saved is not None and not self.state.open_saved(certificate.seq, saved)
        self.rounds.recover(records, certificate, is_salvaged=self.state.damaged, is_lost=is_lost, paused=paused)

    def _serve(self, start: Start) -> None:
        self.is_serving = True
        self.refuses_connections = False
        self._checks = self._observer.checks_for(self)
        if self._recording is not None:
            self._recording.on_up(self.address)
        self._guarded(self.rounds.start, start)
        if self.up:
            self._carrier.on_started(self)
            options = self._options
            if options.timely or options.wrong_clocks or (options.beat_ns and options.seed % 4 == 3):
                self._probe()

    def _probe(self) -> None:
        """Measure the round trips, as the node does.  The other runs stand for peers that send no probes."""
        if not self.paused:
            self.rounds.prober.send(votes=True)
        self._later(PROBE_INTERVAL_NS, self._probe)

    def _note_releases(self) -> None:
        in_force = self.state.in_force
        since = in_force.releases.in_force_since
        self.disk.release_note = self.disk.release_note.after(self.state.position.seq, in_force.approved_codes, since)

    def crash(self, *, loses_machine: bool = False) -> None:
        """Kill the process, losing its connections and any unsynced WAL records.

        The machine then refuses connections.  If it is lost too, it does not answer at all.
        """
        if self.core is None:
            return
        self.disk.release_note = self.disk.release_note.once_saved(self.rounds.saves.durable)
        self.refuses_connections = not loses_machine
        self.incarnation += 1
        self._observer.on_durable(self, self.disk.crash(self._scheduler.random))
        self.disk.journal.crash(self._journal_random)
        if self._recording is not None:
            self._recording.on_down(self.address)
        self._observer.on_crash(self)
        self.core = None
        self.is_serving = self.paused = False
        for transport in self._transports.values():
            transport.is_open = False
        self._carrier.on_crashed(self)

    def transfer_leadership(self) -> None:
        """Ask the replica to transfer leadership ahead of a planned stop."""
        self.rounds.post(TransferLeadership())

    def shut_down(self) -> None:
        """Shut down cleanly, syncing all WAL records including the final one."""
        if self.is_serving:
            self.rounds.stop()
            self._synced(self.disk.appended, self._unsynced)
        self.crash()

    def replace_process(self) -> None:
        """Shut down cleanly, and hand the paused execution to a new process, as at a switch of releases."""
        self.rounds.stop()
        self._synced(self.disk.appended, self._unsynced)
        paused = self.rounds.pause()
        self._committed(self._to_commit(), set(self.disk.journal.unsynced))
        self.disk.first_blocks = self.state.copy_blocks()
        self.crash(loses_machine=True)  # the ports refuse nobody
        self.restart(paused=paused)

    def stop(self, *, loses_machine: bool = False) -> None:
        """Crash the replica permanently."""
        self.crash(loses_machine=loses_machine)
        self.stopped = True

    def _guarded(self, call: Callable[..., None], *arguments: object) -> None:
        """Run `call`, and handle the failures that are expected.

        A Byzantine core may fail because of its own lies, but a correct core must never fail while at most f replicas
        are faulty.  An outdated replica stops abruptly, and stays down until newer code is installed.
        """
        try:
            call(*arguments)
        except UnknownVersion:
            self.is_outdated = True
            self.crash()
        except (InvariantViolated, _CannotRepair) as error:
            if isinstance(error, _CannotRepair) and self.had_wrong_code:
                self.crash()
            elif self.correct and self._options.checks_rules:
                raise
            else:
                self.stop()

    def install_wrong_code(self) -> None:
        """Install nondeterministic code, so that every later batch leads to a state that no other replica has."""
        self.has_wrong_code = self.had_wrong_code = True
        self.state.stray_value = self.executor.stray_result = b"%d" % self.address

    def pause(self, *, inside_round: bool = False) -> None:
        """Stop the process until `resume`, either between two rounds or just after a round has begun.

        An interrupted round runs only after the pause.  Its clocks still show the earlier time until it reads a frame
        that arrived during the pause, which the process cannot tell from having been stopped just before that read.
        """
        if inside_round and self.is_serving and self._frozen_ns is None and not self.paused:
            self._frozen_ns = self._now_ns
            self._arrived_frozen.clear()
        self.paused = self.is_serving

    def resume(self) -> None:
        if self.paused:
            self.paused = False
            self._round_ns = None
            self.wake()

    @property
    def has_initial_state(self) -> bool:
        """Whether the disk has the epoch's initial state, or a later one."""
        return self.has_arrived and self.disk.saved_seq >= self.parameters.begins.seq

    @property
    def lacks_sound_state(self) -> bool:
        """Whether damage or wrong code could prevent the replica from restoring a state that it has voted for."""
        is_salvaged = self.disk.saved is not None and self.disk.saved[1].is_salvaged
        return is_salvaged or self.has_wrong_code or (self.core is not None and self.core.repairing)

    @property
    def can_repair(self) -> bool:
        """Whether the replica could recover from damage: it has a stable checkpoint and no damage since it started."""
        if self.core is None or self.paused or self._frozen_ns or self.state.damaged or self.had_wrong_code:
            return False
        return 0 < self.core.stable.seq <= self.core.last_executed

    def damage(self, chance: random.Random) -> None:
        """Damage the state by losing a block on disk or by changing a value, alternating between the two.

        The replica notices the damage before it executes anything else.
        """
        self.disk.journal.damage(self._journal_random)
        if self.executor.last_executed % 2 and self.disk.saved_seq:
            self.crash()
            self.disk.lose_block()
            self.restart()
        else:
            self.state.corrupt(chance)
            self._guarded(self.rounds.step, StateDamaged())

    def read(self, operation: bytes, client: ClientKey) -> tuple[Seq, bytes]:
        """Return the last executed sequence number and the query's result in that state, for use by a liar."""
        result = self.state.reads.query(operation, client=client, client_name=self._members.name_of(client))
        return self.executor.last_executed, result

    # --- time, and the process ----------------------------------------------------------------------------------------

    @property
    def _now_ns(self) -> int:
        """The virtual time at which all work so far is finished."""
        return max(self._scheduler.now_ns, self._busy_until_ns) if self._busy_until_ns else self._scheduler.now_ns

    def monotonic_ns(self) -> int:
        now_ns = self._frozen_ns or self._now_ns
        if now_ns != self._read_at_ns:  # a round reads the clock many times
            self._read_at_ns = now_ns
            self._monotonic_ns = self.clock.monotonic_ns(now_ns)
        return self._monotonic_ns

    def time_ns(self) -> int:
        self.dated_ns = self.monotonic_ns()
        return self.clock.wall_at(self.dated_ns)

    def thread_time_ns(self) -> int:
        return self._cpu_ns

    def _work(self, took_ns: int) -> None:
        self._busy_until_ns = self._now_ns + took_ns
        self._cpu_ns += took_ns

    def _later(self, delay_ns: int, call: Callable[..., None], *arguments: object) -> None:
        """Schedule `call` for `delay_ns` after all work so far, provided that the process is still running then."""
        self._scheduler.at(self._now_ns + delay_ns, self._call_if_alive, self.incarnation, call, arguments)

    def _call_if_alive(self, incarnation: int, call: Callable[..., None], arguments: tuple[object, ...]) -> None:
        if incarnation == self.incarnation:
            self._guarded(call, *arguments)

    def wake(self) -> None:
        """Schedule a round.  Unless enough frames have already arrived, the round waits briefly for more."""
        if self._round_ns is not None and self._round_ns <= self._scheduler.now_ns + 1:
            return
        delay_ns = 0
        if self._options.round_events_max > 1 and self._arrived < self._options.round_events_max:
            delay_ns = self._options.round_ns
        self._run_at(self._now_ns + delay_ns)

    def _run_at(self, at_ns: int) -> None:
        """Schedule a round at `at_ns`.  In a dense run, delay it until just after the frames of a beat have arrived."""
        if beat_ns := self._options.beat_ns:
            at_ns += (1 - at_ns) % beat_ns
        if self._round_ns is None or at_ns < self._round_ns:
            self._round_ns = at_ns
            self._later(at_ns - self._now_ns, self._run_round, at_ns)

    def _run_round(self, at_ns: int) -> None:
        if at_ns != self._round_ns or self.paused or not self.is_serving:
            return
        self._round_ns = None
        self._arrived = 0
        if self._scheduler.now_ns < self._busy_until_ns:
            self._run_at(self._busy_until_ns)
            return
        if self.rounds.needs_new_process:
            self.replace_process()
            return
        count = self.rounds.count
        due_ns = self.rounds.run()
        self._frozen_ns = None
        if self._checks is not None and self.rounds.count > count:
            self._checks.on_round()
        if self.rounds.needs_new_process:
            self.wake()
        elif self._options.changes and self.rounds.epoch_end.is_reached:
            self._carrier.on_epoch_ended(self)
            return
        if due_ns is not None:
            self._run_at(max(self._now_ns + 1, due_ns and self.clock.when(due_ns)))
        if self._scrub_random.random() < _SCRUB_CHANCE:
            self.state.scrub_slice(self._scrub_random.randint(1, _SCRUB_BYTES_MAX))

    def on_step(self, event: Event | None, effects: list[Effect]) -> None:
        if self._recording is not None:
            self._recording.on_step(self.address, self.id, effects)
        self._observer.on_step(self, event, effects)
        if self.slowness_ns:
            self._work(self.slowness_ns)
        for effect in effects:
            if type(effect) is Persist and effect.is_late and type(effect.record) is Accepted:
                self._late_votes.add(id(effect.record.prepare or effect.record.proposal))
            elif type(effect) is Executed and self._work_ns:
                size = self.state.operations.work + effect.batch.size
                self.state.operations.work = 0
                self._work(size * self._work_ns + effect.operations * _OPERATION_NS)
            elif type(effect) is Rejoined:
                self.disk.blank_id = ""
            elif type(effect) is CannotRepair:
                raise _CannotRepair

    def on_replied(self, seq: Seq) -> None:
        pass

    def status(self, *, needs_root: bool = False) -> None:
        """Do nothing.  Status and defragmentation are handled by the node, which is not simulated."""

    defragment = status

    def begin(self, order: Begin) -> None:
        self.on_begin(order)

    def examine(self, question: Examine, name: str, member: str) -> None:
        """Do nothing.  The traces of recent results are kept by the node, which is not simulated."""

    def say_ready(self, proposal: PendingCommand) -> Authenticated[Request] | None:
        if proposal.roll_call is None or self.key not in proposal.roll_call.missing:
            return None
        self._members.ready[proposal.digest].add(self.key)
        return self.sign_statement(proposal.digest)

    @property
    def key(self) -> bytes:
        return symbolic_replica(self.id).key

    def sign_statement(self, subject: bytes) -> Authenticated[Request]:
        return self._registry.mint(ready_statement(self.key, subject, self.time_ns()))

    def ask_newcomers(self, proposal: PendingCommand) -> None:
        """Do nothing.  A simulated newcomer does not exist until its epoch begins."""

    def prove(self, stable: CheckpointCertificate, state: Snapshot, key: bytes) -> bytes:
        invariant(state.root == stable.root, "a stale read was answered from a state that is not certified")
        return b""

    # --- connections ----------------------------------------------------------------------------------------------

    def connect(self, remote: Remote, dialled: ReplicaId | None) -> SimulatedTransport:
        """Open a connection whose greeting has already succeeded.

        Simulated connections have no heartbeats, so a peer's previous inbound connection times out at this moment.
        """
        connections = self.rounds.connections
        if dialled is None and remote.replica in connections.inbound:
            connections.close(connections.inbound[remote.replica], REPLACED)
        transport = self._transports[remote.key, dialled] = SimulatedTransport(
            remote, dialled, on_read=self._on_read, on_flush=self._on_flush, on_close=self._on_close
        )
        connections.on_open(transport)
        return transport

    def hang_up(self, peer: ReplicaId) -> None:
        """Break the connection that this replica dialled to `peer`."""
        if not self.is_serving:
            return
        connection = self.rounds.connections.outbound.get(peer)
        if connection:
            self.rounds.connections.close(connection)

    def connect_client(self, client: ClientKey) -> SimulatedTransport | None:
        """Return the client's connection, reconnecting immediately if necessary, or None if it is refused."""
        if not self.is_serving:
            return None
        transport = self._transports.get((client, None)) or self.connect(self._members.remote_of(client), None)
        return transport if transport.is_open else None

    def receive_from_client(self, client: ClientKey, frame: Sealed) -> None:
        if transport := self.connect_client(client):
            self._arrive(transport, frame)

    def receive(self, sender: Host, frame: Sealed) -> None:
        """Receive a frame from a replica.  If either side is faulty, a closed connection is reopened immediately."""
        if not self.is_serving:
            return
        remote = symbolic_replica(sender.id)
        if transport := self._transports.get((remote.key, None)):
            self._arrive(transport, frame)
        elif not (sender.correct and self.correct):
            self._arrive(self.connect(remote, None), frame)

    def _arrive(self, transport: SimulatedTransport, frame: Sealed) -> None:
        self._arrived += 1
        if self._frozen_ns is not None:
            self._arrived_frozen.add(transport)
        if transport.arrive(frame):
            self.rounds.connections.on_readable(transport)
        elif self._arrived == self._options.round_events_max:
            self.wake()

    def _on_read(self, transport: SimulatedTransport, frames: list[Sealed]) -> None:
        if transport in self._arrived_frozen:
            self._frozen_ns = None
        if self._work_ns:
            self._work(sum([_FRAME_NS + len(frame) for frame in frames]))
        if self._checks is not None:
            self.dated_ns = self.monotonic_ns()
            for frame in frames:
                self._checks.on_read(transport.remote.replica, frame.message)

    def _encode(self, message: FrameMessage) -> Sealed:
        if self._checks is not None:
            self._checks.on_encoded(message)
        return self._registry.seal(message)

    def _on_flush(self, transport: SimulatedTransport, frames: list[Sealed]) -> None:
        if self.processor is not None:
            self._work(SENDING_NS * len(frames))
        if self._scheduler.now_ns < self._busy_until_ns:
            self._later(0, self._send, transport, frames)
        else:
            self._send(transport, frames)

    def _send(self, transport: SimulatedTransport, frames: list[Sealed]) -> None:
        for frame in frames:
            self._observer.on_sent(self, frame.message)
            if transport.remote.replica is None:
                self._carrier.to_client(self, transport.remote.key, frame)
                continue
            self._carrier.to_replica(self, transport, frame)
            while self.after_late_vote and id(frame.message) in self._late_votes:
                self._scheduler.after(0, self.after_late_vote.pop())

    def _on_close(self, transport: SimulatedTransport, reason: str) -> None:
        place = (transport.remote.key, transport.dialled)
        if self._transports.get(place) is transport:
            del self._transports[place]
        self._observer.on_closed(self, transport, reason)

    # --- the disk -------------------------------------------------------------------------------------------------

    unsaved_bytes = 0

    @property
    def wal_bytes(self) -> int:
        """The bytes appended to the WAL so far, as if each record had one KiB."""
        return self.disk.appended << 10

    def measure(self, *, unstored_bytes: int) -> DiskUse:
        self.disk.journal.has_lost |= self.disk_use != AMPLE_DISK
        return self.disk_use

    def append(self, records: Sequence[Record], number: int, *, is_idle: bool) -> None:
        for record in records:
            if self.correct:  # a faulty primary records its own malformed proposals
                self._registry.check_record(record)
            self.disk.append(record)
        self._after_sync(partial(self.rounds.outgoing.on_synced, number))

    def truncate(self, seq: Seq, *, saved: Seq) -> None:
        self._after_sync(partial(self._truncate, seq))

    def _truncate(self, seq: Seq) -> None:
        self._observer.on_truncated(self, seq)
        self.disk.truncate(seq)

    def _after_sync(self, call: Callable[[], None]) -> None:
        self._unsynced.append(call)
        if not self._is_syncing:
            self._begin_sync()

    def _begin_sync(self) -> None:
        calls = self._unsynced
        self._unsynced = []
        self._is_syncing = True
        delay_ns = self.sync_ns
        if self._options.has_jitter:
            delay_ns = int(delay_ns * (0.5 + self._scheduler.exponential() / 2))
        self._later(delay_ns, self._synced, self.disk.appended, calls)

    def _synced(self, upto: int, calls: list[Callable[[], None]]) -> None:
        records = self.disk.sync(upto)
        self._late_votes -= {id(each.prepare or each.proposal) for each in records if isinstance(each, Accepted)}
        if self._recording is not None:
            self._recording.on_synced(self.address, records)
        self._observer.on_durable(self, records)
        for call in calls:
            call()
        self._is_syncing = False
        if self._unsynced:
            self._begin_sync()

    def save(self, certificate: CheckpointCertificate, name: bytes) -> None:
        root = self.state.checkpoints.root_at(certificate.seq)
        invariant(root == certificate.root, "a state was saved with the certificate of another")
        self._head = certificate, name

    def commit(self) -> None:
        delay_ns = int(self._scheduler.random.random() * 2 * self._options.snapshot_ns)
        self._later(delay_ns, self._committed, self._to_commit(), set(self.disk.journal.unsynced))

    def _to_commit(self) -> Saved | None:
        saved = self.disk.saved
        if self._head is not None:
            saved = self._head[0], self.state.on_disk(self._head[1])
        elif saved is not None:
            saved = saved[0], self.state.on_disk(saved[1].name, is_salvaged=saved[1].is_salvaged)
        return saved

    def _committed(self, saved: Saved | None, segments: set[Seq]) -> None:
        self.disk.journal.unsynced -= segments
        if saved is not None:
            self.disk.save(*saved)
        self.rounds.saves.on_committed()
