"""Real processes: a replica that was stopped, or cut off, for thousands of operations catches up automatically."""

import asyncio
import json
import os
import random
import signal
import urllib.request
from pathlib import Path
from typing import Any

import pytest

import bft
from bft.client import ClientSettings
from bft.common.config import load_cluster
from bft.ops.machines import launcher
from bft.storage.block_file import COMMIT_BYTES
from tests.helpers.execution.snapshots import flip_last_byte_of
from tests.helpers.processes.cluster import ProcessCluster, kill, load, set_protocol, wait_until

pytestmark = pytest.mark.e2e
MISSED = 1_500  # operations; many times the window below
KEYS = 6_000
LONG = random.Random(0).randbytes(600)  # so each key is a block of its own in a state transfer
LARGE = bytes(100_000)
WRITERS, WRITES = 3, 800  # these write large values
AWAY = int(os.environ.get("AWAY_OPERATIONS", "400000"))  # operations that are missed in the slow test
BUNDLES = ClientSettings(bundles_max=64, bundle_operations_max=64)


def status(cluster: ProcessCluster, replica: int) -> dict[str, Any]:
    config = load_cluster(cluster.directory)
    with urllib.request.urlopen(f"http://{config.replicas[replica].admin}/status?root", timeout=60) as response:
        found: dict[str, Any] = json.loads(response.read())
    return found


def caught_up(cluster: ProcessCluster, replica: int) -> bool:
    standing = [(found["last_executed"], found["state_root"]) for found in (status(cluster, i) for i in (replica, 1))]
    return standing[0] == standing[1]


def configure(cluster: ProcessCluster, **protocol: int) -> None:
    set_protocol(cluster, checkpoint_interval=16, window=32, archive_batches_max=32, **protocol)


def log_of(cluster: ProcessCluster, replica: int) -> list[dict[str, Any]]:
    lines = (cluster.replica(replica) / launcher.LOG_FILE).read_text().split("\n")[:-1]  # whole lines only
    return [json.loads(line) for line in lines if line.startswith("{")]


