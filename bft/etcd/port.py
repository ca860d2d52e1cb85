"""A single port for gRPC and for JSON, as in etcd: a connection's first bytes identify the version of HTTP."""

import asyncio
import logging
import os
import socket
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final, cast

from aiohttp import web

from bft.config import Address
from bft.errors import ConfigurationError, EnvironmentFailure
from bft.etcd import http1, http2
from bft.etcd.calls import Calls
from bft.etcd.credentials import Credentials
from bft.etcd.grpc_interface import CONTENT_TYPE, GrpcInterface
from bft.etcd.json_interface import JsonInterface
from bft.etcd.maintenance import MaintenanceService
from bft.etcd.monitoring import Monitoring
from bft.etcd.routes import Route
from bft.net.acceptor import Acceptor
from bft.net.connection import HANDSHAKE_TIMEOUT_S
from bft.net.tcp import is_expired, listen, no_delay

GRACE_S: Final = 10.0  # for unary calls in flight at shutdown
HANDSHAKES_MAX: Final = 512  # of TLS at a time: half of the descriptors that a process may have by default
_CLEANUP_S: Final = 1.0  # for handlers that were cancelled at shutdown
_LISTEN_FDS_START: Final = 3  # the number of the first socket that systemd passes on
_UNIX: Final = "unix:"
_log: Final = logging.getLogger(__name__)


@asynccontextmanager
async def listening(
    routes: Sequence[Route], maintenance: MaintenanceService, address: str, credentials: Credentials | None = None
) -> AsyncIterator[None]:
    """Serve etcd's clients at host:port or unix:PATH until the block ends.

    Raises EnvironmentFailure if binding fails, and ConfigurationError if systemd's socket needs TLS.
    At shutdown streams are cut at once.  Unary calls may finish, because a client without a response does not know
    whether a write executed.
    """
    calls = Calls(maintenance.status)
    json = JsonInterface(routes, calls, Monitoring(maintenance, calls))
    port = _Port(GrpcInterface(routes, calls), json, credentials)
    await port.http1.setup()
    try:
        stop_accepting = await _bind(lambda: _Accepted(port), address, credentials)
        try:
            yield
        finally:
            stop_accepting()
            calls.stop()
    finally:
        await port.drain()


async def _bind(
    accept: Callable[[], asyncio.Protocol], address: str, credentials: Credentials | None
) -> Callable[[], object]:
    """Begin to accept connections; returns the function that stops accepting."""
    loop = asyncio.get_running_loop()
    options: dict[str, Any] = {"backlog": socket.SOMAXCONN}
    kept = _activated_socket()
    is_tcp = not address.startswith(_UNIX) if kept is None else kept.family != socket.AF_UNIX
    try:
        if credentials is not None:
            sock = kept or (listen(Address.parse(address)) if is_tcp else _bind_unix(address.removeprefix(_UNIX)))
            return _accept_strangers(sock, accept, credentials)
        if kept is not None:
            if is_tcp:
                _require_loopback(kept)
            server = await loop.create_server(accept, sock=kept, **options)
        elif is_tcp:
            place = Address.parse(address)
            server = await loop.create_server(accept, place.host, place.port, **options)
        else:
            server = await loop.create_unix_server(accept, address.removeprefix(_UNIX), **options)
    except OSError as error:
        raise EnvironmentFailure(f"{address}: cannot listen there: choose another --listen") from error
    return server.close


def _bind_unix(path: str) -> socket.socket:
    """A socket at `path`, in place of a socket that an earlier gateway left there.  Raises OSError."""
    if Path(path).is_socket():
        Path(path).unlink()
    sock = socket.socket(socket.AF_UNIX)
    try:
        sock.bind(path)
    except OSError:
        sock.close()
        raise
    return sock


def _accept_strangers(
    listening: socket.socket, accept: Callable[[], asyncio.Protocol], credentials: Credentials
) -> Callable[[], object]:
    """As `_bind`, with TLS: asyncio's own server would begin any number of handshakes, and keep one certificate."""
    loop = asyncio.get_running_loop()

    async def shake_hands(sock: socket.socket, host: str) -> None:
        try:
            no_delay(sock)
            await loop.connect_accepted_socket(
                accept, sock, ssl=credentials.context(), ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S
            )
        except Exception as error:  # noqa: BLE001 (no stranger may end the accepting)
            sock.close()
            if is_expired(error):
                _log.warning("refused a client at %r whose certificate has expired: `bft ca etcd` makes another", host)

    listening.setblocking(False)
    listening.listen(socket.SOMAXCONN)
    # A single address may have all handshakes, because all clients may come through one load balancer.
    acceptor = Acceptor(shake_hands, half_open_max=HANDSHAKES_MAX, per_address_max=HANDSHAKES_MAX)
    accepting = loop.create_task(acceptor.serve(listening))
    accepting.add_done_callback(lambda _: listening.close())
    return accepting.cancel


