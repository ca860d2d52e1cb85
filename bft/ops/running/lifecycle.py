"""Starts and stops a member's replicas, on this machine or on hosts, and reads their logs."""

import asyncio
from collections.abc import Iterator, Mapping
from typing import Final

from bft.client import connect
from bft.client.admin import Admin
from bft.common.config import short_id
from bft.common.config.cluster import KEY_VALUE
from bft.errors import BftError, InvalidArgument
from bft.ops.directory import ClusterDirectory
from bft.ops.polling import polling
from bft.ops.progress import Report, ignore
from bft.ops.releases import release_with
from bft.ops.running.approved_code import prepare_start
from bft.ops.running.processes import Processes, Shutdown
from bft.ops.running.units import Units
from bft.ops.status.health import Verdict, judge
from bft.ops.status.observation import observe, open_present
from bft.ops.status.releases import Approved, approved_releases
from bft.protocol.quorum import Quorums
from bft.releases.kept import keep

_POLL_S: Final = 0.1
_SETTLING_S: Final = 3.0  # for replicas that have just started to connect to each other


def located(cluster: ClusterDirectory, *, pods: bool = False) -> ClusterDirectory:
    """Return the cluster with the current numbers and addresses of replicas on hosts, and with `pods`, in pods too."""
    if cluster.is_on_hosts or (pods and cluster.is_in_pods):
        return open_present(cluster.directory, cluster.administrator)
    return cluster


def runner_of(cluster: ClusterDirectory, *, grace_s: float = 20.0, report: Report = ignore) -> Processes | Units:
    """Return what starts and stops the replicas of a `located` cluster.  For pods, its methods raise an error."""
    kind = Units if cluster.is_on_hosts else Processes
    return kind(cluster, grace_s=grace_s, report=report)


def bring_up(
    cluster: ClusterDirectory,
    replica: int | None = None,
    *,
    behaviours: Mapping[int, str] | None = None,
    timeout_s: float = 30.0,
    report: Report = ignore,
    environment: Mapping[str, str] | None = None,
) -> Verdict | None:
    """Start `replica`, or all of the member's replicas, and wait until each answers.  Running ones are left alone.

    If this starts all replicas of the cluster, it also waits until the cluster makes progress.  Once a new cluster
    works, its first release is published in the journal.  `environment` is added to that of local replicas.
    Raises ConfigurationError, EnvironmentFailure, InvalidArgument, Removed, ReplicaStopped, NotReady or ServiceError.
    """
    cluster = located(cluster)
    runner = runner_of(cluster, report=report)
    if isinstance(runner, Processes):
        replicas = cluster.local if replica is None else [replica]
        prepare_start(cluster, report)
        verdict = runner.bring_up(replica, timeout_s=timeout_s, behaviours=behaviours, environment=environment)
    elif behaviours:
        raise InvalidArgument("--behaviour requires local replicas; for other machines, see `bft bench run --hosts`")
    else:
        replicas = runner.installed(replica)
        verdict = runner.bring_up(replicas, timeout_s=timeout_s)
    finish_start(cluster, verdict, timeout_s=timeout_s, report=report)
    if verdict is None:
        for number in replicas:
            report(f"replica {number} answers")
    return verdict


def finish_start(cluster: ClusterDirectory, verdict: Verdict | None, *, timeout_s: float, report: Report) -> None:
    """Publish the release in force if enough replicas are running, and report the verdict on a start."""
    if cluster.config.service != KEY_VALUE:
        try:
            _publish_once_working(cluster, timeout_s=timeout_s, report=report)
        except BftError as error:
            report(f"warning: the release is not in the journal yet ({error}); run `bft cluster upgrade` to add it")
    if verdict is not None:
        outcome = verdict.summary if verdict.is_diverged else "makes progress"
        report(f"cluster {short_id(cluster.config.cluster)} {outcome}")


def _publish_once_working(cluster: ClusterDirectory, *, timeout_s: float, report: Report) -> None:
    quorums = Quorums.of(len(cluster.config.replicas))
    for _ in polling(_SETTLING_S, _POLL_S):
        observations = observe(cluster)
        approved = approved_releases(observations, quorums)
        if approved is None or approved.is_published or sum(o.reachable for o in observations) < quorums.quorum:
            return
        if judge(observations, cluster.config.parameters).progress:
            publish_in_force(cluster, approved, identity="admin", timeout_s=timeout_s, report=report)
            return


def publish_in_force(
    cluster: ClusterDirectory, approved: Approved, *, identity: str, timeout_s: float, report: Report
) -> None:
    """Publish the release in force in the journal, if the founding or a restore only recorded its digest."""
    if approved.is_published:
        return
    release = release_with(approved.in_force, cluster)
    if release is None:
        report(f"warning: the release {approved.in_force[:12]} is neither in the journal nor on this machine")
        return

    async def publish() -> None:
        async with connect(cluster.directory, identity=identity, timeout=timeout_s) as client:
            await Admin(client).publish(release.encode())

    keep(cluster.directory, release)
    asyncio.run(publish())


def shut_down(
    cluster: ClusterDirectory,
    replica: int | None = None,
    *,
    grace_s: float = 10.0,
    report: Report = ignore,
    warn: Report = ignore,
) -> Shutdown:
    """Stop `replica`, or all that `bring_up` or the installer has started.  A replica is killed after `grace_s`."""
    cluster = located(cluster)
    was_needed = replica is not None and _is_needed(cluster, replica)
    done = runner_of(cluster, grace_s=grace_s, report=report).shut_down(replica)
    if was_needed and done.stopped:
        warn(f"warning: the cluster needed replica {replica} for its quorum, so clients may have to wait")
    return done


def _is_needed(cluster: ClusterDirectory, replica: int) -> bool:
    """Check whether the cluster makes progress, but may not without this replica."""
    verdict = judge(observe(cluster, needs_root=True), cluster.config.parameters)
    return verdict.progress and replica in verdict.participation.ordering and replica not in verdict.may_stop


def read_logs(
    cluster: ClusterDirectory, replica: int | None = None, *, lines: int | None, follow: bool = False
) -> Iterator[tuple[int, str]]:
    """Yield the last `lines` lines of each replica's log, or all if that is None, with the replica's number.

    With `follow`, keep yielding new lines.
    """
    return runner_of(located(cluster)).read_logs(replica, lines=lines, follow=follow)
