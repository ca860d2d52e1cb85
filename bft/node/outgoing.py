"""Persist before sending: a round's messages leave after the round's records, and all earlier records, are on disk.

Only late records (`Persist.is_late`) are not waited for: those are written with the next record that is not late.
The disk writes a round while the core processes the next rounds.  Messages keep the order of the core's effects.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from msgspec import Struct, field

from bft.codec import Replies, encode_frame
from bft.core.effects import SendReply
from bft.errors import StorageFailure
from bft.net.clients import ClientPort
from bft.net.connection import Connection
from bft.net.peers import PeerNetwork
from bft.node.phases import Phase, Phases
from bft.protocol.messages import EarlyReply, Outcome, PeerMessage, Refusal, ReplicaId, Reply, ReplyStatus, Seq
from bft.storage.records import WalEntry
from bft.storage.wal import Wal

ROUNDS_MAX: Final = 4  # if more rounds wait for the disk, the core waits too
WAITING_BYTES_MAX: Final = 32 << 20  # of frames in the waiting rounds
LATE_MAX: Final = 256
_LARGE_BYTES: Final = 4096  # larger results travel alone, so that a frame of many replies stays bounded


class Round(Struct):
    """The records and messages of one round, encoded already, so that encoding overlaps the disk's work."""

    entries: list[WalEntry] = field(default_factory=list)
    is_urgent: bool = False  # some entry is not late, so the messages wait for the disk
    to_peers: list[tuple[ReplicaId | None, bytes]] = field(default_factory=list)  # None: to all peers
    to_clients: list[tuple[bytes, int, bytes]] = field(default_factory=list)  # client, session, frame
    to_connections: list[tuple[Connection, bytes]] = field(default_factory=list)  # answers to queries
    executed: list[Seq] = field(default_factory=list)  # batches that this round executed
    truncated: Seq | None = None  # once the entries are written, the WAL may be truncated up to here

    def __bool__(self) -> bool:
        """Whether the round did anything."""
        return bool(
            self.entries or self.to_peers or self.to_clients or self.to_connections or self.executed or self.truncated
        )

    @property
    def frame_bytes(self) -> int:
        """The memory that the round's unsent frames take."""
        return sum([len(sent[-1]) for part in (self.to_peers, self.to_clients, self.to_connections) for sent in part])


