"""Over HTTP/2, a handler neither outpaces nor outlives its client."""

import asyncio

import ngh2
import pytest

from bft.gateways.etcd import messages as m
from bft.gateways.etcd.http2 import STREAM_WINDOW_BYTES
from bft.gateways.etcd.routes import BidiStream, ServerStream, Unary
from tests.helpers.etcd.served import framed, http2_client, served

STATUS = "/etcdserverpb.Maintenance/Status"


async def test_a_call_without_the_te_header_is_answered():
    """RabbitMQ's client sends no `te: trailers`."""
    async with served() as address, http2_client(address) as client:
        client.post(STATUS, framed(m.Empty()), content_type="application/grpc+proto")
        assert (await client.next(ngh2.TrailersReceived)).headers == ((b"grpc-status", b"0"), (b"grpc-message", b""))


async def test_json_is_served_over_http2():
    async with served() as address, http2_client(address) as client:
        client.post("/v3/watch", b'{"create_request": {"key": "YQ=="}}', content_type="application/json")
        assert b'"created":true' in (await client.next(ngh2.DataReceived)).data


async def test_a_web_page_cannot_call_grpc():
    async with served() as address, http2_client(address) as client:
        client.post(STATUS, framed(m.Empty()), origin="http://example.com")
        assert (b":status", b"403") in (await client.next(ngh2.ResponseReceived)).headers


@pytest.mark.parametrize("how", ["reset", "disconnect"])
async def test_a_handler_is_cancelled_when_its_client_goes_away(how):
    begun, cancelled = asyncio.Event(), asyncio.Event()

    async def wait(_):
        begun.set()
        try:
            await asyncio.Future()
        finally:
            cancelled.set()

    async with served(Unary("test.Test/Wait", "", m.Empty, wait)) as address, http2_client(address) as client:
        stream = client.post("/test.Test/Wait", framed(m.Empty()))
        await client.settle()
        await begun.wait()
        if how == "reset":
            client.session.reset_stream(stream)
            await client.settle()
        else:
            client.writer.close()
        await asyncio.wait_for(cancelled.wait(), 20)


async def test_a_client_may_cancel_thousands_of_calls():
    """By default, libnghttp2 closes the connection after 1,000."""
    async with served() as address, http2_client(address) as client:
        await client.settle()
        streams = [client.post(STATUS, b"", is_last=False) for _ in range(2000)]
        await client.settle()
        for stream in streams:
            client.session.reset_stream(stream)
        await client.settle()
        client.post(STATUS, framed(m.Empty()))
        await client.next(ngh2.TrailersReceived)


async def test_a_handler_waits_until_its_client_reads():
    sent = []

    async def flood(_, send):
        for number in range(100):
            await send(m.PutRequest(value=bytes(50_000)))
            sent.append(number)

    async with served(ServerStream("test.Test/Flood", "", m.Empty, flood)) as address, http2_client(address) as client:
        stream = client.post("/test.Test/Flood", framed(m.Empty()))
        await client.settle()
        assert 0 < len(sent) < 5
        client.session.set_local_window_size(1 << 30, stream_id=stream)
        await client.next(ngh2.TrailersReceived)
        assert len(sent) == 100


async def test_flow_control_blocks_an_unread_stream_without_affecting_other_calls():
    async def deaf(requests, send):
        await asyncio.Future()

    async with served(BidiStream("test.Test/Deaf", "", m.Empty, deaf)) as address, http2_client(address) as client:
        stream = client.post("/test.Test/Deaf", bytes(3 * STREAM_WINDOW_BYTES), is_last=False)
        await client.settle()
        client.post(STATUS, framed(m.Empty()))
        await client.next(ngh2.TrailersReceived)
        assert client.session.queued_body_size(stream) == 2 * STREAM_WINDOW_BYTES
