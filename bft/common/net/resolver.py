"""Host name resolution in which an unresponsive name server delays nothing else.

A lookup cannot be cancelled.  The resolvers of asyncio and uvloop run lookups in a small thread pool, where one name
can hold up others, and the process waits for that pool before it exits.  Here, each lookup runs in its own daemon
thread instead, and callers that need the same address share one lookup.
"""

import asyncio
import os
import socket
from collections.abc import AsyncIterator
from concurrent.futures import Future
from contextlib import asynccontextmanager, suppress
from functools import partial
from ipaddress import ip_address
from typing import Final

from bft.common.config import Address
from bft.common.net.forks import compute_in_thread, unpatched

TIMEOUT_S: Final = 8.0  # the system's resolver tries the second name server after 5 s
_lookups: Final[dict[Address, Future[list[str]]]] = {}  # in progress, or finished but not used yet
_unhelpful: Final[dict[Address, list[str]]] = {}  # the IP addresses passed to `try_last`, most recent last
_UNHELPFUL_MAX: Final = 8  # per name
os.register_at_fork(after_in_child=_lookups.clear)  # the threads stay with the parent


async def resolve(address: Address) -> list[str]:
    """Resolve an address to a non-empty list of IP addresses.

    Raises OSError if the lookup fails, or UnicodeError if the name is malformed.
    """
    if _is_numeric(address):
        return [address.host]
    lookup = _lookup_of(address)
    await _wait_for(lookup, address)
    return _result(address, lookup, 0)


@asynccontextmanager
async def timeout_after_lookup(address: Address, timeout_s: float) -> AsyncIterator[None]:
    """Like `asyncio.timeout` for a block that dials `address`, but the time starts once the name has been looked up.

    Otherwise a slow name server would make a working replica look silent.  Raises OSError if no name server answers.
    """
    if not _is_numeric(address):
        await _wait_for(_lookup_of(address), address)  # the block's `resolve` finds the result waiting
    async with asyncio.timeout(timeout_s):
        yield


async def _wait_for(lookup: Future[list[str]], address: Address) -> None:
    loop = asyncio.get_running_loop()
    ended = asyncio.Event()

    def wake(_: object) -> None:
        with suppress(RuntimeError):  # the loop was closed meanwhile
            loop.call_soon_threadsafe(ended.set)

    lookup.add_done_callback(wake)
    try:
        async with asyncio.timeout(TIMEOUT_S):
            await ended.wait()
    except TimeoutError:
        raise socket.gaierror(socket.EAI_AGAIN, _no_answer(address)) from None


def resolve_blocking(address: Address) -> list[str]:
    """Resolve an address to a non-empty list of IP addresses, blocking the calling thread.

    Raises OSError if the lookup fails, or UnicodeError if the name is malformed.
    """
    return [address.host] if _is_numeric(address) else _result(address, _lookup_of(address), TIMEOUT_S)


def try_last(address: Address, host: str) -> None:
    """List the IP address `host` last in future lookups, because it accepted a connection that turned out useless."""
    if not _is_numeric(address):
        earlier = [each for each in _unhelpful.get(address, ()) if each != host]
        _unhelpful[address] = [*earlier, host][-_UNHELPFUL_MAX:]


def unanswered(address: Address) -> str:
    """Explain a caller's timeout if a lookup of `address` is still in progress.  Returns "" otherwise."""
    lookup = _lookups.get(address)
    return "" if lookup is None or lookup.done() else _no_answer(address)


def _no_answer(address: Address) -> str:
    return f"the name server has not answered the lookup of {address.host}"


def _is_numeric(address: Address) -> bool:
    try:
        ip_address(address.host)
    except ValueError:
        return False
    return True


def _lookup_of(address: Address) -> Future[list[str]]:
    new: Future[list[str]] = Future()
    lookup = _lookups.setdefault(address, new)
    if lookup is new:
        compute_in_thread(partial(_look_up, address), new)
    return lookup


def _look_up(address: Address) -> list[str]:
    found = unpatched(socket, "getaddrinfo")(address.host, address.port, type=socket.SOCK_STREAM)
    getnameinfo = unpatched(socket, "getnameinfo")
    return [getnameinfo(place, socket.NI_NUMERICHOST | socket.NI_NUMERICSERV)[0] for *_, place in found]


def _result(address: Address, lookup: Future[list[str]], timeout_s: float) -> list[str]:
    """Return the result of a lookup.  It is not cached, because the name may move to another address."""
    try:
        lookup.exception(timeout_s)
    except TimeoutError:
        raise socket.gaierror(socket.EAI_AGAIN, _no_answer(address)) from None
    if _lookups.get(address) is lookup:
        _lookups.pop(address, None)
    ranks = {host: rank for rank, host in enumerate(_unhelpful.get(address, ()), 1)}
    return sorted(lookup.result(), key=lambda host: ranks.get(host, 0))
