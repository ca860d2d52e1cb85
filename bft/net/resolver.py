"""Looks up host names so that a name server that does not answer delays nothing else.

A lookup cannot be cancelled.  The resolvers of asyncio and uvloop run lookups in a small pool, where one name holds up
other names, and the process waits for the pool before it exits.  So each lookup here has a daemon thread of its own,
and callers that want the same address share the lookup.
"""

import asyncio
import os
import socket
import threading
from concurrent.futures import Future
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from bft.config import Address

TIMEOUT_S: Final = 8.0  # the system's resolver tries the second name server after 5 s
_lookups: Final[dict[Address, Future[list[str]]]] = {}  # under way, or ended after all callers gave up
_unhelpful: Final[dict[Address, list[str]]] = {}  # the IP addresses that `try_last` was told of, the latest last
_UNHELPFUL_MAX: Final = 8  # of one name
os.register_at_fork(after_in_child=_lookups.clear)  # the threads stay with the parent


async def resolve(address: Address) -> list[str]:
    """The host's IP addresses, at least one.  Raises OSError, or UnicodeError for a malformed name."""
    if _is_numeric(address):
        return [address.host]
    lookup = _lookup_of(address)
    loop = asyncio.get_running_loop()
    ended = asyncio.Event()

    def wake(_: object) -> None:
        with suppress(RuntimeError):  # the loop was closed meanwhile
            loop.call_soon_threadsafe(ended.set)

    lookup.add_done_callback(wake)
    with suppress(TimeoutError):
        async with asyncio.timeout(TIMEOUT_S):
            await ended.wait()
    return _result(address, lookup, 0)


def resolve_blocking(address: Address, timeout_s: float = TIMEOUT_S) -> list[str]:
    """As `resolve`, without an event loop."""
    return [address.host] if _is_numeric(address) else _result(address, _lookup_of(address), timeout_s)


def try_last(address: Address, host: str) -> None:
    """The IP address `host` accepted a connection and was of no use: from now on, list it after the name's others."""
    if not _is_numeric(address):
        earlier = [each for each in _unhelpful.get(address, ()) if each != host]
        _unhelpful[address] = [*earlier, host][-_UNHELPFUL_MAX:]


def unanswered(address: Address) -> str:
    """The reason for a caller whose own timeout ended; empty unless a lookup of the address is under way."""
    lookup = _lookups.get(address)
    return "" if lookup is None or lookup.done() else _no_answer(address)


def _no_answer(address: Address) -> str:
    return f"the name server does not answer for {address.host}"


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
        try:
            threading.Thread(target=_look_up, args=(address, new), name="bft resolver", daemon=True).start()
        except RuntimeError as error:  # the system has no thread left
            new.set_exception(OSError(str(error)))
    return lookup


def _look_up(address: Address, lookup: Future[list[str]]) -> None:
    try:
        found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
        lookup.set_result(
            [socket.getnameinfo(place, socket.NI_NUMERICHOST | socket.NI_NUMERICSERV)[0] for *_, place in found]
        )
    except Exception as error:  # noqa: BLE001 (the caller raises the error)
        lookup.set_exception(error)


def _result(address: Address, lookup: Future[list[str]], timeout_s: float) -> list[str]:
    """An answer is used once, because the name may move."""
    try:
        lookup.exception(timeout_s)
    except TimeoutError:
        raise socket.gaierror(socket.EAI_AGAIN, _no_answer(address)) from None
    if _lookups.get(address) is lookup:
        _lookups.pop(address, None)
    ranks = {host: rank for rank, host in enumerate(_unhelpful.get(address, ()), 1)}
    return sorted(lookup.result(), key=lambda host: ranks.get(host, 0))
