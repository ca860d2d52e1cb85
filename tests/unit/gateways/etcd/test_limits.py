"""Resource use is bounded even if an admitted client opens many connections and calls, and never finishes them.

The client may send partial requests and never read the responses.
"""

import asyncio
import logging
import socket
import ssl
from contextlib import asynccontextmanager, suppress

import aiohttp
import grpc
import ngh2
import pytest
import uvloop

from bft import kv
from bft.common.config import Address
from bft.gateways import connections, limits, process
from bft.gateways.etcd import messages as m
from bft.gateways.etcd import multiplexer
from bft.gateways.etcd.errors import STOPPED
from bft.gateways.etcd.routes import Blocking, ServerStream, Unary
from bft.gateways.limits import Holdings, Limited
from bft_crypto.ca import CertificateAuthority
from tests.helpers.etcd.cluster import HarnessCluster, gateway_on
from tests.helpers.etcd.served import framed, free_address, http2_client, served, serving, status_of
from tests.helpers.nodes.fake_replicas import until
from tests.unit.gateways.etcd.certificates import credentials_for, written

STATUS = "/etcdserverpb.Maintenance/Status"
WATCH = "/etcdserverpb.Watch/Watch"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
NOTHING = framed(m.Empty())


async def _large(_):
    return m.PutRequest(value=bytes(8_000_000))


async def _never(_):
    await asyncio.Future()


LARGE = Unary("test.Test/Large", "large", m.Empty, _large)
WAITING = Blocking("test.Test/Wait", "wait", m.Empty, _never)


@pytest.fixture
def accounts(monkeypatch) -> list[Holdings]:
    made: list[Holdings] = []
    begin = Holdings.__init__

    def noting(account: Holdings, *arguments) -> None:
        begin(account, *arguments)
        made.append(account)

    monkeypatch.setattr(Holdings, "__init__", noting)
    return made


@pytest.fixture
def impatient(monkeypatch) -> None:
    monkeypatch.setattr(limits, "IDLE_S", 0.2)
    monkeypatch.setattr(connections, "_GOAWAY_S", 0.2)


@asynccontextmanager
async def connecting(address: str):
    """Yields a function that opens a connection and sends bytes.  The connections end with the block."""
    place, writers = Address.parse(address), []

    async def connect(first: bytes, **options):
        reader, writer = await asyncio.open_connection(place.host, place.port, **options)
        writers.append(writer)
        writer.write(first)
        return reader

    try:
        yield connect
    finally:
        for writer in writers:
            writer.close()
        await asyncio.gather(*[writer.wait_closed() for writer in writers], return_exceptions=True)


def http(path: str, method: str = "POST") -> bytes:
    return f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n".encode()


async def first_line(reader: asyncio.StreamReader) -> bytes:
    with suppress(OSError):
        return await reader.readline()
    return b""


# --- counts


async def test_a_client_at_its_connection_limit_does_not_block_other_clients(tmp_path, monkeypatch, caplog):
    monkeypatch.setitem(multiplexer.LIMITS, Limited.CONNECTION, 2)
    ca = CertificateAuthority.create(tmp_path, "test")
    alice, bob = (ca.issue_gateway(name, [], days=1) for name in ("alice", "bob"))

    async def is_served(pems) -> bool:
        context = ssl.create_default_context(cadata=ca.gateway_pem.decode())
        context.load_cert_chain(*written(tmp_path, "client", pems))
        return b"200" in await first_line(await connect(http("/livez", "GET"), ssl=context))

    async with (
        served(credentials=credentials_for(tmp_path, ca, alice[1], bob[1])) as address,
        connecting(address) as connect,
    ):
        assert [await is_served(each) for each in (alice, alice, alice, bob)] == [True, True, False, True]
    assert "'alice', which is at its limit of 2 connections" in caplog.text


