"""A replica whose state diverges logs the fact, fetches the certified state, and does not retry for ever."""

import asyncio

import pytest
import structlog

from bft.errors import DivergedError
from bft.kv import KeyValue, encode_get, encode_put, stored_key
from bft.replica import scrub
from bft.replica.node import Node
from bft.state.blocks import StateDamage
from bft.state.tree_keys import application_key
from bft.storage.snapshot import report_damage
from tests.helpers.execution.snapshots import flip_last_byte_of
from tests.helpers.nodes.cluster import RawClient, make_cluster, replica_config, running, running_cluster
from tests.helpers.nodes.fake_replicas import until

TIMEOUT_S = 30
INTERVAL = 4


def agree(nodes: list[Node]) -> bool:
    return len({(node.core.last_executed, node.core.state_root) for node in nodes}) == 1


def write_wrongly(node: Node, key: bytes) -> None:
    """Corrupt the state, as a nondeterministic service would."""
    node._state._store.application.set(stored_key(key), b"wrong")


async def fill(client: RawClient, count: int) -> None:
    for number in range(count):
        await client.call(encode_put(b"k%d" % number, b"v%d" % number))


async def test_a_diverged_state_is_reported_repaired_and_served_again(tmp_path):
    cluster = make_cluster(tmp_path, checkpoint_interval=INTERVAL, window=2 * INTERVAL)
    async with running_cluster(tmp_path) as nodes, RawClient(tmp_path, cluster) as client:
        await client.register()
        await fill(client, 10)
        await until(lambda: agree(nodes))
        with structlog.testing.capture_logs() as said:
            write_wrongly(nodes[3], b"k7")
            await fill(client, INTERVAL)  # past one checkpoint only: a repair at a later one names no differences
            await until(lambda: nodes[3].counters.divergences == 1 and not nodes[3].core.repairing)
            await fill(client, 3 * INTERVAL)
            await until(lambda: agree(nodes))
        (difference,) = [line for line in said if line["event"] == "state difference"]
        assert difference["key"] == repr(application_key(stored_key(b"k7")))
        assert difference["local"] != difference["certified"] != "absent"
        assert [node.core.evidence for node in nodes] == [[]] * 4
        assert nodes[3].core.stable.seq == nodes[0].core.stable.seq > 3 * INTERVAL
        session, number = client.session, client.number
    async with running_cluster(tmp_path) as nodes, RawClient(tmp_path, cluster) as client:  # the WAL remembers it all
        client.session, client.number = session, number
        await client.call(encode_put(b"more", b"1"))
        await until(lambda: agree(nodes))


async def test_a_replica_that_diverges_again_stops_with_an_error(tmp_path, monkeypatch):
    cluster = make_cluster(tmp_path, checkpoint_interval=INTERVAL, window=2 * INTERVAL)
    async with (
        running(replica_config(tmp_path, 0)),
        running(replica_config(tmp_path, 1)),
        running(replica_config(tmp_path, 2)),
        RawClient(tmp_path, cluster) as client,
    ):
        await client.register()
        flaky = Node(replica_config(tmp_path, 3))
        flaky.bind()

        class Flaky(KeyValue):
            def apply(self, ctx, operation):
                ctx.store.put(b"hidden input", ctx.seq.to_bytes(8))
                return super().apply(ctx, operation)

        monkeypatch.setattr(flaky._state.calls, "service", Flaky())

        async def load():
            while True:
                await fill(client, INTERVAL)

        loading = asyncio.ensure_future(load())
        try:
            with pytest.raises(ExceptionGroup) as caught:
                await asyncio.wait_for(flaky.run(), TIMEOUT_S)
        finally:
            loading.cancel()
            await flaky.close()
        assert caught.group_contains(DivergedError, match="soon after it was repaired.*not deterministic")
        assert flaky.counters.divergences >= 1  # more if the replica lagged so far that the next one came late
        assert await client.value_of(b"k1") == b"v1"


@pytest.mark.parametrize("text", [b"found by nobody else", b"kkey"], ids=["in a value", "in a key"])
async def test_the_scrub_finds_a_flipped_bit_and_repairs_it_from_peers(tmp_path, monkeypatch, text):
    monkeypatch.setattr(scrub, "_PASS_INTERVAL_S", 0.1)
    cluster = make_cluster(tmp_path, checkpoint_interval=INTERVAL, window=2 * INTERVAL)
    config, value = replica_config(tmp_path, 3), b"found by nobody else" * 30
    async with running_cluster(tmp_path, 3) as nodes, RawClient(tmp_path, cluster) as client:
        node = Node(config)
        node.bind()
        serving = asyncio.ensure_future(node.run())
        await client.register()
        await client.call(encode_put(b"key", value))
        await fill(client, 3 * INTERVAL)
        await until(lambda: node.status()["snapshot_seq"] >= 3 * INTERVAL and node.status()["scrubs"] > 1)
        flip_last_byte_of(config.data, text)
        with pytest.raises(BaseExceptionGroup) as caught:
            await asyncio.wait_for(serving, TIMEOUT_S)
        await node.close()
        assert caught.group_contains(StateDamage)
        assert report_damage(config.data, StateDamage("found"))
        async with running(config) as healed:
            assert not healed.core.readable
            await fill(client, 2 * INTERVAL)
            await until(lambda: agree([*nodes, healed]) and healed.status()["snapshot_seq"] > 3 * INTERVAL)
            assert value in healed._state.reads.query(encode_get(b"key"), client=b"", client_name="test")
            assert not healed.core.is_amnesiac
            assert [each.core.evidence for each in nodes] == [[]] * 3


async def test_replicas_resume_automatically_after_a_false_damage_report_on_all_of_them(tmp_path):
    """When one bug crashes all replicas, each of them checks its state."""
    cluster = make_cluster(tmp_path, checkpoint_interval=INTERVAL, window=2 * INTERVAL)
    async with running_cluster(tmp_path) as nodes, RawClient(tmp_path, cluster) as client:
        await client.register()
        await fill(client, 2 * INTERVAL + 1)
        await until(lambda: agree(nodes) and all(node.status()["snapshot_seq"] for node in nodes))
        session, number = client.session, client.number
    for replica in range(4):
        report_damage(replica_config(tmp_path, replica).data, StateDamage("Segmentation fault"))
    async with running_cluster(tmp_path) as nodes, RawClient(tmp_path, cluster) as client:
        client.session, client.number = session, number
        assert await client.value_of(b"k8") == b"v8"
        assert [node.counters.divergences for node in nodes] == [0] * 4
