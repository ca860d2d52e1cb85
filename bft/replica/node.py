"""The node, which runs the rounds of one replica for one epoch on real sockets, files and clocks."""

import asyncio
import dataclasses
import secrets
import socket
import time
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import Any, Final

from msgspec import to_builtins
from msgspec.structs import replace

from bft.authenticator import Authenticator
from bft.common.codec import Begin, EpochProofs, Examine, Limits, encode_frame
from bft.common.codec.signer import KeySigner, VerifiedStatements
from bft.common.config.replica import ReplicaConfig
from bft.common.config.status import ReportedStatus
from bft.common.net.greeting import client_refusal, peer_refusal
from bft.common.net.schedule import Schedule
from bft.common.proofs.epochs import Epochs, certificate_in, make_epoch_proof
from bft.common.proofs.member_keys import CertifiedMemberKeys
from bft.common.proofs.state_proof import StateProof
from bft.consensus import effects as fx
from bft.consensus.effects import Effect
from bft.consensus.events import DiskMeasured, Event, Start, TransferLeadership
from bft.consensus.replica import Replica
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.execution.trace import BatchTrace, Tracer
from bft.governance.pending_commands import PendingCommand
from bft.journal.notes import origin_of
from bft.protocol.cost import UNIT_NS
from bft.protocol.messages import Authenticated, CheckpointCertificate, DiskRoom, Request, Seq
from bft.protocol.parameters import SECOND
from bft.releases.runtime import runtime_of
from bft.replica import logs
from bft.replica.allocator import FreeMemory
from bft.replica.disk import DataDisk
from bft.replica.disk_keeper import DiskKeeper
from bft.replica.first_start import FirstStart, is_too_late
from bft.replica.inheritance import Ending, Inheritance, Next, StateFactory
from bft.replica.monitoring.delays import Totals, cpu_wait_ns
from bft.replica.monitoring.examination import examine
from bft.replica.monitoring.observations import Observations
from bft.replica.monitoring.phases import Phase
from bft.replica.monitoring.status import StatusReport
from bft.replica.monitoring.voting import Voting
from bft.replica.network import Network, file_shares
from bft.replica.next_process import Handover
from bft.replica.recovery import recover, set_initial_versions
from bft.replica.roll_call import RollCaller
from bft.replica.rounds.epoch_end import Succession
from bft.replica.rounds.ports import JournalPorts, Ports
from bft.replica.rounds.prober import PROBE_INTERVAL_NS
from bft.replica.rounds.rounds import Rounds
from bft.replica.scrub import Scrubber
from bft.replica.service_watch import ServiceWatch
from bft.replica.warning_log import WarningLog
from bft.state.snapshot import Snapshot
from bft.storage.directory import Recovered
from bft.storage.journal import log_dropped
from bft.storage.recent_results import RecentResults
from bft_crypto.verifier import verify

type ReplicaFactory = Callable[..., Replica]  # takes the same arguments as Replica

_UNOBSERVED: Final = frozenset({fx.Useful, fx.Proposed, fx.Send, fx.Broadcast, fx.SendReply})  # most effects
# When all replicas are stopped together, the peer connections close within this time, and no view change is needed.
_JOINT_STOP_S: Final = 0.2
# Two seconds more than the core's leadership transfer takes; supervisors kill after 10 s or later.
_LEADERSHIP_TRANSFER_MAX_S: Final = 8.0
_LEADERSHIP_TRANSFER_POLL_S: Final = 0.01
_CHEAP_ROOT_BYTES: Final = 64 << 10  # hashing this much takes about as long as the rest of the status
_log = logs.OWN


