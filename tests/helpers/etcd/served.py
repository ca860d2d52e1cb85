"""A gateway's port, and clients of the port."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager

import grpc
import ngh2
import pytest

from bft.common.config import Address
from bft.gateways.credentials import GatewayCredentials
from bft.gateways.etcd.gateway import Gateway
from bft.gateways.etcd.maintenance import MaintenanceService
from bft.gateways.etcd.multiplexer import listening
from bft.gateways.etcd.routes import Route, routes_of
from bft.ops.free_addresses import free_base_port
from tests.helpers.etcd.cluster import HarnessCluster, gateway_on


def free_address() -> str:
    return f"127.0.0.1:{free_base_port(1)}"


def serving(
    gateway: Gateway, address: str, credentials: GatewayCredentials | None = None, more: Sequence[Route] = ()
) -> AbstractAsyncContextManager[None]:
    maintenance = MaintenanceService(gateway)
    return listening([*routes_of(gateway, maintenance), *more], maintenance, address, credentials)


@asynccontextmanager
async def served(*more: Route, credentials: GatewayCredentials | None = None) -> AsyncIterator[str]:
    """Yield the address of a gateway with an empty store, which serves the routes in `more` as well as etcd's."""
    address = free_address()
    async with gateway_on(HarnessCluster()) as gateway, serving(gateway, address, credentials, more):
        yield address


async def status_of(call):
    with pytest.raises(grpc.aio.AioRpcError) as failed:
        await call
    return failed.value.code(), failed.value.details()


def framed(message) -> bytes:
    data: bytes = message.SerializeToString()
    return len(data).to_bytes(5) + data


class Http2Client:
    """Sends only the headers that a test specifies, and opens flow-control windows only on request."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.session = ngh2.Connection(ngh2.Role.CLIENT, ngh2.Configuration(auto_window_update=False))
        self.session.initiate_connection()
        self.session.set_local_window_size(1 << 30)
        self.writer = writer
        self._reader = reader
        self._events: list[ngh2.Event] = []

    def post(self, path: str, body: bytes, *, content_type="application/grpc", is_last=True, **more: str) -> int:
        pseudo = {":method": "POST", ":scheme": "http", ":authority": "gateway", ":path": path}
        headers = {**pseudo, "content-type": content_type, **more}
        stream = self.session.send_request([(name.encode(), value.encode()) for name, value in headers.items()])
        self.session.send_data(stream, body, end_stream=is_last)
        return stream

    async def next(self, kind):
        """The next event of a kind."""
        while True:
            self.writer.write(self.session.data_to_send())
            while self._events:
                if isinstance(event := self._events.pop(0), kind):
                    return event
            data = await self._reader.read(1 << 20)
            assert data, "the gateway closed the connection"
            self.session.receive_data(data)
            self._events = self.session.events()

    async def settle(self) -> None:
        """Wait until the gateway has processed everything sent so far."""
        for _ in range(5):
            self.session.ping()
            await self.next(ngh2.PingAcknowledged)


@asynccontextmanager
async def http2_client(address: str) -> AsyncIterator[Http2Client]:
    place = Address.parse(address)
    reader, writer = await asyncio.open_connection(place.host, place.port)
    try:
        yield Http2Client(reader, writer)
    finally:
        writer.close()
