"""The client's connection to a replica, which is redialled whenever it is lost."""

import asyncio
import math
import os
import ssl
import time
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from bft.client._inflight_limit import InflightLimit
from bft.client._retry import Backoff
from bft.common.config import Address, ClusterConfig
from bft.common.net.connection import SILENT_TICKS_MAX, TICK_S, ConnectionSettings, Frames, TlsConnection
from bft.common.net.forks import OwningProcess
from bft.common.net.resolver import unanswered
from bft.common.net.tcp import explain

PAUSE_MIN_S: Final = 0.05
PAUSE_MAX_S: Final = 2.0
UNSENT_BYTES_MAX: Final = 8 << 20  # for a replica that does not read
TURN_S: Final = 0.005  # how long one connection is read at a time
TURN_BYTES: Final = 512 << 10  # a turn normally reads more than this, unless the frames or TLS records are tiny
NOT_CONNECTED_YET: Final = "not connected yet"  # `last_error` until the first attempt ends
# For each process and address.  A busy process that began hundreds at once would let them all time out half done.
HANDSHAKES_MAX: Final = 16
_QUEUED: Final = f"waiting for one of this process's {HANDSHAKES_MAX} handshakes with the replica to finish"
_FIRST_ATTEMPT_S: Final = (SILENT_TICKS_MAX + 1) * TICK_S  # as long as a handshake with a silent replica takes
_handshakes: Final[dict[tuple[int, Address], InflightLimit]] = {}  # by process ID too, so that a fork starts afresh


class ConnectionOwner(Protocol):
    """Receives the events of all connections."""

    def on_up(self, replica: int) -> None: ...

    def on_down(self, replica: int) -> None: ...

    def on_frames(self, replica: int, frames: Frames) -> None:
        """Process frames. Raising InvalidMessage, for a frame that no correct replica sends, closes the connection."""
        ...


class ReplicaConnection:
    """The connection to one replica.

    The peer must hold the key that the members pinned for the replica. Every frame on the connection is therefore known
    to come from that replica, even if it is not signed.
    """

    def __init__(
        self,
        cluster: ClusterConfig,
        replica: int,
        contexts: Callable[[], Sequence[ssl.SSLContext]],
        settings: ConnectionSettings,
        owner: ConnectionOwner,
    ) -> None:
        """`contexts` is called before each attempt, and successive attempts cycle through the contexts it returns."""
        self._id: Final = replica
        self._address: Final = cluster.located[replica].client
        self._contexts = contexts
        self._attempts = 0
        self._settings = settings
        self._owner = owner
        self._process: Final = OwningProcess()
        self._open: TlsConnection | None = None
        self._backoff = Backoff(PAUSE_MIN_S, PAUSE_MAX_S)
        self._opened_at = math.inf  # when the latest connection opened, on the loop's clock
        self._is_abandoned = False
        self._error = NOT_CONNECTED_YET
        self._is_queued = False  # for a handshake
        self._overdue_at: Final = time.monotonic() + _FIRST_ATTEMPT_S

    @property
    def last_error(self) -> str:
        """The reason why there is no connection, or an empty string while connected."""
        error = self._error and (unanswered(self._address) or self._error)
        return f"{error} ({_QUEUED})" if self._is_queued else error

    @property
    def has_failed(self) -> bool:
        """Whether no connection is open, and the first attempt has ended or is overdue."""
        if self._error == NOT_CONNECTED_YET:
            return time.monotonic() > self._overdue_at
        return bool(self._error)

    @property
    def is_up(self) -> bool:
        return self._open is not None

    @property
    def wire_version(self) -> int | None:
        return None if self._open is None else self._open.wire_version

    @property
    def is_answering(self) -> bool:
        return self._open is not None and self._open.unfinished_bytes > 0

    @property
    def has_room(self) -> bool:
        return self._open is not None and self._open.unsent_bytes < UNSENT_BYTES_MAX

    def send(self, frame: bytes) -> None:
        """Queue a frame for `flush`, or drop it if the connection is down or full."""
        if self._open is not None and self.has_room:
            self._open.send(frame)

    def close(self, reason: str) -> None:
        """Close the current connection. `run` will dial again."""
        if self._open is not None:
            self._open.close(reason)

    def abandon(self) -> None:
        """Close the connection and stop reporting events, because the owner has replaced it."""
        self._is_abandoned = True
        self.close("")

    def flush(self) -> None:
        if self._open is not None:
            self._open.flush()

    async def run(self) -> None:
        """Keep the replica connected until cancelled. A forked child never reconnects."""
        loop = asyncio.get_running_loop()
        while self._process.is_current:
            self._error = await self._dial_once()
            if loop.time() - self._opened_at > PAUSE_MAX_S:  # keep backing off if the replica hangs up immediately
                self._backoff.reset()
            self._opened_at = math.inf
            await asyncio.sleep(self._backoff.next())

    async def _dial_once(self) -> str:
        """Open a connection, wait until it ends, and return the reason."""
        handshakes = _handshakes.setdefault((os.getpid(), self._address), InflightLimit(HANDSHAKES_MAX))
        self._is_queued = True
        try:
            claim = await handshakes.acquire()
        finally:
            self._is_queued = False
        try:
            connection = await self._shake_hands()
        except Exception as error:  # noqa: BLE001 (the resolver raises UnicodeError for some hosts, for example)
            return explain(error)
        finally:
            handshakes.release(claim)
        try:
            await asyncio.shield(connection.lost)
        finally:
            connection.close()
        return connection.reason or "the replica closed the connection"

    async def _shake_hands(self) -> TlsConnection:
        """Dial the replica, and return the connection once it is open or has failed."""
        if not self._process.is_current:
            raise ConnectionAbortedError("the process was forked while the client waited to dial")
        contexts = self._contexts()
        turn = self._attempts
        self._attempts += 1
        context = contexts[turn % len(contexts)]
        connection = await TlsConnection.dial(self._address, self._id, context, self._settings, self)
        try:
            await asyncio.shield(connection.begun)
        except BaseException:
            connection.close()
            raise
        return connection

    # --- the handler of the connection

    def on_open(self, connection: TlsConnection) -> None:
        self._open = connection
        self._error = ""
        self._opened_at = asyncio.get_running_loop().time()
        if not self._is_abandoned:
            self._owner.on_up(self._id)

    def on_readable(self, connection: TlsConnection) -> None:
        """Read in turns, so that a flooding replica does not starve the other replicas.

        After a turn that yields little data, reading pauses long enough for every other connection to get equal time.
        """
        began = time.monotonic()
        before = self._settings.traffic.received
        while connection.is_readable:
            took_s = time.monotonic() - began
            if took_s > TURN_S:
                is_flood = self._settings.traffic.received - before < TURN_BYTES
                pause_s = self._settings.limits.n * min(took_s, 10 * TURN_S) if is_flood else 0.0
                asyncio.get_running_loop().call_later(pause_s, self.on_readable, connection)
                return
            try:
                frames = connection.read()
                if frames and not self._is_abandoned:
                    self._owner.on_frames(self._id, frames)
            except Exception as error:  # noqa: BLE001 (see `rejection_reason`)
                connection.close(explain(error))

    def on_written(self, connection: TlsConnection) -> None:
        pass

    def on_closed(self, connection: TlsConnection) -> None:
        if self._open is connection:
            self._open = None
            self._error = connection.reason or "the replica closed the connection"
            if not self._is_abandoned:
                self._owner.on_down(self._id)
