"""The files that tell a replica's first start from a start after a lost disk (docs/consensus.md, The first start).

A replica without a WAL either never ran or has lost its signed statements, and only a replica that never ran may vote
immediately.  Each replica is created with one `Marker`, which allows one first start.  Usually the marker travels with
the replica's directory.  If it stays with the administrator, as on Kubernetes, the replica's empty `Volume` gets a
random id, and `bft cluster begin` spends the marker on that id.
"""

import secrets
from pathlib import Path
from typing import Final

from bft.config.replica import FIRST_START
from bft.storage import wal_segments
from bft.storage.files import remove, rename, sync_directory
from bft.storage.wal import FileWal
from bft_crypto import files

BLANK: Final = "BLANK"
BEGUN: Final = "BEGUN"
LOST: Final = "LOST"  # see `bft.storage.directory`
_ID_BYTES: Final = 16


class Marker:
    """The file `first-start`, which stands beside `replica.toml` so that a disk may be mounted over the data.

    A marker is *unused*, *bound* to the id of a volume, or *spent*.  The last two are `first-start.done`, with the id
    or empty.  That file stays, so that a second copy of the new replica's files allows no second first start.  Every
    change is durable on return.  The methods raise OSError.
    """

    def __init__(self, path: Path) -> None:
        self._unused = path
        self._used = path.with_name(f"{path.name}.done")

    @classmethod
    def of(cls, replica_directory: Path) -> "Marker":
        return cls(replica_directory / FIRST_START)

    @property
    def is_unused(self) -> bool:
        return self._unused.exists() and not self._used.exists()

    @property
    def bound_to(self) -> str:
        """The id of the volume; empty unless the marker is bound."""
        return self._used.read_text(errors="replace") if self._used.exists() else ""

    def allows(self, volume: str) -> bool:
        """Whether the volume with this id may have the first start."""
        return bool(volume) and (self.is_unused or self.bound_to == volume)

    def bind(self, volume: str) -> bool:
        """Reserve the first start for this volume; False if the marker is spent, or bound to another volume."""
        if self.is_unused:
            try:
                files.write_new(self._used, volume.encode(), mode=0o600)
            except FileExistsError:  # another command has come first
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
    """A data directory that is *blank*: it was empty and had no marker, and the replica has signed nothing since.

    The file BLANK contains the id.  It becomes BEGUN when the administrator has ordered the first start.  Both are gone
    before the replica signs anything.  Every change is durable on return.  The methods raise OSError.
    """

    def __init__(self, path: Path) -> None:
        self._path = path

    def label_if_empty(self, marker: Marker) -> None:
        """Give the volume an id, unless it has a WAL or the replica has a marker of its own."""
        self._path.mkdir(mode=0o700, exist_ok=True)
        if not (marker.is_unused or FileWal.exists(self._path) or self.blank_id or self.is_begun):
            files.replace(self._path / BLANK, secrets.token_hex(_ID_BYTES).encode(), mode=0o600)

    @property
    def blank_id(self) -> str:
        """Empty unless the volume is blank."""
        path = self._path / BLANK
        return path.read_text(errors="replace") if path.exists() else ""

    @property
    def is_begun(self) -> bool:
        """Whether the volume has a marker of its own, from the administrator's order."""
        return (self._path / BEGUN).exists()

    def begin(self) -> None:
        """Make a blank volume look as if the replica had never run, and had its marker.  The data must be closed.

        The WAL records an assumed loss, and no statement of the replica.  It is removed now and not at the next start,
        because release 0.1 could run in between, ignore BEGUN, and sign.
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
        """Call this before the replica signs anything."""
        for name in (BLANK, BEGUN):
            if (self._path / name).exists():
                remove(self._path / name)