class Node:
    """One replica in one epoch.  It connects the rounds to the network, the disk and the clock, as their `Process`.

    The constructor recovers from the disk, `bind` opens the ports, `run` serves until something else must take over
    (`bft.replica.inheritance`), and `close` flushes the WAL.

    Tests and benchmarks create faulty replicas by passing subclasses of the core and the state, through a separate
    entry point.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        inherited: Inheritance | None = None,
        *,
        make_replica: ReplicaFactory = Replica,
        make_state: StateFactory = ReplicatedState,
    ) -> None:
        """Load the service and recover.  This requires a running event loop.  Raises the errors in `bft.errors`."""
        self.config: Final = config
        cluster = config.cluster
        inherited = inherited or Inheritance.of(config)
        self._inherited: Final = inherited
        identity = inherited.identity
        identity.enter_epoch(config)
        identity.check_pinned()
        self.key: Final = identity.key.public.raw
        self.member: Final = cluster.replicas[config.id].member

        # The state, and the core that orders its batches.
        self._open, recovered = inherited.open(config, make_state)
        self._state: Final = self._open.state
        self.data: Final = self._open.data
        self._state.release.replica_keys = tuple(cluster.replica_keys)
        self.executor: Final = BatchExecutor(cluster.parameters, CertifiedMemberKeys(cluster), self._state)
        verified = VerifiedStatements(cluster.parameters)
        signer = KeySigner(identity.key, cluster.domain, verified)
        self.core: Final = make_replica(
            id=config.id,
            parameters=config.own_parameters,
            signer=signer,
            executor=self.executor,
            state=self._state,
            wal=self.data.batches,
        )
        if recovered is not None:
            self.executor.admin_commands.revocations.inherit_all(cluster.revocations)
            # Not before the directory is open: with data in another format, these versions mean something else.
            set_initial_versions(cluster, self._state)
        self._is_amnesiac = recovered is not None and recovered.amnesiac

        # The rounds, and their input and output.
        self._schedule = Schedule(self._run_round)
        self.wake: Final = self._schedule.wake
        self._observations = Observations(self._open.history)
        self.counters: Final = self._observations.counters
        self._disk = DataDisk(self.data, self._on_synced, self._on_truncated)
        limits = Limits.of(cluster.parameters)
        authenticator = Authenticator(cluster.domain, cluster.replica_keys, limits, verified=verified)
        self.rounds: Final[Rounds] = Rounds(self.core, self.executor, cluster.parameters, self._ports(authenticator))
        self.network: Final = self._new_network()
        self._roll_caller = RollCaller(config, identity, partial(self.rounds.readiness.submit, config.id))
        self._first_start = FirstStart(config, self.key, partial(self._end_in_this_epoch, Next.FIRST_START))

        # Maintenance and monitoring.
        self._free_memory = FreeMemory()
        self._warning_log = WarningLog()
        self._disk_keeper = DiskKeeper(self.data, self._state)
        self._scrubber = Scrubber(self._state, self.data.snapshots)
        runtime = runtime_of(inherited.code.installed.release)
        self.watch: Final = ServiceWatch(self._state, None if runtime is None else config.data)
        place = None if self.data.snapshots is None else config.data
        self._results = RecentResults(place, cluster.parameters.checkpoint_interval, runtime)
        self.executor.trace(Tracer(self._on_traced, has_details=runtime is not None))
        self._voting = Voting(self.core, self.rounds, self.data)
        self._status = StatusReport(
            config=config,
            runtime=runtime,
            releases=self._open.releases,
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
        # After a switch, the recovery executes only the batches that have waited for the new release.
        replaying = logs.SERVICE.replaying() if self._inherited.paused is None else nullcontext()
        try:
            with self.watch.blaming(), replaying:
                self._recover(recovered)
        except BaseException:
            self.watch.close()
            raise
        self._ending: asyncio.Future[Ending] = asyncio.get_running_loop().create_future()
        self._has_returned = False  # `run` has returned the ending, so its caller owns the inheritance

    def _ports(self, authenticator: Authenticator) -> Ports:
        cluster = self.config.cluster
        journal = JournalPorts(
            files=self.data.journal,
            bytes_max=self.config.journal_bytes_max,
            on_dropped=log_dropped,
            origin=origin_of(cluster.cluster),
            keys=cluster.replica_keys,
            sign=self._inherited.identity.key.sign,
            verify=verify,
        )
        return Ports(
            process=self,
            clock=time,
            disk=self._disk,
            journal=journal,
            opener=authenticator,
            encode=encode_frame,
            client_files_max=file_shares().clients,
        )

    def _new_network(self) -> Network:
        return Network(
            self.config,
            self._inherited.identity,
            self.rounds.connections,
            peer_refusal=partial(peer_refusal, self.config.id),
            client_refusal=client_refusal,
            proofs_since=self._inherited.epochs.since,
            follow=self._follow,
            on_dial_refused=self.rounds.connections.on_dial_refused,
            other_work=self.rounds.interruptions,
        )

    def _recover(self, recovered: Recovered | None) -> None:
        """Bring the new core to where the replica stopped or, with an inherited state, to where the epoch begins."""
        config = self.config
        core = self.core
        if recovered is None:
            self.rounds.recover((), CheckpointCertificate((), config.cluster.parameters.begins))
        elif recover(config, self.data, recovered, self._state, self.rounds, self._inherited.paused):
            saved = self.rounds.saves.durable
            records = recovered.record_count
            _log.info("recovered", snapshot=saved, records=records, last_executed=core.last_executed, view=core.view)
        core.repeat_early_replies()
        self._results.end_replay()
        self._open.releases.start()
        if self.core.last_executed < config.cluster.parameters.begins.seq:
            self.executor.admin_commands.load()  # an earlier epoch's state determines who may see the status

    # --- lifecycle

    def bind(self) -> None:
        """Listen on the peer port and the client port.  Raises EnvironmentFailure if a port cannot be bound."""
        self.network.bind(self._inherited.ports)

    async def run(self) -> Ending:
        """Serve until cancelled, or until another node or process must take over.

        Raises StorageFailure or DataDirectoryError if the replica must stop, and StateDamage if it must restart.
        """
        with self.watch.blaming():
            self.rounds.start(self._start())
        if not self.core.is_amnesiac:
            self._first_start.mark_used()
        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(self._schedule.serve()),
                group.create_task(self._disk.run_commits(self.rounds.saves)),
                group.create_task(self._disk.fail_with_wal()),
                group.create_task(self._scrubber.run()),
                group.create_task(self._disk_keeper.run()),
                group.create_task(self._observations.history.run(self._status.standing)),
                group.create_task(self._probe_and_measure()),
                group.create_task(self.network.serve()),
            ]
            ending = await self._ending
            if ending.next is Next.PROCESS:
                await self._disk.drain()  # sends the last messages, which a peer may need to reach the switch
            for task in tasks:
                task.cancel()
        self._has_returned = True
        return ending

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
            self._open.releases.on_saved(self.rounds.saves.durable)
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
        """Pause execution and commit its blocks, after `run` has asked for a new process and before `close`.

        Raises StorageFailure, for example if the disk is too full for the blocks, or StateDamage.
        """
        _log.info("starting a new process", release=self._state.release.code, after=self.core.last_executed)
        paused = self.rounds.pause()
        if self.data.snapshots is not None:
            await self.data.snapshots.commit()
        code = self._inherited.code
        identity = self._inherited.identity.files_in_use
        return Handover(code.config, code.inspections, identity, paused, self.data.lock.duplicate(), ports)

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
        has_ended = self._ending.done() and not self._ending.cancelled()
        left = self._ending.result().inheritance if has_ended else None
        if left is None or left.open_state is None:
            await self.data.close()
        if left is not None and not self._has_returned:  # the node was told to stop at the same moment
            await left.close()

    def _end_in_this_epoch(self, following: Next) -> None:
        if not self._ending.done():
            left = dataclasses.replace(self._inherited.afresh(self._inherited.epochs), ports=self.network.detach())
            self._ending.set_result(Ending(following, left))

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
        if self.rounds.epoch_end.is_reached and not self._ending.done():
            self._advance_epoch()
        return due_ns

    def _switch_if_due(self) -> bool:
        is_due = self.rounds.needs_new_process
        if is_due:
            self._end_in_this_epoch(Next.PROCESS)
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
        return self._with_root(self._status.document(), needs_root=needs_root)

    def public_status(self, *, needs_root: bool) -> Any:
        """Return the same without any key, for the admin port."""
        return self._with_root(self.figures(), needs_root=needs_root)

    def _with_root(self, status: ReportedStatus, *, needs_root: bool) -> Any:
        if needs_root or self.executor.unhashed_bytes <= _CHEAP_ROOT_BYTES:
            status = replace(status, state_root=self.core.state_root.hex())
        return to_builtins(status, str_keys=True)

    def figures(self) -> ReportedStatus:
        """Return the public status without the state's root, which would require hashing all recent changes."""
        return self._status.document().without_keys()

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
        may_have_voted = is_too_late(self._inherited.epochs, self.key, stable=self.core.stable.seq)
        return self._first_start.on_begin(order, member, may_have_voted=may_have_voted)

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
            epochs = self._inherited.epochs.extended((make_epoch_proof(stable, state),))
            frame = encode_frame(EpochProofs(epochs.since(self.config.cluster.epoch)))
            for connection in self.rounds.connections.of_clients:
                connection.transport.send(frame)
                connection.transport.flush()
            self._leave_epoch(epochs, self.rounds.epoch_end.advance())

    def _follow(self, proofs: bytes) -> None:
        """Follow a peer's proofs to a later epoch. Raises InvalidMessage if the proofs are invalid."""
        epochs = self._inherited.epochs.follow(proofs)
        certificate = certificate_in(epochs.proofs[len(self._inherited.epochs.proofs)], self.config.cluster)
        succession = self.rounds.epoch_end.follow(certificate)
        if succession is not None and not self._ending.done():
            self._leave_epoch(epochs, succession)

    def _leave_epoch(self, epochs: Epochs, succession: Succession) -> None:
        left = self._inherited.afresh(epochs)
        if succession.keeps_state:  # otherwise the replica was behind, or lost its disk
            ports = self.network.detach()
            left = dataclasses.replace(left, ports=ports, open_state=self._open, has_not_voted=succession.is_first)
        self._ending.set_result(Ending(Next.EPOCH, left, succession.is_amnesiac))

    # --- start

    def _start(self) -> Start:
        """Build the start event.  A new process always asks its peers for earlier votes: its files may be outdated."""
        if self._inherited.has_not_voted:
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
