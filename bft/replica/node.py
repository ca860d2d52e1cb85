"""The node, which runs the rounds of one replica for one epoch on real sockets, files and clocks."""

import asyncio
import secrets
import socket
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeAlias

import structlog
from msgspec import to_builtins
from msgspec.structs import replace

from bft.common.codec import Begin, EpochProofs, Examine, Limits, encode_frame
from bft.common.codec.auth import Authenticator
from bft.common.codec.signer import KeySigner, VerifiedStatements
from bft.common.config import ClusterConfig, ReplicaConfig
from bft.common.config.status import ReportedStatus
from bft.common.net.greeting import client_refusal, peer_refusal
from bft.common.net.schedule import Schedule
from bft.common.proofs.epochs import Epochs, certificate_in, make_epoch_proof
from bft.common.proofs.member_keys import CertifiedMemberKeys
from bft.common.proofs.state_proof import StateProof
from bft.common.releases.runtime import runtime_of
from bft.consensus import effects as fx
from bft.consensus.effects import Effect
from bft.consensus.events import DiskMeasured, Event, Start, TransferLeadership
from bft.consensus.replica import Replica
from bft.consensus.scheduling.cost import UNIT_NS
from bft.execution.executor import BatchExecutor
from bft.execution.governance.pending_commands import PendingCommand
from bft.execution.journal.notes import origin_of
from bft.execution.replicated_state import ReplicatedState
from bft.execution.state.snapshot import Snapshot
from bft.execution.trace import BatchTrace, Tracer
from bft.protocol.contract.state_machine import StateMachine
from bft.protocol.messages import Authenticated, CheckpointCertificate, DiskRoom, Request, Seq
from bft.protocol.parameters import SECOND
from bft.replica.allocator import FreeMemory
from bft.replica.disk import DataDisk
from bft.replica.disk_keeper import DiskKeeper
from bft.replica.first_start import FirstStart, is_too_late
from bft.replica.identity import OwnIdentity
from bft.replica.local_releases import LocalReleases
from bft.replica.monitoring.delays import Totals, cpu_wait_ns
from bft.replica.monitoring.examination import examine
from bft.replica.monitoring.observations import Observations
from bft.replica.monitoring.phases import Phase
from bft.replica.monitoring.status import StatusReport
from bft.replica.monitoring.timeline import Timeline
from bft.replica.monitoring.voting import Voting
from bft.replica.network import Network, file_shares
from bft.replica.next_process import Handover
from bft.replica.recovery import recover, require_supported_version, set_initial_versions
from bft.replica.release_keeper import ReleaseKeeper
from bft.replica.roll_call import RollCaller
from bft.replica.rounds.epoch_end import Succession
from bft.replica.rounds.ports import JournalPorts, Ports
from bft.replica.rounds.prober import PROBE_INTERVAL_NS
from bft.replica.rounds.rounds import PausedRounds, Rounds
from bft.replica.scrub import Scrubber
from bft.replica.service_watch import ServiceWatch
from bft.replica.storage.directory import DataDirectory, DirectoryLock, Recovered
from bft.replica.storage.first_start import Marker
from bft.replica.storage.recent_results import RecentResults
from bft.replica.storage.wal_format import Identity
from bft.replica.warning_log import WarningLog
from bft_crypto.verifier import verify


@dataclass(frozen=True, slots=True)
class EpochHandoff:
    """The resources that a node passes to the next epoch's node in the same process, so that clients barely wait.

    Reopening the data directory would take time proportional to the size of the state.
    """

    state: ReplicatedState  # the next epoch's initial state, already on disk
    data: DataDirectory
    ports: dict[str, socket.socket]  # still listening, so that no connection is refused between the two nodes
    is_first: bool  # no later epoch had begun when this process asked the peers for the replica's earlier votes
    history: Timeline
    releases: ReleaseKeeper

    async def close(self) -> None:
        """Release the resources when there is no next node to take them over."""
        for port in self.ports.values():
            port.close()
        await self.data.close()


