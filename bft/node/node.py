"""A replica's node: the rounds that feed the core, and the connections, WAL and snapshots around the core."""

import asyncio
import json
import secrets
import socket
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

import structlog

from bft.codec import EpochProofs, Limits, encode_frame
from bft.codec.auth import Authenticator, KeySigner, VerifiedStatements
from bft.config import Address, ClusterConfig, ReplicaConfig
from bft.core import effects as fx
from bft.core.effects import Effect, Rejection
from bft.core.events import (
    ClientGone,
    ClientRequest,
    Connected,
    Event,
    Instant,
    Received,
    SnapshotSaved,
    Start,
    StateDamaged,
    Tick,
    TransferLeadership,
)
from bft.core.replica import Replica
from bft.errors import ConfigurationError
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.net.clients import OUTBOUND_BYTES_MAX as CLIENT_OUTBOUND_BYTES_MAX
from bft.net.clients import ClientPort, tenant_at
from bft.net.connection import Connection, ConnectionSettings
from bft.net.inbox import Frame, Inbox
from bft.net.peers import OUTBOUND_BYTES_MAX as PEER_OUTBOUND_BYTES_MAX
from bft.net.peers import PeerNetwork
from bft.net.warning_log import WarningLog
from bft.node.admission import CertificateAdmission
from bft.node.allocator import FreeMemory
from bft.node.answers import Answers
from bft.node.gate import ClientQuery, Gate, Opened, StateQuestion
from bft.node.history import History
from bft.node.identity import OwnIdentity
from bft.node.observations import Observations
from bft.node.outgoing import Outgoing, Round
from bft.node.phases import Phase
from bft.node.recovery import advance_epoch, recover
from bft.node.runtime import RuntimeRecord, runtime_of
from bft.node.schedule import Schedule
from bft.node.scrub import Scrubber
from bft.node.service_bugs import ServiceBugs
from bft.node.snapshots import SnapshotWriter
from bft.node.spare_time import SpareTime
from bft.node.status import StatusReport
from bft.node.useless_frames import UselessFrames
from bft.proofs.epochs import Epochs, certificate_in, make_epoch_proof
from bft.protocol.messages import (
    EarlyReply,
    Refusal,
    Reply,
    Request,
    StableCheckpoint,
)
from bft.service import StateMachine
from bft.service.loader import ServiceNotFound, load_service
from bft.storage.directory import DataDirectory, Recovered
from bft.storage.wal_format import Identity


@dataclass(frozen=True, slots=True)
class EpochHandoff:
    """The resources that a node passes to the next epoch's node in the same process, so that clients hardly wait.

    Opening the data again would take time that grows with the state.
    """

    state: ReplicatedState  # the next epoch's initial state, already on disk
    data: DataDirectory
    peer_port: socket.socket | None  # both go on listening, so that no connection is refused between the two nodes
    client_port: socket.socket | None
    is_first: bool  # no later epoch had begun when this process asked the peers for the replica's earlier votes
    history: History

    async def close(self) -> None:
        """Release the resources, because no next node follows."""
        for port in (self.peer_port, self.client_port):
            if port is not None:
                port.close()
        await self.data.close()


class NextEpoch(Exception):
    """The replica's epoch is over: a node for `epochs.current` replaces the running node."""

    def __init__(self, epochs: Epochs, handoff: EpochHandoff | None, *, amnesiac: bool) -> None:
        super().__init__(f"epoch {epochs.current.epoch} has begun")
        self.epochs: Final = epochs
        self.handoff: Final = handoff  # None: the replica was behind, or lost its disk
        self.amnesiac: Final = amnesiac  # the replica may have lost votes of the next epoch, too


ReplicaFactory: TypeAlias = Callable[..., Replica]  # called as Replica is
StateFactory: TypeAlias = Callable[[StateMachine], ReplicatedState]