class Outgoing:
    """The rounds that wait for the disk, in order."""

    def __init__(self, wal: Wal, peers: PeerNetwork, clients: ClientPort, wake: Callable[[], None]) -> None:
        """`wake` is called when there is capacity again, and when the WAL fails."""
        self._wal = wal
        self._peers = peers
        self._clients = clients
        self._wake = wake
        self._unwritten: list[WalEntry] = []  # late records: written with the next urgent records, or by `write_late`
        self._is_quiet = True  # no urgent record came since the last tick
        self._waiting: deque[tuple[asyncio.Future[None], Round]] = deque()
        self._waiting_bytes = 0  # of frames
        self.phases: Final = Phases()
        self.failure: StorageFailure | None = None  # of the WAL: nothing is sent any more
        wal.failed.add_done_callback(self._on_wal_failed)

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def is_full(self) -> bool:
        """So much waits for the disk that nothing more may be submitted."""
        return len(self._waiting) > ROUNDS_MAX or self._waiting_bytes > WAITING_BYTES_MAX

    @staticmethod
    def send(round_: Round, to: ReplicaId | None, message: PeerMessage) -> None:
        """Add a message to one peer, or to all (None)."""
        round_.to_peers.append((to, encode_frame(message)))

    def reply(self, round_: Round, answers: Iterable[SendReply]) -> None:
        """Add answers for connected clients; a session's answers under one signature and name share a frame."""
        together: dict[tuple[bytes, int, str, bytes], list[Reply]] = {}
        for answer in answers:
            client, reply = answer.client, answer.reply
            if not self._clients.is_connected(client):
                continue
            if isinstance(reply, Refusal):
                round_.to_clients.append((client, reply.session or reply.number, encode_frame(reply)))
                continue
            outcome = reply.outcome
            if isinstance(reply, EarlyReply):
                round_.to_clients.append((client, outcome.session, encode_frame(reply)))
                continue
            session = outcome.session
            if not session:
                session = outcome.number
                if outcome.status is ReplyStatus.EXECUTED:
                    self._remember_session(outcome)
            if outcome.result_bytes > _LARGE_BYTES:
                round_.to_clients.append((client, session, encode_frame(Replies((reply,)))))
            else:
                together.setdefault((client, session, outcome.name, reply.result.signature), []).append(reply)
        for (client, session, _, _), replies in together.items():
            round_.to_clients.append((client, session, encode_frame(Replies(tuple(replies)))))

    def _remember_session(self, registered: Outcome) -> None:
        """Route the new session's answers to the connection that sent the registration, if this replica received it.

        The client may have other connections here, of other processes.
        """
        connection = self._clients.connection_of(registered.client, registered.number)
        if connection is not None and registered.results:
            self._clients.remember(registered.client, int.from_bytes(registered.results[0], "big"), connection)

    def submit(self, round_: Round, *, spare_ns: int = 0) -> None:
        """Send the round after the round's records are on disk. Raises StorageFailure.

        `spare_ns`: how long this thread expects to be idle.
        """
        if self.failure is not None:
            raise self.failure
        self._unwritten += round_.entries  # in order, so that a COMMIT on disk has its batch on disk
        if round_.is_urgent:
            entries, self._unwritten = self._unwritten, []
            synced = self._wal.append(entries, spare_ns=spare_ns)
            self._is_quiet = False
            if synced.done() and not self._waiting and synced.exception() is None:
                self._send(round_)
                return
            self._waiting.append((synced, round_))
            self._waiting_bytes += round_.frame_bytes
            if synced.done():
                self._on_synced(synced)
            else:
                synced.add_done_callback(self._on_synced)
        elif self._waiting:
            self._waiting_bytes += round_.frame_bytes
            self._waiting[-1][1].to_peers.extend(round_.to_peers)
            self._waiting[-1][1].to_clients.extend(round_.to_clients)
            self._waiting[-1][1].to_connections.extend(round_.to_connections)
            self._waiting[-1][1].executed.extend(round_.executed)
        else:
            self._send(round_)
        if len(self._unwritten) > LATE_MAX:
            self.write_late()

    def on_tick(self) -> None:
        """Write the late records, unless urgent records keep coming: a separate sync would delay the next vote.

        The last late record of a burst waits for the second tick: up to 1.2 s with the default status intervals.
        """
        if self._is_quiet:
            self.write_late()
        self._is_quiet = True

    def write_late(self) -> None:
        """Write the records for which no message waits."""
        if self._unwritten:
            self._wal.append(self._unwritten).add_done_callback(self._on_synced)
            self._unwritten = []

    async def drain(self) -> None:
        """Write and wait until nothing waits.  Raises StorageFailure."""
        self.write_late()
        while self._waiting:
            await asyncio.shield(self._waiting[0][0])
            if self.failure is not None:  # of a later round: this round is on disk, but is not sent any more
                raise self.failure
            self._release()

    def close(self) -> None:
        """Detach from the WAL, which may outlive this object."""
        self._wal.failed.remove_done_callback(self._on_wal_failed)

    def _on_synced(self, synced: asyncio.Future[None]) -> None:
        if synced.cancelled():
            return
        error = synced.exception()
        if isinstance(error, StorageFailure):
            self._fail(error)
        self._release()

    def _on_wal_failed(self, failed: asyncio.Future[StorageFailure]) -> None:
        """The WAL failed, maybe while no round was waiting."""
        if not failed.cancelled():
            self._fail(failed.result())

    def _fail(self, failure: StorageFailure) -> None:
        self.failure = failure
        self._wake()

    def _release(self) -> None:
        """Send the leading rounds whose records are on disk. A failed round blocks all later rounds."""
        sent, was_full = False, self.is_full
        while self._waiting and self.failure is None:
            synced, round_ = self._waiting[0]
            if not synced.done() or synced.cancelled() or synced.exception() is not None:
                break
            self._waiting.popleft()
            self._waiting_bytes -= round_.frame_bytes
            self._queue(round_)
            sent = True
        if sent:
            self._flush()
        if was_full:
            self._wake()

    def _send(self, round_: Round) -> None:
        self._queue(round_)
        self._flush()

    def _queue(self, round_: Round) -> None:
        for to, frame in round_.to_peers:
            if to is None:
                self._peers.broadcast(frame)
            else:
                self._peers.send(to, frame)
        # Before the replies, which may be from a newer state of the same round.
        for connection, frame in round_.to_connections:
            self._clients.send_on(connection, frame)
        for client, session, frame in round_.to_clients:
            self._clients.send(client, session, frame)
        for seq in round_.executed:
            self.phases.passed(seq, Phase.REPLIED)

    def _flush(self) -> None:
        self._peers.flush()
        self._clients.flush()