class NextEpoch(Exception):
    """Raised when the replica's epoch is over, so that a node for `epochs.current` replaces the running one."""

    def __init__(self, epochs: Epochs, handoff: EpochHandoff | None, *, amnesiac: bool) -> None:
        super().__init__(f"epoch {epochs.current.epoch} has begun")
        self.epochs: Final = epochs
        self.handoff: Final = handoff  # None: the replica was behind, or lost its disk
        self.amnesiac: Final = amnesiac  # the replica may have lost votes of the next epoch, too


class FirstStartOrdered(Exception):
    """Raised when the administrator has ordered the first start, so that a new node replaces the running one."""

    def __init__(self, ports: dict[str, socket.socket]) -> None:
        super().__init__("the first start was ordered")
        self.ports: Final = ports  # still listening, because the peers would replace a primary that refuses them


class ReleaseSwitched(Exception):
    """Raised when the next batch needs another release, so that a new process replaces the running one."""

    def __init__(self, ports: dict[str, socket.socket]) -> None:
        super().__init__("another release is in force")
        self.ports: Final = ports


ReplicaFactory: TypeAlias = Callable[..., Replica]  # takes the same arguments as Replica
StateFactory: TypeAlias = Callable[[StateMachine], ReplicatedState]

_UNOBSERVED: Final = frozenset({fx.Useful, fx.Proposed, fx.Send, fx.Broadcast, fx.SendReply})  # most effects
# When all replicas are stopped together, the peer connections close within this time, and no view change is needed.
_JOINT_STOP_S: Final = 0.2
# Two seconds more than the core's leadership transfer takes; supervisors kill after 10 s or later.
_LEADERSHIP_TRANSFER_MAX_S: Final = 8.0
_LEADERSHIP_TRANSFER_POLL_S: Final = 0.01
_CHEAP_ROOT_BYTES: Final = 64 << 10  # hashing this much takes about as long as the rest of the status
_log = structlog.get_logger()


