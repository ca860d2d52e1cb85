"""A process limits its concurrent handshakes with each replica."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from unittest.mock import Mock

import pytest

from bft.client import _replica_connection
from bft.client._replica_connection import HANDSHAKES_MAX, ReplicaConnection
from bft.common.net import connection
from bft.common.net.connection import ConnectionSettings
from tests.helpers.nodes.cluster import identity_of, make_cluster
from tests.helpers.nodes.fake_replicas import until
from tests.unit.common.net.ends import NEW, End

SILENT, CORRECT = 0, 1


class Scene:
    """One replica accepts connections and stays silent, and another one answers."""

    def __init__(self, directory) -> None:
        make_cluster(directory)
        self.correct = End(directory, CORRECT, NEW)
        self.cluster = self.correct.config.cluster
        self.identity = identity_of(directory, "test")
        self.accepted: list[asyncio.StreamWriter] = []  # by the silent replica
        self.tasks: list[asyncio.Task[None]] = []

    def dial(self, replica: int, count: int) -> list[ReplicaConnection]:
        limits = self.correct.limits
        settings = ConnectionSettings(self.cluster, self.identity.subject, limits, limits.sdk)
        contexts = [self.identity.context]
        connections = [ReplicaConnection(self.cluster, replica, contexts.copy, settings, Mock()) for _ in range(count)]
        self.tasks += [asyncio.create_task(each.run()) for each in connections]
        return connections

    async def use_all_slots(self) -> None:
        self.dial(SILENT, HANDSHAKES_MAX)
        await until(lambda: len(self.accepted) == HANDSHAKES_MAX)


@pytest.fixture
async def scene(tmp_path, monkeypatch) -> AsyncIterator[Scene]:
    monkeypatch.setattr(connection, "TICK_S", 3600)  # no handshake times out
    scene = Scene(tmp_path)
    address = scene.cluster.replicas[SILENT].client
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(scene.correct.listening(scene.cluster.replicas[CORRECT].client))
        silent = await asyncio.start_server(lambda _, writer: scene.accepted.append(writer), address.host, address.port)
        stack.callback(silent.close)
        yield scene
        for task in scene.tasks:
            task.cancel()
        await asyncio.wait(scene.tasks)
        for writer in scene.accepted:
            writer.close()


async def test_a_silent_replica_gets_few_handshakes_and_does_not_delay_those_with_another(scene):
    scene.dial(SILENT, 3 * HANDSHAKES_MAX)
    others = scene.dial(CORRECT, HANDSHAKES_MAX + 1)
    await until(lambda: all(each.is_up for each in others))
    assert len(scene.accepted) == HANDSHAKES_MAX


async def test_a_cancelled_handshake_makes_room_for_the_next(scene):
    await scene.use_all_slots()
    scene.dial(SILENT, 1)
    scene.tasks[0].cancel()
    await until(lambda: len(scene.accepted) == HANDSHAKES_MAX + 1)


async def test_a_waiting_client_says_what_it_waits_for(scene):
    await scene.use_all_slots()
    (waiting,) = scene.dial(SILENT, 1)
    await until(lambda: "waiting for one of this process's 16 handshakes" in waiting.last_error)


async def test_a_waiting_client_stops_counting_on_a_silent_replica(scene, monkeypatch):
    await scene.use_all_slots()
    monkeypatch.setattr(_replica_connection, "_FIRST_ATTEMPT_S", 0.5)
    (waiting,) = scene.dial(SILENT, 1)
    await until(lambda: waiting.has_failed)
    assert len(scene.accepted) == HANDSHAKES_MAX


async def test_a_forked_child_does_not_wait_for_its_parents_handshakes(scene, monkeypatch):
    await scene.use_all_slots()
    child = os.getpid() + 1
    monkeypatch.setattr(os, "getpid", lambda: child)
    scene.dial(SILENT, 1)
    await until(lambda: len(scene.accepted) == HANDSHAKES_MAX + 1)
