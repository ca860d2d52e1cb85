"""Replicas that are stopped on purpose, while clients write all the time."""

import asyncio
from contextlib import AsyncExitStack
from itertools import cycle

import pytest

from bft.client import connect
from bft.common.net.tcp import allow_open_files
from bft.consensus.effects import ViewChangeCause
from bft.errors import ExitCode
from bft.ops.machines import launcher
from tests.helpers.processes.cluster import (
    ProcessCluster,
    causes_of_view_changes,
    issue_granted,
    load,
    make_patient,
    primary_of,
    read_back,
    set_protocol,
    wait_until,
)

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(400)]  # many replicas start, while 64 workers use CPU time

CONCURRENCY = 64
STOPS = 3


def works(cluster: ProcessCluster) -> bool:
    status = cluster.status()
    return bool(status["progress"]) and status["tolerates"] == 1


@pytest.mark.slow
async def test_planned_stops_of_the_primary_cause_no_failed_calls_or_timeouts(cluster: ProcessCluster) -> None:
    """Each primary in turn is stopped and started again."""
    make_patient(cluster)
    cluster.up()
    async with connect(cluster.directory, timeout=60.0) as client:
        async with load(client, concurrency=CONCURRENCY) as work:
            await work.grows(by=5000)
            for _ in range(STOPS):
                primary = await asyncio.to_thread(primary_of, cluster)
                killed = await asyncio.to_thread(launcher.stop, [cluster.replica(primary)], grace_s=60)
                assert list(killed.values()) == [False]
                await work.grows(by=500)
                await asyncio.to_thread(cluster.up)
                await asyncio.to_thread(wait_until, lambda: works(cluster))
        held = await read_back(client)
    assert {key: held.get(key) for key in work.done} == work.done
    causes = causes_of_view_changes(cluster)
    assert causes.count(ViewChangeCause.LEADERSHIP_TRANSFER) == STOPS
    assert ViewChangeCause.REQUEST_TIMEOUT not in causes


def pids(cluster: ProcessCluster) -> list[int]:
    return [cluster.pid(replica) for replica in range(4)]


@pytest.mark.slow
async def test_a_rolling_restart_ends_with_the_primary_and_fails_no_call(cluster: ProcessCluster) -> None:
    set_protocol(cluster, request_timeout_ms=60_000)  # no term is shorter, so replica 0 leads until its restart
    cluster.up()
    await asyncio.to_thread(wait_until, lambda: works(cluster))  # a replica that is still connecting would go first
    before = pids(cluster)
    async with connect(cluster.directory, timeout=60.0) as client:
        async with load(client, concurrency=CONCURRENCY) as work:
            await work.grows(by=500)
            told = await asyncio.to_thread(cluster.bft, "cluster", "restart", cluster.directory)
            await work.grows(by=500)
        held = await read_back(client)
    assert {key: held.get(key) for key in work.done} == work.done
    assert [line.split()[1] for line in told.splitlines()] == ["1", "1", "2", "2", "3", "3", "0", "0"]
    assert not set(before) & set(pids(cluster))


@pytest.mark.slow
def test_a_rolling_restart_asks_for_a_checkpoint_first(running: ProcessCluster) -> None:
    for key in "ab":
        running.bft("kv", "put", key, "value", "--cluster", running.directory)
    wait_until(lambda: works(running))
    running.bft("cluster", "restart", running.directory, "--replica", "2")
    assert "snapshot=128" in (running.replica(2) / launcher.LOG_FILE).read_text().replace('": ', "=")


@pytest.mark.slow
async def test_a_rolling_restart_with_500_connected_clients_fails_no_call(cluster: ProcessCluster) -> None:
    """The clients call in turn with their default timeout, and each calls once more after the restart."""
    allow_open_files(4096)
    make_patient(cluster)
    names = [f"app{number}" for number in range(10)]  # one certificate has at most 64 sessions
    issue_granted(cluster, *names)
    cluster.up()
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(connect(cluster.directory, identity=name)) for name in names * 50]
        async with asyncio.TaskGroup() as tasks:
            restart = tasks.create_task(asyncio.to_thread(cluster.bft, "cluster", "restart", cluster.directory))
            callers = cycle(clients)
            while not restart.done():
                tasks.create_task(next(callers).put(b"key", b"during"))
                await asyncio.wait([restart], timeout=0.2)
        await asyncio.gather(*[client.put(b"key", b"after") for client in clients])


@pytest.mark.slow
def test_a_rolling_restart_aborts_and_reports_a_replica_that_cannot_start(running: ProcessCluster) -> None:
    wait_until(lambda: works(running))  # a replica that is still connecting would go first
    before = pids(running)
    key = running.replica(2) / "replica.key"
    key.rename(key.with_suffix(".gone"))
    told = running.bft("cluster", "restart", running.directory, code=ExitCode.ENVIRONMENT)
    assert "replica 1 votes again" in told
    assert "replica 2 stopped: " in told
    assert "replica.key" in told
    assert [running.pid(replica) for replica in (0, 3)] == [before[0], before[3]]
    assert running.status()["progress"]

    told = running.bft("cluster", "restart", running.directory, "--replica", "3", code=ExitCode.UNAVAILABLE)
    assert "would block clients: replica 2 does not answer" in told
    assert running.pid(3) == before[3]
    assert "replica 2 is not running" in running.bft("cluster", "restart", running.directory, code=ExitCode.ENVIRONMENT)