async def test_a_call_beyond_the_limit_is_refused_until_another_ends(monkeypatch):
    monkeypatch.setitem(multiplexer.LIMITS, Limited.CALL, 2)
    async with served() as address, connecting(address) as connect, http2_client(address) as client:
        first, _, third = (client.post(STATUS, b"", is_last=False) for _ in range(3))
        refused = await client.next(ngh2.StreamReset)
        assert (refused.stream_id, refused.error_code) == (third, ngh2.ErrorCode.REFUSED_STREAM)
        assert b"503" in await first_line(await connect(http("/v3/maintenance/status")))
        client.session.reset_stream(first)
        client.post(STATUS, NOTHING)
        assert (b"grpc-status", b"0") in (await client.next(ngh2.TrailersReceived)).headers


async def test_calls_waiting_for_locks_do_not_block_unary_calls(monkeypatch):
    monkeypatch.setitem(multiplexer.LIMITS, Limited.STREAM, 2)
    async with served(WAITING) as address, http2_client(address) as client:
        for _ in range(3):
            client.post("/test.Test/Wait", NOTHING)
        assert b"2 streams" in dict((await client.next(ngh2.ResponseReceived)).headers)[b"grpc-message"]
        client.post(STATUS, NOTHING)
        assert (b"grpc-status", b"0") in (await client.next(ngh2.TrailersReceived)).headers


async def test_a_watch_over_the_limit_is_rejected_until_another_is_cancelled(monkeypatch):
    monkeypatch.setitem(multiplexer.LIMITS, Limited.WATCH, 2)
    create = m.WatchRequest(create_request=m.WatchCreateRequest(key=b"a"))
    cancel = m.WatchRequest(cancel_request=m.WatchCancelRequest(watch_id=1))
    async with served() as address, grpc.aio.insecure_channel(address) as channel:
        stream, answers = channel.stream_stream(WATCH)(), []
        for request in (create, create, create, cancel, create):
            await stream.write(request.SerializeToString())
            answers.append(m.WatchResponse.FromString(await stream.read()))
        stream.cancel()
    assert [answer.canceled for answer in answers] == [False, False, True, True, False]
    assert "2 watches" in answers[2].cancel_reason


@pytest.mark.parametrize("kind", [Limited.CALL, Limited.STREAM, Limited.HTTP1_CALL])
async def test_renewals_are_served_while_other_calls_are_at_a_limit(monkeypatch, accounts, kind):
    monkeypatch.setitem(multiplexer.LIMITS, kind, 3)
    async with served(WAITING) as address, connecting(address) as connect, http2_client(address) as client:
        for _ in range(3):
            await connect(http("/v3/wait"))
        await until(lambda: accounts[0].counts[kind] == 3)
        assert b"503" in await first_line(await connect(http("/v3/wait")))
        client.post(KEEP_ALIVE, framed(m.LeaseRequest(ID=1)))
        assert (b"grpc-status", b"0") in (await client.next(ngh2.TrailersReceived)).headers
        assert b"200" in await first_line(await connect(http("/v3/lease/keepalive")))


async def test_renewals_are_limited_too(monkeypatch):
    monkeypatch.setitem(multiplexer.LIMITS, Limited.CALL, 2)
    async with served() as address, http2_client(address) as client:
        *_, third = (client.post(KEEP_ALIVE, b"", is_last=False) for _ in range(3))
        assert (await client.next(ngh2.StreamReset)).stream_id == third


# --- bytes


async def test_unread_responses_block_further_large_responses_but_not_small_ones(monkeypatch, accounts):
    monkeypatch.setattr(limits, "BYTES_MAX", 10_000_000)
    async with served(LARGE) as address, http2_client(address) as deaf, grpc.aio.insecure_channel(address) as channel:
        for _ in range(10):
            deaf.post("/test.Test/Large", NOTHING)
        await deaf.settle()
        assert 16_000_000 < accounts[0].bytes < 17_000_000
        code, text = await status_of(channel.unary_unary("/test.Test/Large")(b""))
        assert (code, "unread responses" in text) == (grpc.StatusCode.UNAVAILABLE, True)
        await channel.unary_unary(STATUS)(b"")


