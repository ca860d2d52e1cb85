"""A silent connection is closed and dialled again, but a merely slow connection is kept."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from pathlib import Path

import pytest

import bft
from bft.client.admin import BadResponse, connected
from bft.client.identity import load_identity
from bft.common.codec import Inspect
from bft.common.config import Address, load_cluster
from bft.common.net import connection
from bft.replica.node import Node
from tests.helpers.nodes.cluster import make_cluster, replica_config, running
from tests.helpers.nodes.fake_replicas import until
from tests.helpers.nodes.proxy import Proxy, proxy

TICK_S = 0.03
LONG_S = 3 * connection.SILENT_TICKS_MAX * TICK_S


@pytest.fixture(autouse=True)
def quick_ticks(monkeypatch):
    monkeypatch.setattr(connection, "TICK_S", TICK_S)


@asynccontextmanager
async def behind_proxies(directory: Path, port: str, n: int) -> AsyncIterator[tuple[list[Node], list[Proxy]]]:
    """A cluster with a proxy in front of each replica's "peer" or "client" port."""
    cluster = make_cluster(directory, n)
    async with AsyncExitStack() as stack:
        nodes, proxies = [], []
        for entry in cluster.replicas:
            hidden = Address("127.0.0.1", entry.admin.port)  # no node of this process serves its admin port
            proxies.append(await stack.enter_async_context(proxy(getattr(entry, port), hidden)))
            config = replica_config(directory, entry.id, **{f"listen_{port}": hidden})
            nodes.append(await stack.enter_async_context(running(config)))
        await until(
            lambda: all(node.rounds.connections.is_connected(peer) for node in nodes for peer in node.network.dialers)
        )
        yield nodes, proxies


@pytest.mark.parametrize(
    ("port", "n", "directions"),
    [
        *[("client", 1, directions) for directions in ((), ("to",), ("from",))],
        *[pytest.param("peer", 4, directions, marks=pytest.mark.slow) for directions in (("to",), ("from",))],
        ("peer", 4, ()),
    ],
)
async def test_a_write_and_a_watch_survive_hanging_proxies(tmp_path, port, n, directions):
    async with behind_proxies(tmp_path, port, n) as (nodes, proxies), bft.connect(tmp_path, identity="test") as client:
        before = await client.put(b"before", b"")
        await until(lambda: all(len(node.rounds.connections.of_clients) for node in nodes))
        async with aclosing(client.watch(since=before + 1)) as changes:
            change = asyncio.ensure_future(anext(changes))
            await asyncio.sleep(0)
            for each in proxies:
                each.hang(*directions)
            assert await client.put(b"after", b"") == (await change).revision
        await until(
            lambda: all(len(node.rounds.connections.of_clients) == 1 for node in nodes)
        )  # the silent connections do not count towards the limit
        assert not any(node.network.closed_for_cause.total() for node in nodes)


async def test_an_admin_connection_detects_a_silent_peer(tmp_path):
    async with (
        behind_proxies(tmp_path, "client", 1) as (_, proxies),
        connected(load_cluster(tmp_path), 0, load_identity(tmp_path / "clients" / "admin")) as admin,
    ):
        await asyncio.sleep(LONG_S)
        await admin.ask(Inspect(0))
        proxies[0].hang()
        with pytest.raises(BadResponse, match="silent for"):
            await admin.ask(Inspect(1))


async def test_a_connection_survives_idleness_unread_data_and_a_paused_process(tmp_path):
    async with behind_proxies(tmp_path, "client", 1) as (nodes, proxies), bft.connect(tmp_path, identity="test") as one:
        await asyncio.sleep(LONG_S)
        run, nodes[0].rounds.run = nodes[0].rounds.run, lambda: None  # type: ignore[method-assign]
        large = [asyncio.ensure_future(one.put(b"%d" % key, bytes(500_000))) for key in range(4)]
        await asyncio.sleep(LONG_S)
        nodes[0].rounds.run = run  # type: ignore[method-assign]
        nodes[0].wake()
        await asyncio.gather(*large)
        time.sleep(LONG_S)  # noqa: ASYNC251 (the process stops)
        await one.put(b"after", b"")
        assert proxies[0].connections == 1


async def test_a_connection_survives_a_tls_record_that_arrives_very_slowly(tmp_path):
    settings = bft.ClientSettings(retry=bft.RetryPolicy(first_s=20, ceiling_s=20))
    async with (
        behind_proxies(tmp_path, "client", 1) as (_, proxies),
        bft.connect(tmp_path, identity="test", settings=settings) as client,
    ):
        proxies[0].piece_bytes, proxies[0].pause_s = 400, TICK_S / 2
        await client.put(b"large", bytes(16_000))
        assert proxies[0].connections == 1
