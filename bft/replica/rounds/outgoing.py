"""Persist before sending: a round's messages are sent only after its records and all earlier ones are on disk.

The only exception is late records (`Persist.is_late`), which nothing waits for.  They are written together with the
next record that is not late.  The disk writes one round while the core processes the following ones.  Messages keep the
order of the core's effects, and are charged to their receiver's account from the moment they are encoded.
"""

from collections import Counter, deque
from collections.abc import Collection, Iterable
from typing import Final

from msgspec import Struct, field

from bft.common.codec import FrameMessage, Replies, introduced_in
from bft.consensus.effects import Record, SendReply, batch_in
from bft.protocol import footprint
from bft.protocol.messages import ClientKey, EarlyReply, Refusal, ReplicaId, Reply, ReplyStatus, Seq
from bft.replica.rounds.accounts import OUTGOING, TENANT_MAX, AccountedConnection
from bft.replica.rounds.connections import Connections
from bft.replica.rounds.ports import Ports

SYNCS_MAX: Final = 4  # if more writes wait for the disk, the core waits too
LATE_BYTES_MAX: Final = 4 << 20  # the memory for late records that have not been written yet
_RECORD_BYTES: Final = 16 << 10  # the memory of a record, excluding any batch in it
_LARGE_BYTES: Final = 4096  # larger results travel alone, so that a frame of many replies stays bounded
# A connection with more unsent bytes gets no reply, so that one stuck process cannot use up its tenant's whole limit.
# The client will retransmit its request.
_REPLIES_BYTES_MAX: Final = TENANT_MAX[OUTGOING] // 2


class _Held(Struct):
    """The frames of one round.  They are already encoded, so that encoding overlaps with the disk's work."""

    frames: list[tuple[AccountedConnection, bytes]] = field(default_factory=list)
    executed: Seq = 0  # the last batch that the round executed; 0: none
    awaited: int = 0  # the number of the WAL write after which the frames may be sent


