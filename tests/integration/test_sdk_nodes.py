"""The SDK against real nodes: the key-value service, failures of replicas, and the blocking client."""

import asyncio
import math
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack

import pytest

import bft
from bft.client import CasResult, Compare, Delete, DeleteResult, Get, Put
from bft.client.protocol import dispatcher
from bft.client.protocol.exchange import Exchange
from bft.client.protocol.primary_probe import PrimaryProbe
from bft.consensus import effects as fx
from bft.consensus.liveness.pending_requests import PendingRequests
from bft.protocol.rejections import Rejection
from bft.replica.rounds import connections
from tests.helpers.nodes.cluster import (
    PATIENT,
    EffectsFilter,
    add_client,
    assert_no_quorum,
    make_cluster,
    replica_config,
    running,
    running_cluster,
)
from tests.helpers.nodes.fake_replicas import until
from tests.integration.sdk_clients import QUICK, client_of, cluster_on_a_thread


async def test_every_operation_of_the_key_value_service_returns_its_own_type(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path), client_of(tmp_path) as client:
        created = await client.put(b"a", b"1")
        entry = await client.get(b"a")
        assert entry is not None
        assert (entry.value, entry.mod_revision, entry.version) == (b"1", created, 1)
        assert await client.get(b"b") is None
        swapped = await client.cas(b"a", b"1", b"2")
        assert (swapped.swapped, swapped.previous) == (True, entry)
        assert await client.cas(b"b", b"1", b"2") == CasResult(swapped=False, revision=created + 1, previous=None)
        await client.put(b"c", b"3")
        listed = await client.range(b"a", b"z", limit=1)
        assert ([(key, held.value) for key, held in listed.items], listed.more) == ([(b"a", b"2")], True)
        deleted = await client.delete(b"a")
        assert deleted.deleted
        assert await client.delete(b"a") == DeleteResult(deleted=False, revision=deleted.revision)
        with pytest.raises(bft.ApplicationError) as caught:
            await client.put(b"", b"x")
        assert caught.value.code == "bad_key"
        with pytest.raises(bft.ApplicationError):
            await client.call(b"not an operation")


async def test_the_newer_key_value_operations_return_their_own_result_types(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path), client_of(tmp_path) as client:
        keys = [b"u/%d" % number for number in range(5)]
        await asyncio.gather(*(client.put(key, b"v") for key in [b"t", *keys, b"v"]))
        page = await client.range(prefix=b"u/", limit=2)
        assert [key for key, _ in page.items] == keys[:2]
        assert page.next == keys[2]
        assert [key async for key, _ in client.scan(prefix=b"u/", limit=2)] == keys
        assert [key async for key, _ in client.scan(b"u/3", prefix=b"u/")] == keys[3:]
        await client.put(b"lease", b"", ttl=60)
        moved = await client.txn([Compare.exists(b"lease")], [Put(b"a", b"1"), Delete(b"v"), Get(b"t")])
        assert moved.succeeded
        assert moved.results[:2] == (moved.revision, DeleteResult(deleted=True, revision=moved.revision))
        status = await client.store_status()
        assert (status.revision, status.oldest, status.expiring) == (moved.revision, 1, 1)


async def test_sessions_of_the_same_or_different_identities_do_not_interfere(tmp_path):
    make_cluster(tmp_path, durability="memory")
    add_client(tmp_path, "other")
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(running_cluster(tmp_path))
        clients = [await stack.enter_async_context(client_of(tmp_path, name)) for name in ("test", "test", "other")]
        puts = [client.put(b"%d/%d" % (at, i), b"v") for i in range(40) for at, client in enumerate(clients)]
        revisions = await asyncio.gather(*puts)
        assert len(set(revisions)) == len(puts)
        assert len((await clients[2].range()).items) == len(puts)


async def test_an_identity_at_its_connection_limit_is_rejected_until_one_closes(tmp_path, monkeypatch):
    monkeypatch.setattr(connections, "CONNECTIONS_PER_CLIENT_MAX", 1)
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path) as nodes:
        async with client_of(tmp_path):
            await until(lambda: all(len(node.rounds.connections.of_clients) == 1 for node in nodes))
            await assert_no_quorum(tmp_path, r"of 4 .*: this identity has reached its conn")
            next_one = asyncio.ensure_future(client_of(tmp_path).__aenter__())
            await asyncio.sleep(0.1)
        await (await next_one).close()


