"""Tracking free disk space, and keeping a reserve that lets a replica start on a full disk.

A full disk must not stop a replica permanently.  To free space, the replica has to start, execute deletes and save the
smaller state, and each of these steps writes before it frees anything.  A reserve file holds the space for them.  It is
removed when a step finds the disk full, and recreated once there is enough space.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from bft.consensus.scheduling.disk_guard import RESERVE_BYTES
from bft.errors import StorageFailure

RESERVE: Final = "reserve"
_AMPLE_BYTES: Final = 2 * RESERVE_BYTES  # no reserve is created if less than this is free
_FULL_BYTES: Final = 1 << 20  # a failed write is blamed on a full disk if less than this is free


class DiskFull(StorageFailure):
    """Raised when the disk is full.  The new data was not written, and all earlier data is unchanged."""

    @property
    def exceeds_quota(self) -> bool:
        """Whether the cause is a quota, in which case the file system may still report free space."""
        return isinstance(self.__cause__, OSError) and self.__cause__.errno == errno.EDQUOT


def is_disk_full(error: BaseException) -> bool:
    """Return whether `error` means that the disk is full rather than broken."""
    return isinstance(error, OSError) and error.errno in {errno.ENOSPC, errno.EDQUOT}


class DiskSpace:
    """The disk space of one data directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._reserve = directory / RESERVE

    @property
    def free_bytes(self) -> int:
        """The space that is left for the replica, excluding the reserve."""
        found = os.statvfs(self._directory)
        return found.f_bavail * found.f_frsize

    @property
    def free_files(self) -> int | None:
        """The number of inodes left for the replica, or None if the file system does not count them."""
        found = os.statvfs(self._directory)
        return found.f_favail if found.f_files else None

    @property
    def available_bytes(self) -> int:
        """The space that is left for the replica, including the reserve if it exists."""
        available = self.free_bytes
        if self._reserve.exists():
            available += RESERVE_BYTES
        return available

    @property
    def is_full(self) -> bool:
        return self.free_bytes < _FULL_BYTES

    def keep_reserve(self) -> None:
        """Create the reserve if it is missing and the disk has plenty of space."""
        if not self._reserve.exists() and self.free_bytes >= _AMPLE_BYTES:
            self._make_reserve()

    def use_reserve(self) -> bool:
        """Free the reserved space.  Return False if there is no reserve."""
        try:
            self._reserve.unlink()
        except FileNotFoundError:
            return False
        return True

    @contextmanager
    def reserve_in_use(self) -> Iterator[None]:
        """Free the reserve for the duration of the `with` block, and recreate it afterwards if there is space."""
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
        except OSError:  # the WAL will run into the same error and report it
            self._reserve.unlink(missing_ok=True)
