"""One TLS connection: identity, HELLO, heartbeats, frames in, bounded and coalesced frames out."""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Protocol, cast

from bft.codec import EpochProofs, FrameSplitter, Heartbeat, Hello, Limits, MessageType, decode_body, encode_frame
from bft.config import ClusterConfig
from bft.errors import rejection_reason
from bft.net.heartbeat import Heartbeats
from bft.net.in_transit import InTransit, TcpCounts, tcp_counts
from bft_crypto.certificates import Certificate, InvalidCertificate, Subject, verify_issued
from bft_crypto.tls import peer_certificate

HANDSHAKE_TIMEOUT_S: Final = 5.0
HELLO_TIMEOUT_S: Final = 5.0
SHUTDOWN_TIMEOUT_S: Final = 1.0
# Reasons of the REFUSAL that a replica sends before closing a client's new connection.  The REFUSAL names no request.
CLIENT_HAS_TOO_MANY: Final = "this client has too many connections"
ALL_HAVE_TOO_MANY: Final = "too many connections"
_HEARTBEAT: Final = encode_frame(Heartbeat())
_WRITE_HIGH_BYTES: Final = 1 << 20  # above so many unsent bytes, frames stay in `_waiting` and may be dropped


class ConnectionRefused(Exception):
    """The remote end may not have this connection; `args[0]` says why, in a single line.

    `final_frame` follows the local HELLO and tells the remote end the reason.
    """

    def __init__(self, reason: str, *, final_frame: bytes = b"") -> None:
        super().__init__(reason)
        self.final_frame = final_frame


class ConnectionHandler(Protocol):
    """The owner of a connection."""

    def admit(self, connection: "Connection") -> None:
        """Accept `connection.certificate`, which a member's CA issued.  Raises ConnectionRefused."""
        ...

    def opened(self, connection: "Connection") -> None:
        """HELLO was exchanged; frames may follow."""
        ...

    def received(self, connection: "Connection", frames: list[tuple[int, bytes]]) -> None: ...

    def closed(self, connection: "Connection", reason: str) -> None:
        """An admitted connection ended; `reason` is empty if the remote end closed the connection."""
        ...


@dataclass(slots=True)
class Traffic:
    """Bytes on all connections of one kind, without TLS."""

    sent: int = 0
    received: int = 0


class ConnectionSettings:
    """The settings that all connections of one kind share."""

    __slots__ = (
        "authorities",
        "bounds",
        "domain",
        "epoch_proofs_since",
        "hello",
        "limits",
        "traffic",
        "waiting_bytes_max",
    )

    def __init__(
        self,
        cluster: ClusterConfig,
        own: Subject,
        limits: Limits,
        bounds: Mapping[int, int],
        *,
        waiting_bytes_max: int,
        epoch_proofs_since: Callable[[int], bytes] = lambda _: b"",
    ) -> None:
        self.domain: Final = cluster.domain
        self.authorities: Final = cluster.authorities
        self.hello: Final = encode_frame(Hello(cluster.cluster, cluster.epoch, own.role, own.name))
        self.limits: Final = limits
        self.bounds: Final = bounds  # frame types taken, and how long
        self.waiting_bytes_max: Final = waiting_bytes_max  # frames kept for an end that does not read
        # The epoch-change proofs from an earlier epoch to the local epoch; empty if unknown.
        self.epoch_proofs_since: Final = epoch_proofs_since
        self.traffic: Final = Traffic()


