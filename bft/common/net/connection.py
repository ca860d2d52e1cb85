"""A single TLS connection: the handshake, the greeting, and then frames and heartbeats.

TLS runs on in-memory buffers, one piece at a time.  Each call therefore takes a bounded time regardless of what the TLS
records look like, and a connection holds a bounded number of bytes apart from the frames that its owner has accounted
for.  Each piece is decrypted before the next one is read, and the input ends as soon as TLS stops decrypting.

An end that has sent nothing for a whole tick sends a HEARTBEAT, because a proxy or a tunnel may keep a connection open
without forwarding anything.  Time is measured in ticks of the local event loop, so a process that was busy or stopped
does not blame the other end: the whole pause counts as a single tick.
"""

import asyncio
import math
import socket
import ssl
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Protocol

from msgspec import Struct, field

from bft.common.codec import (
    FrameMessage,
    FrameSplitter,
    Heartbeat,
    Hello,
    Limits,
    MessageType,
    decode_body,
    encode_frame,
)
from bft.common.codec.frames import VERSION_OFFSET
from bft.common.codec.sizes import EPOCH_PROOFS
from bft.common.codec.versions import UPGRADE_ADVICE, WIRE_VERSIONS, agreed_version
from bft.common.config import Address, ClusterConfig
from bft.common.net.greeting import ConnectionRefused, Greeting, Stage
from bft.common.net.in_transit import LARGE_BYTES, InTransit
from bft.common.net.lazy_socket import LazySocket
from bft.common.net.remote import Remote
from bft.common.net.resolver import try_last
from bft.common.net.tcp import acknowledged_bytes, connect, explain, local_port
from bft.protocol.messages import FirstValues, ReplicaId
from bft_crypto.certificates import InvalidCertificate, Subject, verify_issued
from bft_crypto.tls import peer_certificate

if TYPE_CHECKING:
    from bft.common.net.strangers import Strangers

TICK_S: Final = 1.0
_PHASES: Final = 4  # of a tick; more would cost more wake-ups, and fewer would make each of them longer
SILENT_TICKS_MAX: Final = 5
GREETING_TICKS_MAX: Final = 10
SILENT: Final = f"silent for {SILENT_TICKS_MAX * TICK_S:g} s: the other end or a proxy in between is not responding"
_HUNG_UP: Final = "the other end closed the connection during the TLS handshake"
GREETING_BYTES_MAX: Final = 16 << 10  # the handshake and a HELLO need 4 KiB, plus up to 8 KiB for initial settings
RECORD_BYTES: Final = 16 << 10  # the maximum size of a TLS record
_RECORD_OVERHEAD_BYTES: Final = 22  # header, type and tag
_PROOFS_BYTES_MAX: Final = EPOCH_PROOFS + (64 << 10)  # with room for the overhead of the TLS records
_GREETING_PIECE_BYTES: Final = 4 << 10
_FRAMES_MAX: Final = 64  # per `read`, because a short frame uses fifteen times its length in memory
_FLUSH_BYTES_MAX: Final = 2 << 20  # per `flush`, no matter how fast the other end reads
_HEARTBEAT: Final = encode_frame(Heartbeat())
_HEARTBEAT_TYPE: Final = MessageType.HEARTBEAT

type Frames = list[tuple[int, bytes]]


class ConnectionHandler(Protocol):
    """The callbacks through which a connection notifies its owner."""

    def on_open(self, connection: TlsConnection, /) -> None:
        """Called when both HELLOs have been exchanged and frames may follow."""
        ...

    def on_readable(self, connection: TlsConnection, /) -> None:
        """Called when input arrives.  The owner must call `read`, now or later, until `is_readable` is false."""
        ...

    def on_written(self, connection: TlsConnection, /) -> None:
        """Called when previously unsent bytes have been sent."""
        ...

    def on_closed(self, connection: TlsConnection, /) -> None:
        """Called when a connection that had been open is closed."""
        ...


class Traffic(Struct):
    """The number of bytes transferred on all connections of one kind, excluding TLS overhead."""

    sent: int = 0
    received: int = 0


class ConnectionSettings(Struct, frozen=True):
    """The settings that all connections of one kind share."""

    cluster: ClusterConfig
    own: Subject
    limits: Limits
    bounds: Mapping[int, int]  # the accepted frame types, each with its maximum length
    piece_bytes: int = 4 * RECORD_BYTES  # decrypted or encrypted at a time
    refusal: Callable[[Remote], str] = lambda _: ""  # why this end rejects a certificate issued by a member's CA
    proofs_since: Callable[[int], bytes] = lambda _: b""  # see `Greeting`
    follow: Callable[[bytes], None] = lambda _: None  # receives the proofs of a later epoch; raises InvalidMessage
    strangers: Strangers | None = None  # schedules a connection until it is open; None if it runs unthrottled
    first_values: FirstValues = ()  # the initial settings that the other end must share
    traffic: Traffic = field(default_factory=Traffic)


