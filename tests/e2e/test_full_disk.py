"""A cluster with disks that are too small refuses the writes that do not fit, and nothing else."""

import contextlib
import os
import subprocess
from collections.abc import Iterator

import pytest

from bft.client import Client, connect
from bft.errors import BftError
from tests.e2e.harness import Cluster, kill

pytestmark = pytest.mark.e2e


@pytest.fixture
def small(cluster: Cluster) -> Iterator[Cluster]:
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
    """How many values were written."""
    for number in range(60):
        try:
            await client.put(b"%d" % number, value, timeout=15.0)
        except BftError as error:
            assert "no disk space" in str(error)  # noqa: PT017 (it is the end of the loop)
            return number
    pytest.fail("a disk of 60 MB took 54 MB of values")


async def test_full_disks_refuse_large_values_while_reads_and_deletes_go_on_also_after_a_restart(
    small: Cluster,
) -> None:
    small.up()
    value = os.urandom(900_000)
    async with connect(small.directory, timeout=60.0) as client:
        written = await put_until_refused(client, value)
        assert "refuses large requests" in small.bft("doctor", small.directory)
        for replica in range(4):
            kill(small, replica)
        small.up()
        for number in range(written):
            entry = await client.get(b"%d" % number)
            assert entry is not None
            assert entry.value == value
            await client.delete(b"%d" % number)
        await client.put(b"small", b"value")