def memory_peak(pid: int) -> int:
    """The peak resident memory in bytes, without file-backed pages (the saved state), which can be reclaimed."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    peak, files = (int(line.split()[1]) << 10 for line in lines if line.startswith(("VmHWM:", "RssFile:")))
    return peak - files


@pytest.mark.slow
@pytest.mark.parametrize("how", ["stopped", pytest.param("killed", marks=pytest.mark.slow)])
async def test_a_replica_thousands_of_operations_behind_catches_up_without_new_traffic(
    cluster: ProcessCluster, how: str
) -> None:
    configure(cluster)
    cluster.up()
    pid = cluster.pid(3)
    async with bft.connect(cluster.directory) as client, load(client) as seen:
        await seen.grows(by=50)
        if how == "stopped":
            os.kill(pid, signal.SIGSTOP)
        else:
            kill(cluster, 3)
        await seen.grows(by=MISSED)
    if how == "stopped":
        os.kill(pid, signal.SIGCONT)
    else:
        cluster.up("--replica", "3")
    await asyncio.to_thread(wait_until, lambda: caught_up(cluster, 3))
    if how == "stopped":
        assert cluster.pid(3) == pid


@pytest.mark.slow
async def test_operations_missed_by_a_stopped_replica_do_not_accumulate_in_memory(cluster: ProcessCluster) -> None:
    """Both sides are checked until it has caught up.  We measured 110 MB while 240 MB crossed the connections.

    That memory holds one peer's queue (32 MB), the batches kept for lagging replicas, the window and the service's
    history.
    """
    configure(cluster)
    cluster.up()
    pids = [cluster.pid(replica) for replica in range(4)]

    async def put(client: bft.Client, count: int) -> None:
        for number in range(count):
            await client.put(b"key %d" % (number % 5), LARGE)

    async with bft.connect(cluster.directory) as client:
        await put(client, 50)
        before = [memory_peak(pid) for pid in pids]
        os.kill(pids[3], signal.SIGSTOP)
        async with asyncio.TaskGroup() as workers:
            for _ in range(WRITERS):
                workers.create_task(put(client, WRITES))
    os.kill(pids[3], signal.SIGCONT)
    await asyncio.to_thread(wait_until, lambda: caught_up(cluster, 3))
    assert [cluster.pid(replica) for replica in range(4)] == pids
    grown = [memory_peak(pid) - held for pid, held in zip(pids, before, strict=True)]
    assert max(grown) < WRITERS * WRITES * len(LARGE) * 2 // 3, grown


@pytest.mark.slow
@pytest.mark.timeout(900)
async def test_memory_stays_bounded_when_a_replica_returns_after_a_long_outage(cluster: ProcessCluster) -> None:
    """AWAY_OPERATIONS operations. The first half fills the bounded buffers, and the second half adds little."""
    configure(cluster)
    cluster.up()
    pids = [cluster.pid(replica) for replica in range(4)]
    numbers = iter(range(AWAY))

    async def put(client: bft.Client, until: int) -> None:
        for number in numbers:
            await client.put(b"key %d" % (number % 10_000), bytes(100))
            if number >= until:
                return

    async with bft.connect(cluster.directory, settings=BUNDLES) as client:
        os.kill(pids[3], signal.SIGSTOP)
        peaks = []
        for until in (AWAY // 2, AWAY):
            async with asyncio.TaskGroup() as workers:
                for _ in range(4_096):
                    workers.create_task(put(client, until))
            peaks.append([memory_peak(pid) for pid in pids[:3]])
    os.kill(pids[3], signal.SIGCONT)
    await asyncio.to_thread(wait_until, lambda: caught_up(cluster, 3))
    assert [cluster.pid(replica) for replica in range(4)] == pids
    grown = [after - before for before, after in zip(*peaks, strict=True)]
    assert max(grown) < AWAY // 2 * 200, peaks  # an operation that is kept takes 300 bytes
    # The state (140 MB) can arrive faster than it is written, so a second commit may fill up behind the first.
    assert memory_peak(pids[3]) < max(peaks[1]) + COMMIT_BYTES, peaks


@pytest.mark.slow
async def test_a_state_transfer_resumes_after_the_replica_is_killed(cluster: ProcessCluster) -> None:
    configure(cluster, transfer_nodes_max=1)
    cluster.up()
    async with bft.connect(cluster.directory, settings=BUNDLES) as client:
        kill(cluster, 3)
        for first in range(0, KEYS, 100):
            await asyncio.gather(*(client.put(b"%d" % key, LONG) for key in range(first, first + 100)))
    cluster.up("--replica", "3")
    await asyncio.to_thread(wait_until, lambda: fetched(cluster, 3) > KEYS // 2)
    for peer in range(3):  # until the replica has saved what it has received
        os.kill(cluster.pid(peer), signal.SIGSTOP)
    file = cluster.replica(3) / "data" / "state" / "blocks"
    await asyncio.to_thread(wait_until, lambda: file.stat().st_size > KEYS // 3 * len(LONG))
    kill(cluster, 3)
    for peer in range(3):
        os.kill(cluster.pid(peer), signal.SIGCONT)
    cluster.up("--replica", "3")
    await asyncio.to_thread(wait_until, lambda: caught_up(cluster, 3))
    received = [line for line in log_of(cluster, 3) if line["event"] == "state received"][-1]
    assert 0 < received["nodes_received"] < KEYS
    assert received["bytes_per_s"] > 0


@pytest.mark.slow
async def test_repeated_state_transfers_leave_no_old_states_behind(cluster: ProcessCluster) -> None:
    """The replica never lives long enough for a scrub."""
    set_protocol(cluster, checkpoint_interval=2, window=4, archive_batches_max=2)
    for file in cluster.directory.rglob("cluster.toml"):
        file.write_text(f"{file.read_text()}\n[service_options]\nhistory_bytes = {2 << 20}\n")
    cluster.up()
    async with bft.connect(cluster.directory) as client:
        for _ in range(8):
            kill(cluster, 3)
            for number in range(16):
                await client.put(b"%d" % (number % 8), os.urandom(500_000))
            cluster.up("--replica", "3")
            await asyncio.to_thread(wait_until, lambda: caught_up(cluster, 3))
    sizes = [(cluster.replica(replica) / "data" / "state" / "blocks").stat().st_size for replica in (0, 3)]
    assert sizes[1] < sizes[0] + (16 << 20), sizes


@pytest.mark.parametrize("how", ["a read meets it", pytest.param("the process crashes", marks=pytest.mark.slow)])
async def test_a_replica_whose_state_is_damaged_on_disk_heals_without_an_operator(
    cluster: ProcessCluster, how: str
) -> None:
    configure(cluster)
    cluster.up()
    async with bft.connect(cluster.directory) as client:
        await client.put(b"key", b"to be damaged" + LONG)
        async with load(client):  # past the batches that the WAL would replay
            await asyncio.to_thread(wait_until, lambda: status(cluster, 3)["snapshot_seq"] >= 32)
        os.kill(cluster.pid(3), signal.SIGKILL if how == "a read meets it" else signal.SIGSEGV)
        await asyncio.to_thread(wait_until, lambda: launcher.find(cluster.replica(3)) is None)
        flip_last_byte_of(cluster.replica(3) / "data", b"to be damaged")
        cluster.up("--replica", "3")
        pid = cluster.pid(3)
        while "state repaired" not in [line["event"] for line in log_of(cluster, 3)]:
            await client.get(b"key")  # more than once, because a replica that catches up may skip a read
            await asyncio.sleep(0.5)
        await asyncio.to_thread(wait_until, lambda: caught_up(cluster, 3))
    assert cluster.pid(3) == pid


def fetched(cluster: ProcessCluster, replica: int) -> int:
    """Return the number of nodes fetched by the current state transfer."""
    found = status(cluster, replica)
    transfer = found["transfer"] or {"nodes_received": 0}
    assert transfer["nodes_received"] or not caught_up(cluster, replica), "it was too quick for this test"
    return int(transfer["nodes_received"])
