"""A backup is read while some replicas lie, are down or stay silent."""

import asyncio
import time
from itertools import cycle

import pytest

from bft.client import NotAuthorised
from bft.client._direct.admin_connection import LATER_EPOCH, BadResponse
from bft.client.admin import StateReader
from bft.client.admin import _state_reader as state_reader
from bft.errors import NoQuorum
from bft.kv import encode_put
from bft.storage.backup import open_certificate
from tests.helpers.nodes.cluster import RawClient, identity_of, make_cluster, running_cluster
from tests.helpers.nodes.fake_replicas import until


async def filled(tmp_path, cluster, nodes):
    async with RawClient(tmp_path, cluster) as client:
        await client.register()
        for batch in range(7):  # a block for each value
            await client.call(*[encode_put(b"k%d/%d" % (batch, number), bytes(600)) for number in range(6)])
    await until(lambda: {(node.core.stable.seq, node.status()["snapshot_seq"]) for node in nodes} == {(8, 8)})


def reader(tmp_path, cluster, said, **options):
    who = identity_of(tmp_path, "admin")
    return StateReader(cluster, who, open_certificate, lambda *told: said.append(told), **options)


async def test_the_reader_abandons_faulty_sources_but_keeps_their_valid_data(tmp_path, monkeypatch, lies):
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8, transfer_nodes_max=4)
    async with running_cluster(tmp_path) as nodes:
        await filled(tmp_path, cluster, nodes)
        served = nodes[0]._state.checkpoints.read_nodes
        calls = []

        def lie(seq, names, bytes_max):
            calls.append(seq)
            true = served(seq, names, bytes_max) or []
            return true if len(calls) < 3 else [(name, block + b"x") for name, block in true]

        monkeypatch.setattr(nodes[0]._state.checkpoints, "read_nodes", lie)
        monkeypatch.setattr(nodes[1]._state.checkpoints, "read_nodes", lambda *_: None)
        said: list[tuple[int, ...]] = []
        certificate, state = await reader(tmp_path, cluster, said).read()
        assert open_certificate(certificate, cluster).seq == 8
        assert state.root == nodes[2].core.stable.root
        assert {told[0] for told in said} == {0, 2}
        assert lies() == {"state: replica 0"}
        assert max(told[1] for told in said if told[0] == 0) < min(told[1] for told in said if told[0] == 2)


async def test_a_trickling_source_cannot_stall_a_backup_forever(tmp_path, monkeypatch, lies):
    """Each answer is valid and on time, but contains only one node out of possibly millions."""
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8)
    async with running_cluster(tmp_path) as nodes:
        await filled(tmp_path, cluster, nodes)
        drip_from(nodes[0], monkeypatch)
        said: list[tuple[int, ...]] = []
        _, state = await reader(tmp_path, cluster, said, time_slice_s=0.5).read()
        assert state.root == nodes[1].core.stable.root
        assert {told[0] for told in said} >= {0, 1}  # on a slow machine the slice of replica 1 ends, too
        assert not lies()


def drip_from(node, monkeypatch):
    served = node._state.checkpoints.read_nodes

    def drip(seq, names, bytes_max):
        time.sleep(0.05)
        return served(seq, names[:1], bytes_max)

    monkeypatch.setattr(node._state.checkpoints, "read_nodes", drip)


def fail_other_sources(monkeypatch, reason, times):
    """Make the first attempts to read nodes from replicas 1 to 3 fail."""
    read_nodes = StateReader._read_nodes
    failures: list[int] = []

    async def failing(self, replica, connection):
        if replica and len(failures) < times:
            failures.append(replica)
            raise BadResponse(reason)
        return await read_nodes(self, replica, connection)

    monkeypatch.setattr(StateReader, "_read_nodes", failing)


async def test_failed_sources_are_retried_when_the_current_source_is_slow(tmp_path, monkeypatch):
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8)
    async with running_cluster(tmp_path) as nodes:
        await filled(tmp_path, cluster, nodes)
        drip_from(nodes[0], monkeypatch)
        fail_other_sources(monkeypatch, "down", times=9)
        said: list[tuple[int, ...]] = []
        await reader(tmp_path, cluster, said, time_slice_s=0.1).read()
        assert {told[0] for told in said} > {0}


async def test_a_slow_source_cannot_keep_the_reader_in_an_old_epoch(tmp_path, monkeypatch):
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8)
    async with running_cluster(tmp_path) as nodes:
        await filled(tmp_path, cluster, nodes)
        drip_from(nodes[0], monkeypatch)
        fail_other_sources(monkeypatch, LATER_EPOCH, times=1000)
        with pytest.raises(NoQuorum, match="epoch"):
            await reader(tmp_path, cluster, [], time_slice_s=0.1).read()


async def test_a_backup_completes_although_replicas_keep_releasing_their_checkpoints(tmp_path, monkeypatch):
    """This happens when concurrent backups read other checkpoints."""
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8, transfer_nodes_max=1)
    async with running_cluster(tmp_path) as nodes:
        await filled(tmp_path, cluster, nodes)
        served, has_it = nodes[0]._state.checkpoints.read_nodes, cycle((True, False))
        for node in nodes:
            monkeypatch.setattr(
                node._state.checkpoints, "read_nodes", lambda *asked: served(*asked) if next(has_it) else None
            )
        said: list[tuple[int, ...]] = []
        _, state = await reader(tmp_path, cluster, said).read()
        assert state.root == nodes[0].core.stable.root
        assert len(said) > len(nodes) * state_reader._TRIES


async def test_a_silent_replica_is_probed_in_parallel_and_then_skipped(tmp_path, monkeypatch):
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8)
    async with running_cluster(tmp_path) as nodes:
        await filled(tmp_path, cluster, nodes)
        read_from = StateReader._read_from
        others = asyncio.Event()
        asked: list[tuple[int, bool]] = []

        async def read(self, replica, *, nodes):
            asked.append((replica, nodes))
            if replica == 0:
                await others.wait()
                raise TimeoutError
            try:
                return await read_from(self, replica, nodes=nodes)
            finally:
                others.set()

        monkeypatch.setattr(StateReader, "_read_from", read)
        async with asyncio.timeout(60):
            await reader(tmp_path, cluster, []).read()
        assert (0, True) not in asked


async def test_the_error_lists_each_replicas_reason_when_all_sources_fail(tmp_path, monkeypatch):
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8)
    async with running_cluster(tmp_path):
        with pytest.raises(NoQuorum, match="replicas 0, 1, 2, 3: has no stable checkpoint yet"):
            await reader(tmp_path, cluster, []).read()


async def test_only_an_administrator_is_served(tmp_path):
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8)
    async with running_cluster(tmp_path) as nodes:
        await filled(tmp_path, cluster, nodes)
        who = identity_of(tmp_path, "test")
        with pytest.raises(NotAuthorised, match="requires an admin certificate"):
            await StateReader(cluster, who, open_certificate, lambda *_: None).read()
        await until(lambda: nodes[0].rounds.gate.invalid["FETCH_STATE"] > 0)
