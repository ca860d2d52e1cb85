"""SDK watches on real nodes are complete and ordered, survive restarts and view changes, and end promptly."""

import asyncio
import gc
import threading
from contextlib import AsyncExitStack, aclosing

import pytest

import bft
from bft.client import ClientSettings, _watch
from bft.client._replica_connection import ReplicaConnection
from bft.client._retry import Backoff
from bft.replica.rounds import accounts
from tests.helpers.nodes.cluster import (
    close_clients,
    make_cluster,
    replica_config,
    running,
    running_cluster,
    until_all_executed,
)
from tests.helpers.nodes.fake_replicas import until
from tests.integration.sdk_clients import QUICK, client_of, cluster_on_a_thread
from tests.integration.watching import take


async def test_a_watch_reports_every_change_since_a_revision_in_order(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path), client_of(tmp_path) as client:
        await client.put(b"x/before", b"")
        since = await client.put(b"x/a", b"1")
        async with aclosing(client.watch(b"x/", since=since)) as events:
            watching = asyncio.ensure_future(take(events, 102))
            await asyncio.sleep(0)
            await client.txn([], [bft.Put(b"x/b", b"2"), bft.Put(b"y", b"")])
            revisions = await asyncio.gather(*(client.put(b"x/%d" % number, b"") for number in range(100)))
            told = await watching
        assert [event.key for event in told[:2]] == [b"x/a", b"x/b"]
        assert sorted(event.revision for event in told[2:]) == sorted(revisions)
        assert [event.revision for event in told] == sorted(event.revision for event in told)


async def test_a_key_watch_reports_only_new_changes_to_that_key_by_default(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path) as nodes, client_of(tmp_path) as client:
        await client.put(b"k", b"before")
        async with aclosing(client.watch(key=b"k")) as events:
            watching = asyncio.ensure_future(take(events, 2))
            await until(lambda: all(len(node.rounds.answers.watches) == 1 for node in nodes))
            for key in (b"ka", b"k", b"j"):
                await client.put(key, b"after")
            await client.delete(b"k")
            told = await watching
        assert [(event.kind.name, event.key) for event in told] == [("PUT", b"k"), ("DELETE", b"k")]
        await until(lambda: not any(len(node.rounds.answers.watches) for node in nodes))


@pytest.mark.parametrize("is_same_client", [True, False])
async def test_a_write_cannot_overtake_the_start_of_an_earlier_watch(tmp_path, monkeypatch, is_same_client):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path), client_of(tmp_path) as client, client_of(tmp_path) as other:
        writer = client if is_same_client else other
        await writer.put(b"k", b"before")
        delayed = asyncio.get_running_loop().create_future()
        monkeypatch.setattr(client._connection.fast_reads, "read", lambda *_, **__: delayed)
        changes = client.watch(b"k")
        with pytest.raises(bft.Timeout) as held:
            await writer.put(b"k", b"too late", timeout=0.2)
        assert not held.value.ambiguous
        writing = asyncio.create_task(writer.put(b"k", b"after"))
        await asyncio.wait([writing], timeout=0.2)
        delayed.set_result(None)  # the read is ordered instead
        revision = await writing
        assert (await anext(changes)).revision == revision


def test_a_watch_reports_a_write_that_precedes_its_first_read(tmp_path):
    async def write_while_the_loop_is_blocked(writer: bft.sync.SyncClient) -> None:
        async with client_of(tmp_path) as client:
            changes = client.watch(b"k")
            revision = writer.put(b"k", b"later")
            assert (await asyncio.wait_for(anext(changes), 60)).revision == revision

    make_cluster(tmp_path, durability="memory")
    with cluster_on_a_thread(tmp_path), bft.sync.connect(tmp_path, identity="test") as client:
        client.put(b"k", b"before")
        changes = client.watch(b"k")
        revision = client.put(b"k", b"after")
        asyncio.run(write_while_the_loop_is_blocked(client))
        assert next(changes).revision == revision


async def test_a_watch_and_a_scan_continue_after_a_cancelled_wait(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path), client_of(tmp_path) as client, client.watch(b"k") as changes:
        rows = client.scan(prefix=b"k", limit=1)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(changes), 0.05)
        revisions = [await client.put(key, b"") for key in (b"k1", b"k2")]
        assert [(await anext(changes)).revision for _ in revisions] == revisions
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await anext(rows)
        assert [key async for key, _ in rows] == [b"k1", b"k2"]


