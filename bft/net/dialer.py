"""The outgoing connection to one peer: redialled after a jittered exponential backoff, as long as the replica runs."""

import asyncio
import math
import random
import ssl
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import structlog

from bft.config import Address
from bft.net.connection import Connection
from bft.net.tcp import dial, explain
from bft.net.warning_log import WarningLog

BACKOFF_MIN_S: Final = 0.05
BACKOFF_MAX_S: Final = 1.0
_BACKOFF_LOGGED_S: Final = 0.4  # shorter backoffs are not logged, because a peer's restart is normal
_log = structlog.get_logger()


class Dialer:
    """Keeps a connection to a peer open; `connection` is the current connection."""

    def __init__(
        self,
        peer: int,
        address: Address,
        contexts: Callable[[], Sequence[ssl.SSLContext]],
        make_connection: Callable[[], Connection],
        warning_log: WarningLog,
    ) -> None:
        """`contexts` is asked before each attempt; the attempts use the contexts in turn."""
        self.peer: Final = peer
        self._address = address
        self._contexts = contexts
        self._attempts = 0
        self._make_connection = make_connection
        self._warning_log = warning_log
        self._backoff_s = BACKOFF_MIN_S
        self._opened_at = math.inf  # the latest connection
        self._hurry = asyncio.Event()
        self._dropped_before = 0  # on connections that are gone
        self.connection: Connection | None = None
        self.last_error = "not connected yet"  # empty while connected

    def opened(self, connection: Connection) -> None:
        """The connection is ready for frames."""
        self.connection = connection
        self.last_error = ""
        self._opened_at = time.monotonic()
        self._warning_log.resolve(f"peer {self.peer}")
        _log.info("connected", peer=self.peer, address=str(self._address))

    @property
    def dropped(self) -> int:
        """Frames that were given up because the peer does not read."""
        return self._dropped_before + (0 if self.connection is None else self.connection.dropped)

    def hurry(self) -> None:
        """Dial now: the peer has just dialled this replica, so the peer is up."""
        self._hurry.set()

    async def run(self) -> None:
        """Dial until cancelled."""
        while True:
            self.last_error = await self._dial_once()
            if time.monotonic() - self._opened_at > BACKOFF_MAX_S:  # a peer that hangs up at once waits longer
                self._backoff_s = BACKOFF_MIN_S
            self._opened_at = math.inf
            if self._backoff_s >= _BACKOFF_LOGGED_S:
                self._warning_log.warn(
                    f"peer {self.peer}",
                    "not connected",
                    peer=self.peer,
                    address=str(self._address),
                    reason=self.last_error,
                )
            self._hurry.clear()
            with suppress(TimeoutError):
                # The jitter only spreads load and need not be unpredictable.  Not wait_for, which in Python 3.11 loses
                # a cancellation that comes together with the event.
                async with asyncio.timeout(self._backoff_s * random.uniform(0.5, 1.0)):  # noqa: S311
                    await self._hurry.wait()
            self._backoff_s = min(self._backoff_s * 2, BACKOFF_MAX_S)

    async def _dial_once(self) -> str:
        """Dial, and wait until the connection ends; returns the reason for the end."""
        connection = self._make_connection()
        contexts, turn = self._contexts(), self._attempts
        self._attempts += 1
        try:
            await dial(connection, self._address, contexts[turn % len(contexts)])
        except Exception as error:  # noqa: BLE001 (the resolver raises UnicodeError for some hosts, for example)
            return explain(error)
        try:
            await connection.lost
        finally:
            self.connection = None
            self._dropped_before += connection.dropped
            connection.close()
        return connection.reason or "the peer closed the connection"
