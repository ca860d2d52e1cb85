"""The client's connection to each replica, dialled again after every disconnect."""

import asyncio
import math
import ssl
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from bft.client._retry import Backoff
from bft.config import ClusterConfig
from bft.errors import InvalidMessage
from bft.net.connection import SHUTDOWN_TIMEOUT_S, Connection, ConnectionRefused, ConnectionSettings
from bft.net.resolver import unanswered
from bft.net.tcp import dial, explain

PAUSE_MIN_S: Final = 0.05
PAUSE_MAX_S: Final = 2.0
WAITING_BYTES_MAX: Final = 8 << 20  # queued for a replica that does not read
TURN_FRAMES: Final = 256  # more than a correct replica sends at once
TURN_BYTES: Final = 128 << 10  # likewise; a longer frame takes a whole turn
NOT_CONNECTED_YET: Final = "not connected yet"  # `last_error` until the first attempt ends
Frames = list[tuple[int, bytes]]


class ConnectionOwner(Protocol):
    """Receives the events of all connections."""

    def on_up(self, replica: int) -> None: ...

    def on_down(self, replica: int) -> None: ...

    def follow(self, proofs: bytes) -> None:
        """Follow a replica to a later epoch. Raises InvalidMessage if the epoch-change proofs do not lead there."""
        ...

    def on_frames(self, replica: int, frames: Frames) -> None:
        """Raises InvalidMessage for a frame that no correct replica sends: the connection is then closed."""
        ...


class FairReader:
    """Handles the frames of a connection in turns, so that a flooding replica does not starve the other replicas.

    If frames are left after a turn, reading pauses until every other connection could have had as much time.
    """

    def __init__(self, connection: Connection, handle: Callable[[Frames], None], *, senders: int) -> None:
        self._connection = connection
        self._handle = handle
        self._senders = senders
        self._waiting: deque[tuple[int, bytes]] = deque()
        self._paused = False

    def add(self, frames: Frames) -> None:
        self._waiting += frames
        if not self._paused:
            self._take_turn()

    def _take_turn(self) -> None:
        if not self._connection.is_open:  # the last frames are lost, like the frames still in transit
            return
        loop = asyncio.get_running_loop()
        began = loop.time()
        try:
            self._handle(self._next())
        except InvalidMessage as error:
            self._waiting.clear()
            self._connection.close(str(error))
        if self._waiting:
            self._paused = True
            self._connection.pause_reading()
            loop.call_later(self._senders * (loop.time() - began), self._take_turn)
        elif self._paused:
            self._paused = False
            self._connection.resume_reading()

    def _next(self) -> Frames:
        waiting = self._waiting
        turn = [waiting.popleft()]
        size = len(turn[0][1])
        while waiting and len(turn) < TURN_FRAMES and (size := size + len(waiting[0][1])) <= TURN_BYTES:
            turn.append(waiting.popleft())
        return turn


class ReplicaConnection:
    """The connection to one replica.

    Only the holder of the key that the members pinned for the replica is admitted.  So every frame on the connection is
    authenticated as the replica's, also without a signature.
    """

    def __init__(
        self,
        cluster: ClusterConfig,
        replica: int,
        contexts: Callable[[], Sequence[ssl.SSLContext]],
        settings: ConnectionSettings,
        owner: ConnectionOwner,
    ) -> None:
        """`contexts` is asked before each attempt; the attempts use the contexts in turn."""
        self._cluster: Final = cluster
        self._id: Final = replica
        self._address: Final = cluster.replicas[replica].client
        self._contexts = contexts
        self._attempts = 0
        self._settings = settings
        self._owner = owner
        self._open: Connection | None = None
        self._reader: FairReader | None = None  # of the latest connection
        self._backoff = Backoff(PAUSE_MIN_S, PAUSE_MAX_S)
        self._opened_at = math.inf  # the latest connection, in the loop's time
        self._is_abandoned = False
        self._error = NOT_CONNECTED_YET

    @property
    def last_error(self) -> str:
        """Why there is no connection; empty while connected."""
        return self._error and (unanswered(self._address) or self._error)

    @property
    def has_failed(self) -> bool:
        """Whether the last attempt has ended, and no connection is open."""
        return self._error not in ("", NOT_CONNECTED_YET)

    @property
    def is_up(self) -> bool:
        return self._open is not None

    @property
    def is_answering(self) -> bool:
        return self._open is not None and self._open.is_receiving

    def send(self, frame: bytes) -> None:
        """Queue a frame for `flush`, or drop the frame if there is no connection."""
        if self._open is not None:
            self._open.send(frame)

    def close(self, reason: str) -> None:
        """End the connection that is open now; `run` dials again."""
        if self._open is not None:
            self._open.close(reason)

    def abandon(self) -> None:
        """Report no further events, because the owner has other connections."""
        self._is_abandoned = True
        self.close("")

    def flush(self) -> None:
        if self._open is not None:
            self._open.flush()

    async def run(self) -> None:
        """Dial until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            self._error = await self._dial_once()
            if loop.time() - self._opened_at > PAUSE_MAX_S:  # a replica that hangs up at once is not dialled faster
                self._backoff.reset()
            self._opened_at = math.inf
            await asyncio.sleep(self._backoff.next())

    async def _dial_once(self) -> str:
        """Open a connection and wait until the connection ends; return the reason."""
        connection = Connection(self, self._settings, follow=self._owner.follow)
        contexts, turn = self._contexts(), self._attempts
        self._attempts += 1
        try:
            transport = await dial(connection, self._address, contexts[turn % len(contexts)])
        except Exception as error:  # noqa: BLE001 (the resolver raises UnicodeError for some hosts, for example)
            return explain(error)
        try:
            await asyncio.shield(connection.lost)
        finally:
            connection.close()
            await asyncio.wait((connection.lost,), timeout=SHUTDOWN_TIMEOUT_S)
            transport.abort()
        return connection.reason or "the replica closed the connection"

    # --- the handler of the connection

    def admit(self, connection: Connection) -> None:
        if self._cluster.replica_of(connection.certificate) != self._id:
            uri = connection.certificate.subject_identity.uri
            raise ConnectionRefused(f"at its address answers {uri}, and not the key that the members pinned")

    def opened(self, connection: Connection) -> None:
        self._open = connection
        self._reader = FairReader(connection, self._on_frames, senders=self._settings.limits.n)
        self._error = ""
        self._opened_at = asyncio.get_running_loop().time()
        if not self._is_abandoned:
            self._owner.on_up(self._id)

    def received(self, connection: Connection, frames: Frames) -> None:
        if self._reader is not None:
            self._reader.add(frames)

    def closed(self, connection: Connection, reason: str) -> None:
        if self._open is connection:
            self._open = None
            self._error = reason or "the replica closed the connection"
            if not self._is_abandoned:
                self._owner.on_down(self._id)

    def _on_frames(self, frames: Frames) -> None:
        if not self._is_abandoned:
            self._owner.on_frames(self._id, frames)