async def test_concurrent_compare_and_swap_increments_lose_no_update(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path), client_of(tmp_path) as client:
        await client.put(b"counter", b"0")

        async def increment() -> None:
            while True:
                entry = await client.get(b"counter")
                assert entry is not None
                if (await client.cas(b"counter", entry.value, b"%d" % (int(entry.value) + 1))).swapped:
                    return

        await asyncio.gather(*(increment() for _ in range(12)))
        entry = await client.get(b"counter")
        assert entry is not None
        assert entry.value == b"12"


@pytest.mark.parametrize("victim", [0, 2], ids=["primary", "backup"])
async def test_a_replica_that_dies_under_load_causes_no_error(tmp_path, victim):
    make_cluster(tmp_path, durability="memory", **(QUICK if victim == 0 else PATIENT))
    async with AsyncExitStack() as others, AsyncExitStack() as doomed:
        for replica in range(4):
            stack = doomed if replica == victim else others
            await stack.enter_async_context(running(replica_config(tmp_path, replica)))
        client = await others.enter_async_context(client_of(tmp_path))
        stop = False
        written: dict[bytes, bytes] = {}

        async def write(caller: int) -> None:
            number = 0
            while not stop:
                key, value = b"%d/%d" % (caller, number), b"%d" % number
                await client.put(key, value)
                written[key] = value
                number += 1

        writers = [asyncio.ensure_future(write(caller)) for caller in range(8)]
        await until(lambda: len(written) >= 20)
        await doomed.aclose()
        before = len(written)
        await until(lambda: len(written) >= before + 50)
        stop = True
        await asyncio.gather(*writers)
        entries = await asyncio.gather(*(client.get(key) for key in written))
        assert [entry.value if entry else None for entry in entries] == list(written.values())
        await until(lambda: (client.status().view > 0) is (victim == 0))  # early replies carry no view
        assert client.status().primary != victim


async def test_a_silent_primary_is_replaced_and_the_client_finds_the_new_one(tmp_path):
    make_cluster(tmp_path, durability="memory", **QUICK)
    recovering = threading.Event()

    def silent(effects: list[fx.Effect], _: object) -> list[fx.Effect]:
        said = fx.Send | fx.Broadcast | fx.SendReply
        return [effect for effect in effects if not (recovering.is_set() and isinstance(effect, said))]

    filters: list[EffectsFilter | None] = [silent, None, None, None]
    async with AsyncExitStack() as stack:
        for replica in range(4):
            await stack.enter_async_context(running(replica_config(tmp_path, replica), filters[replica]))
        client = await stack.enter_async_context(client_of(tmp_path))
        await client.put(b"a", b"1")
        recovering.set()
        await asyncio.gather(*(client.put(b"k%d" % i, b"v") for i in range(20)))
        await until(lambda: client.status().view >= 1)  # only the final replies carry the view
        assert client.status().primary != 0


async def test_the_status_of_a_replica_names_the_tenant_whose_request_waits(tmp_path):
    make_cluster(tmp_path, durability="memory", **QUICK)
    async with AsyncExitStack() as stack, AsyncExitStack() as doomed:
        nodes = [
            await (stack if replica < 2 else doomed).enter_async_context(running(replica_config(tmp_path, replica)))
            for replica in range(4)
        ]
        client = await stack.enter_async_context(client_of(tmp_path))
        await client.put(b"a", b"1")
        await doomed.aclose()
        put = asyncio.ensure_future(client.put(b"a", b"2"))
        stack.callback(put.cancel)
        timeout_ms = nodes[0].status()["request_timeout_ms"]
        await until(lambda: all(node.status()["waits_ms"].get("test", 0) > timeout_ms for node in nodes[:2]))


async def test_a_session_survives_the_restart_of_every_replica(tmp_path):
    make_cluster(tmp_path)
    async with AsyncExitStack() as outer:
        async with running_cluster(tmp_path):
            client = await outer.enter_async_context(client_of(tmp_path))
            await client.put(b"a", b"1")
            session = client.status().session
        async with running_cluster(tmp_path):
            entry = await client.get(b"a")
            assert entry is not None
            assert entry.value == b"1"
            assert client.status().session == session


