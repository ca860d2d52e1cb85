"""A cluster of the oldest code that can be upgraded without a stop becomes one of this code, while callers write."""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median, quantiles

import pytest

from bft.client import connect
from bft.errors import ExitCode
from bft.ops import launcher
from bft.ops.ports import free_base_port
from tests.e2e.harness import ROOT, Cluster, load, read_back, stop, wait_until
from tests.e2e.test_planned_stops import CALLERS, longest, works

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(600)]  # many replicas start, while 64 callers want the processor

OLDEST = "1b0bee9"  # defines version 1 of execution


@pytest.fixture(scope="module")
def old_code(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Settings with which a process runs the oldest code."""
    command = ("git", "archive", OLDEST, "bft", "crypto", "deploy")
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this checkout has no history back to {OLDEST}")
    directory = tmp_path_factory.mktemp("old")
    subprocess.run(("tar", "-x"), input=archive.stdout, cwd=directory, check=True)
    return {"PYTHONPATH": str(directory), "PYTHONSAFEPATH": "1"}  # not the code in the working directory


@pytest.fixture
def old(old_code: dict[str, str], tmp_path: Path) -> Iterator[Cluster]:
    """A running cluster that the oldest code made."""
    cluster = Cluster(tmp_path / "c")
    make = f"import sys; from bft.cli.main import main; sys.argv[1:] = ['cluster', 'init', {str(cluster.directory)!r},"
    make += f" '--base-port', '{free_base_port(4)}']; main()"
    subprocess.run((sys.executable, "-c", make), env=os.environ | old_code, cwd=tmp_path, check=True)
    for replica in range(4):
        launcher.start(cluster.replica(replica), settings=old_code)
    wait_until(lambda: works(cluster))
    yield cluster
    stop(cluster)


def start(cluster: Cluster, replica: int, code: dict[str, str]) -> None:
    launcher.start(cluster.replica(replica), settings=code)
    wait_until(lambda: works(cluster))


async def test_an_upgrade_costs_no_call_and_until_the_switch_there_is_a_way_back(
    old: Cluster, old_code: dict[str, str]
) -> None:
    stalls = []
    new_code: dict[str, str] = {}
    async with connect(old.directory, timeout=60.0) as client:
        async with load(client, callers=CALLERS) as work:
            assert "nothing to do" in await asyncio.to_thread(old.bft, "cluster", "upgrade", old.directory)
            await work.grows(by=3000)
            p99 = quantiles([wait for _, wait in work.waits], n=100)[-1]
            # The old primary hands over to new code, and that to old code; replica 1 goes back to the old code.
            for replica, code in ((1, new_code), (0, old_code), (1, old_code)):
                since = time.monotonic()
                await asyncio.to_thread(launcher.stop, [old.replica(replica)])
                await work.grows(by=500)
                stalls.append(longest(work, since) / p99)
                await asyncio.to_thread(start, old, replica, code)
            assert (await asyncio.to_thread(old.status))["view"] >= 2
            await asyncio.to_thread(old.bft, "cluster", "restart", old.directory)
            assert f"upgrade {old.directory}` lets them" in await asyncio.to_thread(old.bft, "doctor", old.directory)
            since = time.monotonic()
            await asyncio.to_thread(old.bft, "cluster", "upgrade", old.directory)
            await work.grows(by=500)
            stalls.append(longest(work, since) / p99)
        held = await read_back(client)
    assert {key: held.get(key) for key in work.done} == work.done
    assert "nothing to do" in old.bft("cluster", "upgrade", old.directory)
    assert median(stalls) <= 3, f"longest waits as multiples of the 99th percentile: {stalls}"


def test_code_that_does_not_know_the_version_stops_and_newer_code_goes_on(
    old: Cluster, old_code: dict[str, str]
) -> None:
    old.bft("cluster", "restart", old.directory, "--replica", "1")
    told = old.bft("cluster", "upgrade", old.directory)
    assert "nothing to do" in told  # one replica's word is not enough
    for replica in ("2", "3"):
        old.bft("cluster", "restart", old.directory, "--replica", replica)
    told = old.bft("cluster", "upgrade", old.directory, code=ExitCode.UNAVAILABLE)
    assert "unknown to replica 0" in told
    old.bft("cluster", "upgrade", old.directory, "--without", "0")
    old.bft("kv", "put", "greeting", "hello", "--cluster", old.directory)
    assert "replica 0" in old.bft("doctor", old.directory)
    old.bft("cluster", "restart", old.directory, "--replica", "0")
    wait_until(lambda: works(old))
