"""What probes and monitoring get from real nodes and gateways."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace

from msgspec import structs

import bft
from bft.common.config import Address
from bft.gateways import probes
from bft.ops.free_addresses import free_base_port
from bft.ops.status.observation import _fetch_body, why_not_ready
from tests.helpers.nodes.cluster import make_cluster, replica_config, running, running_cluster
from tests.helpers.nodes.fake_replicas import until


async def test_a_replica_is_unready_while_a_peer_dials_its_old_address(tmp_path):
    cluster = make_cluster(tmp_path)
    *others, last = cluster.replicas
    moved = structs.replace(last, peer=Address("127.0.0.1", free_base_port(1)))
    stale = replace(cluster, replicas=(*others, moved))
    configs = [replica_config(tmp_path, 0, cluster=stale), *[replica_config(tmp_path, each) for each in (1, 2, 3)]]
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(running(config)) for config in configs]
        await until(lambda: nodes[1].why_not_ready() == "")
        await until(lambda: nodes[3].why_not_ready().startswith("replica 0 is running"))


async def test_a_gateways_admin_port_is_ready_only_while_the_cluster_answers(tmp_path, monkeypatch):
    make_cluster(tmp_path)
    address = Address("127.0.0.1", free_base_port(1))
    async with AsyncExitStack() as stack:
        async with running_cluster(tmp_path):
            client = await stack.enter_async_context(bft.connect(tmp_path, identity="test"))
            await stack.enter_async_context(probes.serving_probes(address, lambda: probes.why_not_ready(client)))
            while await asyncio.to_thread(why_not_ready, address):
                pass
        monkeypatch.setattr(probes, "_READY_S", 0.1)
        assert await asyncio.to_thread(why_not_ready, address)


async def test_a_gateways_metrics_name_the_replica_that_sent_a_false_result(tmp_path, monkeypatch, lies):
    make_cluster(tmp_path)
    address = Address("127.0.0.1", free_base_port(1))
    async with (
        asyncio.timeout(60),
        running_cluster(tmp_path) as nodes,
        bft.connect(tmp_path, identity="test") as client,
        probes.serving_probes(address, lambda: probes.why_not_ready(client)),
    ):
        monkeypatch.setattr(nodes[2]._state.reads, "answer", lambda *_: b"\0false")
        while not lies():
            assert await client.get(b"key") is None
        page = await asyncio.to_thread(_fetch_body, address, "/metrics", 30)
    assert lies() == {"reply: replica 2"}
    assert b'bft_lie_timestamp_seconds{kind="reply",reporter="gateway",source="replica 2 of epoch 0' in page
