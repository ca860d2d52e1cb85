"""Gives the gaps in the state's files back to the file system, while the replica works.

Gaps are used again, but a file never shrinks.  So the rows are copied to new files, some milliseconds at a time, and a
row that a commit changes behind the copy is copied again.  Once the copy is durable and equals the last commit, a
rename puts the copy in the files' place.  Until then the files are untouched, and a start removes the copy.
"""

import asyncio
import shutil
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from bft.errors import BftError
from bft.scheduling.disk_guard import WAL_BYTES
from bft.state.blocks import REMNANTS, StateDamage
from bft.storage.block_file import BlockFile
from bft.storage.block_format import HEAD, INLINE
from bft.storage.disk_space import DiskSpace

_SLICE_S: Final = 0.004  # by the clock, because a row may come from the disk
_SLICE_BYTES: Final = 2 << 20
_LONGER_MAX: Final = 16  # times, while the copy falls behind the commits
_LATE_MAX: Final = 100
_ROW_BYTES: Final = 4096  # that a row counts at least: LMDB may copy a page for it
_WAIT_S: Final = 0.005  # for a commit of the file
_UNLIMITED_BYTES: Final = 1 << 62  # of the copy's commits: each slice is one
_END: Final = b"\xff"  # after every name


class NotDefragmented(Exception):
    """The file stays as it is; the text says why, and what to do."""


async def defragment(file: BlockFile, scratch: Path, disk_space: DiskSpace) -> None:
    """Replace the files by a copy without gaps, made in the new directory `scratch`.

    Raises NotDefragmented if the copy fails, and as `BlockFile.flush` if the files do.
    """
    loop = asyncio.get_running_loop()
    worker = ThreadPoolExecutor(1, thread_name_prefix="defragment")
    copy = _Copy(file, scratch)
    file.on_commit = copy.note_changed
    try:
        copy.open(disk_space)
        while file.is_committing() or not copy.is_complete:  # in this order: the first may end a commit
            if copy.late > _LATE_MAX:
                raise NotDefragmented("the writes come faster than the copy: try again under less load")
            if disk_space.free_bytes < WAL_BYTES // 2 + copy.longer * _SLICE_BYTES and not disk_space.use_reserve():
                raise NotDefragmented("the disk became full during the copy: free disk space, or enlarge the disk")
            await (asyncio.sleep(_WAIT_S) if copy.is_complete else loop.run_in_executor(worker, copy.slice()))
        copy.close()
        # The system frees a file's space with the last descriptor, which takes long.
        worker.submit(file.replace_by(scratch).close)
    except OSError as error:
        raise NotDefragmented(f"{scratch}: the copy failed ({error}): check the disk and its free space") from error
    finally:
        file.on_commit = None
        removed = loop.run_in_executor(worker, copy.remove)  # after a commit that is under way
        worker.shutdown(wait=False)
        await asyncio.shield(removed)


class _Copy:
    """A second `BlockFile`, with the committed rows of the first up to some name."""

    def __init__(self, file: BlockFile, directory: Path) -> None:
        self._file: Final = file
        self._directory: Final = directory
        self._copy: Any = None  # a `BlockFile`, once it is open
        self._reached = b""
        self._stale: Final = {HEAD, REMNANTS}  # names up to there or of no block, whose rows have changed since
        self._gain = 0  # since the last commit: the rows that were copied for the first time, less those copied again
        self.late = 0  # the commits before which the copy gained no ground, less the others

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
        """By what factor the next slice is longer than usual."""
        return min(_LONGER_MAX, 1 + self.late)

    @property
    def is_complete(self) -> bool:
        return self._reached == _END and not self._stale

    def slice(self) -> Callable[[], None]:
        """Begin a commit with the next rows; return its end, for another thread.  A damaged block stays missing."""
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
            copy.put(name, content := self._file.saved(name))
            size += max(_ROW_BYTES, len(content or b""))
        copy.begin_commit()  # a failure shows at the end
        return _failing_alone()(copy.end_commit)

    def close(self) -> None:
        if self._copy is not None:
            self._copy.close()

    def remove(self) -> None:
        self.close()
        shutil.rmtree(self._directory, ignore_errors=True)


@contextmanager
def _failing_alone() -> Iterator[None]:
    """A failure of the copy is no failure of the replica, and the copy's damage is not the state's."""
    try:
        yield
    except (BftError, StateDamage) as error:
        raise OSError(str(error.__cause__ or error)) from error
