"""Admin requests to a single replica, sent to its client port."""

import asyncio
import json
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

from bft.client.identity import ClientIdentity
from bft.common.codec import FrameMessage, Inspect, Limits, MessageType, Poll, decode_body, encode_frame, introduced_in
from bft.common.config import ClusterConfig, ReplicaEntry
from bft.common.net.connection import ConnectionSettings, TlsConnection
from bft.common.net.greeting import ConnectionRefused
from bft.errors import InvalidMessage
from bft.protocol.rejections import Rejection
from bft_crypto.certificates import Role

ANSWER_S: Final = 10.0
LATER_EPOCH: Final = "is in a later epoch"
_TOO_OLD: Final = "runs an older release of bft that does not support this request: upgrade the replica"
_DENIALS: Final = (Rejection.REVOKED, Rejection.NO_RIGHT, Rejection.NO_JOURNAL_RIGHT)
_NOT_ACCEPTED: Final = (
    "certificate not accepted: either its CA does not belong to a current member, or a clock is wrong"
)


class BadResponse(Exception):
    """A replica did not answer the request. The message describes what it did instead."""


class AccessDenied(BadResponse):
    """A replica denied the request because of the client's identity."""


class AdminConnection:
    """A connection to one replica, which answers requests in the order they were sent.

    This object is also the connection's event handler. Several requests may be outstanding as long as the replica
    answers them immediately, as it does for journal requests.
    """

    def __init__(self, config: ClusterConfig, identity: ClientIdentity) -> None:
        self._identity = identity
        self._replica: ReplicaEntry | None = None  # cleared by the first request
        self._limits = limits = Limits.of(config.parameters)
        self.settings: Final = ConnectionSettings(
            config, identity.subject, limits, limits.sdk, follow=_refuse_later_epoch
        )
        self.connection: TlsConnection  # set by `dial`
        self._greeting = asyncio.Lock()
        # One future for each outstanding request, even if its caller has stopped waiting.
        self.unanswered: Final[deque[asyncio.Future[tuple[int, bytes]]]] = deque()
        self._unasked: tuple[int, bytes] | None = None  # an unsolicited frame, such as a refusal of the connection

    async def dial(self, replica: ReplicaEntry) -> None:
        self.connection = await TlsConnection.dial(
            replica.client, replica.id, self._identity.context, self.settings, self
        )
        self._replica = replica

    async def _greeted(self) -> TlsConnection:
        """Wait for the greeting, redialling once if the replica hangs up silently, as it does when an epoch ends."""
        await asyncio.shield(self.connection.begun)
        if self._replica is not None and not (self.connection.was_open or self.connection.reason):
            await self.dial(self._replica)
            await asyncio.shield(self.connection.begun)
        self._replica = None
        return self.connection

    async def ask(self, question: FrameMessage) -> tuple[int, bytes]:
        """Send a request and return the type and body of the answer.

        Raises BadResponse, InvalidMessage, TimeoutError or OSError.
        """
        async with asyncio.timeout(ANSWER_S):
            async with self._greeting:
                connection = await self._greeted()
            if connection.is_open and connection.wire_version < introduced_in(question):
                raise BadResponse(_TOO_OLD)
            answer: asyncio.Future[tuple[int, bytes]] = asyncio.get_running_loop().create_future()
            if self._unasked is None:
                self.unanswered.append(answer)
                connection.send(encode_frame(question))
                connection.flush()
            else:
                answer.set_result(self._unasked)
            await asyncio.wait((answer, connection.lost), return_when=asyncio.FIRST_COMPLETED)
        if not answer.done():
            raise self._why_closed()
        kind, body = answer.result()
        if kind == MessageType.REFUSAL:
            reason = decode_body(kind, body, self._limits).unverified.reason
            raise AccessDenied(reason) if reason in _DENIALS else BadResponse(reason)
        if kind == MessageType.EPOCH_PROOFS:
            raise BadResponse(LATER_EPOCH)
        return kind, body

    async def status(self, *, needs_root: bool = False) -> Any:
        """Return the replica's status as parsed JSON. Raises the errors of `ask`, or ValueError."""
        return await self.ask_for_json(Inspect(0) if needs_root else Poll(0))

    async def ask_for_json(self, question: FrameMessage) -> Any:
        """Send a request that is answered by an INSPECTION frame, and return the parsed JSON."""
        kind, body = await self.ask(question)
        if kind != MessageType.INSPECTION:
            raise BadResponse("sent an unexpected response")
        document = decode_body(kind, body, self._limits).unverified.status
        try:
            return json.loads(document)
        except RecursionError:
            raise InvalidMessage("the status document is nested too deeply") from None

    def _why_closed(self) -> BadResponse:
        if self.connection.reason:
            return BadResponse(self.connection.reason)
        if not self.connection.was_open:  # a replica sends HELLO as soon as TLS has accepted the certificate
            return AccessDenied(_NOT_ACCEPTED)
        if self._identity.subject.role is not Role.ADMIN:
            return AccessDenied("this request requires an admin certificate, but a client certificate was used")
        return BadResponse("closed the connection")

    def on_readable(self, connection: TlsConnection) -> None:
        """Read one piece per loop iteration, so that a flood of data cannot keep timeouts from firing."""
        for frame in connection.read():
            if self._belongs_to_a_session(*frame):
                continue
            if self.unanswered:
                self.unanswered.popleft().set_result(frame)
            else:
                self._unasked = self._unasked or frame
        if connection.is_readable:
            asyncio.get_running_loop().call_soon(self.on_readable, connection)

    def _belongs_to_a_session(self, kind: int, body: bytes) -> bool:
        """Return whether a frame answers a signed request, which another connection with the same key has sent.

        A replica sends such a frame to all of the key's connections if it did not receive the request from the client,
        for example because it is catching up.
        """
        if kind != MessageType.REFUSAL:
            return kind in (MessageType.REPLIES, MessageType.EARLY_REPLY)
        try:
            refusal = decode_body(kind, body, self._limits).unverified
        except InvalidMessage:
            return False  # `ask` reports it to the caller
        return bool(refusal.session or refusal.number)

    def on_open(self, connection: TlsConnection) -> None:
        pass

    on_written = on_closed = on_open


def _refuse_later_epoch(_: bytes) -> None:
    raise ConnectionRefused(LATER_EPOCH)


@asynccontextmanager
async def connected(config: ClusterConfig, replica: int, identity: ClientIdentity) -> AsyncIterator[AdminConnection]:
    """Open a connection to one replica, which must hold the key that the configuration pins for it.

    Raises OSError, or UnicodeError if the host name is malformed.
    """
    admin = AdminConnection(config, identity)
    await admin.dial(config.located[replica])
    try:
        yield admin
    finally:
        admin.connection.close()


async def inspect(config: ClusterConfig, replica: int, identity: ClientIdentity, *, needs_root: bool = False) -> Any:
    """Return the status of a replica as parsed JSON. Raises BadResponse, InvalidMessage, ValueError or OSError."""
    async with connected(config, replica, identity) as connection:
        return await connection.status(needs_root=needs_root)


async def ask_for_json(config: ClusterConfig, replica: int, identity: ClientIdentity, question: FrameMessage) -> Any:
    """Send a request that is answered by an INSPECTION frame, and return the parsed JSON.

    Raises BadResponse, InvalidMessage, ValueError or OSError.
    """
    async with connected(config, replica, identity) as connection:
        return await connection.ask_for_json(question)
