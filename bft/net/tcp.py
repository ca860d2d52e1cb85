"""TCP: connecting, listening, and a line of explanation for each connection error."""

import asyncio
import errno
import os
import resource
import socket
import ssl
import struct
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from bft.config import Address
from bft.config.addresses import ALL_ADDRESSES, ALL_IPV4_ADDRESSES
from bft.errors import EnvironmentFailure, rejection_reason
from bft.net.resolver import resolve, resolve_blocking

BACKLOG: Final = 4096  # of a listening socket; `socket.SOMAXCONN` is only 128 in a Python built with old headers
_CONNECT_TIMEOUT_S: Final = 10.0
_ATTEMPT_DELAY_S: Final = 0.25
_LOOKUP_AGAIN_S: Final = 0.5
_UNSENT_BYTES: Final = 128 << 10
# A Python that was built with old headers, as conda-forge's is, lacks the name.  25 is Linux's number.
_TCP_NOTSENT_LOWAT: Final[int] = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
_ACKNOWLEDGED: Final = struct.Struct("120xQ")  # in Linux's `struct tcp_info`
_CERTIFICATE_HAS_EXPIRED: Final = 10  # of OpenSSL's verification errors
_LISTENS: Final = "0A"  # of a socket's states in /proc/net/tcp


async def connect(address: Address) -> socket.socket:
    """A socket, not blocking, that is connected to `address`.  The caller passes any exception to `explain`.

    If the name has several IP addresses, the next one is tried as soon as an attempt fails or takes a moment, and the
    first connection wins (RFC 8305 §5).  While attempts hang, the name is looked up again: a pod that was replaced has
    a new address, and nothing answers at the old one.
    """
    untried = await resolve(address)
    attempts: dict[str, asyncio.Task[socket.socket]] = {}
    winner = None
    try:
        async with asyncio.timeout(_CONNECT_TIMEOUT_S):
            while True:
                if untried:
                    host, *untried = dict.fromkeys(untried)
                    attempts[host] = asyncio.ensure_future(_connect(host, address.port))
                winner = await _first_success(attempts.values(), _ATTEMPT_DELAY_S if untried else _LOOKUP_AGAIN_S)
                if winner is not None:
                    return winner.result()
                if untried:
                    continue
                if all(attempt.done() for attempt in attempts.values()):
                    *_, winner = attempts.values()
                    return winner.result()  # raises, unless it has connected just now
                with suppress(OSError):  # a timeout is an OSError
                    async with asyncio.timeout(_ATTEMPT_DELAY_S):
                        untried = [host for host in await resolve(address) if host not in attempts]
    finally:
        for attempt in attempts.values():
            if attempt is not winner:
                attempt.cancel()
                attempt.add_done_callback(_discard)


async def _first_success(
    attempts: Iterable[asyncio.Task[socket.socket]], timeout_s: float
) -> asyncio.Task[socket.socket] | None:
    """The first attempt that has connected; None if all have failed, or after `timeout_s`."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            pending = set(attempts)
            while pending:
                done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                for attempt in done:
                    if attempt.exception() is None:
                        return attempt
    return None


def _discard(attempt: asyncio.Task[socket.socket]) -> None:
    if not attempt.cancelled() and attempt.exception() is None:
        attempt.result().close()


async def _connect(host: str, port: int) -> socket.socket:
    family, kind, protocol, _, place = socket.getaddrinfo(
        host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST
    )[0]
    sock = socket.socket(family, kind, protocol)
    try:
        sock.setblocking(False)
        no_delay(sock)
        await asyncio.get_running_loop().sock_connect(sock, place)
    except BaseException:
        sock.close()
        raise
    return sock


def listen(address: Address) -> socket.socket:
    """A socket, not blocking, that listens at `address`.  Raises OSError.

    A name stands for the first of its IP addresses that this machine has.  `::` stands for all addresses of IPv6 and
    IPv4, or of IPv4 alone if the system has no IPv6.
    """
    *others, last = _own_hosts(address)
    for host in others:
        try:
            return _listen(host, address.port)
        except OSError as error:
            if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                raise
    return _listen(last, address.port)


def _listen(host: str, port: int) -> socket.socket:
    family, kind, protocol, _, place = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
    listening = socket.socket(family, kind, protocol)
    try:
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        listening.bind(place)
        listening.listen(BACKLOG)
    except OSError:
        listening.close()
        raise
    listening.setblocking(False)
    return listening


@cache
def _own_hosts(address: Address) -> tuple[str, ...]:
    """Looked up once, so that a replica can listen again in the next epoch while the name server is down."""
    if address.host == ALL_ADDRESSES:
        return ALL_ADDRESSES, ALL_IPV4_ADDRESSES
    return tuple(resolve_blocking(address))


def no_delay(sock: socket.socket) -> None:
    """Let a socket send small frames at once."""
    with suppress(OSError):  # no TCP socket, or the first read meets the same error
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def local_port(sock: socket.socket) -> int:
    """0 for a unix socket."""
    return 0 if sock.family == socket.AF_UNIX else int(sock.getsockname()[1])


def keep_little_unsent(sock: socket.socket, bytes_max: int = _UNSENT_BYTES) -> None:
    """Otherwise the kernel would keep megabytes for each connection whose other end does not read."""
    with suppress(OSError):
        sock.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, bytes_max)


def acknowledged_bytes(sock: socket.socket) -> int:
    """How many bytes the other end has acknowledged; 0 if the system does not tell."""
    if sys.platform != "linux":
        return 0
    try:
        count: int = _ACKNOWLEDGED.unpack(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _ACKNOWLEDGED.size))[0]
    except (OSError, AttributeError, struct.error):
        return 0
    return count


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


def allow_open_files(count: int) -> None:
    """Raise the process's limit on open files to `count`, as far as the system allows."""
    granted, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = count if most == resource.RLIM_INFINITY else min(count, most)
    if granted != resource.RLIM_INFINITY and granted < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, most))


def is_expired(error: Exception) -> bool:
    """Whether a TLS handshake failed because the other end's certificate has expired."""
    return isinstance(error, ssl.SSLCertVerificationError) and error.verify_code == _CERTIFICATE_HAS_EXPIRED


def explain(error: Exception) -> str:
    """One line on why a connection failed."""
    if not isinstance(error, OSError):  # TLS errors and timeouts are OSErrors
        return rejection_reason(error)
    if is_expired(error):
        return "the certificate has expired"
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"certificate not accepted ({error.verify_message}): is it of a member's CA?"
    if isinstance(error, ssl.SSLError):
        return f"TLS: {(error.reason or str(error)).lower().replace('_', ' ')}"
    if error.errno and not isinstance(error, socket.gaierror):  # asyncio's own text repeats the address
        return os.strerror(error.errno)
    return error.strerror or str(error) or type(error).__name__
