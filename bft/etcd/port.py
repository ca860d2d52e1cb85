"""A single port for gRPC and for JSON over HTTP, as in etcd: a connection's first bytes identify the protocol."""

import asyncio
import os
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, cast

import grpc
from aiohttp import web

from bft.config import Address
from bft.errors import EnvironmentFailure
from bft.etcd.gateway import Gateway
from bft.etcd.json_interface import application
from bft.etcd.server import GRACE_S, serving

_LISTEN_FDS_START: Final = 3  # the number of the first socket that systemd passes on
_GRPC_BEGINS: Final = b"PRI"  # HTTP/2's preface; no method of HTTP/1.1 begins so
_FRAME_HEADER_BYTES: Final = 9  # of HTTP/2; the header begins with the payload's length
_LENGTH_BYTES: Final = 3
# RFC 9113 §6.8: no more streams on this connection, please; all that the client has begun until now are served.
_GOAWAY: Final = b"\0\0\x08\x07\0" + bytes(4) + b"\x7f\xff\xff\xff" + bytes(4)


@asynccontextmanager
async def listening(gateway: Gateway, address: str, credentials: grpc.ServerCredentials | None) -> AsyncIterator[None]:
    """Serve etcd's clients at an address until the block ends. Raises EnvironmentFailure if binding fails.

    A port without TLS serves gRPC and JSON.  gRPC's library takes no connection that other code accepted.  So gRPC is
    relayed to a unix socket, which costs a call 0.1 ms.  A client that connects to a unix socket does not pay that.
    """
    async with AsyncExitStack() as stack:
        try:
            if credentials is not None or address.startswith("unix:"):
                await stack.enter_async_context(serving(gateway, address, credentials))
            else:
                await _serve_both(stack, gateway, Address.parse(address))
        except (RuntimeError, OSError) as error:
            raise EnvironmentFailure(f"{address}: cannot listen there: choose another --listen") from error
        yield


async def _serve_both(stack: AsyncExitStack, gateway: Gateway, address: Address) -> None:
    inner = Path(stack.enter_context(TemporaryDirectory(prefix="bft-etcd-", ignore_cleanup_errors=True))) / "grpc"
    streams = await stack.enter_async_context(serving(gateway, f"unix:{inner}"))
    channel = grpc.aio.insecure_channel(f"unix:{inner}", options=[("grpc.max_receive_message_length", -1)])
    await stack.enter_async_context(channel)
    runner = web.AppRunner(application(channel), access_log=None, handler_cancellation=True)
    await runner.setup()
    stack.push_async_callback(runner.cleanup)
    http = cast("web.Server", runner.server)
    relays: set[_FromServer] = set()
    kept = _activated_socket()
    place = {"host": address.host, "port": address.port} if kept is None else {"sock": kept}
    port = await asyncio.get_running_loop().create_server(lambda: _ProtocolDetector(inner, http, relays), **place)

    async def end() -> None:
        """Send GOAWAY to the clients, and keep serving until the clients have disconnected.

        While stopping, gRPC's library refuses every new call, even a call that a client sent before the GOAWAY arrived.
        """
        port.close()
        streams.cut()
        for relay in relays:
            relay.send_goaway()
        if relays:
            await asyncio.wait([relay.ended for relay in relays], timeout=GRACE_S)

    stack.push_async_callback(end)


def _activated_socket() -> socket.socket | None:
    """The socket that systemd keeps open for the gateway, if any, so that clients wait while gateways are replaced.

    sd_listen_fds(3)
    """
    is_ours = os.environ.get("LISTEN_PID") == str(os.getpid()) and os.environ.get("LISTEN_FDS") == "1"
    return socket.socket(fileno=_LISTEN_FDS_START) if is_ours else None


class _ProtocolDetector(asyncio.Protocol):
    """A new connection, until the first bytes identify the protocol."""

    def __init__(self, inner: Path, http: web.Server, relays: "set[_FromServer]") -> None:
        self._inner = inner
        self._http = http
        self._relays = relays
        self._first = b""
        self._relaying: asyncio.Task[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._first += data
        if len(self._first) < len(_GRPC_BEGINS):
            return
        if self._first.startswith(_GRPC_BEGINS):
            self._transport.pause_reading()
            self._relaying = asyncio.create_task(self._relay())
        else:
            protocol = self._http()
            self._transport.set_protocol(protocol)
            protocol.connection_made(self._transport)
            protocol.data_received(self._first)

    async def _relay(self) -> None:
        try:
            inner, _ = await asyncio.get_running_loop().create_unix_connection(
                lambda: _FromServer(self._transport, self._relays), str(self._inner)
            )
        except OSError:  # the gateway is stopping
            self._transport.close()
            return
        if self._transport.is_closing():
            inner.close()
            return
        inner.write(self._first)
        self._transport.set_protocol(_End(inner))
        self._transport.resume_reading()


class _End(asyncio.Protocol):
    """An end of a relayed connection: bytes that come in here go out at the other end."""

    def __init__(self, other: asyncio.Transport) -> None:
        self._other = other

    def data_received(self, data: bytes) -> None:
        self._other.write(data)

    def pause_writing(self) -> None:
        self._other.pause_reading()

    def resume_writing(self) -> None:
        self._other.resume_reading()

    def connection_lost(self, error: Exception | None) -> None:
        self._other.close()


class _FromServer(_End):
    """The end at gRPC's server. Tracks frame boundaries, because a GOAWAY can be inserted only between frames."""

    def __init__(self, client: asyncio.Transport, relays: "set[_FromServer]") -> None:
        super().__init__(client)
        self._relays = relays
        self._relays.add(self)
        self._length = b""  # the bytes of the next frame's length that have arrived
        self._remaining = 0  # bytes until the next frame begins
        self._has_server_preface = False  # the first frame must be the server's
        self._is_goaway_due = False
        self.ended = asyncio.get_running_loop().create_future()

    def data_received(self, data: bytes) -> None:
        super().data_received(data)
        self._has_server_preface = True
        data = self._length + data
        begin = self._remaining
        while begin + _LENGTH_BYTES <= len(data):
            begin += _FRAME_HEADER_BYTES + int.from_bytes(data[begin : begin + _LENGTH_BYTES])
        self._length = data[begin:]
        self._remaining = max(begin - len(data), 0)
        if self._is_goaway_due:
            self.send_goaway()

    def send_goaway(self) -> None:
        """Ask the client to begin the next call on another connection, as soon as a frame ends."""
        self._is_goaway_due = not self._has_server_preface or bool(self._length or self._remaining)
        if not self._is_goaway_due:
            self._other.write(_GOAWAY)

    def connection_lost(self, error: Exception | None) -> None:
        super().connection_lost(error)
        self._relays.discard(self)
        if not self.ended.done():
            self.ended.set_result(None)
