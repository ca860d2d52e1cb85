"""A block store backed by a file and an LMDB index (`bft.storage.block_format`), with a bounded write buffer.

A *commit* covers all writes so far.  It writes the new blocks into gaps left by the last commit or at the end of the
file, syncs them, and then commits one transaction on the index.  After a crash, the files therefore contain all writes
up to some point and none after it.  A worker thread waits for the disk while the caller continues to read and write.

A new block may share a sector with an older block, whose bytes are then rewritten unchanged.  This is safe because a
power loss leaves a sector either entirely old or entirely new, an assumption that LMDB makes too.
"""

import os
import sys
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

import lmdb

from bft.errors import BftError, EnvironmentFailure, ForeignDataError, StorageFailure
from bft.protocol.rules.limits import PAGE_BYTES
from bft.state.blocks import Blocks, StateDamage
from bft.storage import files
from bft.storage.block_format import (
    BLOCKS_FILE,
    HEAD,
    INDEX_FILE,
    INLINE,
    PLACE,
    checked,
    crc_of,
    finish_replacing,
    packed,
    read_content,
    replace_files,
    row_of,
)
from bft.storage.disk_space import DiskFull, DiskSpace, is_disk_full
from bft.storage.gaps import SPACE, Gaps, Space
from bft.storage.scratch import scratch_directory

COMMIT_BYTES: Final = 36 << 20  # a commit starts when the unsaved writes need this much memory, including all copies
TOOL_COMMIT_BYTES: Final = 12 << 20  # the same for a command that fetches a state
_ROW_BYTES: Final = 3 * PAGE_BYTES  # memory per row: LMDB copies one page for a block's row and two for a gap's rows
_COPIES: Final = 3  # copies of a block in memory: the block, its packed bytes, and the run in which they are written
_ROW_DISK_BYTES: Final = PAGE_BYTES // 3  # several rows of a commit usually share a new page of the index
_RETRY_S: Final = 1.0  # how long to wait before trying a full disk again
_MAP_BYTES: Final = 64 << 20  # the minimum address space; the index file is only as large as its content
_REREAD_PARTS: Final = 16
_REREAD_BYTES_MAX: Final = 32 << 20  # a commit may have to wait for this read
_DAMAGE: Final = (lmdb.CorruptedError, lmdb.PageNotFoundError, lmdb.InvalidError, lmdb.CursorFullError)


class Sizes(NamedTuple):
    """The combined size of both files, in bytes.  Free space is reused, but the files never shrink."""

    files: int
    used: int
    slivers: int  # the free bytes that may be too fragmented to hold new blocks


type _Run = tuple[int, list[bytes]]  # a start offset and consecutive blocks, which need only one write