def _require_loopback(kept: socket.socket) -> None:
    """The command checks only --listen, which has no effect on a socket from systemd."""
    host, port = kept.getsockname()[:2]
    if not ip_address(host).is_loopback:
        kept.close()
        raise ConfigurationError(
            f"other machines may reach systemd's socket {Address(host, port)}: give --certificate, --key and --admit, "
            "or a loopback address in ListenStream"
        )


def _activated_socket() -> socket.socket | None:
    """The socket that systemd keeps open for the gateway, if any, so that clients wait while gateways are replaced.

    sd_listen_fds(3)
    """
    is_ours = os.environ.get("LISTEN_PID") == str(os.getpid()) and os.environ.get("LISTEN_FDS") == "1"
    return socket.socket(fileno=_LISTEN_FDS_START) if is_ours else None


class _Port:
    """The open connections. aiohttp keeps those of HTTP/1.1."""

    def __init__(self, grpc: GrpcInterface, json: JsonInterface, credentials: Credentials | None) -> None:
        self.credentials = credentials
        self.http1 = web.AppRunner(
            http1.application(json), access_log=None, handler_cancellation=True, shutdown_timeout=GRACE_S
        )
        self.connections: set[_Accepted] = set()
        self.tasks: set[asyncio.Task[None]] = set()  # of the streams of HTTP/2
        self.is_draining = False
        self._grpc = grpc
        self._json = json

    def serve(self, stream: http2.Stream) -> Coroutine[None, None, None]:
        is_grpc = stream.headers.get(b"content-type", b"").startswith(CONTENT_TYPE)
        return self._grpc.serve(stream) if is_grpc and b"origin" not in stream.headers else self._json.serve(stream)

    async def drain(self) -> None:
        """Ask the clients to go elsewhere, and keep serving until the clients have disconnected."""
        self.is_draining = True
        for connection in self.connections:
            connection.send_goaway()
        draining_http1 = asyncio.create_task(self.http1.cleanup())
        if self.connections:
            await asyncio.wait([connection.released for connection in self.connections], timeout=GRACE_S)
        await draining_http1
        for connection in list(self.connections):
            connection.abort()
        if self.tasks:
            await asyncio.wait(self.tasks, timeout=_CLEANUP_S)


class _Accepted(asyncio.Protocol):
    """A connection. No byte of a client that is not admitted is looked at."""

    def __init__(self, port: _Port) -> None:
        self.released = asyncio.get_running_loop().create_future()  # the connection is closed, or is aiohttp's
        self._port = port
        self._first = b""
        self._is_admitted = False
        self._http2: http2.Connection | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._is_admitted = self._port.credentials is None or _is_admitted(transport, self._port.credentials)
        if not self._is_admitted:
            self._transport.abort()
            return
        self._port.connections.add(self)
        # Otherwise the watches of a machine that has vanished would stay for ever.
        transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)

    def data_received(self, data: bytes) -> None:
        if self._http2 is not None:
            self._http2.data_received(data)
        elif self._is_admitted:
            self._first += data
            if len(self._first) >= len(http2.PREFACE_BEGINS):
                self._choose_protocol()

    def pause_writing(self) -> None:
        if self._http2 is not None:
            self._http2.pause_writing()

    def resume_writing(self) -> None:
        if self._http2 is not None:
            self._http2.resume_writing()

    def connection_lost(self, error: Exception | None) -> None:
        if self._http2 is not None:
            self._http2.connection_lost(error)
        self._release()

    def send_goaway(self) -> None:
        if self._http2 is not None:
            self._http2.send_goaway()

    def abort(self) -> None:
        self._transport.abort()

    def _choose_protocol(self) -> None:
        first, self._first = self._first, b""
        if first.startswith(http2.PREFACE_BEGINS):
            self._http2 = http2.Connection(self._port.serve, self._port.tasks)
            self._http2.connection_made(self._transport)
            self._http2.data_received(first)
            if self._port.is_draining:
                self._http2.send_goaway()
        elif self._port.is_draining:
            self._transport.close()
        else:
            protocol = cast("web.Server", self._port.http1.server)()
            self._transport.set_protocol(protocol)
            protocol.connection_made(self._transport)
            protocol.data_received(first)
            self._release()

    def _release(self) -> None:
        self._port.connections.discard(self)
        if not self.released.done():
            self.released.set_result(None)


def _is_admitted(transport: asyncio.BaseTransport, credentials: Credentials) -> bool:
    tls = transport.get_extra_info("ssl_object")
    if credentials.admits(tls.getpeercert(binary_form=True)):
        return True
    name = dict(part[0] for part in tls.getpeercert()["subject"]).get("commonName")
    _log.warning("refused a client with a certificate for %r: to let the client in, give --admit with that file", name)
    return False
