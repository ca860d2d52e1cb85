"""Space on a replica's disk: how much is left, and a reserve that lets the replica start on a full disk.

A full disk must not stop a replica for good.  To free space the replica has to start, execute deletes and save the
smaller state, and each step writes before freeing anything.  So a reserve file holds space for the steps.  The file is
removed when a step finds the disk full, and made again when the disk has space.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from bft.errors import StorageFailure
from bft.scheduling.disk_guard import RESERVE_BYTES

RESERVE: Final = "reserve"
_AMPLE_BYTES: Final = 2 * RESERVE_BYTES  # with less left, the disk is not asked for a reserve
_FULL_BYTES: Final = 1 << 20  # with less left, a failed write is blamed on a full disk


class DiskFull(StorageFailure):
    """The disk is full.  The new data was not written; all earlier data is unchanged."""


def is_disk_full(error: BaseException) -> bool:
    """Whether the disk is full, rather than broken."""
    return isinstance(error, OSError) and error.errno in {errno.ENOSPC, errno.EDQUOT}


class DiskSpace:
    """The disk space of one data directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._reserve = directory / RESERVE

    @property
    def free_bytes(self) -> int:
        """The space that is left for the replica, besides the reserve."""
        found = os.statvfs(self._directory)
        return found.f_bavail * found.f_frsize

    @property
    def free_files(self) -> int | None:
        """The inodes that are left for the replica; None if the file system does not count them."""
        found = os.statvfs(self._directory)
        return found.f_favail if found.f_files else None

    @property
    def available_bytes(self) -> int:
        """The space that is left for the replica, with the reserve if that is there."""
        return self.free_bytes + RESERVE_BYTES * self._reserve.exists()

    @property
    def is_full(self) -> bool:
        return self.free_bytes < _FULL_BYTES

    def keep_reserve(self) -> None:
        """Make the reserve if the file is missing and the disk has ample space."""
        if not self._reserve.exists() and self.free_bytes >= _AMPLE_BYTES:
            self._make_reserve()

    def use_reserve(self) -> bool:
        """Free the reserve's space; False if there is no reserve."""
        try:
            self._reserve.unlink()
        except FileNotFoundError:
            return False
        return True

    @contextmanager
    def reserve_in_use(self) -> Iterator[None]:
        """Free the reserve for the block, and make the reserve again afterwards if the disk has the space."""
        had_reserve = self.use_reserve()
        try:
            yield
        finally:
            if had_reserve:
                self._make_reserve()

    def _make_reserve(self) -> None:
        try:
            with self._reserve.open("xb") as file:
                file.write(os.urandom(RESERVE_BYTES))  # some file systems allocate no space for zeros
                os.fsync(file.fileno())
        except OSError:  # the WAL meets the same error and reports it
            self._reserve.unlink(missing_ok=True)
