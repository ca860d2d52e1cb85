"""Decides whether a restart may run a release that is not approved, and makes the stopped replicas do so."""

from collections.abc import Sequence
from shlex import quote

from bft.errors import ServiceError
from bft.ops.directory import ClusterDirectory
from bft.ops.progress import Report
from bft.ops.releases import (
    check_before_proposing,
    check_installed,
    inspected,
    last_in_force,
    override,
    release_folders,
)
from bft.ops.running.approved_code import provide
from bft.ops.status.finding import Kind
from bft.ops.status.health import judge
from bft.ops.status.observation import Observation
from bft.ops.status.releases import approved_releases, overriding_releases
from bft.protocol.quorum import Quorums
from bft.releases.kept import keep
from bft.releases.release import Release


def release_to_override(
    cluster: ClusterDirectory, replicas: Sequence[int], observations: Sequence[Observation]
) -> Release | None:
    """Return the installed release if it is not approved, and None otherwise.

    For an unapproved release, raises ServiceError unless an override is necessary.  It is if the cluster is stuck,
    or if other members have already got it working again by overriding for the same release.
    """
    quorums = Quorums.of(len(observations))
    approved = approved_releases(observations, quorums)
    unapproved = check_installed(cluster, replicas, approved)
    if unapproved is None:
        return None
    if unapproved.digest in overriding_releases(observations, quorums):
        return unapproved
    verdict = judge(observations, cluster.config.parameters)
    if verdict.progress and verdict.overdue is None and not verdict.found(Kind.STATES_DIFFER):
        raise ServiceError(
            "nothing was changed: an override is only for a halt, a crash or a hang, but the cluster is working; get "
            f"the release {unapproved.digest[:12]} approved with `bft cluster upgrade {quote(str(cluster.directory))}`"
        )
    check_override(cluster, unapproved)
    return unapproved


def check_override(cluster: ClusterDirectory, release: Release) -> None:
    """Raise BftError if the release has a defect, unless the member or its replicas keep it from an earlier use."""
    is_kept = any((folder / f"{release.digest}.zip").exists() for folder in release_folders(cluster))
    check_before_proposing(inspected(cluster, release, check=True), is_approved=is_kept)


def override_all(
    cluster: ClusterDirectory, replicas: Sequence[int], release: Release, earlier: Sequence[Observation], report: Report
) -> None:
    """Make the stopped replicas run `release` instead of the one in force, and report the override.

    All of them replace the same release, including a lagging replica that has not reached it yet.
    """
    replaced = reported_in_force(earlier) or last_in_force(cluster)
    keep(cluster.directory, release)
    provide(cluster, release)
    directories = [cluster.replica(replica) for replica in replicas]
    for directory in directories:
        override(directory, release.digest, replaced=replaced, others=directories)
    report(override_note(release))


def reported_in_force(observations: Sequence[Observation]) -> str:
    """Return the digest of the release in force, or "" if too few replicas report it."""
    approved = approved_releases(observations, Quorums.of(len(observations)))
    return "" if approved is None else approved.in_force


def override_note(release: Release) -> str:
    """Tell the operator what an override means, and how to end it."""
    return (
        f"the release {release.digest[:12]} will run without an approval, which is recorded in the journal; once the "
        "cluster works again, get it approved with `bft cluster upgrade`"
    )
