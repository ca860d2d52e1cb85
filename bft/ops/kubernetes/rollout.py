"""Implements `bft cluster restart` for replicas in pods, which is how a new image or replica.toml is rolled out.

The pods are evicted rather than deleted, so Kubernetes itself refuses to stop a second replica while the first is not
ready, even if somebody drains a node at the same time.
"""

import time
from collections.abc import Callable
from typing import Final

from bft.core.quorum import Quorums
from bft.errors import EnvironmentFailure, InvalidArgument
from bft.ops.directory import ClusterDirectory
from bft.ops.kubernetes.kubectl import Kubectl, Pod
from bft.ops.kubernetes.replicas import pod_name
from bft.ops.placement import Placement
from bft.ops.progress import Report, ignore
from bft.ops.running.lifecycle import NotReady
from bft.ops.status.health import describe
from bft.ops.status.observation import observe

_POLL_S: Final = 0.5
_BUDGET_REFUSES: Final = (
    "another pod is not ready (see `kubectl get pods`); if the cluster has stopped anyway, use --together"
)


class Rollout:
    """Restarts the pods of the replicas in a member's directory.  The methods may raise BftError."""

    def __init__(
        self, cluster: ClusterDirectory, *, timeout_s: float, report: Report = ignore, kubectl: Kubectl | None = None
    ) -> None:
        """`timeout_s` limits each individual wait."""
        self._cluster = cluster
        self._timeout_s = timeout_s
        self._report = report
        self._kubectl = kubectl or Kubectl(cluster.config.cluster, Placement.load(cluster.directory).namespace)
        own = [entry for entry in cluster.config.replicas if cluster.replica(entry.id).is_dir()]
        self._names = {entry.id: pod_name(entry) for entry in own}

    def one_at_a_time(self, only: int | None = None) -> None:
        """Restart the pods one at a time.

        Pods that are not ready come first, because a new image may fix them.  The primary comes last.
        """
        if not Quorums.of(len(self._cluster.config.replicas)).f:
            raise InvalidArgument(
                "this cluster cannot tolerate a stopped replica; use --together, which makes clients wait"
            )
        left = self._select(only)
        primary = describe(self._cluster, observe(self._cluster))["primary"]
        while left:
            pods = self._kubectl.pods()
            ready_names = {name for name, pod in pods.items() if pod.is_ready}
            are_ready = {replica for replica in left if self._names[replica] in ready_names}
            replica = min(left, key=lambda each: (each in are_ready, each == primary))
            began = time.monotonic()
            old = left.pop(replica)
            self._evict(replica, old)
            self._report(f"replica {replica} stops (pod {old.name})")
            self._await_successors([old])
            self._report(f"replica {replica} votes again, {time.monotonic() - began:.1f} s later")

    def together(self, only: int | None = None) -> None:
        """Restart all pods at the same time by deleting them, regardless of the disruption budget."""
        old = list(self._select(only).values())
        self._kubectl.delete(old)
        self._report("stopping the replicas")
        self._await_successors(old)
        self._report("the replicas vote again")

    def _select(self, only: int | None) -> dict[int, Pod]:
        if only is not None and only not in self._names:
            raise InvalidArgument(f"replica {only} is not among the replicas in {self._cluster.directory}")
        names = self._names if only is None else {only: self._names[only]}
        pods = self._kubectl.pods()
        if missing := [name for name in names.values() if name not in pods]:
            raise EnvironmentFailure(
                f"nothing was restarted because the pod {missing[0]} of this cluster was not found; check kubectl's "
                "context and namespace"
            )
        return {replica: pods[name] for replica, name in names.items()}

    def _evict(self, replica: int, old: Pod) -> None:
        def obstacle() -> str:
            pod = self._kubectl.pods().get(old.name)
            if pod is None or pod.uid != old.uid:  # somebody else has restarted it
                return ""
            if pod.is_ready:
                trouble = self._trouble_elsewhere()
                if trouble:
                    return trouble
            return "" if self._kubectl.evict(pod) else _BUDGET_REFUSES

        self._wait(obstacle, f"replica {replica} was not restarted because the cluster cannot do without it")

    def _trouble_elsewhere(self) -> str:
        """Check for problems that the disruption budget cannot see, such as other members' or proven-faulty replicas.

        If all pods are ours and some are unreachable from here, a port forward may have ended, so we rely on the
        budget alone.
        """
        condition = describe(self._cluster, observe(self._cluster))
        n = len(self._cluster.config.replicas)
        if condition["tolerates"] or (len(self._names) == n and condition["reachable"] < n):
            return ""
        return f"the cluster {condition['summary']}"

    def _await_successors(self, old: list[Pod]) -> None:
        def obstacle() -> str:
            pods = self._kubectl.pods()
            for before in old:
                now = pods.get(before.name)
                if now is None or now.uid == before.uid or not now.is_ready:
                    return f"{before.name} is not ready; see `kubectl describe pod {before.name}` and `bft doctor`"
            return ""

        self._wait(obstacle, "restart aborted")

    def _wait(self, obstacle: Callable[[], str], consequence: str) -> None:
        deadline = time.monotonic() + self._timeout_s
        while why := obstacle():
            if time.monotonic() > deadline:
                raise NotReady(f"{consequence}: after {self._timeout_s:g} s (--timeout), {why}", log_tail=())
            time.sleep(_POLL_S)
