"""Members change their keys or leave: clients find the current replicas, and the remaining replicas keep working."""

import asyncio
import shutil
import socket
import threading
import weakref
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs

import bft
from bft.client.admin import discover
from bft.common.config import ClusterConfig
from bft.common.config.cards import CardReplica
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.epochs import Epochs, in_present_epoch, known_epochs, load_epochs, store_beside
from bft.consensus.replica import Replica
from bft.governance.pending_commands import CommandKind
from bft.kv import encode_put
from bft.protocol.messagepack import pack
from bft.replica.node import Node
from bft.replica.run import serve
from bft_crypto.ca import CertificateAuthority
from tests.helpers.nodes.cluster import add_client, decide, give_new_key, identity_of, make_cluster, replica_config
from tests.helpers.nodes.fake_replicas import FakeReplicas, until
from tests.helpers.proofs.epochs import FOUR, ClusterWithKeys
from tests.integration.epoch_ending import restarted


class Rotated:
    """One member after the other has changed its CA and its replica's key.  The addresses are the same."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.world = world = ClusterWithKeys(directory, members=FOUR, threshold=3)
        self.first = self.epochs = Epochs((world.config,))
        self.changes = []
        for member, entry in zip(world.config.members, world.config.replicas, strict=True):
            shutil.rmtree(directory / member.name / "ca")
            authority = CertificateAuthority.create(directory / member.name / "ca", member.name)
            key = give_new_key(directory, entry.id, member.name)
            world.keys[key.public.raw] = key
            offer = CardReplica.new(key, member.name, entry.peer, entry.client, entry.admin)
            card = world.card(structs.replace(member, authorities=(authority.public,)), offer)
            self.changes.append(MemberChange(3, (entry.id + 1) % 4, card=card))
            self.epochs = world.after(self.epochs, self.changes[-1])
        add_client(directory / "north", "alice")
        self.alice = identity_of(directory / "north", "alice")

    def replicas(self, proofs: bytes, cluster: ClusterConfig | None = None) -> FakeReplicas:
        """The replicas of the last epoch, which show `proofs`."""
        replicas = FakeReplicas(self.directory, cluster or self.epochs.current)
        replicas.proofs = [proofs] * 4
        return replicas

    def client(self, directory: Path) -> bft.Client:
        """Alice, with nothing but the first cluster.toml."""
        shutil.copy(self.directory / "cluster.toml", directory)
        return bft.connect(directory, identity=self.directory / "north" / "clients" / "alice", timeout=60)

    def false_proofs(self, *, approvers: int = 4, signers: int = 4) -> bytes:
        """The first step is missing signatures; the other steps are valid."""
        config = self.world.config
        proposal = self.world.proposal(config, self.changes[0], config.members[:approvers])
        return pack((self.world.proof(config, proposal.signed_record(), signers=signers), *self.epochs.proofs[1:]))


@pytest.fixture(scope="module")
def rotated(tmp_path_factory) -> Rotated:
    return Rotated(tmp_path_factory.mktemp("rotated"))


async def test_the_original_cluster_file_still_works_after_all_keys_are_rotated(rotated, tmp_path):
    async with rotated.replicas(rotated.epochs.since(0)), rotated.client(tmp_path) as client:
        assert (await client.call(b"a")).value == b"a"
        assert client.cluster == rotated.epochs.current
    assert load_epochs(tmp_path) == rotated.epochs


async def test_closing_a_client_waits_until_its_epoch_proofs_are_saved(rotated, tmp_path, monkeypatch):
    may_save, save = threading.Event(), Epochs.save

    def save_late(epochs: Epochs, store: Path) -> None:
        may_save.wait()
        save(epochs, store)

    monkeypatch.setattr(Epochs, "save", save_late)
    try:
        async with rotated.replicas(rotated.epochs.since(0)), rotated.client(tmp_path) as client:
            await client.call(b"a")
            asyncio.get_running_loop().call_later(0.3, may_save.set)
        assert load_epochs(tmp_path) == rotated.epochs
    finally:
        may_save.set()


@pytest.mark.parametrize(
    ("lacking", "reason"),
    [({"approvers": 2}, "2 members approved"), ({"signers": 2}, "expected between 3"), (None, "any known CA")],
    ids=["no threshold", "no quorum", "no proof"],
)
async def test_a_client_sends_no_requests_to_impostor_replicas(rotated, tmp_path, lacking, reason):
    if lacking is None:
        strangers = rotated.replicas(b"", replace(rotated.epochs.current, epoch=0))
    else:
        strangers = rotated.replicas(rotated.false_proofs(**lacking))
    async with strangers:
        client = rotated.client(tmp_path)
        opening = asyncio.create_task(client.__aenter__())
        await asyncio.sleep(0)
        await until(lambda: all(reason in replica.last_error for replica in client.status().replicas))
        assert (client.cluster.epoch, strangers.received, opening.done()) == (0, [0] * 4, False)
        opening.cancel()
        await asyncio.wait([opening])
    assert not store_beside(tmp_path).exists()


async def test_discovery_accepts_valid_proofs_from_a_single_replica(rotated):
    async with rotated.replicas(rotated.false_proofs(approvers=2)) as replicas:
        assert await discover(rotated.first, rotated.alice) == rotated.first
        replicas.proofs[2] = rotated.epochs.since(0)
        assert await discover(rotated.first, rotated.alice) == rotated.epochs


async def test_unanswered_discovery_keeps_the_known_epochs_and_leaks_no_task(rotated):
    assert await discover(rotated.first, rotated.alice) == rotated.first
    assert asyncio.all_tasks() == {asyncio.current_task()}


async def test_discovery_returns_as_soon_as_a_quorum_confirms_the_known_epoch(rotated, monkeypatch):
    monkeypatch.setattr("bft.client._direct.discovery._WAIT_S", 3600)
    monkeypatch.setattr("bft.common.net.connection.TICK_S", 3600)
    address = rotated.epochs.current.replicas[0].client
    async with rotated.replicas(b"") as replicas, asyncio.timeout(60):
        replicas.close_port(0)
        with socket.create_server((address.host, address.port)):
            assert await discover(rotated.epochs, rotated.alice) == rotated.epochs


@asynccontextmanager
async def serving(directory: Path, *replicas: int, **options: Any) -> AsyncIterator[None]:
    """Replicas that go from epoch to epoch, as their processes would."""
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(serve(replica_config(directory, replica), **options)) for replica in replicas]
        yield
        for task in tasks:
            task.cancel()


async def test_a_renumbered_replica_keeps_working_and_retains_its_data_after_a_restart(tmp_path):
    """North leaves, so replica 3 becomes replica 1.  Once replica 2 stops, every quorum needs the new replica 1."""
    first = make_cluster(tmp_path, members=FOUR, threshold=2, checkpoint_interval=4, window=8)
    west = tmp_path / "west"
    cores = []

    def make_replica(**parts: Any) -> Replica:
        cores.append(Replica(**parts))
        return cores[-1]

    async with serving(tmp_path, 0), serving(tmp_path, 3, make_replica=make_replica):
        async with serving(tmp_path, 1, 2), bft.connect(west, identity="test", timeout=60) as client:
            await client.put(b"before", b"1")
            await decide(tmp_path, CommandKind.MEMBERS, MemberChange(2, leaves="north").encode(), ("east", "south"))
            await until(lambda: client.cluster.epoch == 1)
            await client.put(b"between", b"2")
        assert client.cluster.replica_keys == tuple(first.replica_keys[number] for number in (0, 3, 2))
        async with bft.connect(west, identity="test", timeout=60) as client:
            last = (await client.call(encode_put(b"after", b"3"))).seq
            await until(lambda: cores[-1].last_executed >= last)  # it votes even while it is catching up

    config = replica_config(tmp_path, 3)
    alone = Node(in_present_epoch(config), restarted(in_present_epoch(config), known_epochs(config)))
    assert alone.core.id == 1
    assert alone.core.last_executed >= last
    await alone.close()
    async with serving(tmp_path, 0, 3), bft.connect(west, identity="test", timeout=60) as client:
        await client.put(b"later", b"4")
        assert [key async for key, _ in client.scan()] == [b"after", b"before", b"between", b"later"]


@pytest.mark.slow
@pytest.mark.parametrize("disk", ["empty", "old copy"])
async def test_a_renumbered_replica_abstains_until_its_lost_votes_are_obsolete(tmp_path, disk):
    """Replica 3 becomes replica 1, and votes.  Then it starts with files that know only the number 3."""
    make_cluster(tmp_path, members=FOUR, threshold=2, checkpoint_interval=4, window=8)
    data, copy, cores = replica_config(tmp_path, 3).data, tmp_path / "copy", []

    def make_replica(**parts: Any) -> Replica:
        cores.append(Replica(**parts))
        return cores[-1]

    async with serving(tmp_path, 0, 1, 2), bft.connect(tmp_path / "west", identity="test", timeout=60) as client:
        async with serving(tmp_path, 3, make_replica=make_replica):
            await client.put(b"before", b"1")
            await until(lambda: cores[-1].last_executed >= 2)
        shutil.copytree(data, copy)
        async with serving(tmp_path, 3, make_replica=make_replica):
            await decide(tmp_path, CommandKind.MEMBERS, MemberChange(2, leaves="north").encode(), ("east", "south"))
            await until(lambda: client.cluster.epoch == 1 and cores[-1].id == 1 and not cores[-1].recovery_state)
            last = max([(await client.call(encode_put(b"between", b"2"))).seq for _ in range(8)])
            await until(lambda: cores[-1].last_executed >= last)
        shutil.rmtree(data)
        if disk == "old copy":
            copy.rename(data)
        cores.clear()
        async with serving(tmp_path, 3, make_replica=make_replica):
            await until(lambda: bool(cores) and cores[-1].id == 1 and cores[-1].is_amnesiac)
            await until(lambda: not cores[-1].recovery_state)
            assert cores[-1].stable.seq > last
            assert cores[-1].view > 0


async def test_a_replica_frees_the_core_of_an_earlier_epoch(tmp_path):
    """Otherwise each change of the members would add the requests, batches and results of one core to the memory."""
    make_cluster(tmp_path, members=FOUR, threshold=2, checkpoint_interval=4, window=8)
    cores: list[weakref.ref[Replica]] = []

    def make_replica(**parts: Any) -> Replica:
        cores.append(weakref.ref(core := Replica(**parts)))
        return core

    async with serving(tmp_path, 0, 1, 2), serving(tmp_path, 3, make_replica=make_replica):
        await until(lambda: cores)
        held_by_a_late_callback = cores[0]()
        await decide(tmp_path, CommandKind.MEMBERS, MemberChange(2, leaves="north").encode(), ("east", "south"))
        await until(lambda: len(cores) == 2)
        await asyncio.sleep(0.1)
        del held_by_a_late_callback
        await until(lambda: cores[0]() is None)
