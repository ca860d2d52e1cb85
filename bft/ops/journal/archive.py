"""Opens an archive of the journal for a command, and tells how much of the journal it has."""

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple, TypeAlias

from bft.config import load_cluster
from bft.config.cluster import FILE_NAME
from bft.errors import EnvironmentFailure
from bft.ops.descriptions import moment
from bft.ops.progress import Report, ignore
from bft.proofs.epochs import Epochs, load_epochs
from bft.proofs.journal import ProvenCheckpoint
from bft.protocol.messages import Seq
from bft.storage.archive import Archive
from bft.storage.archive_files import PRIVATE, PUBLIC, without

Progress: TypeAlias = Callable[[int, int], None]  # gets how many batches are done, and of how many


class ArchiveGap(NamedTuple):
    """Batches that an archive lacks."""

    first: Seq
    last: Seq
    after_ns: int | None  # the time of the batch before them; None: they are the first
    before_ns: int | None  # the time of the batch after them; None: they are the last

    def __str__(self) -> str:
        times = [f"after {moment(self.after_ns)}"] if self.after_ns is not None else []
        if self.before_ns is not None:
            times.append(f"before {moment(self.before_ns)}")
        return ", ".join(filter(None, [f"batches {self.first} to {self.last}", " and ".join(times)]))


class ArchiveExtent(NamedTuple):
    """How much of the journal an archive has."""

    checkpoint: ProvenCheckpoint
    until_ns: int  # the time of the last batch that it has, up to the checkpoint; 0 if it has none
    gaps: list[ArchiveGap]

    @classmethod
    def of(cls, archive: Archive, checkpoint: ProvenCheckpoint) -> "ArchiveExtent":
        """Reads the ends of each range.  Raises EnvironmentFailure."""
        return cls.of_ranges(archive.ranges, checkpoint, archive.time_of)

    @classmethod
    def of_ranges(
        cls, ranges: list[range], checkpoint: ProvenCheckpoint, time_of: Callable[[Seq], int | None]
    ) -> "ArchiveExtent":
        """`time_of` is asked only for the first and the last batch of a range, or the checkpoint's."""
        size = checkpoint.size
        gaps = [
            ArchiveGap(
                each[0],
                each[-1],
                time_of(each[0] - 1) if each[0] > 1 else None,
                time_of(each.stop) if each[-1] < size else None,
            )
            for each in without([range(1, size + 1)], ranges)
        ]
        until_ns = gaps[-1].after_ns if gaps and gaps[-1].last == size else time_of(size)
        return cls(checkpoint, until_ns or 0, gaps)

    @property
    def batches(self) -> int:
        return self.checkpoint.size - sum([gap.last - gap.first + 1 for gap in self.gaps])


def open_archive(path: Path, cluster: Path | None, report: Report = ignore) -> Archive:
    """Open an archive with the keys of `cluster`, or with its own copy, and then tell `report`.  Raises BftError."""
    return Archive.open(path, trusted_epochs(path, cluster, report))


def trusted_epochs(archive: Path, cluster: Path | None, report: Report) -> Epochs:
    """The epochs that an archive is verified with.  Raises BftError."""
    if not archive.exists():
        raise EnvironmentFailure(f"{archive}: no such directory: `bft journal sync` makes an archive")
    if cluster is not None:
        return load_epochs(cluster)
    if not (archive / FILE_NAME).is_file():
        if (archive / PRIVATE).is_dir() and not (archive / PUBLIC).exists():
            raise EnvironmentFailure(f"{archive} has no checkpoint yet: run `bft journal sync` until it succeeds")
        raise EnvironmentFailure(f"{archive} has no copy of {FILE_NAME}: name the cluster's first one with --cluster")
    config = load_cluster(archive / FILE_NAME)
    report(f"trusting the archive's own copy of {FILE_NAME}, whose fingerprint is {config.fingerprint}")
    return Epochs((config,))
