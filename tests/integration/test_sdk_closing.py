"""Clients that close leave the session of a running program alone, and closing does not hang."""

import asyncio
from contextlib import AsyncExitStack

import pytest

import bft.sync
from tests.helpers.nodes.cluster import make_cluster, running_cluster
from tests.helpers.nodes.fake_replicas import until
from tests.integration.sdk_clients import client_of

SESSIONS = 8


@pytest.fixture
def patient(monkeypatch):
    """A client that waits when it should not makes the test time out."""
    monkeypatch.setattr("bft.client.protocol.dispatcher.CLOSING_S", 3600.0)


async def asyncio_job(directory) -> None:
    async with client_of(directory) as client:
        await client.put("job", "done")


async def blocking_job(directory) -> None:
    def run() -> None:
        with bft.sync.connect(directory, identity="test", timeout=60) as client:
            client.put("job", "done")

    await asyncio.to_thread(run)


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("job", [asyncio_job, blocking_job])
async def test_jobs_that_close_do_not_evict_the_session_of_a_running_program(tmp_path, job):
    make_cluster(tmp_path, n=1, durability="memory", sessions_per_client_max=SESSIONS)
    async with running_cluster(tmp_path, 1), client_of(tmp_path) as program:
        for _ in range(SESSIONS):
            await job(tmp_path)
        await program.put("key", "value")


@pytest.mark.usefixtures("patient")
async def test_a_client_that_cannot_reach_a_quorum_closes_without_waiting(tmp_path):
    make_cluster(tmp_path)
    async with AsyncExitStack() as outer:
        async with running_cluster(tmp_path):
            client = await outer.enter_async_context(client_of(tmp_path))
        await until(lambda: not any(replica.connected for replica in client.status().replicas))
