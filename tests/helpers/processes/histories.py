"""Run real replicas through faults while clients record a history."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Any, Final

from bft.common.config import ClusterConfig, load_cluster
from bft.ops.machines import launcher
from tests.helpers.processes.cluster import ProcessCluster, issue_granted, kill, wait_until

LIAR: Final = 0  # the primary of view 0
CORRECT: Final = (1, 2, 3)
CLIENTS: Final = [f"c{number}" for number in range(8)]
QUICK: Final[dict[str, Any]] = {
    "request_timeout_ns": 500_000_000,
    "view_change_timeout_ns": 500_000_000,
    "checkpoint_interval": 16,
    "window": 64,
}


def prepare(cluster: ProcessCluster) -> ClusterConfig:
    """Configure short timeouts, frequent checkpoints, an unlimited history and eight clients."""
    made = load_cluster(cluster.directory)
    config = replace(
        made,
        parameters=replace(made.parameters, **QUICK),
        service_options={"history_seconds": 86_400},
    )
    for config_dir in (cluster.directory, *(cluster.replica(replica) for replica in range(cluster.n))):
        (config_dir / "cluster.toml").write_text(config.dump())
    issue_granted(cluster, *CLIENTS)
    return load_cluster(cluster.directory)


@dataclass
class Processes:
    """The replicas; `LIAR` is Byzantine after each start."""

    cluster: ProcessCluster
    behaviour: str

    def start(self, replicas: Iterable[int]) -> None:
        for replica in replicas:
            config_dir = self.cluster.replica(replica)
            if replica == LIAR:
                launcher.start(config_dir, "bft.sim.run_byzantine", ["--behaviour", self.behaviour])
            else:
                launcher.start(config_dir)

    def kill(self, replicas: Iterable[int]) -> None:
        for replica in replicas:
            kill(self.cluster, replica)

    async def down_for(self, replicas: Iterable[int], seconds: float) -> None:
        victims = list(replicas)
        await asyncio.to_thread(self.kill, victims)
        await asyncio.sleep(seconds)  # paces the fault
        await asyncio.to_thread(self.start, victims)

    async def primary(self) -> int:
        """Return the primary that most replicas report."""
        replicas = (await asyncio.to_thread(self.cluster.status))["replicas"]
        said = Counter(replica["primary"] for replica in replicas if replica["reachable"])
        return int(said.most_common(1)[0][0]) if said else LIAR


@asynccontextmanager
async def running(cluster: ProcessCluster, behaviour: str) -> AsyncIterator[Processes]:
    processes = Processes(cluster, behaviour)
    processes.start(range(cluster.n))
    await asyncio.to_thread(wait_until, lambda: cluster.status()["progress"])
    yield processes


async def until(condition: Callable[[], bool]) -> None:
    """Wait until the condition holds; the test's timeout bounds the wait."""
    while not condition():  # noqa: ASYNC110 (the condition is not ours to signal)
        await asyncio.sleep(0.02)
