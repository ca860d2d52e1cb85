"""Locks of the SDK against real nodes: one holder at a time, in order, even when a holder is cut off."""

import asyncio
import time
from contextlib import AsyncExitStack, aclosing
from datetime import timedelta
from pathlib import Path

import pytest

import bft
from bft.kv import encode_lease_revoke
from bft.sync import SyncClient
from tests.helpers.nodes.cluster import make_cluster, running_cluster
from tests.integration.sdk_clients import client_of, cluster_on_a_thread


async def test_waiters_acquire_the_lock_in_order_with_increasing_tokens(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path), AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(client_of(tmp_path)) for _ in range(3)]
        holders: list[tuple[int, int]] = []

        async def work(number: int) -> None:
            async with clients[number % 3].lock(b"l", value=b"%d" % number) as lock:
                holders.append((number, lock.token))
                held = await clients[0].holder(b"l")
                assert held is not None
                assert (held.value, held.create_revision) == (b"%d" % number, lock.token)
                assert (await clients[0].txn([lock.guard])).succeeded
            assert not (await clients[0].txn([lock.guard])).succeeded

        async with clients[0].lock(b"l"):
            tasks = []
            since = (await clients[0].store_status()).revision + 1
            async with aclosing(clients[0].watch(b"l/", since=since)) as waiting:
                for number in range(8):
                    tasks.append(asyncio.ensure_future(work(number)))
                    await anext(waiting)
        await asyncio.gather(*tasks)
        assert [number for number, _ in holders] == list(range(8))
        assert [token for _, token in holders] == sorted({token for _, token in holders})


async def test_a_disconnected_lock_holder_stops_before_the_next_holder_starts(tmp_path):
    make_cluster(tmp_path, durability="memory")
    stopped_at = 0.0
    async with running_cluster(tmp_path), client_of(tmp_path) as cut_off, client_of(tmp_path) as other:

        async def hold() -> None:
            nonlocal stopped_at
            async with cut_off.lock(b"l", ttl=2):
                holds.set()
                try:
                    await asyncio.sleep(60)
                finally:
                    stopped_at = time.monotonic()

        holds = asyncio.Event()
        holding = asyncio.ensure_future(hold())
        await holds.wait()
        with pytest.raises(bft.LockHeld):
            async with other.lock(b"l", wait=0.2):
                pass
        await cut_off.close()
        async with other.lock(b"l"):
            assert 0 < stopped_at < time.monotonic()
        with pytest.raises(bft.LeaseLost):
            await holding


async def test_unrelated_keys_with_the_same_prefix_do_not_block_a_lock(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path), client_of(tmp_path) as client, client.lock(b"db/users") as other:
        await client.put(b"db/0", b"data")
        await client.put(b"db/cafe", b"data with a lease", lease=other.lease.id)
        assert await client.holder(b"db") is None
        async with client.lock(b"db", wait=0):
            pass


def lose(client: SyncClient) -> None:
    with client.lock(b"l") as lock:
        lock.check()
        client.call(encode_lease_revoke(lock.lease.id))
        while lock.lease.remaining:
            time.sleep(0.1)


def test_a_blocking_lock_is_held_by_one_thread_at_a_time(tmp_path):
    make_cluster(tmp_path, durability="memory")
    with cluster_on_a_thread(tmp_path), bft.sync.connect(tmp_path, identity="test", timeout=60) as client:
        with client.lock(b"l"), pytest.raises(bft.LockHeld), client.lock(b"l", wait=0.2):
            pass
        with pytest.raises(bft.LeaseLost):
            lose(client)
        with client.lease(60) as lease:
            client.put(b"k", b"", lease=lease.id)
        assert client.get(b"k") is None


def test_the_api_accepts_strings_timedeltas_and_lease_objects_as_arguments(
    tmp_path: Path,
) -> None:
    make_cluster(tmp_path, durability="memory")
    minute = timedelta(minutes=1)
    with cluster_on_a_thread(tmp_path), bft.sync.connect(tmp_path, identity="test", timeout=minute) as client:
        with client.lease(minute) as lease, client.lock("é", value="ada", ttl=minute, wait=minute) as lock:
            first = client.put("é1", "one", lease=lease, timeout=minute)
            writes = [bft.Put("é2", "two", lease=lease), bft.Put("z", "", ttl=minute)]
            assert client.txn([bft.Compare.lease("é1", "==", lease), lock.guard], writes)
            assert (lease.ttl, lock.lease.ttl) == (60, 60)
            assert [entry.value for _, entry in client.scan("é0", prefix="é")] == [b"one", b"two"]
            assert [entry.value for entry in (client.holder("é"), client.get("é1")) if entry] == [b"ada", b"one"]
        assert next(client.watch(key="é2", since=first)).events[0].key == "é2".encode()
        assert [key for key, _ in client.scan()] == [b"z"]
