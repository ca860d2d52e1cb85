"""Returning unused space in the state's files to the file system while the replica keeps running.

Gaps are reused, but the files never shrink.  To reclaim the space, the rows are copied to new files a few milliseconds
at a time, and any row that a commit changes after it was copied is copied again.  Once the copy is durable and matches
the last commit, it is renamed into place.  Until then the original files are untouched, and a restart removes the copy.
"""

import asyncio
import shutil
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from bft.consensus.scheduling.disk_guard import WAL_BYTES
from bft.errors import BftError
from bft.state.blocks import REMNANTS, StateDamage
from bft.storage.block_file import BlockFile
from bft.storage.block_format import HEAD, INLINE
from bft.storage.disk_space import DiskSpace

_SLICE_S: Final = 0.004  # wall-clock time, because a row may have to be read from disk
_SLICE_BYTES: Final = 2 << 20
_LONGER_MAX: Final = 16  # the largest factor by which a slice grows while the copy falls behind the commits
_LATE_MAX: Final = 100
_ROW_BYTES: Final = 4096  # the minimum size counted for a row, because LMDB may copy a page for it
_WAIT_S: Final = 0.005  # for a commit of the file
_UNLIMITED_BYTES: Final = 1 << 62  # the commit size of the copy, so that each slice is exactly one commit
_END: Final = b"\xff"  # after every name


class NotDefragmented(Exception):
    """Raised when defragmentation fails and the files are left unchanged.  The message gives the cause and a remedy."""


async def defragment(file: BlockFile, scratch: Path, disk_space: DiskSpace) -> None:
    """Replace the files with a copy that has no gaps, built in the new directory `scratch`.

    Raises NotDefragmented if the copy fails.  If the original files fail, raises the same errors as `BlockFile.flush`.
    """
    loop = asyncio.get_running_loop()
    worker = ThreadPoolExecutor(1, thread_name_prefix="defragment")
    copy = _Copy(file, scratch)
    file.on_commit = copy.note_changed
    try:
        copy.open(disk_space)
        while file.is_committing() or not copy.is_complete:  # in this order: the first may end a commit
            if copy.late > _LATE_MAX:
                raise NotDefragmented("the copy could not keep up with new writes: try again under less load")
            if disk_space.free_bytes < WAL_BYTES // 2 + copy.longer * _SLICE_BYTES and not disk_space.use_reserve():
                raise NotDefragmented("the disk became full during the copy: free disk space or enlarge the disk")
            if copy.is_complete:
                await asyncio.sleep(_WAIT_S)
            else:
                await loop.run_in_executor(worker, copy.slice())
        copy.close()
        # Closing the last descriptor makes the kernel free the file's space, which is slow.
        worker.submit(file.replace_by(scratch).close)
    except OSError as error:
        raise NotDefragmented(f"{scratch}: the copy failed ({error}): check the disk and its free space") from error
    finally:
        file.on_commit = None
        removed = loop.run_in_executor(worker, copy.remove)  # runs after any commit in progress
        worker.shutdown(wait=False)
        await asyncio.shield(removed)


class _Copy:
    """A second `BlockFile` that contains the committed rows of the first, up to a certain name."""

    def __init__(self, file: BlockFile, directory: Path) -> None:
        self._file: Final = file
        self._directory: Final = directory
        self._copy: Any = None  # a `BlockFile`, once it is open
        self._reached = b""
        self._stale: Final = {HEAD, REMNANTS}  # copied or inline rows that have changed since they were copied
        self._gain = 0  # rows copied for the first time minus rows copied again, since the last commit
        self.late = 0  # commits before which the copy gained no ground, minus the other commits

    def open(self, disk_space: DiskSpace) -> None:
        self._directory.mkdir(mode=0o700)
        with _failing_alone():
            self._copy = BlockFile(self._directory, disk_space, sync=True, commit_bytes=_UNLIMITED_BYTES)

    def note_changed(self, names: Iterable[bytes]) -> None:
        self.late = self.late + 1 if self._stale or self._gain < 0 else max(0, self.late - 1)
        self._gain = 0
        self._stale.update([name for name in names if name <= self._reached or name in INLINE])

    @property
    def longer(self) -> int:
        """The factor by which the next slice is longer than usual."""
        return min(_LONGER_MAX, 1 + self.late)

    @property
    def is_complete(self) -> bool:
        return self._reached == _END and not self._stale

    def slice(self) -> Callable[[], None]:
        """Start a commit with the next rows, and return a function that finishes it in another thread.

        Damaged blocks are left out of the copy.
        """
        copy: BlockFile = self._copy
        until = time.monotonic() + self.longer * _SLICE_S
        size = 0
        while not self.is_complete and (not size or (size < self.longer * _SLICE_BYTES and time.monotonic() < until)):
            self._gain += -1 if self._stale else 1
            if self._stale:
                name = self._stale.pop()
            else:
                name = self._reached = next(iter(self._file.names(self._reached, 1)), _END)
                if name == _END:
                    break
            content = self._file.saved(name)
            copy.put(name, content)
            size += max(_ROW_BYTES, len(content or b""))
        copy.begin_commit()  # any failure is raised by `end_commit`
        return _failing_alone()(copy.end_commit)

    def close(self) -> None:
        if self._copy is not None:
            self._copy.close()

    def remove(self) -> None:
        self.close()
        shutil.rmtree(self._directory, ignore_errors=True)


@contextmanager
def _failing_alone() -> Iterator[None]:
    """Convert errors in the copy to OSError, so they are not mistaken for a replica failure or a damaged state."""
    try:
        yield
    except (BftError, StateDamage) as error:
        raise OSError(str(error.__cause__ or error)) from error
