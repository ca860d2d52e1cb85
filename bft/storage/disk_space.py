"""Room on a replica's disk: how much is left, and a reserve with which the replica starts when there is none.

A full disk must not end a replica for good.  To give room back it has to start, execute deletes and save the smaller
state, and each of these writes before it frees.  So a file keeps room for them.  It is removed when they find none, and
made again when the disk has room.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from bft.errors import StorageFailure

RESERVE: Final = "reserve"
RESERVE_BYTES: Final = 16 << 20  # four segments of the log: some hundred batches of small operations
AMPLE_BYTES: Final = 2 * RESERVE_BYTES  # with less left, the disk is not asked for a reserve
_FULL_BYTES: Final = 1 << 20  # with less left, a write that failed did so for lack of room


class DiskFull(StorageFailure):
    """The disk is full.  What was to be written is not there; everything else is as it was."""


class DiskSpace:
    """The room that one data directory has."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._reserve = directory / RESERVE

    @property
    def free_bytes(self) -> int:
        """The room that is left for this replica, besides the reserve."""
        found = os.statvfs(self._directory)
        return found.f_bavail * found.f_frsize

    @property
    def is_full(self) -> bool:
        return self.free_bytes < _FULL_BYTES

    def keep_reserve(self) -> None:
        """Make the reserve if it is missing and the disk has ample room."""
        if not self._reserve.exists() and self.free_bytes >= AMPLE_BYTES:
            self._make_reserve()

    def use_reserve(self) -> bool:
        """Give its room back to the disk; False if there is no reserve."""
        try:
            self._reserve.unlink()
        except FileNotFoundError:
            return False
        return True

    @contextmanager
    def reserve_in_use(self) -> Iterator[None]:
        """Use the reserve for the block, and make it again if it still fits."""
        had_reserve = self.use_reserve()
        try:
            yield
        finally:
            if had_reserve:
                self._make_reserve()

    def _make_reserve(self) -> None:
        try:
            with self._reserve.open("xb") as file:
                file.write(os.urandom(RESERVE_BYTES))  # some file systems give zeros no room
                os.fsync(file.fileno())
        except OSError:  # the log meets the same trouble, and tells of it
            self._reserve.unlink(missing_ok=True)