async def test_unread_json_responses_count_toward_the_memory_limit(monkeypatch):
    monkeypatch.setattr(limits, "BYTES_MAX", 1_000_000)
    async with served(LARGE) as address, connecting(address) as connect:
        assert b"200" in await first_line(await connect(http("/v3/large")))
        assert b"503" in await first_line(await connect(http("/v3/large")))


async def test_a_single_response_may_exceed_the_memory_limit(monkeypatch):
    monkeypatch.setattr(limits, "BYTES_MAX", 1000)
    options = [("grpc.max_receive_message_length", -1)]
    async with served(LARGE) as address, grpc.aio.insecure_channel(address, options) as channel:
        assert len(await channel.unary_unary("/test.Test/Large")(b"")) > 8_000_000


async def test_partially_fetched_ranges_count_toward_the_memory_limit(monkeypatch):
    monkeypatch.setattr(limits, "BYTES_MAX", 2_000_000)
    cluster, address, asked = HarnessCluster(), free_address(), []
    for number in range(12):
        cluster.put(b"%d" % number, bytes(900_000))
    query = cluster.query

    async def counting(operation, **_):
        asked.append(operation)
        return await query(operation)

    monkeypatch.setattr(cluster, "query", counting)
    async with gateway_on(cluster) as gateway, serving(gateway, address), http2_client(address) as client:
        everything = framed(m.RangeRequest(key=b"\0", range_end=b"\0"))
        client.post("/etcdserverpb.KV/Range", everything)
        await client.next(ngh2.ResponseReceived)
        alone = len(asked)
        for _ in range(10):
            client.post("/etcdserverpb.KV/Range", everything)
        for _ in range(10):
            await client.next(ngh2.ResponseReceived)
    assert alone > 3
    assert len(asked) < 4 * alone + 10


async def test_unfinished_requests_use_bounded_memory(monkeypatch, accounts):
    monkeypatch.setattr(limits, "BYTES_MAX", 1_000_000)
    async with served() as address, http2_client(address) as client:
        for _ in range(30):
            client.post("/etcdserverpb.KV/Put", (1_000_000).to_bytes(5) + bytes(500_000), is_last=False)
        for _ in range(10):
            await client.settle()
        assert 500_000 < accounts[0].bytes < 1_700_000


async def test_disconnecting_releases_all_resources_held_by_a_client(accounts):
    async with served(LARGE, WAITING) as address:
        async with http2_client(address) as client, connecting(address) as connect:
            client.post("/test.Test/Large", NOTHING)
            client.post("/test.Test/Wait", NOTHING)
            client.post(WATCH, framed(m.WatchRequest(create_request=m.WatchCreateRequest(key=b"a"))) * 5, is_last=False)
            client.post("/etcdserverpb.Lease/LeaseKeepAlive", framed(m.LeaseRequest(ID=1)) * 5 + b"\0", is_last=False)
            await connect(http("/v3/large"))
            await client.settle()
            await until(lambda: accounts[0].counts[Limited.WATCH] == 5 and accounts[0].bytes > 16_000_000)
        await until(lambda: not any(accounts[0].counts.values()))
        assert not any(accounts[0].renewals.counts.values())
        assert accounts[0].bytes == accounts[0].renewals.bytes == 0


async def test_a_long_lived_stream_releases_memory_for_delivered_events(accounts):
    cluster, address = HarnessCluster(), free_address()
    since = cluster.put(b"a", bytes(100_000))
    async with gateway_on(cluster) as gateway, serving(gateway, address), grpc.aio.insecure_channel(address) as channel:
        stream = channel.stream_stream(WATCH)()
        create = m.WatchCreateRequest(key=b"a", start_revision=since)
        await stream.write(m.WatchRequest(create_request=create).SerializeToString())
        await stream.read()
        for _ in range(5):
            assert len(await stream.read()) > 100_000
            await until(lambda: accounts[0].bytes < 5000)
            cluster.put(b"a", bytes(100_000))
        stream.cancel()


