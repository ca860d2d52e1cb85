"""Restarts replicas one at a time, so that clients are not interrupted."""

import asyncio
import time
from collections.abc import Sequence
from shlex import quote
from typing import Any, Final

from bft.config.release import Release
from bft.core.quorum import Quorums
from bft.errors import BftError, EnvironmentFailure, ServiceError
from bft.ops import launcher
from bft.ops.directory import ClusterDirectory
from bft.ops.progress import Report, ignore
from bft.ops.releases import check_installed, not_approved, override
from bft.ops.running.lifecycle import (
    NotReady,
    bring_up,
    check_alive,
    check_settings,
    log_tail,
    shut_down,
    start,
    still_waiting,
)
from bft.ops.status.divergence import find_dissent, own_traces
from bft.ops.status.health import UNAPPROVED, describe, judge
from bft.ops.status.observation import Observation, administrator_of, observe
from bft.ops.status.releases import approved_releases, is_idle_for_release, is_overridden_by_others
from bft.ops.status.versions import NotYet, claimed_code, claimed_versions, skipped_release_advice

_POLL_S: Final = 0.2
_RECOVERY_WAIT_S: Final = 10.0  # for replicas that are too busy to answer or are in a view change


def restart_rolling(
    cluster: ClusterDirectory,
    only: int | None = None,
    *,
    grace_s: float = 20.0,
    timeout_s: float = 60.0,
    report: Report = ignore,
) -> None:
    """Restart each local replica in turn, or `only` that replica.

    The primary is restarted last, and each restart waits until the previous replica votes again.  The procedure stops
    at the first problem, leaving the remaining replicas running.  Raises ConfigurationError, EnvironmentFailure,
    ReplicaStopped, NotYet or NotReady, or ServiceError if a restarted replica computes different results.
    """
    replicas = cluster.select(only)
    check_settings(cluster, replicas)
    for replica in replicas:
        if launcher.find(cluster.replica(replica)) is None:
            raise EnvironmentFailure(
                f"replica {replica} is not running, or was not started by `bft cluster up`; start it with "
                f"`bft cluster up {quote(str(cluster.directory))} --replica {replica}`, or restart it the way it was "
                "started"
            )
    left = list(replicas)
    earlier = observe(cluster)
    if advice := skipped_release_advice(earlier, Quorums.of(len(earlier))):
        raise NotYet(f"nothing was changed: {advice}")
    has_warned = False
    unapproved = check_installed(cluster, replicas, approved_releases(earlier, Quorums.of(len(earlier))))
    if unapproved is not None:
        raise not_approved(cluster, unapproved)
    while left:
        condition, idle = _await_fault_tolerance(cluster, left)
        backups = idle or [replica for replica in left if replica != condition["primary"]]
        replica = (backups or left)[0]
        left.remove(replica)
        if backups:
            report(f"replica {replica} stops")
        else:
            report(f"replica {replica} is the primary, transfers leadership and stops")
        _restart_one(cluster, replica, condition, grace_s=grace_s, timeout_s=timeout_s, report=report)
        now = _await_execution(cluster, replica, timeout_s)
        has_warned = has_warned or _warn_of_patch([earlier[replica]], [now[replica]], report)
        _compare_results(cluster, [each for each in replicas if each not in left], earlier, now, report)


def restart_together(
    cluster: ClusterDirectory,
    only: int | None = None,
    *,
    grace_s: float,
    timeout_s: float,
    report: Report = ignore,
    overriding: bool = False,
) -> None:
    """Stop all local replicas, or `only` that replica, and start them again.

    With `overriding`, they use the installed release even if it is not approved.  Raises the same errors as `bring_up`.
    """
    earlier = observe(cluster)
    replicas = cluster.select(only)
    unapproved = release_to_override(cluster, replicas, earlier, is_allowed=overriding)
    report(f"stopping the replicas; any that hang will be killed after {grace_s:g} s (--grace)")
    shut_down(cluster, only, grace_s=grace_s)
    if unapproved is not None:
        override_all(cluster, replicas, unapproved, report)
    bring_up(cluster, only, timeout_s=timeout_s, report=report)
    _warn_of_patch(earlier, observe(cluster), report)


def release_to_override(
    cluster: ClusterDirectory, replicas: Sequence[int], observations: Sequence[Observation], *, is_allowed: bool
) -> Release | None:
    """Return the installed release if it is not approved, and None otherwise.

    For an unapproved release, raises ServiceError unless an override is both allowed and necessary.  It is necessary
    if the cluster is stuck, or if other members have already got it working again by overriding for the same release.
    """
    quorums = Quorums.of(len(observations))
    unapproved = check_installed(cluster, replicas, approved_releases(observations, quorums))
    if unapproved is None:
        return None
    if not is_allowed:
        raise not_approved(cluster, unapproved)
    if is_overridden_by_others(unapproved.digest, observations, quorums):
        return unapproved
    verdict = judge(observations, cluster.config.parameters)
    roots = {(o.get("last_executed"), o.get("state_root")) for o in observations if o.reachable}
    are_states_equal = len(roots) == len({seq for seq, _ in roots})
    if verdict.progress and verdict.overdue is None and are_states_equal:
        raise ServiceError(
            "nothing was changed: an override is only for a halt, a crash or a hang, but the cluster is working; get "
            f"the release {unapproved.digest[:12]} approved with `bft cluster upgrade {quote(str(cluster.directory))}`"
        )
    return unapproved


