"""An administrator's requests to a single replica, at the replica's client port."""

import asyncio
import json
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

from bft.client.identity import ClientIdentity
from bft.codec import FrameMessage, Inspect, Limits, MessageType, decode_body, encode_frame, introduced_in
from bft.config import ClusterConfig, ReplicaEntry
from bft.core.effects import Rejection
from bft.errors import InvalidMessage
from bft.net.connection import ConnectionSettings, TlsConnection
from bft.rounds.greeting import ConnectionRefused
from bft_crypto.certificates import Role

ANSWER_S: Final = 10.0
_LATER_EPOCH: Final = "is in a later epoch"
_TOO_OLD: Final = "runs an older release of bft, which cannot answer this request: upgrade the replica"
_DENIALS: Final = (Rejection.REVOKED, Rejection.NO_RIGHT, Rejection.NO_JOURNAL_RIGHT)
_NOT_ACCEPTED: Final = "certificate not accepted: its CA is not that of a present member, or a clock is wrong"


class BadResponse(Exception):
    """A replica did not answer the request; the text says how the replica responded instead."""


class AccessDenied(BadResponse):
    """A replica refuses this identity, and would answer another one."""


class TooOld(BadResponse):
    """A replica runs a release that does not know the request."""


class AdminConnection:
    """A connection whose requests are answered in their order; also the handler of the connection.

    Several requests may be outstanding if the replica answers them at once, as it does those about the journal.
    """

    def __init__(self, config: ClusterConfig, identity: ClientIdentity) -> None:
        self._identity = identity
        self._replica: ReplicaEntry | None = None  # until the first question
        self._limits = limits = Limits.of(config.parameters)
        self.settings: Final = ConnectionSettings(
            config, identity.subject, limits, limits.sdk, follow=_refuse_later_epoch
        )
        self.connection: TlsConnection  # set by `dial`
        self._greeting = asyncio.Lock()
        self.unanswered: Final[deque[asyncio.Future[tuple[int, bytes]]]] = deque()  # also if the caller has left
        self._unasked: tuple[int, bytes] | None = None  # such as a refusal of the whole connection

    async def dial(self, replica: ReplicaEntry) -> None:
        self.connection = await TlsConnection.dial(
            replica.client, replica.id, self._identity.context, self.settings, self
        )
        self._replica = replica

    async def _greeted(self) -> TlsConnection:
        """Dial once more if the replica has hung up without a word: at an epoch's end it does that to everybody."""
        await asyncio.shield(self.connection.begun)
        if self._replica is not None and not (self.connection.was_open or self.connection.reason):
            await self.dial(self._replica)
            await asyncio.shield(self.connection.begun)
        self._replica = None
        return self.connection

    async def ask(self, question: FrameMessage) -> tuple[int, bytes]:
        """Type and body of the answer.  Raises BadResponse, InvalidMessage, TimeoutError or OSError."""
        async with asyncio.timeout(ANSWER_S):
            async with self._greeting:
                connection = await self._greeted()
            if connection.is_open and connection.wire_version < introduced_in(question):
                raise TooOld(_TOO_OLD)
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
            raise BadResponse(_LATER_EPOCH)
        return kind, body

    def _why_closed(self) -> BadResponse:
        if self.connection.reason:
            return BadResponse(self.connection.reason)
        if not self.connection.was_open:  # a replica sends HELLO as soon as TLS has accepted the certificate
            return AccessDenied(_NOT_ACCEPTED)
        if self._identity.subject.role is not Role.ADMIN:
            return AccessDenied("the certificate is a client's, and not an administrator's")
        return BadResponse("closed the connection")

    def on_readable(self, connection: TlsConnection) -> None:
        """Read a piece at a time, so that a flood does not keep the timeouts from running."""
        for frame in connection.read():
            if self.unanswered:
                self.unanswered.popleft().set_result(frame)
            else:
                self._unasked = self._unasked or frame
        if connection.is_readable:
            asyncio.get_running_loop().call_soon(self.on_readable, connection)

    def on_open(self, connection: TlsConnection) -> None:
        pass

    on_written = on_closed = on_open


def _refuse_later_epoch(_: bytes) -> None:
    raise ConnectionRefused(_LATER_EPOCH)


@asynccontextmanager
async def connected(config: ClusterConfig, replica: int, identity: ClientIdentity) -> AsyncIterator[AdminConnection]:
    """A connection on which only this replica answers: the peer must have the key pinned in the configuration.

    Raises OSError, or UnicodeError for a malformed host.
    """
    admin = AdminConnection(config, identity)
    await admin.dial(config.replicas[replica])
    try:
        yield admin
    finally:
        admin.connection.close()


async def inspect(config: ClusterConfig, replica: int, identity: ClientIdentity) -> Any:
    """The status of a replica, as parsed JSON. Raises BadResponse, InvalidMessage, ValueError or OSError."""
    return await ask_for_json(config, replica, identity, Inspect(0))


async def ask_for_json(config: ClusterConfig, replica: int, identity: ClientIdentity, question: FrameMessage) -> Any:
    """The parsed answer to a question that an INSPECTION answers.  Raises as `inspect` does."""
    async with connected(config, replica, identity) as connection:
        kind, body = await connection.ask(question)
    if kind != MessageType.INSPECTION:
        raise BadResponse("answered something else")
    document = decode_body(kind, body, Limits.of(config.parameters)).unverified.status
    try:
        return json.loads(document)
    except RecursionError:
        raise InvalidMessage("a status nested too deeply") from None