async def test_a_small_put_succeeds_while_an_oversized_response_is_unread(monkeypatch):
    monkeypatch.setattr(limits, "BYTES_MAX", 1_000_000)
    async with served(LARGE) as address, http2_client(address) as client:
        client.post("/test.Test/Large", NOTHING)
        await client.next(ngh2.ResponseReceived)
        client.post("/etcdserverpb.KV/Put", framed(m.PutRequest(key=b"a", value=bytes(50_000))))
        assert (b"grpc-status", b"0") in (await client.next(ngh2.TrailersReceived)).headers


@pytest.mark.parametrize("is_past", [False, True])
async def test_large_events_reach_all_reading_streams_despite_the_memory_limit(monkeypatch, is_past):
    monkeypatch.setattr(limits, "BYTES_MAX", 12_000_000)
    cluster, address = HarnessCluster(), free_address()
    create = m.WatchCreateRequest(key=b"a", start_revision=cluster.put(b"a", bytes(1_000_000)) + (not is_past))
    async with gateway_on(cluster) as gateway, serving(gateway, address), grpc.aio.insecure_channel(address) as channel:
        request = m.WatchRequest(create_request=create).SerializeToString()
        streams = [channel.stream_stream(WATCH)(iter([request])) for _ in range(30)]
        await asyncio.gather(*[stream.read() for stream in streams])
        cluster.put(b"a", bytes(1_000_000))
        assert all(len(event) > 1_000_000 for event in await asyncio.gather(*[stream.read() for stream in streams]))
        for stream in streams:
            stream.cancel()


async def test_progress_requests_and_compacted_watches_do_not_leak_resources(accounts):
    cluster, address = HarnessCluster(), free_address()
    cluster.is_silent = True
    cluster.execute(kv.encode_compact([cluster.put(b"a") for _ in range(3)][-1]))
    async with gateway_on(cluster) as gateway, serving(gateway, address), grpc.aio.insecure_channel(address) as channel:
        stream = channel.stream_stream(WATCH, m.WatchRequest.SerializeToString, m.WatchResponse.FromString)()
        for since in (1, 0):
            await stream.write(m.WatchRequest(create_request=m.WatchCreateRequest(key=b"a", start_revision=since)))
        assert [(await stream.read()).canceled for _ in range(3)] == [False, True, False]
        cluster.put(b"a", bytes(100_000))
        await stream.write(m.WatchRequest(progress_request=m.Empty()))
        assert [len((await stream.read()).events) for _ in range(2)] == [1, 0]
        assert (accounts[0].counts[Limited.WATCH], accounts[0].bytes < 5000) == (1, True)
        stream.cancel()


async def test_a_client_over_its_memory_limit_still_receives_the_json_error(monkeypatch):
    monkeypatch.setattr(limits, "BYTES_MAX", 8_100_000)
    async with served(LARGE) as address, http2_client(address) as deaf:
        for _ in range(2):
            deaf.post("/test.Test/Large", NOTHING)
        await deaf.settle()
        async with aiohttp.request("POST", f"http://{address}/v3/kv/put", data=bytes(900_000)) as response:
            assert (response.status, "unread responses" in await response.text()) == (503, True)


async def test_a_json_stream_ends_with_its_error_even_if_the_client_is_over_its_memory_limit(monkeypatch):
    async def stop_when_full(_, send):
        await send(m.Empty())
        monkeypatch.setattr(limits, "BYTES_MAX", -1)
        raise STOPPED

    async with (
        served(ServerStream("test.Test/Stop", "stop", m.Empty, stop_when_full)) as address,
        aiohttp.request("POST", f"http://{address}/v3/stop", data=b"{}".ljust(2 * limits.OWN_BYTES)) as response,
    ):
        assert STOPPED.text in await response.text()


