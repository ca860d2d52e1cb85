"""The files that distinguish a replica's first start from a start after a lost disk.

A replica without a WAL has either never run or lost its signed statements, and only one that has never run may vote
immediately.  Each replica is created with one `Marker`, which allows one first start.  Usually the marker travels with
the replica's directory.  If it stays with the administrator, as on Kubernetes, the replica's empty `Volume` gets a
random id, and `bft cluster begin` spends the marker on that id.  See "The first start" in docs/consensus.md.
"""

import secrets
from pathlib import Path
from typing import Final

from bft.common.config.replica import FIRST_START
from bft.storage import wal_segments
from bft.storage.files import remove, rename, sync_directory
from bft.storage.wal import FileWal
from bft_crypto import files

BLANK: Final = "BLANK"
BEGUN: Final = "BEGUN"
LOST: Final = "LOST"  # see `bft.storage.directory`
_ID_BYTES: Final = 16


class Marker:
    """The `first-start` file, which is kept next to `replica.toml` so that a disk can be mounted over the data.

    A marker is *unused*, *bound* to the id of a volume, or *spent*.  In the last two states the file is called
    `first-start.done`, and contains the id or is empty, respectively.  That file is kept so that a second copy of the
    new replica's files cannot allow a second first start.  Every change is durable on return.  Methods raise OSError.
    """

    def __init__(self, path: Path) -> None:
        self._unused = path
        self._used = path.with_name(f"{path.name}.done")

    @classmethod
    def of(cls, replica_directory: Path) -> Marker:
        return cls(replica_directory / FIRST_START)

    @property
    def is_unused(self) -> bool:
        return self._unused.exists() and not self._used.exists()

    @property
    def bound_to(self) -> str:
        """The id of the volume that the marker is bound to, or an empty string if it is not bound."""
        return self._used.read_text(errors="replace") if self._used.exists() else ""

    def allows(self, volume: str) -> bool:
        """Return whether the volume with this id may perform the first start."""
        return bool(volume) and (self.is_unused or self.bound_to == volume)

    def bind(self, volume: str) -> bool:
        """Reserve the first start for a volume.  Return False if the marker is spent or bound to another volume."""
        if self.is_unused:
            try:
                files.write_new(self._used, volume.encode(), mode=0o600)
            except FileExistsError:  # another command got there first
                return False
            remove(self._unused)
        return self.bound_to == volume

    def spend(self) -> None:
        if self._unused.exists():
            rename(self._unused, self._used)
            sync_directory(self._used.parent)
        elif self.bound_to:
            files.replace(self._used, b"", mode=0o600)


class Volume:
    """A data directory that may be *blank*: it was empty and had no marker, and the replica has signed nothing since.

    The file BLANK contains the volume's id.  It is renamed to BEGUN when the administrator orders the first start.
    Both are removed before the replica signs anything.  Every change is durable on return.  Methods raise OSError.
    """

    def __init__(self, path: Path) -> None:
        self._path = path

    def label_if_empty(self, marker: Marker) -> None:
        """Assign an id to the volume, unless it contains a WAL or the replica has its own marker."""
        self._path.mkdir(mode=0o700, exist_ok=True)
        if not (marker.is_unused or FileWal.exists(self._path) or self.blank_id or self.is_begun):
            files.replace(self._path / BLANK, secrets.token_hex(_ID_BYTES).encode(), mode=0o600)

    @property
    def blank_id(self) -> str:
        """The id of the volume if it is blank, and otherwise an empty string."""
        path = self._path / BLANK
        return path.read_text(errors="replace") if path.exists() else ""

    @property
    def is_begun(self) -> bool:
        """Whether the administrator has ordered a first start on this volume."""
        return (self._path / BEGUN).exists()

    def begin(self) -> None:
        """Reset a blank volume so that the replica starts as if for the first time.  The data must be closed.

        At this point the WAL only records an assumed loss and contains no signed statements, so it is safe to remove.
        """
        if not self.blank_id:
            return
        for prefix in (wal_segments.SEGMENT, wal_segments.BASE):
            for _, path in wal_segments.numbered(self._path, prefix):
                path.unlink()
        remove(self._path / LOST)
        rename(self._path / BLANK, self._path / BEGUN)
        sync_directory(self._path)

    def mark_used(self) -> None:
        """Remove the BLANK and BEGUN files.  Call this before the replica signs anything."""
        for name in (BLANK, BEGUN):
            if (self._path / name).exists():
                remove(self._path / name)