_FROM_REPLICAS: Final = 128  # frames of a round, at most
_FROM_CLIENTS: Final = 64
_LONGER_ALONE: Final = 4  # so that the frames of one busy client fill a batch
_ANSWERING_NS: Final = (
    2_000_000  # of a round, for queries and repeated results, because the replicas' messages wait meanwhile
)
_SMALL_BYTES: Final = 4096  # a request up to this size is accepted even when disk space is low
_REPEATING_NS: Final = 8  # a byte of a result that a client asks for again, to encode and to send
_PROGRESS: Final = (fx.Executed, fx.CatchingUp)  # a frame that has such effects was useful
# When all replicas are stopped together, the peer connections close within this time, and no view change is needed.
_JOINT_STOP_S: Final = 0.2
# Two seconds more than the core's leadership transfer takes; supervisors kill after 10 s or later.
_LEADERSHIP_TRANSFER_MAX_S: Final = 8.0
_LEADERSHIP_TRANSFER_POLL_S: Final = 0.01
_log = structlog.get_logger()


class Node:
    """A running replica. `run` serves until cancelled or until the replica must stop; `close` flushes the WAL.

    Tests and benchmarks make faulty replicas with subclasses of core and state, through a separate entry point.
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
    ) -> None:
        """Read keys, load the service, recover.  Raises the errors of `bft.errors`; needs a running event loop.

        `epochs` end with that of `config.cluster`.  `handoff` is there if the epoch before ended in this process just
        now.
        """
        self.config: Final = config
        cluster = config.cluster
        identity = identity or OwnIdentity(config)
        identity.enter_epoch(config)
        identity.check_pinned()
        limits = Limits.of(cluster.parameters)
        self._epochs = epochs or Epochs((cluster,))
        self._handoff = handoff
        self._state = _new_state(cluster, make_state) if handoff is None else handoff.state
        self.executor: Final = BatchExecutor(cluster.parameters, CertificateAdmission(cluster), self._state)
        verified = VerifiedStatements()
        self.core: Final = make_replica(
            id=config.id,
            parameters=cluster.parameters,
            signer=(signer := KeySigner(identity.key, cluster.domain, verified)),
            executor=self.executor,
            state=self._state,
        )
        # `recovered` is not kept, because the core could not free its batches then: up to hundreds of megabytes.
        self.data, recovered = _open_data(config, handoff, limits)
        if handoff is None:  # only now: beside data of another format, the versions in cluster.toml mean something else
            self._state.set_initial_versions(cluster.versions)
        self._is_amnesiac = recovered is not None and recovered.amnesiac
        self._schedule = Schedule(self._run_round)
        self._round = Round()  # the current round, or the next round
        self._local: list[Event] = []  # events that the node generates
        self._after_start: list[Event] = []  # events that must precede every frame
        self._has_disk_space = False  # on the disk, as this round has seen
        self._repeated_bytes = 0  # in this round, of results that clients asked for again
        self._inbox = Inbox(self._schedule.wake, self.core.shares)
        warning_log = WarningLog()
        self.peers: Final = PeerNetwork(
            cluster,
            config.id,
            listen=config.listen_peer,
            server_context=identity.server_context,
            client_contexts=identity.client_contexts,
            settings=ConnectionSettings(
                cluster,
                identity.subject,
                limits,
                limits.peer,
                waiting_bytes_max=PEER_OUTBOUND_BYTES_MAX,
                epoch_proofs_since=self._epochs.since,
            ),
            inbox=self._inbox,
            warning_log=warning_log,
            follow=self._follow,
            on_connected=lambda peer: self._post(Connected(peer)),
        )
        self.clients: Final = ClientPort(
            listen=config.listen_client,
            server_context=identity.server_context,
            settings=ConnectionSettings(
                cluster,
                identity.subject,
                limits,
                limits.client,
                waiting_bytes_max=CLIENT_OUTBOUND_BYTES_MAX,
                epoch_proofs_since=self._epochs.since,
            ),
            inbox=self._inbox,
            warning_log=warning_log,
            on_closed=self._on_client_closed,
        )
        self.answers: Final[Answers] = Answers(
            cluster,
            self.core,
            self._state,
            self.clients,
            self._schedule.wake,
            status=lambda: json.dumps(self.status()).encode(),
            shares=self.core.shares,
        )
        authenticator = Authenticator(cluster.domain, cluster.replica_keys, limits, verified=verified)
        core = self.core
        self.gate: Final = Gate(authenticator, self.clients, core.is_redundant, core.expects)
        self._outgoing = Outgoing(self.data.wal, self.peers, self.clients, self._schedule.wake)
        self._snapshots = SnapshotWriter(
            self.data.snapshots,
            self._state,
            lambda seq: self._post(SnapshotSaved(seq)),
            self._schedule.wake,
            lambda: self.data.wal.bytes_written,
        )
        self._scrubber = Scrubber(self._state, self.data.snapshots)
        self._observations = Observations(History() if handoff is None else handoff.history)
        self._spare_time = SpareTime()
        self._free_memory = FreeMemory()
        self._useless = UselessFrames(self.peers.sources)
        self.counters: Final = self._observations.counters
        runtime = runtime_of(cluster.service)
        self._runtime_record = None if runtime is None else RuntimeRecord(config.data, runtime, core)
        self._status = StatusReport(
            config=config,
            runtime=runtime,
            core=core,
            executor=self.executor,
            data=self.data,
            snapshots=self._snapshots,
            scrubber=self._scrubber,
            peers=self.peers,
            clients=self.clients,
            inbox=self._inbox,
            gate=self.gate,
            outgoing=self._outgoing,
            signer=signer,
            authenticator=authenticator,
            observations=self._observations,
        )
        self._recover(recovered)
        self._over: asyncio.Future[NextEpoch] = asyncio.get_running_loop().create_future()
        self._is_handed_off = False  # `run` has raised NextEpoch, and the next node takes the handoff

    def _recover(self, recovered: Recovered | None) -> None:
        """Bring the new core to where the replica stopped or, after a handoff, to where the epoch begins."""
        config = self.config
        if recovered is None:
            advance_epoch(config.cluster.parameters.begins, core=self.core, snapshots=self._snapshots)
        elif not recover(config, self.data, recovered, core=self.core, state=self._state, snapshots=self._snapshots):
            self._after_start.append(StateDamaged())
        if self._runtime_record is not None and recovered is not None and recovered.records:
            self._runtime_record.check_replay()
        if self.core.last_executed < config.cluster.parameters.begins.seq:
            self.executor.admin_commands.load()  # an earlier epoch's state says who may see the status

    def status(self) -> dict[str, Any]:
        """The replica's status document, for administrators."""
        return self._status.document()

    # --- lifecycle

    def bind(self) -> tuple[Address, Address]:
        """Listen for peers and for clients; returns both addresses.  Raises EnvironmentFailure."""
        peer_port = None if self._handoff is None else self._handoff.peer_port
        client_port = None if self._handoff is None else self._handoff.client_port
        return self.peers.listener.bind(peer_port), self.clients.listener.bind(client_port)

    async def run(self) -> None:
        """Serve until cancelled.

        Raises StorageFailure or DataDirectoryError when the replica must stop, StateDamage when the replica must start
        anew, and NextEpoch when a new epoch begins.
        """
        if self._runtime_record is not None:
            self._runtime_record.note_start()
        now = self._now()
        for event in (self._start(), *self._after_start):
            self._gather(self.core.step(event, now))
        self._submit()
        self._close_revoked()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._schedule.serve())
            tasks.create_task(self._snapshots.run())
            tasks.create_task(self._scrubber.run())
            tasks.create_task(self._observations.history.run(self._status.standing))
            tasks.create_task(self.peers.listener.serve())
            tasks.create_task(self.clients.listener.serve())
            for dialer in self.peers.dialers.values():
                tasks.create_task(dialer.run())
            following = await self._over
            self._is_handed_off = True
            raise following

    async def transfer_leadership(self) -> None:
        """Before a planned stop: return once another replica leads, or when the peers alone are no quorum."""
        if self._should_transfer_leadership():
            await asyncio.sleep(_JOINT_STOP_S)
        if not self._should_transfer_leadership():
            return
        self._post(TransferLeadership())
        until = time.monotonic() + _LEADERSHIP_TRANSFER_MAX_S
        while self._should_transfer_leadership() and time.monotonic() < until:  # noqa: ASYNC110 (the core and the connections change it)
            await asyncio.sleep(_LEADERSHIP_TRANSFER_POLL_S)
        await asyncio.sleep(_LEADERSHIP_TRANSFER_POLL_S)  # the requests that waited here go to the new primary

    def _should_transfer_leadership(self) -> bool:
        """Whether this replica leads, and the connected peers alone are a quorum."""
        others = sum(map(self.peers.is_connected, self.peers.dialers))
        return self.core.blocks_shutdown and others >= self.core.quorums.quorum

    def note_planned_stop(self) -> None:
        """After `run` was cancelled: record the result of execution, for a start under another Python."""
        if self._runtime_record is not None:
            self._runtime_record.note_planned_stop()

    async def close(self) -> None:
        """Write the pending records, close all connections, release the data directory."""
        if self._outgoing.failure is None:
            self._outgoing.submit(Round([self.data.encode(self.core.last_record())], is_urgent=True))
            await self._outgoing.drain()
        self.peers.close()
        self.clients.close()
        self.answers.watches.close()
        self._outgoing.close()
        handoff = self._over.result().handoff if self._over.done() and not self._over.cancelled() else None
        if handoff is None:
            await self.data.close()
        elif not self._is_handed_off:  # the node was told to stop at the same moment
            await handoff.close()

    # --- one round

    @staticmethod
    def _now() -> Instant:
        return Instant(time.monotonic_ns(), time.time_ns())

    def _run_round(self) -> int | None:
        """Handle frames, local events and timers; returns when the next round is due, as `Schedule` expects."""
        if self._outgoing.failure is not None:
            raise self._outgoing.failure
        self._state.require_intact()  # the status reads the state between the rounds
        if self._outgoing.is_full or self._snapshots.lags:
            return None  # `Outgoing` or the end of the save wakes the schedule
        now = self._now()
        self._repeated_bytes = self.answers.took_ns = 0
        self._has_disk_space = False
        # No name holds the iterator, so the time of the last frame ends with the loop.
        for frame in self._inbox.take(
            from_replicas=_FROM_REPLICAS, from_clients=_FROM_CLIENTS, longer_alone=_LONGER_ALONE
        ):
            self._consume(frame, self.gate.open(frame), now)
            if self.answers.took_ns + self._repeated_bytes * _REPEATING_NS > max(_ANSWERING_NS, self._inbox.owed_ns):
                break  # only clients cause such work
        return self._end_round(now)

    def _end_round(self, now: Instant) -> int | None:
        """Send the messages of the round that began at `now`; returns as `_run_round`."""
        self._settle(now)
        if self.answers.has_questions():
            self._close_revoked()
            self.answers.answer_early(self._round)
        if self._round:
            self._submit()
        self._close_revoked()
        if self.answers:
            self.answers.serve(self._now())
        if self.core.is_over:
            self._advance_epoch()
        self.counters.rounds += 1
        if self._useless.worked(time.monotonic_ns() - now.monotonic_ns):
            self._useless.charge(primary=self.core.primary, clients_served_ns=self._inbox.clients_served_ns)
            self.core.shares.slowdown = self._useless.slowdown
        return self._next_due_ns()

    def _next_due_ns(self) -> int | None:
        """0 if there is more to do; otherwise when a sender's throttle ends or the core has a deadline."""
        throttle_ns = self._inbox.throttle_ns
        if throttle_ns == 0 or self._local or self.answers:
            return 0
        throttle_ends_ns = None if throttle_ns is None else time.monotonic_ns() + throttle_ns
        due = (self.core.next_deadline_ns, throttle_ends_ns, self.answers.early_due_ns)
        return min([due_ns for due_ns in due if due_ns is not None], default=None)

    def _consume(self, frame: Frame, opened: Opened, now: Instant) -> None:
        """Handle a frame, and note whether the frame advanced the protocol.

        The effects are encoded at once, so that the time for an answer counts as the time of the question.
        """
        self.counters.frames += 1
        source, sent = frame.source, self._round.to_peers
        answers = len(sent)
        if opened is None:  # refused or redundant
            source.was_useful = False
        elif isinstance(opened, Received):
            effects = self.core.absorb(opened, now)
            source.was_useful = self.core.is_counted or any(isinstance(effect, _PROGRESS) for effect in effects)
            self._gather(effects)
            if not source.was_useful:
                source.demanded_bytes += sum([len(answer) for _, answer in sent[answers:]])
        elif isinstance(opened, ClientRequest):
            effects = self._refuse_if_disk_is_low(opened.request.message, len(opened.request.payload))
            effects = effects or self.core.absorb(opened, now)
            self._gather(effects)
            if repeated := sum([_result_bytes(e.reply) for e in effects if isinstance(e, fx.SendReply)]):
                self._repeated_bytes += repeated
                self._inbox.charge(opened.tenant, repeated * _REPEATING_NS)
        elif isinstance(opened, ClientQuery):
            self.counters.queries += 1
            self._close_revoked()
            self.answers.answer(opened, self._round)
        elif isinstance(opened, StateQuestion):
            self.answers.ask(opened)

    def _settle(self, now: Instant) -> None:
        """Pass the local events to the core, and tell the core that the round is over."""
        began_ns = time.monotonic_ns()
        core = self.core
        effects: list[Effect] = []
        for event in self._local:
            effects += core.absorb(event, now)
        self._local.clear()
        effects += core.settle(now)
        due_ns = core.next_deadline_ns
        if due_ns is not None and due_ns <= began_ns:
            effects += core.step(Tick(self.peers.backlog_ns(core.quorums.weak)), self._now())
            self._outgoing.on_tick()
        self._gather(effects)

    def _close_revoked(self) -> None:
        """Disconnect revoked clients, also before each read: one round may execute a revocation and later writes."""
        self.clients.close_revoked(self.executor.admin_commands.revocations.lists, is_known=self.core.knows_admission)

    def _refuse_if_disk_is_low(self, request: Request, size: int) -> list[Effect]:
        """Refuse a large request while disk space is low. Small requests pass, because deletes are small."""
        if size <= _SMALL_BYTES or self._has_disk_space:
            return []
        self._has_disk_space = not self.data.is_short_of_space  # once is enough: a round writes only at the end
        if self._has_disk_space or self.core.has_executed(request):
            return []
        return [
            fx.Rejected(request.client, type(request).__name__, Rejection.DISK_FULL),
            fx.SendReply(request.client, Refusal(request.session, request.number, Rejection.DISK_FULL)),
        ]

    # --- effects

    def _submit(self) -> None:
        """End the round: the messages are sent once the round's records are on disk."""
        self._state.require_intact()
        round_, self._round = self._round, Round()
        has_time = round_.is_urgent and not self._inbox.has_frames()
        self._outgoing.submit(round_, spare_ns=self._spare_time.expected_ns() if has_time else 0)
        if round_.truncated is not None:  # after the certificate that allows the truncation went to the WAL
            self.data.truncate(round_.truncated)
            connections = (self.peers.traffic, self.clients.traffic)
            self._free_memory.release(sum([connection.sent + connection.received for connection in connections]))

    def _gather(self, effects: list[Effect]) -> None:
        """Add the effects' records and messages to the round."""
        outgoing, round_ = self._outgoing, self._round
        answers: list[fx.SendReply] = []
        for effect in effects:
            match effect:
                case fx.SendReply():
                    answers.append(effect)
                case fx.Persist(record, is_late):
                    self._persist(record)
                    round_.is_urgent |= not is_late
                case fx.Broadcast(message):
                    outgoing.send(round_, None, message)
                case fx.Send(to, message):
                    outgoing.send(round_, to, message)
                case fx.Executed(seq=seq):
                    outgoing.phases.passed(seq, Phase.EXECUTED)
                    round_.executed.append(seq)
                    self._observations.note(effect, in_view=self.core.view)
                case fx.SaveSnapshot(seq):
                    self._snapshots.want(seq)
                case fx.TruncateWal(seq):
                    round_.truncated = seq
                case _:
                    self._observations.note(effect, in_view=self.core.view)
        if answers:
            outgoing.reply(round_, answers)

    def _persist(self, record: fx.Record) -> None:
        self._outgoing.phases.saw(record)
        self._round.entries.append(self.data.encode(record))
        if isinstance(record, fx.Stable):
            self._snapshots.certified(record.certificate)

    def _post(self, event: Event) -> None:
        """Have the next round pass an event of the node to the core."""
        self._local.append(event)
        self._schedule.wake()

    def _on_client_closed(self, connection: Connection) -> None:
        self.answers.forget(connection)
        certificate = connection.certificate
        if not self.clients.is_connected(certificate.public_key.raw):
            self._post(ClientGone(certificate.public_key.raw, tenant_at(connection)))

    # --- the next epoch

    def _advance_epoch(self) -> None:
        """Advance to the next epoch once the current epoch's last checkpoint is certified and on disk."""
        stable = self.core.stable
        state = self._state.snapshot_at(stable.seq)
        is_ready = self._snapshots.saved_seq >= stable.seq >= self.core.last_executed and not self.core.repairing
        if is_ready and state is not None and not self._over.done():
            epochs = self._epochs.extended((make_epoch_proof(stable, state),))
            self.clients.tell_all(encode_frame(EpochProofs(epochs.since(self.config.cluster.epoch))))
            self._over.set_result(NextEpoch(epochs, self._detach(), amnesiac=self.core.is_amnesiac))

    def _detach(self) -> EpochHandoff | None:
        if self.core.is_amnesiac:
            return None
        peer_port, client_port = self.peers.listener.detach(), self.clients.listener.detach()
        is_first = self._is_first_here() or self.core.asked_before(self.core.stable.seq)
        return EpochHandoff(self._state, self.data, peer_port, client_port, is_first, self._observations.history)

    def _is_first_here(self) -> bool:
        """Whether no earlier process of this replica can have signed anything in this epoch."""
        return self._handoff is not None and self._handoff.is_first

    def _follow(self, proofs: bytes) -> None:
        """Follow a peer's proofs to a later epoch. Raises InvalidMessage if the proofs are invalid."""
        epochs = self._epochs.follow(proofs)
        if self.core.is_over and not (self.core.is_amnesiac or self.core.repairing):
            # The next epoch may need this replica's copy of the state, so the state goes to disk first
            # (`_advance_epoch`).  The peers have left the epoch, and no longer announce that the checkpoint is stable.
            certificate = certificate_in(epochs.proofs[len(self._epochs.proofs)], self.config.cluster)
            others = [vote.message.replica for vote in certificate.checkpoints if vote.message.replica != self.core.id]
            self._post(Received(others[0], StableCheckpoint(certificate)))
        elif not self._over.done():
            self._over.set_result(NextEpoch(epochs, None, amnesiac=self.core.is_amnesiac))

    # --- start

    def _start(self) -> Start:
        """Every process asks the peers for this replica's earlier votes, because the files may be an old copy.

        Files of an earlier epoch hide the votes of later epochs, so even a replica that advances to the next epoch has
        to be sure that no later epoch had begun.
        """
        if self._is_first_here():
            return Start()
        if self._is_amnesiac:
            lost = str(self.config.data)
            _log.warning(
                "data directory lost: the replica may not sign until its earlier votes no longer matter; if the disk "
                "is merely not mounted, stop the replica and mount the disk",
                directory=lost,
            )
        return Start(1 + secrets.randbits(63), self._is_amnesiac)


def _open_data(
    config: ReplicaConfig, handoff: EpochHandoff | None, limits: Limits
) -> tuple[DataDirectory, Recovered | None]:
    if handoff is not None:
        handoff.data.enter_epoch(limits)
        return handoff.data, None
    identity = Identity(config.cluster.cluster, config.first_id)
    return DataDirectory.open(config.data, config.first_start, identity, config.durability, limits)


def _new_state(cluster: ClusterConfig, make_state: StateFactory) -> ReplicatedState:
    try:
        service = load_service(cluster.service, cluster.service_options)
    except ServiceNotFound as error:
        raise ConfigurationError(f"cluster.toml: {error}") from error
    state = make_state(service)
    state.on_bug = ServiceBugs()
    state.set_policy(cluster.policy)
    return state


def _result_bytes(reply: Reply | EarlyReply | Refusal) -> int:
    return reply.outcome.result_bytes if isinstance(reply, Reply) else 0