async def test_an_unsolicited_ping_acknowledgement_is_ignored():
    async with served() as address, http2_client(address) as client:
        await client.settle()
        client.writer.write(b"\0\0\x08\x06\x01" + bytes(12))  # PING with ACK
        await client.settle()
        assert client.session.can_send_request


async def test_headers_of_open_calls_count_toward_the_memory_limit(accounts):
    async with served() as address, http2_client(address) as client:
        client.post(STATUS, b"", is_last=False, padding="x" * 10_000)
        await client.settle()
        assert accounts[0].bytes > 10_000


def test_unread_json_responses_are_accounted_for_under_tls_and_uvloop(tmp_path, accounts):
    """uvloop 0.23 accepts a single write of any size without applying backpressure."""
    ca = CertificateAuthority.create(tmp_path, "test")
    alice = ca.issue_gateway("alice", [], days=1)
    context = ssl.create_default_context(cadata=ca.gateway_pem.decode())
    context.load_cert_chain(*written(tmp_path, "client", alice))

    async def huge(_):
        return m.PutRequest(value=bytes(30_000_000))

    async def ask() -> None:
        route, credentials = Unary("a.B/C", "huge", m.Empty, huge), credentials_for(tmp_path, ca, alice[1])
        async with served(route, credentials=credentials) as address:
            place = Address.parse(address)
            with socket.create_connection((place.host, place.port)) as plain:
                line = await asyncio.to_thread(context.wrap_socket, plain, server_hostname=place.host)
            with line:
                line.sendall(http("/v3/huge"))
                await asyncio.to_thread(line.recv, 1)
                await asyncio.sleep(0.1)
                held = accounts[-1].bytes
        assert held > 30_000_000

    uvloop.run(ask())


# --- time


@pytest.mark.parametrize("sent", [b"", b"GET /livez HT", http("/livez", "GET")])
@pytest.mark.usefixtures("impatient")
async def test_an_idle_connection_is_closed(sent):
    async with served() as address, connecting(address) as connect, asyncio.timeout(20):
        reader = await connect(sent)
        with suppress(ConnectionError):
            await reader.read()


@pytest.mark.usefixtures("impatient")
async def test_a_connection_gets_an_idle_goaway_only_after_its_last_call_ends():
    async with served(WAITING) as address, http2_client(address) as client, asyncio.timeout(20):
        stream = client.post("/test.Test/Wait", NOTHING)
        await client.settle()
        await asyncio.sleep(5 * limits.IDLE_S)
        await client.settle()
        assert client.session.can_send_request
        client.session.reset_stream(stream)
        await client.next(ngh2.GoAwayReceived)


@pytest.mark.usefixtures("impatient")
async def test_an_unread_response_is_discarded_after_the_idle_timeout(accounts):
    async with (
        served(LARGE) as address,
        connecting(address) as connect,
        http2_client(address) as client,
        asyncio.timeout(20),
    ):
        await connect(http("/v3/large"))
        client.post("/test.Test/Large", NOTHING)
        assert (await client.next(ngh2.StreamReset)).error_code == ngh2.ErrorCode.INTERNAL_ERROR
        await until(lambda: not accounts[0].bytes)


def test_repeated_log_messages_are_rate_limited_per_minute(monkeypatch):
    rationed, now = process._Rationed(), 0.0
    monkeypatch.setattr(process, "monotonic", lambda: now)

    def passes(line: int) -> bool:
        return rationed.filter(
            logging.LogRecord(
                name="", level=logging.WARNING, pathname="file", lineno=line, msg="refused", args=(), exc_info=None
            )
        )

    assert sum(passes(1) for _ in range(100)) == 20
    assert passes(2)
    now = 61.0
    assert passes(1)
