"""The connections of admitted clients.  Each counts against its client's limits, and is closed if idle or stalled."""

import asyncio
import logging
from collections.abc import Callable
from contextvars import copy_context
from typing import Final, NamedTuple, Protocol, cast, runtime_checkable

from bft.common.net.tcp import keep_alive
from bft.gateways import limits
from bft.gateways.limits import Exhausted, Holdings, Limited, current

_GOAWAY_S: Final = 5.0  # how long the client has to close an idle connection
_log: Final = logging.getLogger(__name__)


@runtime_checkable
class _SendsGoaway(Protocol):
    def send_goaway(self) -> None: ...


class _Sample(NamedTuple):
    """The activity of a connection at one moment."""

    calls: int  # the number started so far
    is_idle: bool
    unsent: int  # bytes
    resumed: int


class Served(asyncio.Protocol):
    """Forwards all events to a protocol created by `accept`, which runs with the connection's hold as `current`."""

    def __init__(self, accept: Callable[[], asyncio.Protocol], account: Holdings) -> None:
        self._accept = accept
        self._account = account
        self._context = copy_context()
        self._inner = asyncio.Protocol()  # a placeholder, which remains if the connection is refused
        self._timer: asyncio.TimerHandle | None = None
        self._resumed = 0  # how often the client has drained the write buffer

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        try:
            self._hold = self._account.hold(Limited.CONNECTION)
        except Exhausted:
            self._transport.abort()
            return
        # Without probes, a NAT forgets a quiet watch, and the watches of a machine that has disappeared stay open.
        keep_alive(transport.get_extra_info("socket"))
        self._context.run(current.set, self._hold)
        self._inner = self._context.run(self._accept)
        self._timer = asyncio.get_running_loop().call_later(limits.IDLE_S, self._compare, self._sample())
        self._context.run(self._inner.connection_made, transport)

    def data_received(self, data: bytes) -> None:
        self._context.run(self._inner.data_received, data)

    def eof_received(self) -> bool | None:
        """Forward the EOF.  A TLS connection is closed, because the event loop would buffer unlimited further input."""
        keeps_open = self._inner.eof_received()
        if self._transport.get_extra_info("ssl_object") is None:
            return keeps_open
        asyncio.get_running_loop().call_soon(self._transport.abort)  # uvloop is in the middle of its shutdown now
        return False

    def pause_writing(self) -> None:
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._resumed += 1
        self._inner.resume_writing()

    def connection_lost(self, error: Exception | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._hold.close()
        self._inner.connection_lost(error)

    def _sample(self) -> _Sample:
        unsent = self._transport.get_write_buffer_size()
        return _Sample(self._hold.begun, not (unsent or self._hold.children), unsent, self._resumed)

    def _compare(self, before: _Sample, *, is_warned: bool = False) -> None:
        """Close the connection if nothing has happened since the sample `before` was taken."""
        loop = asyncio.get_running_loop()
        now = self._sample()
        if now.unsent and (now.unsent, now.resumed) == (before.unsent, before.resumed):
            _log.warning("closed a connection from %s because it is not reading its responses", self._account.name)
            self._transport.abort()
        elif not now.is_idle or now != before:
            self._timer = loop.call_later(limits.IDLE_S, self._compare, now)
        elif isinstance(self._inner, _SendsGoaway) and not is_warned:  # warn first, so that no call in flight is lost
            self._inner.send_goaway()
            self._timer = loop.call_later(_GOAWAY_S, lambda: self._compare(now, is_warned=True))
        else:
            self._transport.abort()  # `close` would wait for a close_notify