async def test_a_stale_read_needs_one_replica_and_everything_else_waits_for_a_quorum(tmp_path):
    make_cluster(tmp_path, checkpoint_interval=4, window=8)
    async with running_cluster(tmp_path) as nodes, client_of(tmp_path) as client:
        for _ in range(5):
            await client.put(b"a", b"1")
        await until(lambda: nodes[2].status()["snapshot_seq"] >= 4)
    async with running(replica_config(tmp_path, 2)):  # the only survivor of an outage
        await assert_no_quorum(tmp_path, "connected to 1 of 4 replicas, needs 2")
        async with bft.connect(tmp_path, identity="test", session=False) as client:
            entry = await client.get(b"a", consistency="stale")
            assert entry is not None
            assert entry.value == b"1"
            with pytest.raises(bft.Timeout) as caught:
                await client.put(b"a", b"2", timeout=0.1)
            assert not caught.value.ambiguous
            async with AsyncExitStack() as others:
                for replica in (0, 1):
                    await others.enter_async_context(running(replica_config(tmp_path, replica)))
                assert await client.put(b"a", b"3", timeout=60) > entry.mod_revision


@pytest.mark.parametrize("value", [b"2", bytes(100_000)], ids=["small", "large"])
async def test_an_evicted_session_raises_an_error_and_is_reopened(tmp_path, monkeypatch, value):
    monkeypatch.setattr(dispatcher, "IDLE_S", math.inf)
    make_cluster(tmp_path, durability="memory", sessions_per_client_max=1)
    async with running_cluster(tmp_path), client_of(tmp_path) as evicted:
        first = evicted.status().session
        async with client_of(tmp_path) as newer:
            await newer.put(b"a", b"1")
            with pytest.raises(bft.SessionLost):
                await evicted.put(b"a", value)
            await evicted.put(b"b", b"3")
            assert evicted.status().session != first
            entry = await evicted.get(b"a")
            assert entry is not None
            assert entry.value == b"1"


@pytest.mark.parametrize("behind", [{0, 1}, {1, 2}], ids=["with the primary", "two backups"])
async def test_a_large_call_refused_by_lagging_replicas_executes_exactly_once(tmp_path, monkeypatch, behind):
    make_cluster(tmp_path, durability="memory")
    refusal, refused = PendingRequests.refusal, set()

    def as_if_behind(self, request):
        if self._context.id in behind and request.message.number == 1 and len(request.payload) > 100_000:
            refused.add(self._context.id)
            return Rejection.NO_SESSION
        return refusal(self, request)

    monkeypatch.setattr(PendingRequests, "refusal", as_if_behind)
    monkeypatch.setattr(PrimaryProbe, "chooses", lambda *_, **__: True)  # every request goes to all replicas
    monkeypatch.setattr(Exchange, "is_small", True)
    async with running_cluster(tmp_path), client_of(tmp_path) as client:
        await client.put(b"a", bytes(100_000))
        entry = await client.get(b"a")
        assert entry is not None
        assert (entry.version, refused) == (1, behind)


async def test_an_idle_client_transparently_reopens_an_evicted_session(tmp_path, monkeypatch):
    monkeypatch.setattr(dispatcher, "IDLE_S", 0.0)
    make_cluster(tmp_path, durability="memory", sessions_per_client_max=1)
    async with running_cluster(tmp_path), client_of(tmp_path) as idle:
        first = idle.status().session
        async with client_of(tmp_path) as newer:
            await newer.put(b"a", b"1")
        await idle.put(b"a", b"2")
        assert idle.status().session != first


def test_the_blocking_client_serves_many_threads_and_stops_its_background_thread(tmp_path):
    make_cluster(tmp_path, durability="memory")
    with cluster_on_a_thread(tmp_path):
        with bft.sync.connect(tmp_path, identity="test") as client:
            with ThreadPoolExecutor(8) as threads:
                list(threads.map(lambda i: client.put(b"%02d" % i, b"v"), range(32)))
            assert [key for key, _ in client.range().items] == [b"%02d" % i for i in range(32)]
            assert [key for key, _ in client.scan(start=b"30", limit=1)] == [b"30", b"31"]
            assert client.txn([Compare.exists(b"02")], [Delete(b"02")]).succeeded
            assert client.put(b"lease", b"", ttl=60) == client.store_status().revision
            assert client.cas(b"00", b"v", None).swapped
            assert client.get(b"00") is None
            assert client.delete(b"01").deleted
            assert client.call(b"\x92\x02\xc4\x0202").seq > 0
            assert client.status().client == "test"
        with pytest.raises(bft.ClientClosed):
            client.get(b"00")
        assert client._thread._thread_id is None


def test_the_blocking_client_reports_the_same_errors(tmp_path):
    make_cluster(tmp_path)
    with pytest.raises(bft.NoQuorum), bft.sync.connect(tmp_path, identity="test", timeout=0.2):
        pass
