"""Thousands of calls are cancelled at arbitrary moments: the session stays intact, and nothing leaks."""

import asyncio
import gc
import random
from collections import Counter
from pathlib import Path

import pytest

from bft.client import Client
from bft.client.identity import ClientIdentity
from bft.kv import encode_put
from tests.helpers.nodes.cluster import make_cluster, running_cluster
from tests.helpers.nodes.fake_replicas import FakeReplicas, until
from tests.integration.sdk_clients import client_of


def only_this_task_is_left() -> bool:
    return asyncio.all_tasks() == {asyncio.current_task()}


def open_files() -> int:
    """Count the whole process's files.  The count may drop at any time, as files of earlier tests are collected."""
    return sum(1 for _ in Path("/proc/self/fd").iterdir())


def held_by_clients() -> Counter[str]:
    """Live objects of the SDK and awaited futures, by type; without identities, which the client reads on a timer."""
    gc.collect()
    kinds = (type(each) for each in gc.get_objects())
    names = (f"{kind.__module__}.{kind.__name__}" for kind in kinds if kind is not ClientIdentity)
    return Counter(name for name in names if name.startswith("bft.client") or name.endswith(("Future", "Task")))


async def cancel_at_random(client: Client, rng: random.Random, operations: list[bytes]) -> Counter[str]:
    """Submit the operations, a hundred at a time, and cancel each at some moment; returns the outcomes."""
    ended: Counter[str] = Counter()
    for first in range(0, len(operations), 100):
        calls = [asyncio.create_task(client.call(operation)) for operation in operations[first : first + 100]]
        waiting = list(calls)
        rng.shuffle(waiting)
        while waiting:
            for _ in range(rng.randrange(4)):
                await asyncio.sleep(rng.choice((0, 0, 0.001, 0.01)))
            for call in waiting[: (some := rng.randint(1, 60))]:
                call.cancel()
            del waiting[:some]
        ended.update(type(end).__name__ for end in await asyncio.gather(*calls, return_exceptions=True))
    return ended


async def test_ten_thousand_randomly_cancelled_calls_leave_the_session_intact(tmp_path):
    cluster = make_cluster(tmp_path)
    rng = random.Random(7)
    async with FakeReplicas(tmp_path, cluster) as replicas, client_of(tmp_path) as client:
        await until(lambda: all(replica.connected for replica in client.status().replicas))
        await client.call(b"before")
        held, files = held_by_clients(), open_files()
        ended = await cancel_at_random(client, rng, [b"%d" % number for number in range(10_000)])
        assert ended.keys() == {"CancelledError", "Result"}
        assert min(ended.values()) > 500
        assert (await client.call(b"after")).value == b"after"
        numbers = sorted(bundle.number for bundle in replicas.bundles)
        assert numbers == list(range(1, len(numbers) + 1))
        status = client.status()
        assert (status.queued, status.in_flight) == (0, 0)
        del status
        assert [len(connections) for connections in replicas.connections] == [1, 1, 1, 1]
        assert open_files() <= files
        await until(lambda: held_by_clients() <= held)  # no type has more objects than before
    await asyncio.sleep(0)
    assert only_this_task_is_left()


@pytest.mark.slow
async def test_cancelled_calls_execute_at_most_once_and_leak_nothing(tmp_path):
    make_cluster(tmp_path, durability="memory")
    rng = random.Random(8)
    async with running_cluster(tmp_path) as nodes, client_of(tmp_path) as client:
        await until(lambda: all(replica.connected for replica in client.status().replicas))
        first = await client.put(b"before", b"")
        session, held, files = client.status().session, held_by_clients(), open_files()
        keys = [b"k%d" % number for number in range(10_000)]
        ended = await cancel_at_random(client, rng, [encode_put(key, b"") for key in keys])
        assert ended.keys() == {"CancelledError", "Result"}
        entries = [item async for item in client.scan(b"k", b"l")]
        assert len(entries) >= ended["Result"]
        assert {entry.version for _, entry in entries} == {1}
        assert min(entry.mod_revision for _, entry in entries) > first
        status = client.status()
        assert (status.session, status.queued, status.in_flight) == (session, 0, 0)
        del entries, status
        await until(lambda: open_files() <= files)
        await until(lambda: held_by_clients() <= held)  # no type has grown; the nodes here await futures too
        await until(lambda: all(node.core.sizes["pending"] == 0 for node in nodes))
    await until(only_this_task_is_left)