async def test_a_watch_can_report_progress_when_only_other_keys_change(tmp_path, monkeypatch):
    monkeypatch.setattr(_watch, "PROGRESS_S", 0.05)
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path), client_of(tmp_path) as client, asyncio.timeout(60):
        other = await client.put(b"m", b"")
        plain = asyncio.ensure_future(take(client.watch(start=b"b", end=b"m", since=other), 1))
        async with aclosing(client.watch(start=b"b", end=b"m", since=other, progress=True)) as changes:
            assert await anext(changes) == (other, ())
            revision = await client.put(b"b", b"")
            assert [event.revision for event in await take_some(changes, 1)] == [revision]
        assert [event.revision for event in await plain] == [revision]


async def test_a_watch_survives_the_restart_of_every_replica(tmp_path):
    make_cluster(tmp_path)
    async with AsyncExitStack() as outer:
        async with running_cluster(tmp_path):
            client = await outer.enter_async_context(client_of(tmp_path))
            events = await outer.enter_async_context(aclosing(client.watch(since=1)))
            await client.put(b"a", b"1")
            assert [event.key for event in await take_some(events, 1)] == [b"a"]
            watching = asyncio.ensure_future(take_some(events, 2))
        async with running_cluster(tmp_path):
            await client.put(b"b", b"1")
            await client.put(b"c", b"1")
            assert [event.key for event in await watching] == [b"b", b"c"]


async def take_some(changes, count: int) -> list[bft.Event]:
    """Like `take`, but leave the watch open."""
    async with asyncio.timeout(60):
        return [event for _ in range(count) for event in (await anext(changes)).events]


async def test_resuming_a_watch_neither_loses_nor_repeats_part_of_a_transaction(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path), client_of(tmp_path) as client:
        for number in range(3):
            await client.txn(
                [], [bft.Put(b"x/%d" % number, b""), bft.Put(b"y", b""), bft.Delete(b"x/%d" % (number - 1))]
            )
        handled, keys = 0, []
        for _ in range(3):  # a new reader takes over after each change
            async with aclosing(client.watch(b"x/", since=handled + 1)) as changes:
                handled, events = await anext(changes)
                keys.append([(event.kind.name, event.key) for event in events])
        assert keys == [
            [("PUT", b"x/0")],
            [("PUT", b"x/1"), ("DELETE", b"x/0")],
            [("PUT", b"x/2"), ("DELETE", b"x/1")],
        ]


async def test_a_watch_survives_a_view_change(tmp_path):
    make_cluster(tmp_path, durability="memory", **QUICK)
    async with AsyncExitStack() as others, AsyncExitStack() as primary:
        for replica in range(4):
            stack = others if replica else primary
            await stack.enter_async_context(running(replica_config(tmp_path, replica)))
        client = await others.enter_async_context(client_of(tmp_path))
        events = await others.enter_async_context(aclosing(client.watch(since=1)))
        await client.put(b"a", b"1")
        watching = asyncio.ensure_future(take_some(events, 2))
        await primary.aclose()
        await client.put(b"b", b"1")
        assert [event.key for event in await watching] == [b"a", b"b"]
        await until(lambda: client.status().view >= 1)  # early replies carry no view


async def test_a_watch_reports_an_expired_key_on_an_idle_cluster(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path), client_of(tmp_path) as client:
        revision = await client.put(b"lease", b"", ttl=1)
        told = await take(client.watch(since=revision), 2)
        assert [event.kind.name for event in told] == ["PUT", "EXPIRE"]


async def test_a_watch_revision_beyond_64_bits_is_rejected(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path), client_of(tmp_path) as client:
        with pytest.raises(ValueError, match="64 bits"):
            await take(client.watch(since=1 << 64), 1)


async def test_a_watch_from_a_compacted_revision_reports_the_oldest_available_one(tmp_path):
    make_cluster(tmp_path, durability="memory", service_options={"history_bytes": 20_000})
    async with running_cluster(tmp_path) as nodes, client_of(tmp_path) as client:
        for _ in range(20):
            await client.put(b"k", bytes(1000))
        await client.get(b"k")  # excess history is dropped at the start of the next batch
        await until_all_executed(nodes)
        with pytest.raises(bft.Compacted) as caught:
            await take(client.watch(since=1), 1)
        assert caught.value.revision == (await client.store_status()).oldest
        assert (await take(client.watch(since=caught.value.revision), 1))[0].revision == caught.value.revision