class BlockFile:
    """A `BlockStore` that keeps its blocks in a directory.  It is not thread-safe.

    If a commit has failed, writes raise StorageFailure or StateDamage.

    Once the next commit is also full, a write waits for the commit in progress.  This back-pressure limits the unsaved
    writes to the memory of two commits.  If the disk is full, a write beyond that limit raises DiskFull.
    """

    def __init__(self, path: Path, disk_space: DiskSpace, *, sync: bool, commit_bytes: int = COMMIT_BYTES) -> None:
        """Open or create the files.  Raises StateDamage, StorageFailure, EnvironmentFailure or ForeignDataError."""
        self.path: Final = path
        self._files = path / INDEX_FILE, path / BLOCKS_FILE
        self._disk_space = disk_space
        self._sync = sync
        self._commit_bytes = commit_bytes
        self._waiting: dict[bytes, bytes | None] = {}  # for the next commit; None: to be deleted
        self._waiting_bytes = 0  # in memory, as in COMMIT_BYTES
        self._writing: dict[bytes, bytes | None] = {}  # the writes of the commit in progress
        self._writing_bytes = 0
        self._commit: Future[None] | None = None
        self._full_until = 0.0  # the disk was full, so writes start no commit before this monotonic time
        self._failure: BaseException | None = None  # after a failed commit the file is never written again
        self._reread_to = dict.fromkeys((BLOCKS_FILE, INDEX_FILE), 0)
        self._worker = ThreadPoolExecutor(1, thread_name_prefix="state")
        self.commits = 0  # the number of durable commits
        self.before_commit: Callable[[], None] = lambda: None  # called in the worker thread
        self.on_commit: Callable[[Iterable[bytes]], None] | None = None  # receives the names once `saved` sees them
        self._open()

    def _open(self) -> None:
        index = self.path / INDEX_FILE
        try:
            with ExitStack() as opened:
                self.path.mkdir(mode=0o700, exist_ok=True)
                finish_replacing(self.path)
                for name in (INDEX_FILE, BLOCKS_FILE):  # gives a clearer error than LMDB would
                    os.close(os.open(self.path / name, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
                self._blocks = opened.enter_context((self.path / BLOCKS_FILE).open("r+b", buffering=0))
                weakref.finalize(self, self._blocks.close)  # as LMDB does, because a failed start never calls `close`
                self._env: Any = opened.enter_context(self._mapped(max(_MAP_BYTES, 2 * index.stat().st_size)))
                if index.stat().st_size < self._index_bytes:  # a page past the end means SIGBUS; zeros show as damage
                    os.truncate(index, self._index_bytes)
                files.sync_directory(self.path)
                files.sync_directory(self.path.parent)
                self._reader: Any = self._env.begin()
                opened.pop_all()
        except (OSError, MemoryError, lmdb.Error) as error:
            raise self._translated(error) from error

    def _mapped(self, map_bytes: int) -> Any:
        """Open LMDB without a lock file.  LOCK keeps other processes out, and `_reader` is at the last commit.

        Readahead is disabled because, on a memory map, it reads around every missed page and so evicts useful pages
        when memory is short.  In the block file, the kernel only reads ahead while the reads are sequential.
        """
        sync = self._sync
        return lmdb.open(str(self.path), map_size=map_bytes, sync=sync, metasync=sync, lock=False, readahead=False)

    def close(self) -> None:
        """Commit the unsaved writes if possible, and close the files."""
        with suppress(BftError, StateDamage):
            self.flush()
        self._worker.shutdown()
        self._env.close()
        self._blocks.close()

    # --- the block store

    def get(self, name: bytes) -> bytes | None:
        if name in self._waiting:
            return self._waiting[name]
        if name in self._writing:
            return self._writing[name]
        return self.saved(name)

    def saved(self, name: bytes) -> bytes | None:
        """Return the content stored under `name` as of the last commit, or None if it is missing or damaged.

        Damage to `HEAD` or `SPACE` raises StateDamage instead, because their absence would mean that the files are new.
        """
        try:
            row = self._reader.get(name)
            content = read_content(self._blocks.fileno(), name, row)
        except (OSError, lmdb.Error) as error:  # after a bad page, the reader fails permanently for every caller
            raise self._translated(error) from error
        if content is None and row is not None and name in (HEAD, SPACE):
            raise StateDamage(f"{self.path}: the row {name!r} does not match its checksum")
        return content

    def put(self, name: bytes, content: bytes | None) -> None:
        self._note(name, content)
        if self._waiting_bytes >= self._commit_bytes or self._is_at_limit:
            self._make_room()

    def delete(self, name: bytes) -> None:
        self.put(name, None)

    def names(self, after: bytes, limit: int) -> list[bytes]:
        names: list[bytes] = []
        try:
            cursor = self._reader.cursor()
            if not cursor.set_range(after):
                return names
            for name in cursor.iternext(values=False):
                if name < after:
                    raise StateDamage(f"{self.path}: the rows of the index are out of order")
                if name != after and name < SPACE and name not in INLINE:
                    names.append(name)
                    after = name
                if len(names) == limit or name == SPACE:
                    break
        except lmdb.Error as error:
            raise self._translated(error) from error
        return names

    # --- commits

    @property
    def commits_until_saved(self) -> int:
        """The value that `commits` will have once all writes so far are durable."""
        return self.commits + bool(self._writing) + bool(self._waiting)

    def begin_commit(self) -> Future[None] | None:
        """Return the commit in progress, starting one if necessary.  Return None if everything is already saved.

        When the future is done, that only means that `end_commit` will not block.
        """
        if self._failure is not None:
            raise self._failure
        if self._commit is None and self._waiting:
            room = self._index_bytes + 4 * self._waiting_bytes + _MAP_BYTES // 2
            self._writing = self._waiting
            self._writing_bytes = self._waiting_bytes
            self._waiting = {}
            self._waiting_bytes = 0
            try:
                if room > self._env.info()["map_size"]:
                    self._remap(2 * room)
                self._commit = self._worker.submit(self._make_durable, *self._transaction())
            except (OSError, MemoryError, lmdb.Error, StateDamage) as error:
                self._commit = Future()
                self._commit.set_exception(error)
        return self._commit

    def is_committing(self) -> bool:
        """Return whether a commit is in progress, first finishing one that has succeeded.  Never blocks."""
        if self._commit is not None and self._commit.done() and self._commit.exception() is None:
            self._end_commit()
        return self._commit is not None

    @property
    def unsaved_bytes(self) -> int:
        """An estimate of the disk space that the unsaved writes will need."""
        rows = len(self._waiting) + len(self._writing)
        return (self._waiting_bytes + self._writing_bytes - rows * _ROW_BYTES) // _COPIES + rows * _ROW_DISK_BYTES

    def is_under_way(self, commit: Future[None]) -> bool:
        return commit is self._commit

    def end_commit(self) -> None:
        """Wait for the commit in progress, if any.  After DiskFull, its writes are kept for the next commit."""
        try:
            self._end_commit()
        except DiskFull:
            with self._disk_space.reserve_in_use():
                self.begin_commit()
                self._end_commit()

    def flush(self) -> None:
        """Make all writes durable."""
        self.end_commit()
        self.begin_commit()
        self.end_commit()

    def _note(self, name: bytes, content: bytes | None) -> None:
        if name in self._waiting:
            self._waiting_bytes -= _memory_of(self._waiting[name])
        self._waiting[name] = content
        self._waiting_bytes += _memory_of(content)

    @property
    def _is_at_limit(self) -> bool:
        return self._waiting_bytes + self._writing_bytes >= 2 * self._commit_bytes

    def _make_room(self) -> None:
        """Start a commit.  If the disk is full, keep the writes in memory up to the limit, as space may be freed."""
        if not self._is_at_limit and time.monotonic() < self._full_until:
            return
        try:
            self.end_commit()
        except DiskFull:
            if self._is_at_limit:
                raise
            return
        self.begin_commit()

    def _transaction(self) -> tuple[Any, list[_Run]]:
        """Update the index and write the blocks.  Return the transaction and the last run, for `_make_durable`.

        This happens in the calling thread because the worker thread would have to wait for the GIL after every call.
        While the file is growing, the last run is the long one.  The transaction can move to another thread because
        LMDB holds no lock.
        """
        transaction = self._env.begin(write=True)
        try:
            gaps = Gaps(transaction, self._space)
            rows, runs = self._placed(gaps)
            # Free the old blocks only after placing the new ones: until this commit is durable, recovery needs them.
            for name in sorted(self._writing):
                old = transaction.replace(name, rows[name]) if name in rows else transaction.pop(name)
                if old is not None and name not in INLINE:
                    place = checked(name, old)
                    if place is not None:
                        gaps.give(*PLACE.unpack(place)[:2])
            transaction.put(SPACE, row_of(SPACE, gaps.space.encode()))
            self._read_edges_ahead(runs)
            self._write(runs[:-1])
        except BaseException:
            transaction.abort()
            raise
        return transaction, runs[-1:]

    def _placed(self, gaps: Gaps) -> tuple[dict[bytes, bytes], list[_Run]]:
        """Allocate space for the new blocks.  Return the new rows, and the runs in file order.

        Blocks are placed in the order in which they were written.  That is usually key order, so a range query or a
        state transfer reads the file sequentially.
        """
        rows = {}
        placed = []
        for name, content in self._writing.items():
            if content is None:
                continue
            if name not in INLINE:
                data, least = packed(content)
                start, taken = gaps.take(least)
                placed.append((start, data.ljust(taken, b"\0")))
                content = PLACE.pack(start, taken, len(data), crc_of(name, data))  # noqa: PLW2901 (of the row)
            rows[name] = row_of(name, content)
        runs: list[_Run] = []
        end = None
        for start, data in sorted(placed):
            if start == end:
                runs[-1][1].append(data)
            else:
                runs.append((start, [data]))
            end = start + len(data)
        return rows, runs

    def _read_edges_ahead(self, runs: list[_Run]) -> None:
        """Prefetch all partially written pages in parallel, because the kernel must read such a page to modify it."""
        if sys.platform != "linux":
            return
        pages = {at // PAGE_BYTES for start, parts in runs for at in (start, start + sum(map(len, parts)) - 1)}
        for page in sorted(pages):
            os.posix_fadvise(self._blocks.fileno(), page * PAGE_BYTES, PAGE_BYTES, os.POSIX_FADV_WILLNEED)

    def _write(self, runs: list[_Run]) -> None:
        for start, parts in runs:
            files.write_at(self._blocks.fileno(), b"".join(parts), start)

    def _make_durable(self, transaction: Any, runs: list[_Run]) -> None:
        """Sync the blocks and then commit the index that refers to them.  Runs in the worker thread."""
        with transaction:
            self._write(runs)
            if runs and self._sync:
                files.sync(self._blocks.fileno())
            self.before_commit()

    def _end_commit(self) -> None:
        commit = self._commit
        self._commit = None
        if commit is None:
            return
        error = commit.exception()
        written = self._writing
        self._writing = {}
        self._writing_bytes = 0
        if error is None:
            self._reader.abort()
            self._reader = self._env.begin()
            self.commits += 1
            if self.on_commit is not None:
                self.on_commit(written)
            return
        for name in written.keys() - self._waiting.keys():
            self._note(name, written[name])
        failure = self._translated(error)
        if isinstance(failure, DiskFull):
            os.truncate(self.path / INDEX_FILE, self._index_bytes)  # drop the bytes that the failed commit appended
            files.set_size(self._blocks.fileno(), self._space.size)
            self._full_until = time.monotonic() + _RETRY_S
        else:
            self._failure = failure
        raise failure from error

    # --- the files

    @property
    def _index_bytes(self) -> int:
        used: int = (self._env.info()["last_pgno"] + 1) * self._env.stat()["psize"]
        return used

    @property
    def _space(self) -> Space:
        """The space accounting as of the last commit.  Raises StateDamage."""
        content = self.saved(SPACE)
        if content is not None:
            return Space.decode(content)
        if self._reader.stat()["entries"]:
            raise StateDamage(f"{self.path}: the row that describes the free space is missing from the index")
        return Space()

    @property
    def sizes(self) -> Sizes:
        """The total and used sizes of the files.  Raises StateDamage or OSError."""
        stat = self._reader.stat()
        space = self._space
        index_used = (stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]) * stat["psize"]
        index, blocks = [file.stat().st_size for file in self._files]
        return Sizes(index + blocks, index_used + space.size - space.free, index - index_used + space.slivers)

    def replace_by(self, copy: Path) -> ExitStack:
        """Switch to a durable copy of the last commit.  Raises StorageFailure.

        Returns the old files, which the caller must close.
        """
        old = ExitStack()
        try:
            old.enter_context(self._blocks)
            old.enter_context((self.path / INDEX_FILE).open("rb", buffering=0))
            self._env.close()
            replace_files(self.path, copy)
            self._open()
        except (OSError, DiskFull) as error:  # callers continue after DiskFull, but here the files are already closed
            old.close()
            self._failure = StorageFailure(
                f"{self.path}: {error}: free disk space or check the disk, then start the replica again"
            )
            raise self._failure from error
        return old

    def reread_part(self) -> None:
        """Reload the next part of each file into the page cache, so that the scrub checks what is really on disk."""
        if self._commit is not None:  # the map cannot change during a commit; leave it to the next pass
            return
        try:
            self._remap(self._env.info()["map_size"])  # the kernel does not drop mapped pages
        except (OSError, lmdb.Error) as error:
            raise self._translated(error) from error
        for name, size in ((BLOCKS_FILE, self._space.size), (INDEX_FILE, self._index_bytes)):
            start = self._reread_to[name] if self._reread_to[name] < size else 0
            self._reread_to[name] = start + min(
                _REREAD_BYTES_MAX, (size // _REREAD_PARTS // PAGE_BYTES + 1) * PAGE_BYTES
            )
            self._worker.submit(_reread, self.path / name, start, self._reread_to[name])

    def _remap(self, map_bytes: int) -> None:
        self._env.close()
        self._env = self._mapped(map_bytes)
        self._reader = self._env.begin()

    def _translated(self, error: BaseException) -> BaseException:
        """Convert an error to one that states the real cause.  Only corruption found in the files counts as damage."""
        if isinstance(error, (StateDamage, *_DAMAGE)):
            return StateDamage(f"{self.path}: {error}")
        if isinstance(error, MemoryError | lmdb.MemoryError):
            return EnvironmentFailure(
                f"{self.path}: could not be read: not enough memory or address space (`ulimit -v`, LimitAS): make "
                "more available to the replica, then start it again"
            )
        if isinstance(error, lmdb.VersionMismatchError):
            return ForeignDataError(f"{self.path}: {error}: run the version of lmdb that wrote it")
        if isinstance(error, OSError) and not is_disk_full(error):
            return StorageFailure.of_file(self.path, error)
        # LMDB 0.9.36 treats a short write as an I/O error, so on a full disk it usually reports "Input/output error".
        if is_disk_full(error) or self._disk_space.is_full:
            return DiskFull(
                f"{self.path}: the disk is full, so the replica stops: free disk space, then start it again"
            )
        return StorageFailure(
            f"{self.path}: {error}: the disk failed, so the replica stops: replace the disk, then start it again"
        )


class ScratchBlocks(Blocks):
    """Blocks in temporary files, which a process and its children can use in turn.

    Open files cannot be shared with a fork, because a `BlockFile` has a thread, unsaved writes and no lock.
    """

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.path: Final = path
        self.take_over()

    def take_over(self) -> None:
        """Open the files.  The process that used them last must have handed them over, or ended."""
        self._file = BlockFile(self.path, DiskSpace(self.path), sync=False, commit_bytes=TOOL_COMMIT_BYTES)
        self.store = self._file

    def hand_over(self) -> None:
        """Save all writes, close the files, and free the cache's memory."""
        self._file.flush()
        self.close()
        self.clear_cache()

    def close(self) -> None:
        self._file.close()


@contextmanager
def scratch_blocks(directory: Path) -> Iterator[ScratchBlocks]:
    """Provide temporary block storage in `directory`, for tools that fetch a state.  Raises BftError or OSError."""
    with scratch_directory(directory) as path, closing(ScratchBlocks(path)) as blocks:
        try:
            yield blocks
        except (StorageFailure, StateDamage) as error:
            raise EnvironmentFailure(
                f"{directory}: could not store a temporary copy of the state: free disk space or check the disk"
            ) from error


def _memory_of(content: bytes | None) -> int:
    return _ROW_BYTES + _COPIES * len(content or b"")


def _reread(file: Path, start: int, end: int) -> None:
    """Evict part of a file from the page cache and read it back, leaving any errors for the scrub to find.

    Reading it back immediately saves later operations from waiting for the disk one page at a time.
    """
    with suppress(OSError), file.open("rb", buffering=0) as opened:
        if sys.platform == "linux":
            os.posix_fadvise(opened.fileno(), start, end - start, os.POSIX_FADV_DONTNEED)
        for at in range(start, end, 1 << 20):
            os.pread(opened.fileno(), 1 << 20, at)
