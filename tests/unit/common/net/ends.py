"""One end of a real TLS connection, with a choice of what it offers through ALPN."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from bft.common.codec import Limits
from bft.common.config import Address
from bft.common.net.connection import ConnectionSettings, Frames, TlsConnection
from bft.common.net.listener import Listener
from bft.common.net.tcp import listen
from bft_crypto import tls
from tests.helpers.nodes.cluster import replica_config, replica_identity
from tests.unit.common.codec.later_forms import SHORT_NEW_VIEW_BOUND

NEW = ("bft/15", "bft/14")  # a release that has the forms of `later_forms`
RELEASE_0_6 = ("bft/14",)
RELEASE_0_4 = ("bft/13", "bft/12", "bft/11")
WITHOUT_ALPN = ()
ANY_PORT = Address("127.0.0.1", 0)


class End:
    """One replica's end of a connection, and the handler that collects its frames."""

    def __init__(self, directory: Path, replica: int, protocols: Sequence[str]) -> None:
        self.config = config = replica_config(directory, replica)
        files: dict[str, Any] = {"certificate": config.certificate, "key": config.key, "protocols": protocols}
        self.server_context = tls.server_context(**files, authorities=config.cluster.authorities)
        self.client_context = tls.client_context(**files)
        self.identity = replica_identity(directory, replica)
        self.limits = Limits.of(config.cluster.parameters)
        bounds = {**self.limits.peer, **SHORT_NEW_VIEW_BOUND}
        self.settings = ConnectionSettings(config.cluster, self.identity.subject, self.limits, bounds)
        self.connections: list[TlsConnection] = []
        self.frames: Frames = []

    @property
    def connection(self) -> TlsConnection:
        return self.connections[-1]

    async def dial(self, address: Address, replica: int) -> None:
        self.connections.append(await TlsConnection.dial(address, replica, self.client_context, self.settings, self))
        await self.connection.begun

    @asynccontextmanager
    async def listening(self, address: Address = ANY_PORT) -> AsyncIterator[Address]:
        def accept(sock: Any, host: str) -> None:
            self.connections.append(TlsConnection(sock, host, self.server_context, self.settings, self))

        listener = Listener(listen(address), accept)
        listener.start()
        try:
            yield Address(*listener.socket.getsockname())
        finally:
            listener.close()
            self.close()

    def say(self, *frames: bytes) -> None:
        for frame in frames:
            self.connection.send(frame)
        self.connection.flush()

    def close(self) -> None:
        for connection in self.connections:
            connection.close()

    def on_readable(self, connection: TlsConnection) -> None:
        while connection.is_readable:
            self.frames += connection.read()

    def on_open(self, connection: TlsConnection) -> None:
        pass

    on_written = on_closed = on_open
