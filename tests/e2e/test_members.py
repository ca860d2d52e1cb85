"""Replicas come and go while clients write all the time."""

import asyncio
import random
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from bft.client import connect
from bft.common.proofs.epochs import Epochs, load_epochs
from bft.errors import ExitCode
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from tests.helpers.processes.cluster import ProcessCluster, kill, load, read_back, stop, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(600)]

CONCURRENCY = 64


def reconfigure(cluster: ProcessCluster, *arguments: str) -> str:
    return cluster.bft("cluster", "reconfigure", cluster.directory, *arguments)


def addresses(cluster: ProcessCluster) -> list[str]:
    return [str(entry.peer) for entry in load_epochs(cluster.directory).current.replicas]


@pytest.mark.parametrize("most", [5, pytest.param(7, marks=pytest.mark.slow)])
async def test_growing_and_shrinking_the_cluster_fails_no_call(
    running: ProcessCluster, tmp_path: Path, most: int
) -> None:
    """A client with only the first cluster.toml finds the current replicas, and old and new receipts verify."""
    async with connect(running.directory, timeout=60.0) as client:
        first = await client.with_receipt.put(b"first", b"1")
        async with load(client, concurrency=CONCURRENCY, pause_s=0.25) as work:
            await work.grows(by=100)
            for count in (str(most), "4"):
                await asyncio.to_thread(reconfigure, running, "--replicas", count)
                await work.grows(by=100)
                assert len(client.cluster.replicas) == int(count)
        held = await read_back(client)
        last = await client.with_receipt.put(b"last", b"1")
    assert {key: held.get(key) for key in work.done} == work.done
    await asyncio.to_thread(wait_until, lambda: running.status()["tolerates"] == 1)

    assert len(list(running.directory.rglob("replica.key"))) == 4

    origin, present = Epochs(load_epochs(running.directory).configs[:1]), running.directory
    assert first.receipt.verify(origin).epoch == first.receipt.verify(present).epoch == 0
    assert last.receipt.verify(origin).epoch == last.receipt.verify(present).epoch == 2 * (most - 4)

    (running.directory / "cluster.epochs").rename(tmp_path / "away")
    async with connect(running.directory, timeout=60.0) as client:
        assert await client.get(b"last")
        assert client.cluster.epoch == 2 * (most - 4)
    await asyncio.to_thread(wait_until, (running.directory / "cluster.epochs").exists)


@pytest.mark.slow
def test_a_replica_that_runs_elsewhere_deletes_its_key_when_it_is_replaced(
    running: ProcessCluster, tmp_path: Path
) -> None:
    launcher.stop([running.replica(2)])
    elsewhere = running.replica(2).rename(tmp_path / "elsewhere")
    launcher.start(elsewhere)
    try:
        port = str(free_base_port(1))
        assert "delete its replica.key" in reconfigure(running, "--replace", "2", "--base-port", port)
        wait_until(lambda: not (elsewhere / "replica.key").exists())
    finally:
        launcher.stop([elsewhere])
    again = subprocess.run([sys.executable, "-m", "bft.replica", elsewhere], timeout=120, check=False)
    assert again.returncode == ExitCode.REMOVED
    running.bft("journal", "sync", tmp_path / "archive", "--from", elsewhere)


@pytest.mark.slow
async def test_a_lost_machine_is_replaced_at_another_address_and_no_call_fails(running: ProcessCluster) -> None:
    before = addresses(running)
    async with connect(running.directory, timeout=60.0) as client:
        async with load(client, concurrency=CONCURRENCY) as work:
            await work.grows(by=500)
            kill(running, 2)
            shutil.rmtree(running.replica(2))
            await asyncio.to_thread(reconfigure, running, "--replace", "2")
            await work.grows(by=500)
        held = await read_back(client)
    assert {key: held.get(key) for key in work.done} == work.done
    after = addresses(running)
    assert [place for place in range(4) if before[place] != after[place]] == [2]
    await asyncio.to_thread(wait_until, lambda: running.status()["tolerates"] == 1)


@pytest.mark.slow
async def test_killing_replicas_during_epoch_changes_loses_no_write(running: ProcessCluster) -> None:
    """Whenever the kill happens, the restart finds the right epoch, and no acknowledged write is lost."""
    chance = random.Random(1)
    async with connect(running.directory, timeout=120.0) as client:
        async with load(client, concurrency=8) as work:
            for change in range(4):
                await work.grows(by=100)
                changing = asyncio.create_task(asyncio.to_thread(reconfigure, running, "--replace", str(change)))
                await asyncio.sleep(chance.uniform(3, 8))
                victim = (change + 1) % 4
                if launcher.find(running.replica(victim)) is not None:
                    kill(running, victim)
                    await asyncio.to_thread(launcher.start, running.replica(victim))
                await changing
        held = await read_back(client)
    assert {key: held.get(key) for key in work.done} == work.done
    await asyncio.to_thread(wait_until, lambda: running.status()["tolerates"] == 1)


@pytest.mark.slow
def test_a_cluster_of_seven_recovers_from_losing_two_replicas(tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path / "c", n=7)
    cluster.bft("cluster", "init", cluster.directory, "--replicas", "7", "--base-port", str(free_base_port(9)))
    try:
        cluster.up("--timeout", "120")
        for lost in (2, 5):
            kill(cluster, lost)
            shutil.rmtree(cluster.replica(lost))
        cluster.bft("kv", "put", "still", "working", "--cluster", cluster.directory)
        for lost in (2, 5):
            reconfigure(cluster, "--replace", str(lost))
        wait_until(lambda: cluster.status()["tolerates"] == 2)
        assert cluster.bft("kv", "get", "still", "--cluster", cluster.directory) == "working"
    finally:
        stop(cluster)