class _LastTick(Struct):
    """What a connection saw at its latest tick."""

    number: int = 0
    silent_ticks: int = 0  # consecutive ticks without a sign of life
    received_bytes: int = 0
    written_bytes: int = 0  # before that tick's heartbeat, which therefore counts for the next one
    acknowledged_bytes: int = 0


class TlsConnection:
    """A TLS connection that acts as a `Stranger` until it is open, and as a `Transport` afterwards.

    Any exception caused by its input closes the connection.
    """

    def __init__(
        self,
        sock: socket.socket,
        host: str,
        tls: ssl.SSLContext,
        settings: ConnectionSettings,
        handler: ConnectionHandler,
        dialled: ReplicaId | None = None,
    ) -> None:
        """`dialled` is the replica expected at the other end, or None if the other end dialled."""
        cluster = settings.cluster
        own = settings.own
        self.dialled: Final = dialled
        self.host: Final = host.partition("%")[0]  # without the zone of a link-local address
        self.remote: Remote  # set before `ConnectionHandler.on_open` is called
        self._settings: Final = settings
        self._handler: Final = handler
        self._loop: Final = asyncio.get_running_loop()
        self._encrypted_in: Final = ssl.MemoryBIO()
        self._encrypted_out: Final = ssl.MemoryBIO()
        server_name = None if dialled is None else host  # a proxy may route by this name
        self._tls: Final = tls.wrap_bio(self._encrypted_in, self._encrypted_out, dialled is None, server_name)
        self._greeting: Final = Greeting(
            Hello(cluster.cluster, cluster.epoch, own.role, own.name, settings.first_values),
            dialled,
            settings.proofs_since,
        )
        self._splitter: Final = FrameSplitter(settings.bounds)
        self.wire_version = self._splitter.wire_version
        self.unfinished_bytes = 0
        self._queue: Final[deque[bytes | memoryview]] = deque()
        self._queued_bytes = 0
        self._in_transit: Final = InTransit()
        self._written_bytes = self._received_bytes = 0  # including TLS overhead
        self._last_tick: Final = _LastTick()
        self._strangers = settings.strangers
        self.has_shaken_hands = self.was_open = self.is_open = self._is_closed = False
        self.reason = ""  # why this end closed the connection; empty if the other end did
        self.begun: Final[asyncio.Future[None]] = self._loop.create_future()  # done once it is open or has failed
        self.lost: Final[asyncio.Future[None]] = self._loop.create_future()
        self._socket: Final = LazySocket(sock, self._on_readable, self._on_writable)
        self._timer = self._loop.call_later(_until_tick_s(), self._on_tick)
        if self._strangers is not None:
            self._strangers.add(self, host, local_port(sock))
        if dialled is not None:
            self.advance()

    @classmethod
    async def dial(
        cls,
        address: Address,
        replica: ReplicaId,
        tls: ssl.SSLContext,
        settings: ConnectionSettings,
        handler: ConnectionHandler,
    ) -> TlsConnection:
        """Connect to a replica and start the handshake.

        The returned connection is not open yet, and the caller is responsible for closing it.  Use `explain` to
        describe any exception that this raises.
        """
        sock = await connect(address)
        try:
            host = sock.getpeername()[0]
            connection = cls(sock, address.host, tls, settings, handler, replica)
        except BaseException:
            sock.close()
            raise

        def on_begun(_: object) -> None:
            if not connection.was_open:
                try_last(address, host)

        connection.begun.add_done_callback(on_begun)
        return connection

    # --- until the connection is open

    @property
    def is_silent(self) -> bool:
        return self.dialled is None and not (self._received_bytes or self._socket.is_readable)

    @property
    def was_turned_away(self) -> bool:
        """Whether the expected peer hung up between the handshake and its HELLO, as it does for an unknown CA."""
        is_waiting = self.has_shaken_hands and self._greeting.stage is Stage.BEGUN and not self._greeting.refusal
        return is_waiting and self._is_closed and not self.reason

    @property
    def buffered_bytes(self) -> int:
        return self._splitter.buffered + self.unsent_bytes

    def advance(self) -> None:
        if self.was_open or self._is_closed:
            return
        try:
            if not self.has_shaken_hands:
                self._shake_hands()
            if self.has_shaken_hands:
                self._greet()
        except ConnectionRefused as refusal:
            self.close(str(refusal))
        except Exception as error:  # noqa: BLE001 (see `rejection_reason`)
            self.close(explain(error))
        if self.is_readable:
            self._on_readable()

    def _shake_hands(self) -> None:
        self._receive()
        if not self._written_bytes and self._socket.is_at_end():  # spare the key exchange and the signature
            raise ConnectionRefused(_HUNG_UP)
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            if self._socket.has_ended:
                raise ConnectionRefused(_HUNG_UP) from None
            self._write_encrypted()
            return
        self.has_shaken_hands = True
        self.wire_version = self._splitter.wire_version = self._agree_on_version()
        cluster = self._settings.cluster
        try:
            shown = verify_issued(peer_certificate(self._tls), cluster.authorities)
        except InvalidCertificate as error:
            messages = self._greeting.on_certificate(None, str(error))
        else:
            key = shown.public_key.raw
            replica = cluster.replica_of(shown)
            self.remote = Remote(
                subject=shown.subject_identity,
                key=key,
                authority=shown.authority,
                serial=shown.serial,
                replica=replica,
                not_after=shown.not_after,
                not_before=shown.not_before,
            )
            messages = self._greeting.on_certificate(self.remote, self._settings.refusal(self.remote))
        self._say(messages)

    def _agree_on_version(self) -> int:
        """Return the wire version that the handshake selected.  Raises ConnectionRefused if there is none."""
        version = agreed_version(self._tls.selected_alpn_protocol())
        if version is None:
            supported = " or ".join(map(str, WIRE_VERSIONS))
            raise ConnectionRefused(
                f"no common wire version: this end requires version {supported}, but the other end runs "
                f"a release without it, or another program; {UPGRADE_ADVICE}"
            )
        return version

    def _greet(self) -> None:
        greeting = self._greeting
        limits = self._settings.limits
        for kind, body in self._next_frames(1):
            if greeting.stage is Stage.BEGUN and kind == MessageType.HELLO:
                self._say(greeting.on_hello(decode_body(kind, body, limits).unverified))
            elif greeting.stage is Stage.BEHIND and kind == MessageType.EPOCH_PROOFS:
                self._settings.follow(decode_body(kind, body, limits).unverified.proofs)
                raise ConnectionRefused("the peer is in a later epoch and sent epoch-change proofs")
            else:
                raise ConnectionRefused(greeting.refusal or f"unexpected frame of type {kind} during the greeting")
        if greeting.stage is Stage.OPEN:
            if self._strangers is not None:
                self._strangers.on_identified(self, self.remote.replica, is_dialled=self.dialled is not None)
            self._leave_strangers()
            self.was_open = self.is_open = True
            _finish(self.begun)
            self._handler.on_open(self)

    def _say(self, messages: list[FrameMessage]) -> None:
        for message in messages:
            self.send(encode_frame(message))
        self.flush()
        self._write_encrypted()

    def _leave_strangers(self) -> None:
        if self._strangers is not None:
            self._strangers.remove(self)
            self._strangers = None

    # --- receiving

    @property
    def is_readable(self) -> bool:
        return not self._is_closed and (self._socket.is_readable or self._splitter.has_more)

    def read(self) -> Frames:
        if self._is_closed:
            return []
        try:
            return [frame for frame in self._next_frames(_FRAMES_MAX) if frame[0] != _HEARTBEAT_TYPE]
        except Exception as error:  # noqa: BLE001 (see `rejection_reason`)
            self.close(explain(error))
            return []

    def _on_readable(self) -> None:
        if self.is_open:
            self._handler.on_readable(self)
        elif self._strangers is not None:
            self._strangers.on_readable(self)
        else:
            self._loop.call_soon(self.advance)

    def _next_frames(self, most: int) -> Frames:
        data = b""
        if not self._splitter.has_more:
            self._receive()
            data = self._decrypt()
            if not data:
                if self._socket.has_ended:
                    self.close()
                return []
            self._settings.traffic.received += len(data)
        frames = self._splitter.feed(data, most)
        self.unfinished_bytes = self._splitter.unfinished_bytes
        return frames

    def _decrypt(self) -> bytes:
        """Decrypt all received bytes.  If TLS leaves any unconsumed, the stream has ended and nothing more is read."""
        parts = []
        try:
            while self._encrypted_in.pending:
                part = self._tls.read(RECORD_BYTES)
                if not part:  # close_notify
                    self._socket.end_input()
                    break
                parts.append(part)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError:  # an alert, or bytes that were modified in transit
            self._socket.end_input()
        return b"".join(parts)

    def _receive(self) -> None:
        if not self._socket.is_readable:
            return
        data = self._socket.receive(self._settings.piece_bytes if self.is_open else _GREETING_PIECE_BYTES)
        self._received_bytes += len(data)
        if not self.is_open and self._received_bytes > self._greeting_bytes_max:
            raise ConnectionRefused(
                f"received more than {self._greeting_bytes_max} bytes before the handshake and HELLO were complete"
            )
        self._encrypted_in.write(data)

    @property
    def _greeting_bytes_max(self) -> int:
        """How many bytes the other end may send before the connection is open, including TLS overhead."""
        if self._greeting.stage is Stage.BEHIND:
            return GREETING_BYTES_MAX + _PROOFS_BYTES_MAX
        return GREETING_BYTES_MAX

    # --- sending

    @property
    def unsent_bytes(self) -> int:
        return self._queued_bytes + len(self._socket.unsent)

    def send(self, frame: bytes) -> None:
        """Queue a frame for the next `flush`.  A frame that requires a newer wire version is dropped."""
        if frame[VERSION_OFFSET] <= self.wire_version:
            self._enqueue(frame)

    def _enqueue(self, frame: bytes) -> None:
        """Queue a frame, unless it is large and an identical frame is still in transit."""
        size = self._queued_bytes + len(frame)
        if len(frame) >= LARGE_BYTES:
            end = self._written_bytes + size + _RECORD_OVERHEAD_BYTES * (size // RECORD_BYTES)
            if not self._in_transit.takes(frame, end, time.monotonic_ns()):
                return
        self._queue.append(frame)
        self._queued_bytes = size

    def flush(self) -> None:
        """Encrypt and send the queued frames piece by piece, for as long as the kernel accepts them."""
        queue = self._queue
        sock = self._socket
        until = self._written_bytes + _FLUSH_BYTES_MAX
        while queue and not (sock.unsent or sock.is_broken):
            if self._written_bytes > until:
                self._loop.call_soon(self._on_writable)
                break
            piece = self._next_piece()
            self._queued_bytes -= len(piece)
            self._settings.traffic.sent += len(piece)
            try:
                self._tls.write(piece)
            except ssl.SSLError:  # after an alert
                sock.is_broken = True
            self._write_encrypted()
        if self._in_transit.ends:
            self._in_transit.arrived(acknowledged_bytes(sock.socket) or self._written_bytes, time.monotonic_ns())

    def _next_piece(self) -> bytes | memoryview:
        queue = self._queue
        left = self._settings.piece_bytes
        if self._queued_bytes <= left:
            piece = b"".join(queue)
            queue.clear()
            return piece
        parts: list[bytes | memoryview] = []
        while queue and left:
            part = queue.popleft()
            if len(part) > left:
                queue.appendleft(memoryview(part)[left:])
                part = memoryview(part)[:left]
            parts.append(part)
            left -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def _write_encrypted(self) -> None:
        if data := self._encrypted_out.read():
            self._written_bytes += len(data)
            self._socket.write(data)

    def _on_writable(self) -> None:
        self.flush()
        if self.is_open:
            self._handler.on_written(self)

    # --- liveness and closing

    def _on_tick(self) -> None:
        """Check that the other end is alive, and send a heartbeat if this end has been quiet.

        Unread input counts as a sign of life, unless the other end has stopped accepting what is sent to it.
        """
        last = self._last_tick
        is_alive = self._received_bytes != last.received_bytes
        last.received_bytes = self._received_bytes
        if self.unsent_bytes:
            before = last.acknowledged_bytes
            last.acknowledged_bytes = acknowledged_bytes(self._socket.socket)
            if self.is_readable and last.acknowledged_bytes != before:
                is_alive = True
        elif self.is_readable:
            is_alive = True
        last.number += 1
        last.silent_ticks = 0 if is_alive else last.silent_ticks + 1
        self._timer = self._loop.call_later(_until_tick_s(), self._on_tick)
        if self._socket.is_broken:
            self.close()
        elif last.silent_ticks > SILENT_TICKS_MAX:
            self.close(SILENT)
        elif self.is_open:
            is_quiet = self._written_bytes == last.written_bytes and not self.unsent_bytes
            last.written_bytes = self._written_bytes
            if is_quiet:
                self.send(_HEARTBEAT)
            if self.unsent_bytes or self._in_transit.ends:
                self._on_writable()
        elif last.number >= GREETING_TICKS_MAX:
            self.close("timed out waiting for the other end's HELLO")

    def close(self, reason: str = "") -> None:
        """Close the connection immediately, and notify the handler soon afterwards.

        Queued frames are only sent if the kernel accepts them right away.
        """
        if self._is_closed:
            return
        self._is_closed = True
        self.is_open = False
        self.reason = reason or self._greeting.refusal
        if self.has_shaken_hands:
            self.flush()
        with suppress(ssl.SSLError):
            self._tls.unwrap()
        self._write_encrypted()
        self._socket.close()
        self._queue.clear()
        self._queued_bytes = 0
        self._timer.cancel()
        self._leave_strangers()
        if self.was_open:
            self._loop.call_soon(self._handler.on_closed, self)
        _finish(self.begun)
        _finish(self.lost)


def _until_tick_s() -> float:
    """Return about one tick, ending on a grid of the wall clock, so that connections share a wake-up at both ends."""
    return TICK_S - math.remainder(time.time(), TICK_S / _PHASES)


def _finish(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
