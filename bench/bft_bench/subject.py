"""The measured system: a cluster that is made for the run, one that runs already, or another system."""

import contextlib
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeAlias

from bft.ops import launcher
from bft_bench import machine, systems
from bft_bench.cluster import BenchCluster, made
from bft_bench.network import Links
from bft_bench.options import BenchOptions

Step: TypeAlias = Callable[[str], None]  # reports progress to the user


@dataclass(frozen=True, slots=True)
class SystemUnderTest:
    """A running system."""

    directory: Path  # of the system's files
    cluster: BenchCluster | None = None  # if made for the run: only then can replicas be asked and faults begun
    members: Sequence[int] = ()  # otherwise the processes of the system that run on this machine
    links: Links | None = None  # the proxies before the replicas or members

    def pids(self) -> Sequence[int | None]:
        """The process of each replica or member; None for one that does not run."""
        return self.members if self.cluster is None else self.cluster.pids()

    def busy_s(self) -> float:
        """CPU time in seconds that the machine used since boot, without the proxies."""
        return machine.busy_s() - (0.0 if self.links is None else machine.cpu_s(self.links.pid) or 0.0)


@contextlib.asynccontextmanager
async def started(options: BenchOptions, scratch: Path, step: Step) -> AsyncIterator[SystemUnderTest]:
    """Start the system that the options name, unless already running. Raises BftError or OSError."""
    if options.cluster is not None:
        here = [launcher.find(home) for home in options.cluster.glob("replica-*")]
        yield SystemUnderTest(options.cluster, members=[replica.pid for replica in here if replica is not None])
    elif options.system != systems.PBFT:
        step(f"starting {options.system}")
        directory = scratch / "system"
        directory.mkdir()
        system = systems.find(options.system)(directory, network=options.network, disk=options.disk)
        async with system.running() as members:
            yield SystemUnderTest(directory, members=members, links=system.links)
    else:
        step(f"starting {options.replicas} replicas")
        async with made(options, scratch / "cluster") as cluster:
            yield SystemUnderTest(cluster.directory, cluster, links=cluster.links)