async def test_a_client_has_a_bounded_number_of_watches(tmp_path):
    make_cluster(tmp_path, durability="memory")
    settings = ClientSettings(watches_max=1)
    async with running_cluster(tmp_path), bft.connect(tmp_path, identity="test", settings=settings) as client:
        revision = await client.put(b"k", b"")
        async with aclosing(client.watch(since=revision)) as first:
            await take_some(first, 1)
            with pytest.raises(bft.Overloaded):
                await take(client.watch(since=revision), 1)
        assert len(await take(client.watch(since=revision), 1)) == 1


async def test_a_watch_over_the_replicas_limit_raises_overloaded_without_affecting_others(tmp_path, monkeypatch):
    monkeypatch.setattr(accounts, "TENANT_MAX", accounts.TENANT_MAX._replace(waiting=1000))
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path) as nodes, client_of(tmp_path) as client:
        revision = await client.put(b"k", b"")
        first = asyncio.ensure_future(take(client.watch(since=revision + 1), 1))
        await until(lambda: all(len(node.rounds.answers.watches) == 1 for node in nodes))
        with pytest.raises(bft.Overloaded):
            await take(client.watch(since=revision + 1), 1)
        await client.put(b"k", b"")
        assert len(await first) == 1


async def test_closing_the_client_ends_its_watches(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path):
        client = client_of(tmp_path)
        async with client:
            watching = asyncio.ensure_future(take(client.watch(since=1), 1))
            await asyncio.sleep(0.1)
        with pytest.raises(bft.ClientClosed):
            await watching


async def test_a_closed_client_waits_for_no_replica(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path):
        async with client_of(tmp_path) as client:
            pass
        with pytest.raises(bft.ClientClosed):
            await take(client.watch(since=1), 1, seconds=10)
        with pytest.raises(bft.ClientClosed):
            await client.prove(b"k")


async def test_a_watch_ends_when_the_connections_fail(tmp_path, monkeypatch):
    """After a bug in the SDK no more events arrive, so every waiting caller must get an error."""
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path) as nodes, client_of(tmp_path) as client:
        watching = asyncio.ensure_future(take(client.watch(since=1), 1, seconds=10))
        await until(lambda: any(len(node.rounds.answers.watches) for node in nodes))
        monkeypatch.setattr(ReplicaConnection, "on_closed", lambda *_: None)
        monkeypatch.setattr(Backoff, "next", lambda _: "no number")
        close_clients(nodes[0])
        with pytest.raises(bft.ClientClosed):
            await watching


async def test_watches_that_are_cancelled_at_any_moment_leave_nothing_behind(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path) as nodes, client_of(tmp_path) as client:
        tasks = len(asyncio.all_tasks())

        async def watch_and_cancel(round_: int) -> None:
            watching = [asyncio.ensure_future(take(client.watch(b"%d" % i, since=1), 5)) for i in range(4)]
            await client.put(b"%d" % (round_ % 4), b"")
            await asyncio.sleep(round_ % 5 / 500)
            for task in watching:
                task.cancel()
            await asyncio.gather(*watching, return_exceptions=True)

        for round_ in range(20):
            await watch_and_cancel(round_)
        await asyncio.sleep(0)
        gc.collect()  # an abandoned stream ends when it is collected, and a cancellation's traceback may refer to it
        await until(lambda: not len(client._connection.watches))
        await until(lambda: not any(len(node.rounds.answers.watches) for node in nodes))
        await until(lambda: len(asyncio.all_tasks()) <= tasks)


def test_the_blocking_client_watches_too(tmp_path):
    make_cluster(tmp_path, durability="memory")
    with cluster_on_a_thread(tmp_path), bft.sync.connect(tmp_path, identity="test") as client:
        revision = client.put(b"a", b"1")
        later = threading.Timer(0.2, client.put, (b"b", b"2"))
        later.start()
        keys = []
        for change in client.watch(since=revision):
            keys += [event.key for event in change.events]
            if len(keys) == 2:
                break
        assert keys == [b"a", b"b"]
        later.join()
