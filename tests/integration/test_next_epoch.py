"""Replicas advance to the next epoch: what they save beforehand, and how soon the new epoch works."""

import asyncio
import socket
import threading
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import bft
from bft.client import connect
from bft.common.config import Address, load_cluster
from bft.common.config.cards import Card, CardReplica
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.epochs import KNOWN_EPOCHS, Epochs, make_epoch_proof
from bft.consensus import effects as fx
from bft.consensus.effects import Effect
from bft.consensus.events import Instant
from bft.consensus.replica import Replica
from bft.governance.pending_commands import CommandKind
from bft.kv import encode_put
from bft.protocol.messagepack import pack
from bft.protocol.messages import Checkpoint, StableCheckpoint
from bft.replica.inheritance import Ending, Next
from bft.replica.node import Node
from bft.replica.run import serve
from bft.storage.first_start import LOST
from bft_crypto.keys import PrivateKey
from bft_crypto.names import OWNER
from tests.helpers.execution.consortium import FOUR
from tests.helpers.execution.snapshots import before_each_commit
from tests.helpers.nodes.cluster import (
    PATIENT,
    Filtered,
    decide,
    make_cluster,
    replica_config,
    running,
    until_all_executed,
)
from tests.helpers.nodes.fake_replicas import until
from tests.integration.epoch_ending import ending, restarted
from tests.integration.test_members import serving


def tell_only_replica_0(effects: list[Effect], _: Instant) -> list[Effect]:
    """Only replica 0 learns that a checkpoint is stable."""
    told: list[Effect] = []
    for effect in effects:
        message = getattr(effect, "message", None)
        if isinstance(effect, fx.Broadcast) and isinstance(getattr(message, "message", None), Checkpoint):
            told.append(fx.Send(0, effect.message))
        elif not isinstance(message, StableCheckpoint):
            told.append(effect)
    return told


def keeping(directory: Path, *replicas: int) -> bytes:
    """Return the change that leaves the only member with just these replicas."""
    cluster, key = load_cluster(directory), PrivateKey.load(directory / "administrator.key")
    staying = [CardReplica.of(cluster.replicas[number]) for number in replicas]
    return MemberChange(1, card=Card.signed(cluster.members[0], staying, key, made_ns=0)).encode()


async def test_a_replica_saves_the_final_state_before_leaving_an_epoch(tmp_path, monkeypatch):
    """A faulty replica could show the next epoch to all peers simultaneously.

    The peers used to drop the state then, so no copy was left.
    """
    may_save = threading.Event()
    before_each_commit(monkeypatch, may_save.wait)
    make_cluster(tmp_path, checkpoint_interval=16, window=32)
    make_replica = partial(Filtered, tell_only_replica_0)
    nodes = [Node(replica_config(tmp_path, replica), make_replica=make_replica) for replica in range(4)]
    endings = [asyncio.ensure_future(ending(node)) for node in nodes]
    await decide(tmp_path, CommandKind.MEMBERS, keeping(tmp_path, 0, 1, 2))
    await until(lambda: all(node.core.is_over for node in nodes) and nodes[0].core.stable.seq == 16)
    state = nodes[0]._state.checkpoints.snapshot_at(16)
    assert state is not None
    for node in nodes:
        node._follow(pack((make_epoch_proof(nodes[0].core.stable, state),)))
    await asyncio.sleep(0.1)
    assert not any(task.done() for task in endings)
    may_save.set()
    found = await asyncio.gather(*endings)
    for over in found:
        assert over.inheritance.open_state is not None
        assert not over.inheritance.has_not_voted  # an earlier process may have signed in the next epoch
        await over.inheritance.close()

    epochs = found[0].inheritance.epochs  # killed now, replica 0 restarts from the disk
    config = replace(replica_config(tmp_path, 0), cluster=epochs.current)
    again = Node(config, restarted(config, epochs))
    assert again.core.last_executed == 16
    await again.close()


