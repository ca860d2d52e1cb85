"""Real replicas fail at random but never lie.  If the status says that one more may stop, writes must still work."""

import asyncio
import random
import shutil
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

import bft
from bft.common.config import Address
from bft.ops.free_addresses import free_base_port
from bft.ops.status.health import Verdict, judge
from bft.protocol.parameters import SECOND
from bft.replica.node import Node
from tests.helpers.nodes.cluster import make_cluster, replica_config, running
from tests.helpers.nodes.fake_replicas import until
from tests.helpers.status.reports import down, up


class SkewedClock:
    def __init__(self) -> None:
        self.skew_ns = 0

    def time_ns(self) -> int:
        return time.time_ns() + self.skew_ns

    def __getattr__(self, name: str) -> Any:
        return getattr(time, name)


class BreakableNodes:
    def __init__(self, directory: Path, n: int, chance: random.Random) -> None:
        self.directory = directory
        self.config = make_cluster(directory, n, checkpoint_interval=8, window=16)
        self.chance = chance
        self.clocks = [SkewedClock() for _ in range(n)]
        self.nodes: dict[int, Node] = {}
        self._stacks = [AsyncExitStack() for _ in range(n)]

    async def start(self, replica: int) -> None:
        with patch("bft.replica.node.time", self.clocks[replica]):
            node = running(replica_config(self.directory, replica))
            self.nodes[replica] = await self._stacks[replica].enter_async_context(node)

    def verdict(self) -> Verdict:
        replicas = range(self.config.parameters.n)
        seen = [up(each, **self.nodes[each].status()) if each in self.nodes else down(each) for each in replicas]
        return judge(seen, self.config.parameters)

    def has_exchanged_probes(self) -> bool:
        """Check that every replica knows the clocks of its peers, which takes a second after a connection is made.

        A replica that waits for its disk reads no probes, so it never learns of a peer that has restarted since.
        """
        reading = {replica: node for replica, node in self.nodes.items() if not node.rounds.outgoing.is_full}
        for node in reading.values():
            measured = {peer for peer, heard in node.rounds.prober.heard.items() if heard.round_trip_ns is not None}
            if not set(filter(node.rounds.connections.is_connected, reading)) <= measured:
                return False
        return True

    # --- faults

    async def stop(self, replica: int) -> None:
        del self.nodes[replica]
        await self._stacks[replica].aclose()

    async def restart(self, replica: int) -> None:
        await self.stop(replica)
        await self.start(replica)

    async def lose_disk(self, replica: int) -> None:
        await self.stop(replica)
        shutil.rmtree(replica_config(self.directory, replica).data)
        await self.start(replica)

    async def hang_disk(self, replica: int) -> None:
        node: Any = self.nodes[replica]
        node._disk.append = node._disk.truncate = lambda *_, **__: None
        node.data.wal.__class__ = type("HangingWal", (type(node.data.wal),), {"waiting_ns": 5 * SECOND})

    async def step_clock(self, replica: int) -> None:
        self.clocks[replica].skew_ns = self.chance.choice((-300, -35, -10, 10, 35, 300)) * SECOND

    async def cut_link(self, replica: int) -> None:
        node = self.nodes[replica]
        peer = self.chance.choice(list(node.network.dialers))
        node.network.dialers[peer].address = Address("127.0.0.1", free_base_port(1, kinds=1))
        if connection := node.rounds.connections.outbound.get(peer):
            node.rounds.connections.close(connection)


@asynccontextmanager
async def breakable(directory: Path, n: int, chance: random.Random) -> AsyncIterator[BreakableNodes]:
    cluster = BreakableNodes(directory, n, chance)
    try:
        for replica in range(n):
            await cluster.start(replica)
        await until(lambda: not any(node.why_not_ready() for node in cluster.nodes.values()))
        yield cluster
    finally:
        for replica in list(cluster.nodes):
            await cluster.stop(replica)


@pytest.mark.parametrize("seed", [*range(4), *[pytest.param(seed, marks=pytest.mark.slow) for seed in range(4, 60)]])
async def test_writes_continue_after_stopping_a_replica_reported_as_safe_to_stop(tmp_path, seed):
    chance = random.Random(seed)
    n = chance.choice((4, 7))
    async with breakable(tmp_path, n, chance) as cluster, bft.connect(tmp_path, identity="test", timeout=60) as client:
        await client.put(b"key", b"before")
        faults = [cluster.stop, cluster.restart, cluster.lose_disk, cluster.hang_disk]
        faults += [cluster.step_clock, cluster.cut_link] * 2
        for replica in chance.sample(range(n), chance.randint(1, n // 3)):
            await chance.choice(faults)(replica)
        if chance.random() < 0.5:  # otherwise the cluster is idle, and no proposal reveals a fault
            await client.put(b"key", b"during", timeout=60)
        await asyncio.sleep(chance.uniform(0, 1.5))
        await until(cluster.has_exchanged_probes)
        if dispensable := sorted(cluster.nodes.keys() & cluster.verdict().may_stop):
            await cluster.stop(chance.choice(dispensable))
        for _ in range(cluster.config.parameters.window + 1):  # this needs a stable checkpoint too
            await client.put(b"key", b"after", timeout=60)


async def test_readiness_metrics_and_status_all_detect_an_idle_replicas_wrong_clock(tmp_path):
    async with breakable(tmp_path, 4, random.Random(0)) as cluster:
        nodes = cluster.nodes.values()
        cluster.clocks[3].skew_ns = -300 * SECOND
        await until(lambda: "clock" in cluster.nodes[3].why_not_ready())
        await until(lambda: [node.figures().replicas.voting for node in nodes] == [3] * 4)
        await until(lambda: cluster.verdict().may_stop == {3})
        cluster.clocks[3].skew_ns = 0
        await until(lambda: cluster.verdict().tolerates == 1 and not any(node.why_not_ready() for node in nodes))


async def test_a_replica_becomes_unready_when_it_cannot_reach_a_quorum(tmp_path):
    async with breakable(tmp_path, 4, random.Random(0)) as cluster:
        await cluster.stop(2)
        await cluster.stop(3)
        await until(lambda: "hears 2 voting replicas" in cluster.nodes[1].why_not_ready())
