"""Tries the installed release on a copy of the state, before an upgrade is final.

The copy is a verified backup, if possible of the files of the member's own replica, which requires no right in the
policy.  Clients keep writing meanwhile, so a row can still fail after a trial that passed.
"""

import asyncio
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from bft.client.admin import NoRight
from bft.client.identity import identity_directory, load_identity
from bft.common.config.replica import Durability, load_replica
from bft.common.proofs.epochs import load_epochs
from bft.errors import (
    BftError,
    ConfigurationError,
    DataDirectoryError,
    EnvironmentFailure,
    ExitCode,
    NoQuorum,
    ServiceError,
)
from bft.governance.versions import Versions
from bft.ops.directory import ClusterDirectory, local_epochs, replicas_by_key
from bft.ops.free_space import require_space, state_bytes
from bft.ops.journal.reexecution import Reexecution
from bft.ops.journal.release_choice import Code, CodeInDoubt, NamedCode
from bft.ops.machines.hosts import units_of
from bft.ops.polling import polling
from bft.ops.progress import Report
from bft.ops.releases import release_folders
from bft.ops.restore.backup import SavedBackup, back_up_own, open_backups, own_replicas, take_backup
from bft.ops.restore.from_hosts import download_journal
from bft.ops.status.observation import Observation, observe
from bft.ops.trial.comparison import Comparison
from bft.ops.trial.recent_calls import RecentCalls
from bft.protocol.messages import Seq
from bft.protocol.quorum import Quorums
from bft.releases.child import ChildFailed
from bft.releases.release import Release
from bft.storage.scratch import scratch_directory

_SPACE_FACTOR: Final = 5  # the backup, the state, the new rows and indexes, and room for a replica on the same disk
_JOURNAL_S: Final = 60.0
_CATCH_UP_S: Final = 10.0
_POLL_S: Final = 0.1


class Job(NamedTuple):
    """The inputs of a trial."""

    cluster: Path
    backup: Path
    folders: Sequence[Path]  # with kept releases
    recent: RecentCalls  # up to the backup's checkpoint
    successor: Release
    versions: Versions
    own_key: bytes = b""  # of a replica of this member, whose override the operator has decided on
    step_s: float = 30.0  # a step that takes longer counts as a hang


def try_upgrade(cluster: ClusterDirectory, successor: Release, wanted: Versions, *, report: Report) -> None:
    """Report what the `successor` would do to the data and to recent calls under the `wanted` versions.

    Raises ServiceError if the trial fails or the release in force is missing, and another BftError if it cannot run.
    """
    try:
        _try_on_copy(cluster, successor, wanted, report)
    except ServiceError as error:
        raise ServiceError(f"nothing was changed: {error}, or pass --no-trial to upgrade regardless") from error
    except (BftError, OSError) as error:
        failure = BftError(f"nothing was changed, because the trial could not run: {error}; --no-trial skips it")
        failure.exit_code = error.exit_code if isinstance(error, BftError) else ExitCode.ENVIRONMENT
        raise failure from error


def _try_on_copy(cluster: ClusterDirectory, successor: Release, wanted: Versions, report: Report) -> None:
    place = Path(tempfile.gettempdir())
    observations = observe(cluster)
    require_space(place, _SPACE_FACTOR * state_bytes(observations), "set TMPDIR to a directory with more room")
    with scratch_directory(place) as scratch:
        backup = scratch / "backup"
        replica, saved = _copy_state(cluster, observations, backup, report)
        recent = RecentCalls()
        unread = _collect_calls(cluster, replica, saved.seq, recent)
        own_key = _own_key(cluster, replica)
        # The data is tried regardless, so that an operator who then skips the trial knows that much.
        run(Job(cluster.directory, backup, release_folders(cluster), recent, successor, wanted, own_key), report)
    if not unread and recent.has_gaps and not recent.sample():
        unread = "the journal does not contain them; make some typical calls, and try again"
    if unread:
        raise EnvironmentFailure(f"the stored data has passed, but the recent calls could not be read: {unread}")


def _copy_state(
    cluster: ClusterDirectory, observations: Sequence[Observation], out: Path, report: Report
) -> tuple[int | None, SavedBackup]:
    """Back up all that the cluster had executed.  Also returns the own replica whose files were copied, if any."""
    executed = Quorums.of(len(observations)).vouched([o.status.last_executed for o in observations])
    replica = _replica_to_copy(cluster, observations, executed)
    if replica is not None:
        report(f"trying the release on a copy of the state of replica {replica}")
        with suppress(NoQuorum, DataDirectoryError):  # the files are damaged, or the replica runs elsewhere
            return replica, back_up_own(cluster, replica, out, at_least=executed)
        out.unlink(missing_ok=True)
    report("trying the release on a fresh backup")
    return None, _take_fresh_backup(cluster, out)