class Connection(asyncio.Protocol):
    """Sends HELLO at once, and delivers frames after a HELLO that agrees with the remote end's certificate.

    An end that dialled from an earlier epoch receives the epoch-change proofs up to the listener's epoch and passes the
    proofs to `follow`; then the connection ends.  `follow` raises InvalidMessage for invalid proofs.  The proofs pass
    also where one end does not admit the other, because the keys of either end may have changed.
    """

    def __init__(
        self, handler: ConnectionHandler, settings: ConnectionSettings, *, follow: Callable[[bytes], None] | None = None
    ) -> None:
        self._handler = handler
        self._follow = follow  # None: the remote end dialled
        self._is_behind = False  # the remote end is in a later epoch, and proofs follow the HELLO
        self._refusal = ""  # why the remote end, perhaps of another epoch, is not admitted
        self._settings = settings
        self._splitter = FrameSplitter(settings.bounds)
        self._transport: asyncio.Transport | None = None
        self._certificate: Certificate | None = None
        self._admitted = False
        self._closing = False
        self._reason = ""
        self._hello_timer: asyncio.TimerHandle | None = None
        self._heartbeats = Heartbeats(self._send_heartbeat, self.abort, self._may_be_alive)
        self._is_paused = False  # reading
        self._tcp_received = 0  # bytes, at the last tick
        self._writable = True
        self._waiting: deque[bytes] = deque()
        self._waiting_bytes = 0
        self.waiting_bytes_max = settings.waiting_bytes_max  # the handler may lower the bound
        self._in_transit = InTransit()
        self._frame_began_ns = 0  # the incomplete frame, monotonic
        self.receiving_ns = 0  # how long the first of the latest frames took, from the first byte to the last
        self.is_open = False
        self.dropped = 0  # frames given up because the other end does not read
        loop = asyncio.get_running_loop()
        self.begun: asyncio.Future[None] = loop.create_future()  # the connection is open, or will never be
        self.lost: asyncio.Future[None] = loop.create_future()

    @property
    def certificate(self) -> Certificate:
        """The other end's; there is one from `ConnectionHandler.admit` on."""
        if self._certificate is None:
            raise RuntimeError("the connection has no certificate yet")
        return self._certificate

    @property
    def reason(self) -> str:
        """Why this side closed the connection, or does not admit the other end."""
        return self._reason or self._refusal

    @property
    def is_receiving(self) -> bool:
        """Whether a frame has begun to come in and is not complete."""
        return self._splitter.buffered > 0

    # --- sending

    def send(self, frame: bytes) -> None:
        """Queue a frame for `flush`. The oldest frames are evicted if the remote end does not read.

        `flush` sends the queue in a single write.  A large frame is not queued while an equal frame is still in transit
        (see `in_transit`).
        """
        if not self._in_transit.takes(frame):
            return
        self._waiting.append(frame)
        self._waiting_bytes += len(frame)
        if self._waiting_bytes > self.waiting_bytes_max:
            self.flush()
        while self._waiting_bytes > self.waiting_bytes_max and len(self._waiting) > 1:
            evicted = self._waiting.popleft()
            self._waiting_bytes -= len(evicted)
            self._in_transit.dropped(evicted)
            self.dropped += 1

    def flush(self) -> None:
        """Hand the queue to the transport, piece by piece, until the transport holds too much.

        Otherwise 8 MiB for a slow reader would be copied and encrypted at once, while all other connections wait.
        An end that is not admitted may be anybody, and gets no frame from the queue.
        """
        waiting = self._waiting
        while waiting and self._writable and not (self._closing or self._refusal) and self._transport is not None:
            piece = [waiting.popleft()]
            size = len(piece[0])
            while waiting and size < _WRITE_HIGH_BYTES:
                piece.append(waiting.popleft())
                size += len(piece[-1])
            self._waiting_bytes -= size
            self._settings.traffic.sent += size
            self._in_transit.given(piece)
            self._transport.write(b"".join(piece))
        if self._in_transit.frames and (counts := self._tcp_counts()):
            self._in_transit.arrived(counts.acknowledged)

    def _tcp_counts(self) -> TcpCounts | None:
        sock = None if self._transport is None else self._transport.get_extra_info("socket")
        with suppress(OSError):  # the connection is gone, and `connection_lost` follows
            return None if sock is None else tcp_counts(sock)
        return None

    def _send_heartbeat(self) -> None:
        if self._writable and not self._waiting:  # otherwise the waiting frames are the sign of life
            self.send(_HEARTBEAT)
        self.flush()

    def _may_be_alive(self) -> bool:
        """Whether this end did not listen, or a TLS record is arriving: on a slow link 16 KiB take many ticks."""
        if self._closing:
            return False
        before = self._tcp_received
        if counts := self._tcp_counts():
            self._tcp_received = counts.received
        return self._is_paused or self._tcp_received != before

    def pause_reading(self) -> None:
        if self._transport is not None and not self._closing:
            self._is_paused = True
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        if self._transport is not None and not self._closing:
            self._is_paused = False
            self._transport.resume_reading()

    def close(self, reason: str = "") -> None:
        """Close after the transport has sent the buffered data. Frames that still come in are ignored."""
        if not self._closing:
            self._closing = True
            self._reason = reason
            # Do not close a transport twice: asyncio of Python 3.11.2 could not abort the transport afterwards.
            if self._transport is not None and not self._transport.is_closing():
                self._transport.close()

    def abort(self, reason: str) -> None:
        """Close at once, and discard the transport's unsent data."""
        self.close(reason)
        if self._transport is not None:
            self._transport.abort()

    def on_handshake_cancelled(self) -> None:
        """Close at once: if the handshake has just ended, asyncio would wait for the other end's goodbye."""
        # asyncio has closed the transport too, and cannot abort one that was closed twice.  Such a transport ends
        # within SHUTDOWN_TIMEOUT_S.
        if not self._closing:
            self.abort("")

    # --- called by the transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=_WRITE_HIGH_BYTES)
        try:
            shown = peer_certificate(transport.get_extra_info("ssl_object"))
            self._certificate = verify_issued(shown, self._settings.authorities)
            self._handler.admit(self)
        except (ConnectionRefused, InvalidCertificate) as error:
            final_frame = error.final_frame if isinstance(error, ConnectionRefused) else b""
            if final_frame:
                self._transport.write(self._settings.hello + final_frame)
            if final_frame or (self._follow is None and not self._settings.domain.epoch):
                self.close(str(error))
                return
            self._refusal = str(error)
        except Exception as error:  # noqa: BLE001 (see `rejection_reason`)
            self.close(rejection_reason(error))
            return
        self._admitted = not self._refusal
        self._transport.write(self._settings.hello)
        self._hello_timer = asyncio.get_running_loop().call_later(HELLO_TIMEOUT_S, self.close, "no HELLO in time")

    def data_received(self, data: bytes) -> None:
        if self._closing:
            return
        self._settings.traffic.received += len(data)
        self._heartbeats.has_heard = True
        try:
            now_ns = time.monotonic_ns()
            self.receiving_ns = now_ns - self._frame_began_ns if self.is_receiving else 0
            frames = self._splitter.feed(data)
            self._frame_began_ns = now_ns if frames else now_ns - self.receiving_ns
            if not frames:
                # The length field is not part of the bound.
                if (
                    not (self.is_open or self._is_behind)
                    and self._splitter.buffered > 4 + self._settings.bounds[MessageType.HELLO]
                ):
                    raise ConnectionRefused("the first frame is too long for a HELLO")
                return
            if not (self.is_open or self._is_behind):
                self._open(*frames.pop(0))
            if self._is_behind:
                if frames:
                    self._follow_epoch_proofs(*frames[0])
                return
            if frames := self._heartbeats.removed_from(frames):
                self._handler.received(self, frames)
        except ConnectionRefused as error:
            self.close(str(error))
        except Exception as error:  # noqa: BLE001 (see `rejection_reason`)
            self.close(rejection_reason(error))

    def connection_lost(self, exc: Exception | None) -> None:
        if self._hello_timer is not None:
            self._hello_timer.cancel()
        self._heartbeats.stop()
        self._closing = True
        self.is_open = False
        self._waiting.clear()
        self._waiting_bytes = 0
        self._transport = None
        if self._admitted:
            self._handler.closed(self, self._reason)
        for future in (self.begun, self.lost):
            if not future.done():
                future.set_result(None)

    def pause_writing(self) -> None:
        self._writable = False

    def resume_writing(self) -> None:
        self._writable = True
        self.flush()

    def _open(self, frame_type: int, body: bytes) -> None:
        if frame_type != MessageType.HELLO:
            raise ConnectionRefused(f"the first frame is of type {frame_type} and not a HELLO")
        hello: Hello = decode_body(frame_type, body, self._settings.limits).unverified
        domain = self._settings.domain
        if hello.cluster == domain.cluster and hello.epoch < domain.epoch and self._transport is not None:
            if proofs := self._settings.epoch_proofs_since(hello.epoch):
                self._transport.write(encode_frame(EpochProofs(proofs)))
        elif hello.cluster == domain.cluster and hello.epoch > domain.epoch and self._follow is not None:
            self._is_behind = True
            return
        if self._refusal:
            raise ConnectionRefused(self._refusal)
        if (hello.cluster, hello.epoch) != (domain.cluster, domain.epoch):
            raise ConnectionRefused(
                f"the peer is in epoch {hello.epoch} of cluster {hello.cluster}, this end in epoch {domain.epoch} of "
                f"{domain.cluster}"
            )
        subject = self.certificate.subject_identity
        if (hello.role, hello.name) != (subject.role, subject.name):
            raise ConnectionRefused(
                f"its certificate is of {subject.role} {subject.name}, its HELLO of {hello.role} {hello.name}"
            )
        if self._hello_timer is not None:
            self._hello_timer.cancel()
        self._heartbeats.start()
        self.is_open = True
        if not self.begun.done():
            self.begun.set_result(None)
        self._handler.opened(self)

    def _follow_epoch_proofs(self, frame_type: int, body: bytes) -> None:
        """Follow the proofs to the other end's epoch, where this connection has no place."""
        if frame_type != MessageType.EPOCH_PROOFS or self._follow is None:
            raise ConnectionRefused("the peer is in a later epoch and sent no epoch-change proof")
        self._follow(decode_body(frame_type, body, self._settings.limits).unverified.proofs)
        raise ConnectionRefused("the peer is in a later epoch and sent epoch-change proofs")