class Outgoing:
    """The records and messages of the current round, and the earlier rounds that are waiting for the disk."""

    def __init__(self, connections: Connections, ports: Ports) -> None:
        self._connections = connections
        self._accounts = connections.accounts
        self._disk = ports.disk
        self._encode = ports.encode
        self._process = ports.process
        self._records: list[Record] = []  # unwritten and in order, so that a COMMIT on disk has its batch on disk
        self._record_bytes = 0  # the memory that those records use
        self._is_urgent = False  # at least one of the records is not late
        self._is_quiet = True  # no urgent record has arrived since the last tick
        self._truncation: tuple[Seq, Seq] | None = None  # the arguments of this round's `truncate`
        self._present = _Held()
        self._waiting: deque[_Held] = deque()
        self._written = self._synced = 0  # numbers of writes to the WAL
        self._unflushed: dict[AccountedConnection, None] = {}
        self.encoded_bytes = 0  # the size of all frames so far
        self.dropped: Counter[ReplicaId] = Counter()  # frames for a peer that is away, does not read, or is too old

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def is_full(self) -> bool:
        """Whether so many writes are waiting for the disk that no further round may run."""
        return self._written - self._synced > SYNCS_MAX

    # --- the current round

    def persist(self, record: Record, *, is_late: bool) -> None:
        self._records.append(record)
        self._record_bytes += _RECORD_BYTES
        if found := batch_in(record):
            self._record_bytes += footprint.of_batch(found[1])
        if not is_late:
            self._is_urgent = True

    def truncate(self, seq: Seq, *, saved: Seq) -> None:
        """Truncate the WAL after writing this round's records, which may contain the certificate that allows it."""
        self._truncation = seq, saved

    def on_executed(self, seq: Seq) -> None:
        self._present.executed = seq

    def send(self, peers: Iterable[ReplicaId], message: FrameMessage) -> None:
        """Queue a message for some peers.

        The message is dropped for a peer that has no connection or no room; the protocol will retransmit it.  It is
        also dropped if the peer's connection uses an older wire version than the message requires.  That is not a bug
        in the caller, because a peer may reconnect with a lower version at any time.
        """
        frame = self._frame(message)
        version = introduced_in(message)
        for peer in peers:
            connection = self._connections.outbound.get(peer)
            if connection is None or connection.transport.wire_version < version or not self._hold(connection, frame):
                self.dropped[peer] += 1

    def answer(self, connection: AccountedConnection, message: FrameMessage) -> None:
        """Queue the answer to a question, to be sent once this round's records are on disk."""
        self._hold(connection, self._frame(message))

    def answer_at_once(self, connection: AccountedConnection, message: FrameMessage) -> None:
        """Send an answer without waiting for the disk.  The message must not depend on any unwritten record."""
        connection.transport.send(self._frame(message))
        self._connections.on_written(connection.transport)
        self._unflushed[connection] = None

    def reply(self, answers: Iterable[SendReply]) -> None:
        """Queue replies for connected clients.

        A session's replies share a frame if they have the same signature and name.
        """
        together: dict[tuple[ClientKey, int, str, bytes], list[Reply]] = {}
        route = self._connections.route
        for answer in answers:
            client = answer.client
            reply = answer.reply
            if isinstance(reply, Refusal):
                self._reply(route(client, reply.session or reply.number), reply)
                continue
            outcome = reply.outcome
            session = outcome.session or outcome.number
            if isinstance(reply, EarlyReply):
                self._reply(route(client, session), reply)
                continue
            if not outcome.session and outcome.status is ReplyStatus.EXECUTED and outcome.results:
                self._connections.on_registered(client, session, int.from_bytes(outcome.results[0]))
            if outcome.result_bytes > _LARGE_BYTES:
                self._reply(route(client, session), Replies((reply,)))
            else:
                together.setdefault((client, session, outcome.name, reply.result.signature), []).append(reply)
        for (client, session, _, _), replies in together.items():
            self._reply(route(client, session), Replies(tuple(replies)))

    def _reply(self, connections: Collection[AccountedConnection], message: FrameMessage) -> None:
        frame = None
        for connection in connections:
            if connection.used[OUTGOING] <= _REPLIES_BYTES_MAX:
                if frame is None:
                    frame = self._frame(message)
                self._hold(connection, frame)

    def _frame(self, message: FrameMessage) -> bytes:
        frame = self._encode(message)
        self.encoded_bytes += len(frame)
        return frame

    def _hold(self, connection: AccountedConnection, frame: bytes) -> bool:
        if not self._accounts.has_room(connection.account, OUTGOING):
            return False
        self._accounts.add(connection, OUTGOING, len(frame))
        self._present.frames.append((connection, frame))
        return True

    # --- the disk

    def submit(self, *, is_idle: bool = False) -> None:
        """End the round.  Its messages are sent once its records are on disk.  For `is_idle`, see `Disk.append`."""
        self.flush()
        held = self._present
        if self._is_urgent:
            self._present = _Held()
            self._is_urgent = False
            self._is_quiet = False
            held.awaited = self._written + 1
            self._waiting.append(held)
            self._write(is_idle=is_idle)
        elif held.frames or held.executed:
            self._present = _Held()
            if self._waiting:
                last = self._waiting[-1]
                last.frames += held.frames
                last.executed = held.executed or last.executed
            else:
                self._release(held)
                self.flush()
        if self._record_bytes > LATE_BYTES_MAX:
            self._write()
        if self._truncation is not None:
            seq, saved = self._truncation
            self._truncation = None
            self._disk.truncate(seq, saved=saved)

    def on_tick(self) -> None:
        """Write the late records, unless urgent ones keep arriving and a separate sync would delay the next vote.

        The last late record of a burst waits for the second tick: up to 1.2 s with the default status intervals.
        """
        if self._is_quiet and self._records and not self._is_urgent:
            self._write()
        self._is_quiet = True

    def stop(self, last: Record) -> None:
        """Write the final record.  The frames of a round that was interrupted by an error are never sent."""
        self._present = _Held()
        self.persist(last, is_late=False)
        self.submit()

    def _write(self, *, is_idle: bool = False) -> None:
        records = self._records
        self._records = []
        self._record_bytes = 0
        self._written += 1
        self._disk.append(records, self._written, is_idle=is_idle)

    def on_synced(self, number: int) -> None:
        """Send the messages that were waiting for WAL writes up to `number`, which are now durable."""
        was_full = self.is_full
        self._synced = max(self._synced, number)
        while self._waiting and self._waiting[0].awaited <= self._synced:
            self._release(self._waiting.popleft())
        self.flush()
        if was_full:
            self._process.wake()

    def _release(self, held: _Held) -> None:
        for connection, frame in held.frames:
            if connection.is_open:
                connection.transport.send(frame)
                connection.unsent_bytes += len(frame)
                self._unflushed[connection] = None
        if held.executed:
            self._process.on_replied(held.executed)

    def flush(self) -> None:
        """Write the frames that have been handed to the transports to their sockets."""
        if self._unflushed:
            unflushed = self._unflushed
            self._unflushed = {}
            for connection in unflushed:
                connection.transport.flush()
                self._connections.on_written(connection.transport)
