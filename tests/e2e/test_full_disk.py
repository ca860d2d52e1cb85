"""A cluster with disks that are too small refuses the writes that do not fit, and deletes give the space back."""

import asyncio
import contextlib
import os
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from bft.client import Client, connect
from bft.errors import ApplicationError, ExitCode
from bft.kv import DeleteResult
from tests.helpers.processes.cluster import (
    ProcessCluster,
    causes_of_view_changes,
    kill,
    load,
    make_patient,
    read_back,
    set_protocol,
    wait_until,
)
from tests.helpers.processes.full_disks import fill

pytestmark = pytest.mark.e2e


@pytest.fixture
def small(cluster: ProcessCluster) -> Iterator[ProcessCluster]:
    """Each replica has a disk of 60 MB, which was mounted after `bft cluster init`."""
    with contextlib.ExitStack() as mounted:
        for replica in range(4):
            data = str(cluster.replica(replica) / "data")
            command = ["mount", "-t", "tmpfs", "-o", "size=60m", "none", data]
            done = subprocess.run(command, capture_output=True, check=False)
            if done.returncode:
                pytest.skip(f"mount is not allowed here: {done.stderr.decode().strip()}")
            mounted.callback(subprocess.check_call, ["umount", "--lazy", data])
        yield cluster


async def put_until_refused(client: Client, value: bytes) -> int:
    """Return the number of values written."""
    for number in range(60):
        try:
            await client.put(b"%d" % number, value)
        except ApplicationError as error:
            assert error.code == "disk_full"  # noqa: PT017 (it is the end of the loop)
            return number
    pytest.fail("a disk of 60 MB took 54 MB of values")


async def bft(cluster: ProcessCluster, *arguments: str | Path) -> str:
    """Run the command in a thread, because it has its own event loop."""
    return await asyncio.to_thread(cluster.bft, *arguments)


@pytest.mark.slow
async def test_the_doctors_low_disk_advice_works_on_an_idle_restarted_cluster(
    small: ProcessCluster,
) -> None:
    make_patient(small)
    small.up()
    value = os.urandom(900_000)
    async with connect(small.directory, timeout=60.0) as client:
        written = await put_until_refused(client, value)
        for replica in range(4):
            kill(small, replica)
            fill(small.replica(replica) / "data", but=2 << 20)
        small.up()
        assert "but refuses writes that add data" in small.bft("cluster", "status", small.directory)
        assert '"room": "low"' in (small.replica(0) / "replica.log").read_text()
        deletes = [client.delete(b"%d" % number) for number in range(1, written)]
        refused, *deleted = await asyncio.gather(client.put(b"more", value[:20_000]), *deletes, return_exceptions=True)
        assert [type(each) for each in (refused, *deleted)] == [ApplicationError, *[DeleteResult] * len(deletes)]
        await bft(small, "kv", "compact", str(await client.put(b"small", b"value")), "--cluster", small.directory)
        doctor = partial(small.bft, "doctor", small.directory, code=ExitCode.GAP)  # there is no room for a journal
        await asyncio.to_thread(wait_until, lambda: "refuses" not in doctor())
        await client.put(b"more", value)
        entry = await client.get(b"0")
        assert entry is not None
        assert entry.value == value


@pytest.mark.slow
async def test_a_defragmentation_shrinks_every_file_while_a_client_writes(cluster: ProcessCluster) -> None:
    for path in cluster.directory.glob("**/cluster.toml"):
        path.write_text(f"{path.read_text()}\n[service_options]\nhistory_bytes = 100000\n")
    set_protocol(cluster, request_timeout_ms=20_000, checkpoint_interval=16, window=32)
    cluster.up()
    async with connect(cluster.directory, timeout=60.0) as client:
        for number in range(40):
            await client.put(b"old%d" % number, bytes(500_000))
        # A replica that lagged until after the delete could skip these values, and would have nothing to free.
        files = [cluster.replica(replica) / "data" / "state" / "blocks" for replica in range(4)]
        await asyncio.to_thread(wait_until, lambda: all(file.stat().st_size > 3 << 20 for file in files))
        await client.delete_range(b"old", b"ole")
        async with load(client, concurrency=1) as writing:
            await writing.grows(by=50)
            assert (await bft(cluster, "cluster", "defragment", cluster.directory)).count(" freed ") == 4
            await writing.grows(by=10)
        assert all(path.stat().st_size < 3 << 20 for path in cluster.directory.glob("*/data/state/*"))
        assert await read_back(client) == writing.done
    assert causes_of_view_changes(cluster) == []
