"""TCP: connecting, keep-alive, and a line of explanation for each connection error."""

import asyncio
import errno
import os
import socket
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Final

from bft.config import Address
from bft.errors import EnvironmentFailure, rejection_reason
from bft.net.connection import HANDSHAKE_TIMEOUT_S, SHUTDOWN_TIMEOUT_S, Connection

_CONNECT_TIMEOUT_S: Final = 10.0
_BACKLOG: Final = 256
_LISTENS: Final = "0A"  # of a socket's states in /proc/net/tcp


async def dial(connection: Connection, address: Address, context: ssl.SSLContext) -> asyncio.Transport:
    """Connect `connection` to `address`.  The caller passes any exception to `explain`."""
    async with asyncio.timeout(_CONNECT_TIMEOUT_S):
        try:
            transport, _ = await asyncio.get_running_loop().create_connection(
                lambda: connection,
                address.host,
                address.port,
                ssl=context,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
                ssl_shutdown_timeout=SHUTDOWN_TIMEOUT_S,
            )
        except asyncio.CancelledError:
            connection.on_handshake_cancelled()
            raise
    return transport


def listen(address: Address) -> socket.socket:
    """A socket, not blocking, that listens at `address`.  Raises OSError."""
    family, kind, protocol, _, place = socket.getaddrinfo(
        address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )[0]
    listening = socket.socket(family, kind, protocol)
    try:
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listening.bind(place)
        listening.listen(_BACKLOG)
    except OSError:
        listening.close()
        raise
    listening.setblocking(False)
    return listening


def keep_alive(sock: socket.socket | None) -> None:
    """No delay for small frames; a peer that vanished is noticed within about 15 s.

    A transport that the other end already closed has no socket (None); there is nothing to do then.  Raises OSError.
    """
    if sock is None:
        return
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 5)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 5)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 2)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 15_000)


def cannot_listen(port: str, address: Address, error: OSError) -> EnvironmentFailure:
    """The error for an address in `listen_PORT` that cannot be used."""
    if error.errno == errno.EADDRINUSE:
        user = _listener(address.port)
        by = f" by {user}" if user else ""
        return EnvironmentFailure(
            f"{port} port {address} is in use{by}: stop what listens there, or make the cluster with other ports "
            f"(`bft cluster init --base-port`), or set listen_{port} if the port is mapped"
        )
    return EnvironmentFailure(f"{port} port {address}: {explain(error)}: set listen_{port}")


def _listener(port: int) -> str:
    """PID and command line of the process that listens on a port; "" if the process is not visible. proc(5)"""
    with suppress(OSError, ValueError):
        sockets = {
            f"socket:[{columns[9]}]"
            for table in ("/proc/net/tcp", "/proc/net/tcp6")
            for columns in map(str.split, Path(table).read_text().splitlines()[1:])
            if columns[3] == _LISTENS and int(columns[1].rpartition(":")[2], 16) == port
        }
        for descriptor in Path("/proc").glob("[0-9]*/fd/*"):
            with suppress(OSError):  # the process ended, or belongs to another user
                if str(descriptor.readlink()) in sockets:
                    process = descriptor.parents[1]
                    words = process.joinpath("cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
                    return f"process {process.name} ({words.strip()})"
    return ""


def explain(error: Exception) -> str:
    """One line on why a connection failed."""
    if not isinstance(error, OSError):  # TLS errors and timeouts are OSErrors
        return rejection_reason(error)
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"certificate not accepted ({error.verify_message}): is it of a member's CA?"
    if isinstance(error, ssl.SSLError):
        return f"TLS: {(error.reason or str(error)).lower().replace('_', ' ')}"
    if error.errno and not isinstance(error, socket.gaierror):  # asyncio's own text repeats the address
        return os.strerror(error.errno)
    return error.strerror or str(error) or type(error).__name__