def override_all(cluster: ClusterDirectory, replicas: Sequence[int], release: Release, report: Report) -> None:
    """Allow the stopped replicas to execute requests with an unapproved release, and report the override."""
    for replica in replicas:
        override(cluster.replica(replica), release.digest)
    report(
        f"the release {release.digest[:12]} will run without an approval, which is recorded in the journal; once the "
        "cluster works again, get it approved with `bft cluster upgrade`"
    )


def _warn_of_patch(earlier: Sequence[Observation], now: Sequence[Observation], report: Report) -> bool:
    """Warn and return True if a replica's code has changed but the version of its service has not."""
    for before, after in zip(earlier, now, strict=True):
        old = claimed_code(before)[:12]
        new = claimed_code(after)[:12]
        if old and new and old != new and claimed_versions(before)[1].service == claimed_versions(after)[1].service:
            report(
                f"warning: the service's code has changed from {old} to {new}, but its `version` has not; this is safe "
                "only if every request still gets the same result"
            )
            return True
    return False


def _await_execution(cluster: ClusterDirectory, replica: int, timeout_s: float) -> Sequence[Observation]:
    """Wait until the replica has executed what it missed while it was down.  Raises NotReady."""
    now = observe(cluster)
    until = time.monotonic() + timeout_s
    reached = Quorums.of(len(now)).vouched([o.get("last_executed") or 0 for o in now])
    while (now[replica].get("last_executed") or 0) < reached:
        if time.monotonic() > until or launcher.find(cluster.replica(replica)) is None:
            text = f"restart aborted: replica {replica} did not catch up; run `bft doctor` for details"
            raise NotReady(text, log_tail=())
        time.sleep(_POLL_S)
        now = observe(cluster)
    return now


def _compare_results(
    cluster: ClusterDirectory,
    restarted: list[int],
    earlier: Sequence[Observation],
    now: Sequence[Observation],
    report: Report,
) -> None:
    """Raise ServiceError if a restarted replica has executed a request differently from the others.

    A difference before a replica's last checkpoint has already been corrected, and was not caused by the new code.
    """
    try:
        identity = administrator_of(cluster)
    except BftError as error:
        report(f"warning: could not compare the replicas' results: {error}")
        return
    stable = max([(earlier[each].get("stable_checkpoint") or {}).get("seq", 0) for each in restarted])
    answering = [o.id for o in now if o.reachable]
    if found := asyncio.run(
        find_dissent(cluster.config, identity, answering, restarted, after=stable, own=own_traces(cluster))
    ):
        differing, request = found
        steps = [
            f"`bft cluster down --replica {each}`, `bft replica accept-results {quote(str(cluster.replica(each)))}`"
            for each in differing
        ]
        raise ServiceError(
            f"restart aborted: replica {', '.join(map(str, differing))} computed a different result or state for "
            f"{request}; put the change behind a new `version`; for now, reinstall the code that the other replicas "
            f"run, and then run {', '.join(steps)} and `bft cluster up`"
        )


def _await_fault_tolerance(cluster: ClusterDirectory, left: Sequence[int]) -> tuple[dict[str, Any], list[int]]:
    """Wait until the cluster can do without one of the replicas in `left`.  Raises NotReady after a while.

    Returns the cluster's status, and those replicas in `left` that are idle anyway because of their release.
    """
    until = time.monotonic() + _RECOVERY_WAIT_S
    while True:
        observations = observe(cluster)
        condition = describe(cluster, observations)
        idle = [replica for replica in left if is_idle_for_release(observations[replica])]
        if idle or condition["tolerates"]:
            return condition, idle
        if time.monotonic() > until:
            text = f"restart aborted, because stopping another replica would block clients: {_trouble(condition)}"
            raise NotReady(text, log_tail=())
        time.sleep(_POLL_S)


def _restart_one(
    cluster: ClusterDirectory,
    replica: int,
    before: dict[str, Any],
    *,
    grace_s: float,
    timeout_s: float,
    report: Report,
) -> None:
    """Restart a replica, and wait until it has no new problems and the cluster's fault tolerance is restored."""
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
        # This replica may have completed the quorum for a release that the remaining replicas do not have yet.
        left_behind = sum(is_idle_for_release(o) for o in observations if o.id != replica)
        is_working = condition["progress"] and not is_idle_for_release(observations[replica])
        if not why and is_working and condition["tolerates"] + left_behind >= before["tolerates"]:
            report(f"replica {replica} votes again, {time.monotonic() - began:.1f} s later")
            return
        if time.monotonic() > deadline:
            raise NotReady(
                f"restart aborted: replica {replica} still does not vote {timeout_s:g} s after it was started: "
                f"{why or _trouble(condition)}",
                log_tail=log_tail(cluster, replica, launch),
            )
        time.sleep(_POLL_S)


def _is_obstacle(finding: str, replica: int) -> bool:
    """Check whether a finding about the replica should block the restart.

    Unapproved code does not, because under version 1 of execution new code is approved only once the replicas run it.
    """
    return finding.startswith(f"replica {replica} ") and UNAPPROVED not in finding


def _trouble(condition: dict[str, Any]) -> str:
    return "; ".join(condition["findings"]) or f"the cluster {condition['summary']}"