def _replica_to_copy(cluster: ClusterDirectory, observations: Sequence[Observation], executed: Seq) -> int | None:
    """Return an own replica that has reached the batch `executed`, or None.

    A stopped or lagging replica may lack the very row on which the release fails.
    """
    own = [observations[replica] for replica in own_replicas(cluster)]
    running = [o.id for o in own if o.reachable and o.status.durability != Durability.MEMORY]
    if not running:
        return None
    for _ in polling(_CATCH_UP_S, _POLL_S):
        latest = max(observe(cluster, running), key=lambda o: o.status.last_executed)
        if latest.status.last_executed >= executed:
            return latest.id
    return None


def _take_fresh_backup(cluster: ClusterDirectory, out: Path) -> SavedBackup:
    try:
        return take_backup(cluster.directory, out, identity=cluster.administrator or "admin")
    except NoRight as error:
        raise ConfigurationError(
            "this machine cannot read the files of a replica that is up to date, and the policy does not let its "
            "administrator read all keys; run `bft policy grant NAME --read '*' --journal`"
        ) from error


def _collect_calls(cluster: ClusterDirectory, replica: int | None, checkpoint: Seq, recent: RecentCalls) -> str:
    """Add the calls up to a checkpoint.  Returns why that failed, or ""."""
    try:
        for batches in recent.windows(checkpoint):
            _read_journal(cluster, replica, batches, recent)
    except (BftError, OSError) as error:
        return str(error) or "the replicas did not send their journal in time; run `bft doctor`"
    return ""


def _own_key(cluster: ClusterDirectory, copied: int | None) -> bytes:
    """Return the key of the replica that was copied, or otherwise of one whose directory is here, or b""."""
    keys = cluster.config.replica_keys
    if copied is not None:
        return keys[copied]
    return next((key for key in replicas_by_key(cluster.directory) if key in keys), b"")


def run(job: Job, report: Report) -> None:
    """Raise ServiceError unless the trial passes, or another BftError or OSError if the copy cannot be used."""
    try:
        try:
            _compare(job, report)
        except CodeInDoubt as doubt:
            _compare(job, report, _own_decisions(job, doubt), doubt.seq)
    except CodeInDoubt as doubt:
        raise ServiceError(
            f"the trial cannot run, because other replicas state that they executed batch {doubt.seq} with other code "
            "than yours; run `bft doctor`, and try again once your replica has their override"
        ) from doubt
    except ChildFailed as error:
        raise ServiceError(f"{error.reason} while the trial was working on the copy of the state; try again") from error


def _own_decisions(job: Job, doubt: CodeInDoubt) -> list[NamedCode]:
    """Name the code as the operator did for the member's own replica.  A later decision voids an earlier one."""
    named: list[NamedCode] = []
    for statement in doubt.statements:
        if statement.key == job.own_key:
            named = [each for each in named if each.first < statement.first]
            named.append(NamedCode(statement.code, statement.first))
    return named


def _compare(job: Job, report: Report, named: Sequence[NamedCode] = (), first_new: Seq = 0) -> None:
    """`job.recent` has the calls before batch `first_new` already."""

    def add_calls(done: Reexecution) -> None:
        if done.seq >= first_new:
            job.recent.add(done.last_batch())

    with open_backups(
        [job.backup],
        load_epochs(job.cluster),
        trust_prepared=True,
        code=Code(folders=job.folders, named=named),
        on_batch=add_calls,
        timeout_s=job.step_s,
    ) as copy:
        running = copy.stated.overrides.get(job.own_key, copy.stated.in_force)
        current = copy.choice.require(running, "the trial")
        comparison = Comparison(copy, current, job.recent, report=report, step_s=job.step_s)
        comparison.require_no_new_failure(job.successor, job.versions)


def _read_journal(cluster: ClusterDirectory, replica: int | None, batches: range, recent: RecentCalls) -> None:
    """Add batches from the files of an own replica, or otherwise over the network if the policy allows it."""
    epochs = local_epochs(cluster.directory)
    if replica is None:
        identity = load_identity(identity_directory(cluster.directory, cluster.administrator or "admin"))
        asyncio.run(asyncio.wait_for(recent.fetch(identity, epochs, batches), _JOURNAL_S))
    elif replica in cluster.local:
        recent.read_local(load_replica(cluster.replica(replica)).data, epochs, batches)
    else:
        unit = units_of(cluster.directory, cluster.config)[replica]
        with scratch_directory(Path(tempfile.gettempdir())) as data:
            download_journal(unit, batches, epochs.current.parameters.checkpoint_interval, data)
            recent.read_local(data, epochs, batches)
