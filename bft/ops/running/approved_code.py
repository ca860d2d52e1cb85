"""Gives local replicas the approved release that they start with, which is found by its digest.

Source that the user has edited since is never chosen.  Hosts and pods get their code from the installer and images.
"""

from collections.abc import Sequence
from contextlib import suppress
from shlex import quote

from bft.common.config.cluster import KEY_VALUE
from bft.errors import BftError
from bft.ops.directory import RESTORED_RELEASE, ClusterDirectory
from bft.ops.progress import Report, ignore
from bft.ops.releases import check_start, inspected, installed_release, notes_of, release_folders
from bft.ops.status.observation import Observation, observe
from bft.ops.status.releases import Approved, approved_releases, overriding_releases
from bft.protocol.quorum import Quorums
from bft.releases.kept import START_RELEASE, find_by_digest, keep, start_with
from bft.releases.release import Release, find_release


def _has_local_code(cluster: ClusterDirectory) -> bool:
    return cluster.config.service != KEY_VALUE and not (cluster.is_on_hosts or cluster.is_in_pods)


def prepare_start(cluster: ClusterDirectory, report: Report = ignore, *, successors: bool = True) -> None:
    """Give the replicas the latest approved release that loads, so that a broken successor keeps no cluster down.

    A member that has not been admitted cannot tell what is approved, and introduces its own copy of the code.
    """
    if not _has_local_code(cluster):
        return
    observations = observe(cluster)
    if not cluster.local and _approved(observations) is None and (source := _source(cluster)):
        provide(cluster, source)
        return
    pending, running = _approved_here(cluster, observations, report)
    for release in pending if successors else ():
        try:
            inspected(cluster, release)
        except BftError as error:
            report(f"warning: starting without the approved release {release.digest[:12]}: {error.__cause__}")
        else:
            provide(cluster, release)
            return
    if running is not None:
        provide(cluster, running)


def prepare_restart(
    cluster: ClusterDirectory, replicas: Sequence[int], observations: Sequence[Observation], report: Report
) -> None:
    """Give the replicas the latest approved release.  Raises BftError if they would not start with it."""
    if not _has_local_code(cluster):
        return
    pending, running = _approved_here(cluster, observations, report)
    release = pending[0] if pending else running
    if release is not None:
        check_start(cluster, replicas, release, _approved(observations))
        provide(cluster, release)


def provide(cluster: ClusterDirectory, release: Release) -> None:
    """Make the local replicas start with this release from now on."""
    if _has_local_code(cluster):
        for directory in (*map(cluster.replica, cluster.local), *cluster.outsiders):
            start_with(directory, release)


def _approved_here(
    cluster: ClusterDirectory, observations: Sequence[Observation], report: Report
) -> tuple[list[Release], Release | None]:
    """Return the successors on this machine, the preferred one first, and the release that executes until then."""
    service = cluster.config.service
    given = [cluster.replica(each) / START_RELEASE for each in cluster.local]
    source = _source(cluster)
    forms = {} if source is None else {each.digest: each for each in (source, source.unconfined())}

    def find(digest: str) -> Release | None:
        release = forms.get(digest) or find_by_digest(service, digest, [*release_folders(cluster), *given])
        if release is not None:
            keep(cluster.directory, release)  # for a replica with a new disk
        return release

    successors, executing = _digests(cluster, observations)
    pending = list(filter(None, map(find, sorted(successors, key=lambda digest: digest not in forms))))
    running = next(filter(None, map(find, executing)), None)
    if not executing:  # a first start, or only new disks
        saved = [find_release(service, path) for path in (*given, cluster.directory / RESTORED_RELEASE)]
        running = next((each.unconfined() for each in saved if each), None) or find(cluster.config.release)
    if source and running and all(each.files != source.files for each in (running, *pending)):
        report(
            f"warning: {source.place} differs from the approved release and does not run; propose it with `bft cluster "
            f"upgrade {quote(str(cluster.directory))}`"
        )
    return pending, running


def _digests(cluster: ClusterDirectory, observations: Sequence[Observation]) -> tuple[list[str], list[str]]:
    """Return the successors, newest first, and any overrides followed by the release in force, if those are known."""
    approved = _approved(observations)
    notes = [note for note in notes_of(cluster) if note.approved]
    known = notes[-1].approved if notes else ()
    if approved is not None:  # the note decides the order, because a faulty replica can influence the reported one
        ordered = dict.fromkeys([*known, *approved.successors])
        known = (approved.in_force, *[digest for digest in ordered if digest in approved.successors])
    if not known:
        return [], []
    in_force, *successors = known
    overrides = [note.instead_of(in_force) for note in notes if note.instead_of(in_force) != in_force]
    if not notes:  # with a new disk, the replica waits for its operator only if it has the others' override
        overrides = overriding_releases(observations, Quorums.of(len(observations)))
    return successors[::-1], [*overrides, in_force]


def _approved(observations: Sequence[Observation]) -> Approved | None:
    return approved_releases(observations, Quorums.of(len(observations)))


def _source(cluster: ClusterDirectory) -> Release | None:
    with suppress(BftError):
        source = installed_release(cluster.config.service)
        if source is not None and not source.objection:
            return source
    return None
