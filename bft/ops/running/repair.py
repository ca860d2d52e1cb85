"""Examines the data of a stopped replica, and sets damaged data aside so that the replica can join again."""

from pathlib import Path
from typing import NamedTuple

from bft.common.codec import Limits
from bft.common.config.replica import load_replica
from bft.common.proofs.epochs import in_present_epoch
from bft.errors import ForeignDataError
from bft.ops.machines.launcher import replica_environment
from bft.storage import repair
from bft.storage.directory import DirectoryLock
from bft.storage.files import stopping_on_error
from bft.storage.recent_results import forget_results
from bft.storage.wal_format import Identity


class RepairResult(NamedTuple):
    """The findings of a repair, and the action taken."""

    findings: list[repair.PartCondition]
    aside: Path | None  #: where the old data is kept
    conclusion: str


def repair_replica(directory: Path, *, force: bool = False, delete: bool = False) -> RepairResult:
    """Set the data aside if it is damaged, or with `force`; with `delete` keep no copy. Raises BftError."""
    config = in_present_epoch(load_replica(directory, replica_environment()))
    cluster = config.cluster
    with DirectoryLock.acquire(config.data):
        if repair.is_lost(config.data):
            return RepairResult([], None, "the directory contains no data that could be damaged; start the replica")
        is_foreign = False
        try:
            findings = repair.examine(
                config.data, Identity(cluster.cluster, config.first_id), Limits.of(cluster.parameters)
            )
        except ForeignDataError:
            if not force:
                raise
            findings = []
            is_foreign = True
        if not force and all(finding.sound for finding in findings):
            return RepairResult(findings, None, "nothing is damaged, and nothing was changed")
        aside = repair.set_aside(config.data, with_journal=is_foreign)
        if delete:
            repair.discard(aside)
    kept = "was deleted" if delete else f"was moved to {aside}"
    conclusion = f"the old data {kept}; start the replica, and it will rejoin with data from its peers"
    return RepairResult(findings, None if delete else aside, conclusion)


def accept_results(directory: Path) -> None:
    """Allow the stopped replica to accept different results when it replays its WAL at the next start.

    Raises BftError.
    """
    data = load_replica(directory, replica_environment()).data
    with DirectoryLock.acquire(data), stopping_on_error(data):
        forget_results(data)