@pytest.mark.parametrize("member_leaves", [False, True])
async def test_a_removed_replica_keeps_its_key_while_the_others_need_its_proof(tmp_path, member_leaves):
    """Only replica 0 learns that the epoch has ended, and it is stopped before it can tell anybody."""
    members = FOUR if member_leaves else (OWNER,)
    make_cluster(tmp_path, members=members, checkpoint_interval=16, window=32, **PATIENT)
    change = MemberChange(1, leaves=FOUR[0]).encode() if member_leaves else keeping(tmp_path, 1, 2, 3)
    config, make_replica = replica_config(tmp_path, 0), partial(Filtered, tell_only_replica_0)
    nodes = [Node(replica_config(tmp_path, replica), make_replica=make_replica) for replica in range(4)]
    endings = [asyncio.ensure_future(ending(node)) for node in nodes]
    await decide(tmp_path, CommandKind.MEMBERS, change, members[-1:])
    left = (await endings[0]).inheritance
    await left.close()
    left.epochs.save(config.data / KNOWN_EPOCHS)
    for task in endings:
        task.cancel()
    await asyncio.gather(*endings, return_exceptions=True)
    for node in nodes[1:]:
        await node.close()

    async with serving(tmp_path, 0):
        await until(lambda: is_listening(config.listen_peer))
    assert config.key.exists()
    cores = []

    def make_core(**parts: Any) -> Replica:
        cores.append(Replica(**parts))
        return cores[-1]

    async with serving(tmp_path, 0, 1, 2, 3, make_replica=make_core):
        await until(lambda: not config.key.exists())
        home = tmp_path / members[-1] if member_leaves else tmp_path
        async with bft.connect(home, identity="test", timeout=60) as client:
            seq = (await client.call(encode_put(b"epoch", b"1"))).seq
        await until(lambda: sum(core.last_executed >= seq for core in cores) == 3)  # none is between two epochs


def is_listening(address: Address) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((address.host, address.port)) == 0


@pytest.mark.parametrize("amnesiac", [False, True])
async def test_the_lost_disk_marker_survives_an_epoch_change_only_during_recovery(tmp_path, monkeypatch, amnesiac):
    """Regression: a replica that had rejoined long ago reported amnesia after a restart in the next epoch."""
    epochs = Epochs((make_cluster(tmp_path),))
    config = replica_config(tmp_path, 0)
    (config.data / LOST).touch()

    async def end(node: Node, _admin_port: object, stop: asyncio.Event) -> Ending:
        await node.close()
        stop.set()
        return Ending(Next.EPOCH, restarted(config, epochs), amnesiac)

    monkeypatch.setitem(serve.__globals__, "_serve_epoch", end)
    await serve(config)
    assert (config.data / LOST).exists() is amnesiac


async def test_an_epoch_change_needs_no_recovery_and_interrupts_no_client(tmp_path):
    """No replica asks for earlier votes or opens the data again, and no client is refused.

    A later start finds all data on disk.
    """
    make_cluster(tmp_path, checkpoint_interval=4, window=8)
    old = [Node(replica_config(tmp_path, replica)) for replica in range(3)]
    endings = [asyncio.ensure_future(ending(node)) for node in old]
    async with connect(tmp_path, identity="test") as client:
        # Replica 3 stops early.  Of four replicas one may lag, and no node would serve it here between the epochs.
        async with running(replica_config(tmp_path, 3)):
            await until(lambda: all(node.core.asked_before(9) for node in old))
        for _ in range(8):
            await client.put(b"before", b"1")
        await decide(tmp_path, CommandKind.MEMBERS, keeping(tmp_path, 0, 1, 2))
        found = await asyncio.gather(*endings)
        await until(lambda: client.cluster.epoch == 1)

        configs = [replace(replica_config(tmp_path, replica), cluster=client.cluster) for replica in range(3)]
        async with AsyncExitStack() as stack:
            nodes = []
            for config, over in zip(configs, found, strict=True):
                assert over.inheritance.open_state is not None
                nodes.append(await stack.enter_async_context(running(config, inherited=over.inheritance)))
            assert not any(node.core.recovery_state for node in nodes)
            result = await client.with_receipt.put(b"after", b"2")
            await until_all_executed(nodes)
            executed = nodes[0].core.last_executed
    proven = result.receipt.verify(load_cluster(tmp_path))  # which knows only the first epoch
    assert (proven.epoch, proven.name) == (1, "test")

    again = Node(configs[0], restarted(configs[0], found[0].inheritance.epochs))
    assert again.core.last_executed == executed
    await again.close()