class Node:
    """A running replica, which also acts as the `Process` of its rounds.

    `run` serves until it is cancelled or the replica must stop, and `close` flushes the WAL.

    Tests and benchmarks create faulty replicas by passing subclasses of the core and the state, through a separate
    entry point.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        *,
        make_replica: ReplicaFactory = Replica,
        make_state: StateFactory = ReplicatedState,
        identity: OwnIdentity | None = None,
        epochs: Epochs | None = None,
        handoff: EpochHandoff | None = None,
        listening: dict[str, socket.socket] | None = None,
        code: LocalReleases | None = None,
        handover: Handover | None = None,
    ) -> None:
        """Read the keys, load the service and recover from disk.  This requires a running event loop.

        `epochs` must end with the epoch of `config.cluster`.  Pass `handoff` if the previous epoch has just ended in
        this process, the ports of `FirstStartOrdered` as `listening`, and `code` if this process has already inspected
        the service.  The first node after a switch of releases gets the `handover`.  Raises the errors in `bft.errors`.
        """
        self.config: Final = config
        cluster = config.cluster
        identity = identity or OwnIdentity(config)
        identity.enter_epoch(config)
        identity.check_pinned()
        self._identity: Final = identity
        limits = Limits.of(cluster.parameters)
        self._epochs = epochs or Epochs((cluster,))
        self._handoff = handoff
        self._listening = listening if handoff is None else handoff.ports
        code = code or LocalReleases(config)
        self._code: Final = code
        self._state = _new_state(cluster, code, make_state) if handoff is None else handoff.state
        self._state.release.replica_keys = tuple(cluster.replica_keys)
        self.executor: Final = BatchExecutor(cluster.parameters, CertifiedMemberKeys(cluster), self._state)
        if handoff is None:
            self.executor.admin_commands.revocations.inherit_all(cluster.revocations)
        verified = VerifiedStatements(cluster.parameters)
        self.data, recovered = _open_data(config, handoff, limits, handover.lock if handover else None)
        signer = KeySigner(identity.key, cluster.domain, verified)
        self.core: Final = make_replica(
            id=config.id,
            parameters=config.own_parameters,
            signer=signer,
            executor=self.executor,
            state=self._state,
            wal=self.data.batches,
        )
        self._releases = ReleaseKeeper(code, self._state, config.data) if handoff is None else handoff.releases
        if handoff is None:
            # Not earlier: with data in another format, the versions in cluster.toml mean something else.
            set_initial_versions(cluster, self._state)
        self._is_amnesiac = recovered is not None and recovered.amnesiac
        self._schedule = Schedule(self._run_round)
        self.wake: Final = self._schedule.wake
        self._observations = Observations(Timeline() if handoff is None else handoff.history)
        self.counters: Final = self._observations.counters
        self._free_memory = FreeMemory()
        self._warning_log = WarningLog()
        self._disk = DataDisk(self.data, self._on_synced, self._on_truncated)
        self._disk_keeper = DiskKeeper(self.data, self._state)
        self.member: Final = cluster.replicas[config.id].member
        authenticator = Authenticator(cluster.domain, cluster.replica_keys, limits, verified=verified)
        journal = JournalPorts(
            files=self.data.journal,
            bytes_max=config.own_parameters.journal_bytes_max,
            origin=origin_of(cluster.cluster),
            keys=cluster.replica_keys,
            sign=identity.key.sign,
            verify=verify,
        )
        ports = Ports(
            process=self,
            clock=time,
            disk=self._disk,
            journal=journal,
            opener=authenticator,
            encode=encode_frame,
            client_files_max=file_shares().clients,
        )
        self.rounds: Final[Rounds] = Rounds(self.core, self.executor, cluster.parameters, ports)
        self.network: Final = Network(
            config,
            identity,
            self.rounds.connections,
            peer_refusal=partial(peer_refusal, config.id),
            client_refusal=client_refusal,
            proofs_since=self._epochs.since,
            follow=self._follow,
            on_dial_refused=self.rounds.connections.on_dial_refused,
            other_work=self.rounds.interruptions,
        )
        self._roll_caller = RollCaller(config, identity, partial(self.rounds.readiness.submit, config.id))
        self._scrubber = Scrubber(self._state, self.data.snapshots)
        self.key: Final = identity.key.public.raw
        self._first_start = FirstStart(config, self.key, self._on_first_start)
        runtime = runtime_of(code.installed.release)
        self.watch: Final = ServiceWatch(self._state, None if runtime is None else config.data)
        place = None if self.data.snapshots is None else config.data
        self._results = RecentResults(place, cluster.parameters.checkpoint_interval, runtime)
        self.executor.trace(Tracer(self._on_traced, has_details=runtime is not None))
        self._voting = Voting(self.core, self.rounds, self.data)
        self._status = StatusReport(
            config=config,
            runtime=runtime,
            releases=self._releases,
            core=self.core,
            executor=self.executor,
            data=self.data,
            scrubber=self._scrubber,
            disk=self._disk_keeper,
            network=self.network,
            rounds=self.rounds,
            signer=signer,
            authenticator=authenticator,
            observations=self._observations,
            voting=self._voting,
            watch=self.watch,
            first_start=self._first_start,
        )
        try:
            with self.watch.blaming():
                self._recover(recovered, handover.paused if handover else None)
        except BaseException:
            self.watch.close()
            raise
        self._over: asyncio.Future[Exception] = asyncio.get_running_loop().create_future()
        self._is_handed_off = False  # `run` has raised NextEpoch, and the next node takes the handoff

    def _recover(self, recovered: Recovered | None, paused: PausedRounds | None) -> None:
        """Bring the new core to where the replica stopped or, after a handoff, to where the epoch begins."""
        config = self.config
        core = self.core
        if recovered is None:
            self.rounds.recover((), CheckpointCertificate((), config.cluster.parameters.begins))
        elif recover(config, self.data, recovered, self._state, self.rounds, paused):
            saved = self.rounds.saves.durable
            records = recovered.record_count
            _log.info("recovered", snapshot=saved, records=records, last_executed=core.last_executed, view=core.view)
        core.repeat_early_replies()
        self._results.end_replay()
        self._releases.start()
        if self.core.last_executed < config.cluster.parameters.begins.seq:
            self.executor.admin_commands.load()  # an earlier epoch's state determines who may see the status

    # --- lifecycle

    def bind(self) -> None:
        """Listen on the peer port and the client port.  Raises EnvironmentFailure if a port cannot be bound."""
        self.network.bind(self._listening)

    async def run(self) -> None:
        """Serve until cancelled.

        Raises StorageFailure or DataDirectoryError if the replica must stop, StateDamage if it must restart, NextEpoch
        when a new epoch begins, FirstStartOrdered when the administrator orders the first start, and ReleaseSwitched.
        """
        with self.watch.blaming():
            self.rounds.start(self._start())
        if not self.core.is_amnesiac:
            self._first_start.mark_used()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._schedule.serve())
            tasks.create_task(self._disk.run_commits(self.rounds.saves))
            tasks.create_task(self._disk.fail_with_wal())
            tasks.create_task(self._scrubber.run())
            tasks.create_task(self._disk_keeper.run())
            tasks.create_task(self._observations.history.run(self._status.standing))
            tasks.create_task(self._probe_and_measure())
            tasks.create_task(self.network.serve())
            following = await self._over
            if isinstance(following, ReleaseSwitched):
                await self._disk.drain()  # sends the last messages, which a peer may need to reach the switch
            self._is_handed_off = True
            raise following

    async def _probe_and_measure(self) -> None:
        prober = self.rounds.prober
        while True:
            prober.send(votes=self._voting.obstacle() is None)
            totals = Totals(
                now_ns=time.monotonic_ns(),
                syncs=self.data.wal.syncs,
                sync_ns=self.data.wal.sync_ns,
                cpu_wait_ns=cpu_wait_ns(),
                service_ns=self.watch.service_ns,
                charged_ns=self._state.calls.charged * UNIT_NS,
            )
            self._observations.delays.sample(
                totals,
                interval_ns=PROBE_INTERVAL_NS,
                longest_operation=self.watch.take_longest(),
                round_trips_ns={peer: heard.round_trip_ns or 0 for peer, heard in prober.heard.items()},
                throttled_ns={name: account.throttled_ns for name, account in self.rounds.accounts.tenants.items()},
            )
            self._warn_about_clones()
            self._releases.on_saved(self.rounds.saves.durable)
            await asyncio.sleep(PROBE_INTERVAL_NS / SECOND)

    def _warn_about_clones(self) -> None:
        for peer, standbys in self.rounds.connections.standbys.items():
            if hosts := standbys.clone_hosts:
                self._warning_log.warn(
                    f"clone {peer}",
                    "ignoring a second process with a peer's key; stop that clone",
                    peer=peer,
                    hosts=", ".join(hosts),
                )

    async def transfer_leadership(self) -> None:
        """Hand the leadership over before a planned stop.

        Returns once another replica leads, when the peers alone do not form a quorum, or after a few seconds.
        """
        if self.rounds.blocks_shutdown:
            await asyncio.sleep(_JOINT_STOP_S)
        if not self.rounds.blocks_shutdown:
            return
        self.rounds.post(TransferLeadership())
        until = time.monotonic() + _LEADERSHIP_TRANSFER_MAX_S
        while self.rounds.blocks_shutdown and time.monotonic() < until:  # noqa: ASYNC110 (the core and the connections change it)
            await asyncio.sleep(_LEADERSHIP_TRANSFER_POLL_S)
        await asyncio.sleep(_LEADERSHIP_TRANSFER_POLL_S)  # the requests that waited here go to the new primary

    async def hand_over(self, ports: dict[str, socket.socket]) -> Handover:
        """Pause execution and commit its blocks, after `run` has raised ReleaseSwitched and before `close`.

        Raises StorageFailure, for example if the disk is too full for the blocks, or StateDamage.
        """
        _log.info("starting a new process", release=self._state.release.code, after=self.core.last_executed)
        paused = self.rounds.pause()
        if self.data.snapshots is not None:
            await self.data.snapshots.commit()
        code = self._code
        return Handover(
            code.config, code.installed, self._identity.files_in_use, paused, self.data.lock.duplicate(), ports
        )

    async def close(self) -> None:
        """Write the pending records, close all connections and release the data directory."""
        self.watch.close()
        self._roll_caller.close()
        self._results.close()
        if not self.data.wal.failed.done():
            self.rounds.stop()
            await self._disk.drain()
        self.network.close()
        self.rounds.connections.close_all()
        ending = self._over.result() if self._over.done() and not self._over.cancelled() else None
        handoff = ending.handoff if isinstance(ending, NextEpoch) else None
        if handoff is None:
            await self.data.close()
        elif not self._is_handed_off:  # the node was told to stop at the same moment
            await handoff.close()

    # --- for the rounds

    def _run_round(self) -> int | None:
        if self.data.wal.failed.done():
            raise self.data.wal.failed.result()
        if self._switch_if_due():
            return None
        try:
            due_ns = self.rounds.run()
        except MemoryError:
            with self.watch.blaming():
                raise
        self._switch_if_due()
        if self.rounds.epoch_end.is_reached and not self._over.done():
            self._advance_epoch()
        return due_ns

    def _switch_if_due(self) -> bool:
        is_due = self.rounds.needs_new_process
        if is_due and not self._over.done():
            self._over.set_result(ReleaseSwitched(self.network.detach()))
        return is_due

    def on_step(self, event: Event | None, effects: list[Effect]) -> None:
        if type(event) is DiskMeasured:
            log = _log.info if self.core.disk.own is DiskRoom.AMPLE else _log.warning
            log("disk space", room=self.core.disk.own.name.lower(), **event.use._asdict())
        for effect in effects:
            if type(effect) is fx.Persist:
                self._observations.phases.saw(effect.record)
            elif type(effect) not in _UNOBSERVED:
                if type(effect) in (fx.Diverged, fx.CannotRepair):
                    self._results.disown()
                elif type(effect) is fx.Rejoined:  # this step's messages have not been sent yet
                    self._first_start.mark_used()
                self._observations.note(effect, in_view=self.core.view)

    def _on_traced(self, trace: BatchTrace) -> None:
        self._results.on_batch(trace, self._state.release.code)

    def on_replied(self, seq: Seq) -> None:
        self._observations.phases.passed(seq, Phase.REPLIED)

    def status(self, *, needs_root: bool = False) -> Any:
        """Return the status as a JSON-serialisable value.  It contains the state's root if that is needed or cheap."""
        status = self.figures()
        if needs_root or self.executor.unhashed_bytes <= _CHEAP_ROOT_BYTES:
            status = replace(status, state_root=self.core.state_root.hex())
        return to_builtins(status, str_keys=True)

    def figures(self) -> ReportedStatus:
        """Return the status without the state's root, which would require hashing all changes since the last root."""
        return self._status.document()

    def why_not_ready(self) -> str:
        return self._voting.why_not_ready()

    def examine(self, question: Examine, name: str, member: str) -> dict[str, Any]:
        has_replica = any(replica.member == member for replica in self.config.cluster.replicas)
        return examine(
            question, self._results, self._state, self.executor.journal.recent_secrets, name, has_replica=has_replica
        )

    def begin(self, order: Begin) -> dict[str, Any]:
        cluster = self.config.cluster
        (member,) = [each for each in cluster.members if each.name == self.member]
        may_have_voted = is_too_late(self._epochs, self.key, stable=self.core.stable.seq)
        return self._first_start.on_begin(order, member, may_have_voted=may_have_voted)

    def _on_first_start(self) -> None:
        if not self._over.done():
            self._over.set_result(FirstStartOrdered(self.network.detach()))

    def defragment(self) -> None:
        self._disk_keeper.ask_to_defragment()

    def say_ready(self, proposal: PendingCommand) -> Authenticated[Request] | None:
        return self._roll_caller.say_ready(proposal)

    def sign_statement(self, subject: bytes) -> Authenticated[Request]:
        return self._roll_caller.sign_statement(subject)

    def ask_newcomers(self, proposal: PendingCommand) -> None:
        in_force = self._state.in_force
        self._roll_caller.ask_newcomers(proposal, in_force.versions, in_force.approved_code)

    def prove(self, stable: CheckpointCertificate, state: Snapshot, key: bytes) -> bytes:
        return StateProof.of(self.config.cluster, stable, state, key, self._state.reads.referred_key).encode()

    def _on_synced(self, number: int) -> None:
        self.rounds.outgoing.on_synced(number)

    def _on_truncated(self, seq: Seq) -> None:
        self._results.trim(seq)
        self._free_memory.release(
            sum([each.traffic.sent + each.traffic.received for each in self.network.settings.values()])
        )

    # --- the next epoch

    def _advance_epoch(self) -> None:
        stable = self.core.stable
        state = self._state.checkpoints.snapshot_at(stable.seq)
        if state is not None:
            epochs = self._epochs.extended((make_epoch_proof(stable, state),))
            frame = encode_frame(EpochProofs(epochs.since(self.config.cluster.epoch)))
            for connection in self.rounds.connections.of_clients:
                connection.transport.send(frame)
                connection.transport.flush()
            self._leave_epoch(epochs, self.rounds.epoch_end.advance())

    def _follow(self, proofs: bytes) -> None:
        """Follow a peer's proofs to a later epoch. Raises InvalidMessage if the proofs are invalid."""
        epochs = self._epochs.follow(proofs)
        certificate = certificate_in(epochs.proofs[len(self._epochs.proofs)], self.config.cluster)
        succession = self.rounds.epoch_end.follow(certificate)
        if succession is not None and not self._over.done():
            self._leave_epoch(epochs, succession)

    def _leave_epoch(self, epochs: Epochs, succession: Succession) -> None:
        handoff = None
        if succession.keeps_state:
            ports = self.network.detach()
            handoff = EpochHandoff(
                self._state, self.data, ports, succession.is_first, self._observations.history, self._releases
            )
        self._over.set_result(NextEpoch(epochs, handoff, amnesiac=succession.is_amnesiac))

    # --- start

    def _start(self) -> Start:
        """Build the start event.  A new process always asks its peers for earlier votes: its files may be outdated."""
        if self._handoff is not None and self._handoff.is_first:
            return Start()
        if self._is_amnesiac:
            lost = str(self.config.data)
            _log.warning(
                "data directory lost: the replica may not sign until its earlier votes no longer matter; if the disk "
                "is merely not mounted, stop the replica and mount the disk",
                directory=lost,
                volume=self._first_start.blank_id,
            )
        return Start(1 + secrets.randbits(63), self._is_amnesiac)


def _open_data(
    config: ReplicaConfig, handoff: EpochHandoff | None, limits: Limits, lock: DirectoryLock | None
) -> tuple[DataDirectory, Recovered | None]:
    if handoff is not None:
        handoff.data.enter_epoch(limits)
        return handoff.data, None
    cluster = config.cluster
    if cluster.epoch == 0 and cluster.genesis_root is None and Marker(config.first_start).is_unused:
        require_supported_version(config, cluster.versions)  # opening the directory would use up the first start
    identity = Identity(cluster.cluster, config.first_id)
    return DataDirectory.open(config.data, config.first_start, identity, config.durability, limits, lock)


def _new_state(cluster: ClusterConfig, code: LocalReleases, make_state: StateFactory) -> ReplicatedState:
    state = make_state(code.first_service())
    state.set_policy(cluster.policy)
    return state
