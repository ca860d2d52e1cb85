"""An administrator's requests to a single replica, at the replica's client port."""

import asyncio
import json
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

from bft.client.identity import ClientIdentity
from bft.codec import FrameMessage, FrameSplitter, Hello, Inspect, Limits, MessageType, decode_body, encode_frame
from bft.config import ClusterConfig
from bft.errors import InvalidMessage
from bft_crypto.certificates import InvalidCertificate, verify_issued
from bft_crypto.tls import peer_certificate

ANSWER_S: Final = 10.0
_READ_BYTES: Final = 1 << 16


class BadResponse(Exception):
    """A replica did not answer the request; the text says how the replica responded instead."""


class AdminConnection:
    """A connection that carries one request at a time."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, limits: Limits) -> None:
        self._reader = reader
        self._writer = writer
        self._limits = limits
        self._splitter = FrameSplitter(limits.sdk)
        self._frames: list[tuple[int, bytes]] = []

    async def ask(self, question: FrameMessage) -> tuple[int, bytes]:
        """Type and body of the answer.  Raises BadResponse, InvalidMessage or OSError."""
        self._writer.write(encode_frame(question))
        async with asyncio.timeout(ANSWER_S):
            while True:
                while self._frames:
                    kind, body = self._frames.pop(0)
                    if kind == MessageType.REFUSAL:
                        raise BadResponse(decode_body(kind, body, self._limits).unverified.reason)
                    if kind == MessageType.EPOCH_PROOFS:
                        raise BadResponse("is in a later epoch")
                    if kind != MessageType.HELLO:
                        return kind, body
                try:
                    data = await self._reader.read(_READ_BYTES)
                except ssl.SSLError as error:
                    raise BadResponse(str(error)) from error
                if not data:
                    raise BadResponse("closed the connection: is the identity an administrator's?")
                self._frames += self._splitter.feed(data)


@asynccontextmanager
async def connected(config: ClusterConfig, replica: int, identity: ClientIdentity) -> AsyncIterator[AdminConnection]:
    """A connection to exactly this replica: the peer's certificate has the key pinned in the configuration.

    Raises BadResponse or OSError.
    """
    entry = config.replicas[replica]
    async with asyncio.timeout(ANSWER_S):
        reader, writer = await asyncio.open_connection(entry.client.host, entry.client.port, ssl=identity.context)
    try:
        try:
            certificate = verify_issued(peer_certificate(writer.get_extra_info("ssl_object")), config.authorities)
        except InvalidCertificate as error:
            raise BadResponse(str(error)) from error
        if config.replica_of(certificate) != replica:
            raise BadResponse(f"{certificate.subject_identity.uri} answers there")
        subject = identity.subject
        writer.write(encode_frame(Hello(config.cluster, config.epoch, subject.role, subject.name)))
        yield AdminConnection(reader, writer, Limits.of(config.parameters))
    finally:
        writer.transport.abort()  # a response may be in flight that no caller awaits
        with suppress(OSError):
            await writer.wait_closed()


async def inspect(config: ClusterConfig, replica: int, identity: ClientIdentity) -> Any:
    """The status of a replica, as parsed JSON. Raises BadResponse, InvalidMessage, ValueError or OSError."""
    async with connected(config, replica, identity) as connection:
        kind, body = await connection.ask(Inspect(0))
    if kind != MessageType.INSPECTION:
        raise BadResponse("answered something else")
    document = decode_body(kind, body, Limits.of(config.parameters)).unverified.status
    try:
        return json.loads(document)
    except RecursionError:
        raise InvalidMessage("a status nested too deeply") from None
