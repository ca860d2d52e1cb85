"""The interface through which a rolling restart stops and starts replicas, and its implementation for processes."""

from collections.abc import Sequence
from shlex import quote
from typing import Final, Protocol

from bft.errors import EnvironmentFailure
from bft.ops.directory import ClusterDirectory
from bft.ops.machines import launcher
from bft.ops.running.lifecycle import check_alive, check_settings, log_tail, start, still_waiting
from bft.ops.status.observation import Observation


class Supervisor(Protocol):
    """Whatever runs a member's replicas.  The methods may raise BftError."""

    wait_max_s: float  # how long to wait until the cluster can do without the next replica

    def select(self, only: int | None) -> list[int]:
        """Return the replicas to restart, after checking that all of them can be."""
        ...

    def is_down(self, replica: int) -> bool:
        """Check whether a replica that does not answer is really down, rather than unreachable from here."""
        ...

    def restart(self, replica: int) -> str:
        """Stop the replica and have it started again.  Returns the reason if that is refused for now, or ""."""
        ...

    def why_not_back(self, observation: Observation) -> str:
        """Return what the supervisor itself is still waiting for after a restart, or ""."""
        ...

    def log_tail(self, replica: int) -> Sequence[str]:
        """Return the last lines that a restarted replica has logged, if they are at hand."""
        ...

    def rollback_advice(self, replicas: Sequence[int]) -> str:
        """Say how to bring back restarted replicas that have computed different results."""
        ...


class Processes:
    """The `Supervisor` of the local processes that `bft cluster up` has started."""

    wait_max_s = 10.0  # for replicas that are too busy to answer or are in a view change

    def __init__(self, cluster: ClusterDirectory, *, grace_s: float) -> None:
        self._cluster: Final = cluster
        self._grace_s: Final = grace_s
        self._launches: dict[int, launcher.Launch] = {}

    def select(self, only: int | None) -> list[int]:
        replicas = self._cluster.select(only)
        check_settings(self._cluster, replicas)
        for replica in replicas:
            if self.is_down(replica):
                raise EnvironmentFailure(
                    f"replica {replica} is not running, or was not started by `bft cluster up`; start it with `bft "
                    f"cluster up {quote(str(self._cluster.directory))} --replica {replica}`, or restart it the way it "
                    "was started"
                )
        return replicas

    def is_down(self, replica: int) -> bool:
        return launcher.find(self._cluster.replica(replica)) is None

    def restart(self, replica: int) -> str:
        launcher.stop([self._cluster.replica(replica)], grace_s=self._grace_s)
        self._launches[replica] = start(self._cluster, replica)
        return ""

    def why_not_back(self, observation: Observation) -> str:
        check_alive(self._cluster, observation.id, self._launches[observation.id])
        return still_waiting([observation], 0, self._launches).get(observation.id, "")

    def log_tail(self, replica: int) -> Sequence[str]:
        return log_tail(self._cluster, replica, self._launches[replica])

    def rollback_advice(self, replicas: Sequence[int]) -> str:
        steps = []
        for replica in replicas:
            steps.append(f"`bft cluster down --replica {replica}`")
            steps.append(f"`bft replica accept-results {quote(str(self._cluster.replica(replica)))}`")
        return f"reinstall the code that the other replicas run, and then run {', '.join(steps)} and `bft cluster up`"
