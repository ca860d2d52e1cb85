"""Gives the free pages of the state's file back to the file system, while the replica works.

LMDB reuses free pages, but never shrinks a file.  So the rows are copied to a new file, some milliseconds at a time,
and a row that a commit changes behind the copy is copied again.  Once the copy is durable and equals the last commit,
a rename puts the copy in the file's place.  Until then the file is untouched, and a start removes the copy.
"""

import asyncio
import shutil
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import lmdb

from bft.invariants import invariant
from bft.scheduling.disk_guard import WAL_BYTES
from bft.storage.block_file import DATA_FILE, BlockFile
from bft.storage.disk_space import DiskSpace

_SLICE_S: Final = 0.004  # by the clock, because a row may come from the disk
_SLICE_BYTES: Final = 2 << 20
_LONGER_MAX: Final = 16  # times, while the copy falls behind the commits
_LATE_MAX: Final = 100
_ROW_BYTES: Final = 1024  # that a row counts at least
_WAIT_S: Final = 0.005  # for a commit of the file
_MAP_BYTES: Final = 64 << 20  # of address space, besides twice the file
_END: Final = b"\xff"  # after every name


class NotDefragmented(Exception):
    """The file stays as it is; the text says why, and what to do."""


async def defragment(file: BlockFile, scratch: Path, disk_space: DiskSpace) -> None:
    """Replace the file by a copy without free pages, made in the new directory `scratch`.

    Raises NotDefragmented if the copy fails, and as `BlockFile.flush` if the file does.
    """
    loop, worker = asyncio.get_running_loop(), ThreadPoolExecutor(1, thread_name_prefix="defragment")
    copy = _Copy(file, scratch)
    file.on_commit = copy.note_changed
    try:
        copy.open()
        while file.is_committing() or not copy.is_complete:  # in this order: the first may end a commit
            if copy.late > _LATE_MAX:
                raise NotDefragmented("the writes come faster than the copy: try again under less load")
            if disk_space.free_bytes < WAL_BYTES // 2 + copy.longer * _SLICE_BYTES and not disk_space.use_reserve():
                raise NotDefragmented("the disk became full during the copy: free disk space, or enlarge the disk")
            await (asyncio.sleep(_WAIT_S) if copy.is_complete else loop.run_in_executor(worker, copy.slice().commit))
        copy.close()
        # The system frees a file's space with the last descriptor, which takes long.
        worker.submit(file.replace_by(scratch / DATA_FILE).close)
    except (OSError, MemoryError, lmdb.Error) as error:
        raise NotDefragmented(f"{scratch}: the copy failed ({error}): check the disk and its free space") from error
    finally:
        file.on_commit = None
        removed = loop.run_in_executor(worker, copy.remove)  # after a commit that is under way
        worker.shutdown(wait=False)
        await asyncio.shield(removed)


class _Copy:
    """A second file, with the committed rows of the first up to some name."""

    def __init__(self, file: BlockFile, directory: Path) -> None:
        self._file: Final = file
        self._directory: Final = directory
        self._env: Any = None
        self._reached = b""
        self._stale: Final[set[bytes]] = set()  # names up to there, whose rows have changed since
        self._gain = 0  # since the last commit: the rows that were copied for the first time, less those copied again
        self.late = 0  # the commits before which the copy gained no ground, less the others

    def open(self) -> None:
        self._directory.mkdir(mode=0o700)
        map_bytes = _MAP_BYTES + 2 * self._file.sizes[0]
        self._env = lmdb.open(str(self._directory), map_size=map_bytes, mode=0o600, lock=False, readahead=False)

    def note_changed(self, names: Iterable[bytes]) -> None:
        self.late = self.late + 1 if self._stale or self._gain < 0 else max(0, self.late - 1)
        self._gain = 0
        self._stale.update([name for name in names if name <= self._reached])

    @property
    def longer(self) -> int:
        """By what factor the next slice is longer than usual."""
        return min(_LONGER_MAX, 1 + self.late)

    @property
    def is_complete(self) -> bool:
        return self._reached == _END and not self._stale

    def slice(self) -> Any:
        """A transaction with the next rows, for another thread to commit.  Rows go as they are, also damaged ones."""
        transaction, until, size = self._env.begin(write=True), time.monotonic() + self.longer * _SLICE_S, 0
        while not self.is_complete and (not size or (size < self.longer * _SLICE_BYTES and time.monotonic() < until)):
            self._gain += -1 if self._stale else 1
            if self._stale:
                name = self._stale.pop()
                row = self._file.row(name)
                if row is None:
                    transaction.delete(name)
                else:
                    transaction.put(name, row)
            else:
                self._reached, row = self._file.row_after(self._reached) or (_END, None)
                if row is not None:  # appending leaves full pages
                    invariant(transaction.put(self._reached, row, append=True), "a row of the copy is out of order")
            size += max(_ROW_BYTES, len(row or b""))
        return transaction

    def close(self) -> None:
        if self._env is not None:
            self._env.close()

    def remove(self) -> None:
        self.close()
        shutil.rmtree(self._directory, ignore_errors=True)
