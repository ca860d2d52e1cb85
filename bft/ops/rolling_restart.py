"""Restarts one replica at a time, so that clients notice nothing."""

import time
from shlex import quote
from typing import Any, Final

from bft.errors import EnvironmentFailure
from bft.ops import launcher
from bft.ops.directory import ClusterDirectory
from bft.ops.health import UNAPPROVED, describe
from bft.ops.lifecycle import NotReady, check_alive, check_settings, log_tail, start, still_waiting
from bft.ops.observation import observe
from bft.ops.progress import Report, ignore

_POLL_S: Final = 0.2
_RECOVERY_WAIT_S: Final = 10.0  # with replicas that are too busy to answer, or in a view change


def restart_rolling(
    cluster: ClusterDirectory,
    only: int | None = None,
    *,
    grace_s: float = 20.0,
    timeout_s: float = 60.0,
    report: Report = ignore,
) -> None:
    """Restart each local replica, or `only` that replica; the primary last, each when the previous replica votes.

    Stops at the first obstacle: the replicas that were not restarted by then keep running.  Raises ConfigurationError,
    EnvironmentFailure, ReplicaStopped or NotReady.
    """
    replicas = cluster.select(only)
    check_settings(cluster, replicas)
    for replica in replicas:
        if launcher.find(cluster.replica(replica)) is None:
            raise EnvironmentFailure(
                f"replica {replica} does not run, or `bft cluster up` did not start it: start it with "
                f"`bft cluster up {quote(str(cluster.directory))} --replica {replica}`, or restart it as it was started"
            )
    left = list(replicas)
    while left:
        condition = _await_fault_tolerance(cluster)
        backups = [replica for replica in left if replica != condition["primary"]]
        replica = (backups or left)[0]
        left.remove(replica)
        report(f"replica {replica} {'stops' if backups else 'is the primary, transfers leadership and stops'}")
        _restart_one(cluster, replica, condition, grace_s=grace_s, timeout_s=timeout_s, report=report)


def _await_fault_tolerance(cluster: ClusterDirectory) -> dict[str, Any]:
    """Wait until the cluster tolerates another fault, and return the cluster's status.

    Raises NotReady after a while.
    """
    until = time.monotonic() + _RECOVERY_WAIT_S
    while not (condition := describe(cluster, observe(cluster)))["tolerates"]:
        if time.monotonic() > until:
            text = f"no further replica is restarted, because clients would wait meanwhile: {_trouble(condition)}"
            raise NotReady(text, log_tail=())
        time.sleep(_POLL_S)
    return condition


def _restart_one(
    cluster: ClusterDirectory,
    replica: int,
    before: dict[str, Any],
    *,
    grace_s: float,
    timeout_s: float,
    report: Report,
) -> None:
    """Return when the cluster tolerates as many faults as before, and nothing new is wrong with the replica."""
    began = time.monotonic()
    launcher.stop([cluster.replica(replica)], grace_s=grace_s)
    launch = start(cluster, replica)
    deadline = time.monotonic() + timeout_s
    while True:
        check_alive(cluster, replica, launch)
        observations = observe(cluster)
        others = sum(o.reachable for o in observations) - 1
        why = still_waiting([observations[replica]], others, {replica: launch}).get(replica, "")
        condition = describe(cluster, observations)
        new = [finding for finding in condition["findings"] if finding not in before["findings"]]
        why = why or next((finding for finding in new if _is_obstacle(finding, replica)), "")
        if not why and condition["tolerates"] >= before["tolerates"]:
            report(f"replica {replica} votes again, {time.monotonic() - began:.1f} s later")
            return
        if time.monotonic() > deadline:
            raise NotReady(
                f"replica {replica} does not vote {timeout_s:g} s after its start, so no other one is restarted: "
                f"{why or _trouble(condition)}",
                log_tail=log_tail(cluster, replica, launch),
            )
        time.sleep(_POLL_S)


def _is_obstacle(finding: str, replica: int) -> bool:
    """New code is approved only once the replicas run it."""
    return finding.startswith(f"replica {replica} ") and UNAPPROVED not in finding


def _trouble(condition: dict[str, Any]) -> str:
    return "; ".join(condition["findings"]) or f"the cluster {condition['summary']}"
