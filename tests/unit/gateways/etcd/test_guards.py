"""The listener limits the resources of unauthenticated clients, and one client's input cannot stall the gateway."""

import asyncio
import socket
import ssl
from contextlib import ExitStack
from pathlib import Path

import ngh2
import pytest

from bft.common.config import Address
from bft.errors import EnvironmentFailure
from bft.gateways import listener
from bft.gateways.etcd import messages as m
from bft.gateways.etcd.http2 import STREAM_WINDOW_BYTES
from bft.gateways.etcd.routes import BidiStream
from bft_crypto.ca import CertificateAuthority
from tests.helpers.etcd.served import framed, http2_client, served
from tests.unit.gateways.etcd.certificates import credentials_for, written


async def test_a_gateway_says_that_its_port_is_in_use():
    with socket.create_server(("127.0.0.1", 0)) as other:
        address = f"127.0.0.1:{other.getsockname()[1]}"
        with pytest.raises(EnvironmentFailure, match=f"{address} is in use"):
            await listener.GatewayListener(address, None).listen(asyncio.Protocol, {})


async def test_stalled_handshakes_are_evicted_to_make_room_for_other_clients(tmp_path: Path, monkeypatch):
    monkeypatch.setattr(listener, "HANDSHAKES_MAX", 3)
    monkeypatch.setattr(listener, "HANDSHAKE_TIMEOUT_S", 600)
    ca = CertificateAuthority.create(tmp_path, "test")
    alice = ca.issue_gateway("alice", [], days=1)
    context = ssl.create_default_context(cadata=ca.gateway_pem.decode())
    context.load_cert_chain(*written(tmp_path, "alice", alice))
    async with served(credentials=credentials_for(tmp_path, ca, alice[1])) as address, asyncio.timeout(20):
        place = Address.parse(address)
        with ExitStack() as writers:

            async def connect(**options):
                reader, writer = await asyncio.open_connection(place.host, place.port, **options)
                writers.callback(writer.close)
                return reader, writer

            strangers = [(await connect())[0] for _ in range(4)]
            assert await strangers[0].read() == b""
            reader, writer = await connect(ssl=context, local_addr=("127.0.0.2", 0))
            writer.write(b"GET /livez HTTP/1.1\r\nHost: gateway\r\n\r\n")
            assert b"200" in await reader.readline()
            assert await strangers[1].read() == b""


async def test_a_client_can_finish_uploading_the_body_of_a_rejected_request():
    async with served() as address, http2_client(address) as client, asyncio.timeout(20):
        client.post("/v3/unknown", bytes(2 * STREAM_WINDOW_BYTES), content_type="application/json")
        await client.next(ngh2.StreamClosed)


async def test_a_burst_of_requests_does_not_starve_other_tasks():
    taken: list[object] = []
    seen: list[int] = []

    async def count(requests, send):
        asyncio.get_running_loop().call_soon(lambda: seen.append(len(taken)))
        async for request in requests:
            taken.append(request)  # noqa: PERF401 (the list is read while it grows)

    async with served(BidiStream("test.Test/Count", "", m.Empty, count)) as address, http2_client(address) as client:
        client.post("/test.Test/Count", framed(m.Empty()) * 1000)
        await client.next(ngh2.ResponseReceived)
    assert seen[0] < len(taken) == 1000
