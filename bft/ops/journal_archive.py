"""Opens an archive of the journal for a command."""

from pathlib import Path

from bft.config import load_cluster
from bft.config.cluster import FILE_NAME
from bft.errors import EnvironmentFailure
from bft.ops.progress import Report, ignore
from bft.proofs.epochs import Epochs, load_epochs
from bft.storage.archive import Archive


def open_archive(path: Path, cluster: Path | None, report: Report = ignore) -> Archive:
    """Open an archive with the keys of `cluster`, or with its own copy, which `report` is told.  Raises BftError."""
    return Archive.open(path, trusted_epochs(path, cluster, report))


def trusted_epochs(archive: Path, cluster: Path | None, report: Report) -> Epochs:
    """The epochs that an archive is verified with.  Raises BftError."""
    if not archive.exists():
        raise EnvironmentFailure(f"{archive}: no such directory: `bft journal sync` makes an archive")
    if cluster is not None:
        return load_epochs(cluster)
    if not (archive / FILE_NAME).is_file():
        raise EnvironmentFailure(f"{archive} has no copy of {FILE_NAME}: name the cluster's first one with --cluster")
    config = load_cluster(archive / FILE_NAME)
    report(f"trusting the archive's own copy of {FILE_NAME}, whose fingerprint is {config.fingerprint}")
    return Epochs((config,))
