"""Blocks in LMDB, behind a bounded set of unsaved writes.

One table maps a block's name to the content, followed by the CRC-32C of name and content (4 bytes, big endian).  LMDB
has no checksums, so a row that does not match its CRC counts as absent.

A *commit* is one transaction with all writes so far.  So after a crash the file has all writes up to some point, and
no later write.  A thread writes and syncs the commit's pages, while the caller goes on reading and writing.
"""

import os
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO, Final

import google_crc32c as crc32c
import lmdb

from bft.errors import BftError, EnvironmentFailure, ForeignDataError, StorageFailure
from bft.state.blocks import REMNANTS, Blocks, StateDamage
from bft.storage.disk_space import DiskFull, DiskSpace
from bft.storage.files import sync_directory
from bft.storage.memory_limit import memory_limit_bytes

DATA_FILE: Final = "data.mdb"
HEAD: Final = b"head"  # the name of a row that is no block, like REMNANTS
COMMIT_BYTES: Final = 48 << 20  # of memory for a commit, with LMDB's copy: so many unsaved writes begin a commit
_SCRATCH_COMMIT_BYTES: Final = 12 << 20
_ROW_BYTES: Final = 4096  # of that memory: LMDB copies a page for a row
_COPIES: Final = 3  # of a block's content in that memory: the content, the row, and LMDB's copy
_RETRY_S: Final = 1.0  # after this time a full disk may have free space
_MAP_BYTES: Final = 64 << 20  # of address space, at least; the file is only as large as the content
_OWN_MEMORY_BYTES: Final = 1 << 30  # of a replica, besides the page cache
_CRC_BYTES: Final = 4
_REREAD_PARTS: Final = 16
_REREAD_BYTES_MAX: Final = 32 << 20  # a commit may have to wait for this read
_DAMAGE: Final = (lmdb.CorruptedError, lmdb.PageNotFoundError, lmdb.InvalidError, lmdb.CursorFullError)


class BlockFile:
    """A `BlockStore` in a directory, for one thread.  A write raises StorageFailure or StateDamage if a commit failed.

    Back-pressure: a write waits for the commit that is under way once the next commit is full too.  So the unsaved
    writes take the memory of two commits at most.  On a full disk, a write beyond that raises DiskFull.
    """

    def __init__(self, path: Path, disk_space: DiskSpace, *, sync: bool, commit_bytes: int = COMMIT_BYTES) -> None:
        """Open or create.  Raises StateDamage, StorageFailure, EnvironmentFailure or ForeignDataError."""
        self.path: Final = path
        self._disk_space = disk_space
        self._sync = sync
        self._commit_bytes = commit_bytes
        self._waiting: dict[bytes, bytes | None] = {}  # for the next commit; None: to be deleted
        self._waiting_bytes = 0  # of memory, as in COMMIT_BYTES
        self._writing: dict[bytes, bytes | None] = {}  # of the commit that is under way
        self._writing_bytes = 0
        self._commit: Future[None] | None = None
        self._full_until = 0.0  # monotonic: no write begins a commit before, because the disk was full
        self._failure: BaseException | None = None  # after a failed commit the file is never written again
        self._reread_to = 0  # in the file
        self._worker = ThreadPoolExecutor(1, thread_name_prefix="state")
        self.commits = 0  # that are durable
        self.on_commit: Callable[[Iterable[bytes]], None] | None = None  # gets the names, once `row` shows the writes
        self._open()

    def _open(self) -> None:
        file = self.path / DATA_FILE
        try:
            self.path.mkdir(mode=0o700, exist_ok=True)
            os.close(os.open(file, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))  # says why, if LMDB could not
            self._env: Any = self._mapped(max(_MAP_BYTES, 2 * file.stat().st_size))
        except (OSError, MemoryError, lmdb.Error) as error:
            raise self._translated(error) from error
        try:
            if file.stat().st_size < self._used_bytes:  # a page behind the end would be a SIGBUS, and zeros are damage
                os.truncate(file, self._used_bytes)
            sync_directory(self.path)
            sync_directory(self.path.parent)
            self._reader: Any = self._env.begin()
        except (OSError, lmdb.Error) as error:
            self._env.close()
            raise self._translated(error) from error

    def _mapped(self, map_bytes: int) -> Any:
        """Open LMDB without a lock file: LOCK keeps other processes out, and `_reader` is at the last commit.

        Readahead makes a cold scan five times as fast, but evicts needed pages if the file does not fit the memory.
        """
        fits = (self.path / DATA_FILE).stat().st_size + _OWN_MEMORY_BYTES <= memory_limit_bytes()
        sync = self._sync
        return lmdb.open(str(self.path), map_size=map_bytes, sync=sync, metasync=sync, lock=False, readahead=fits)

    def close(self) -> None:
        """Commit the unsaved writes if the disk takes them, and close the file."""
        with suppress(BftError, StateDamage):
            self.flush()
        self._worker.shutdown()
        self._env.close()

    # --- the block store

    def get(self, name: bytes) -> bytes | None:
        if name in self._waiting:
            return self._waiting[name]
        if name in self._writing:
            return self._writing[name]
        try:
            return checked(name, self._reader.get(name))
        except lmdb.Error as error:  # after a bad page the reader fails for good, whoever has asked
            raise self._translated(error) from error

    def row(self, name: bytes) -> bytes | None:
        """The row of this name in the last commit, sound or not.  Raises StateDamage."""
        try:
            row: bytes | None = self._reader.get(name)
        except lmdb.Error as error:
            raise self._translated(error) from error
        return row

    def row_after(self, name: bytes) -> tuple[bytes, bytes] | None:
        """As `row`, for the next name; with that name."""
        try:
            cursor = self._reader.cursor()
            found: tuple[bytes, bytes] | None = cursor.item() if cursor.set_range(name + b"\0") else None
        except lmdb.Error as error:
            raise self._translated(error) from error
        if found is not None and found[0] <= name:
            raise StateDamage(f"{self.path}: the rows are not in order")
        return found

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
            for name in cursor.iternext(values=False) if cursor.set_range(after) else ():
                if name < after:
                    raise StateDamage(f"{self.path}: the rows are not in order")
                if name not in (after, HEAD, REMNANTS):
                    names.append(after := name)
                if len(names) == limit:
                    break
        except lmdb.Error as error:
            raise self._translated(error) from error
        return names

    # --- commits

    @property
    def commits_until_saved(self) -> int:
        """The value that `commits` has once all writes so far are durable."""
        return self.commits + bool(self._writing) + bool(self._waiting)

    def begin_commit(self) -> "Future[None] | None":
        """Return the commit that is under way, a new commit if there was none; None if everything is saved.

        The future says only that `end_commit` will not wait.
        """
        if self._failure is not None:
            raise self._failure
        if self._commit is None and self._waiting:
            room = self._used_bytes + 4 * self._waiting_bytes + _MAP_BYTES // 2
            self._writing, self._writing_bytes = self._waiting, self._waiting_bytes
            self._waiting, self._waiting_bytes = {}, 0
            try:
                if room > self._env.info()["map_size"]:
                    self._remap(2 * room)
                self._commit = self._worker.submit(self._transaction().commit)
            except (OSError, MemoryError, lmdb.Error) as error:
                self._commit = Future()
                self._commit.set_exception(error)
        return self._commit

    def is_committing(self) -> bool:
        """Whether a commit is under way.  Ends a commit that has succeeded meanwhile, and never waits."""
        if self._commit is not None and self._commit.done() and self._commit.exception() is None:
            self._end_commit()
        return self._commit is not None

    @property
    def unsaved_bytes(self) -> int:
        """About the disk space that the unsaved writes will take."""
        return (self._waiting_bytes + self._writing_bytes) // _COPIES

    def is_under_way(self, commit: "Future[None]") -> bool:
        return commit is self._commit

    def end_commit(self) -> None:
        """Wait for the commit that is under way, if any.  After DiskFull its writes wait for the next commit."""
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
        """On a full disk the writes wait in memory up to the limit, because space may become free."""
        if not self._is_at_limit and time.monotonic() < self._full_until:
            return
        try:
            self.end_commit()
        except DiskFull:
            if self._is_at_limit:
                raise
            return
        self.begin_commit()

    def _transaction(self) -> Any:
        """The rows are written in this thread: the other thread would have to wait for the interpreter after each.

        A transaction may change threads, because LMDB holds no lock.
        """
        transaction = self._env.begin(write=True)
        try:
            for name in sorted(self._writing):
                if (content := self._writing[name]) is None:
                    transaction.delete(name)
                else:
                    transaction.put(name, content + _crc_of(name, content))
        except BaseException:
            transaction.abort()
            raise
        return transaction

    def _end_commit(self) -> None:
        commit, self._commit = self._commit, None
        if commit is None:
            return
        error = commit.exception()
        written, self._writing, self._writing_bytes = self._writing, {}, 0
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
            os.truncate(self.path / DATA_FILE, self._used_bytes)  # the failed commit's pages stand behind that
            self._full_until = time.monotonic() + _RETRY_S
        else:
            self._failure = failure
        raise failure from error

    # --- the file

    @property
    def _used_bytes(self) -> int:
        used: int = (self._env.info()["last_pgno"] + 1) * self._env.stat()["psize"]
        return used

    @property
    def sizes(self) -> tuple[int, int]:
        """The bytes of the file and of the pages in use: LMDB reuses free pages, but never shrinks a file."""
        stat = self._reader.stat()
        pages = stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
        return (self.path / DATA_FILE).stat().st_size, pages * stat["psize"]

    def replace_by(self, copy: Path) -> BinaryIO:
        """Go on with a durable copy of the last commit; return the old file, to be closed.  Raises StorageFailure."""
        try:
            old = (self.path / DATA_FILE).open("rb", buffering=0)
            self._env.close()
            copy.replace(self.path / DATA_FILE)
        except OSError as error:
            raise self._translated(error) from error
        self._open()
        return old

    def reread_part(self) -> None:
        """Have the page cache read the next part of the file from the disk again, so that the scrub sees the disk."""
        if self._commit is not None:  # the map cannot change now; the next pass has its turn
            return
        start = self._reread_to if self._reread_to < self._used_bytes else 0
        self._reread_to = start + min(_REREAD_BYTES_MAX, self._used_bytes // _REREAD_PARTS + _ROW_BYTES)
        try:
            self._remap(self._env.info()["map_size"])  # the system drops no page that is mapped
        except (OSError, lmdb.Error) as error:
            raise self._translated(error) from error
        self._worker.submit(_reread, self.path / DATA_FILE, start, self._reread_to)

    def _remap(self, map_bytes: int) -> None:
        self._env.close()
        self._env = self._mapped(map_bytes)
        self._reader = self._env.begin()

    def _translated(self, error: BaseException) -> BaseException:
        """The error that says the true cause.  Only what LMDB found in the file's bytes is called damage."""
        if isinstance(error, _DAMAGE):
            return StateDamage(f"{self.path}: {error}")
        if isinstance(error, MemoryError | lmdb.MemoryError):
            return EnvironmentFailure(
                f"{self.path}: could not be read: too little memory or address space (`ulimit -v`, LimitAS): give the "
                "replica more, then start it again"
            )
        if isinstance(error, lmdb.VersionMismatchError):
            return ForeignDataError(f"{self.path}: {error}: run the version of lmdb that wrote it")
        if isinstance(error, OSError):
            return StorageFailure.of_file(self.path, error)
        # On a full disk LMDB mostly reports "Input/output error", because LMDB takes a short write for an I/O error.
        if self._disk_space.is_full:
            return DiskFull(f"{self.path}: the disk is full: the replica stops; free disk space, then start it again")
        return StorageFailure(
            f"{self.path}: {error}: the disk failed: the replica stops; replace the disk, then start it again"
        )


@contextmanager
def scratch_blocks(directory: Path) -> Iterator[Blocks]:
    """Blocks in a temporary file in `directory`, for a tool that fetches a state.  Raises BftError or OSError."""
    with tempfile.TemporaryDirectory(prefix=".state-", dir=directory) as name:
        path = Path(name)
        with closing(BlockFile(path, DiskSpace(path), sync=False, commit_bytes=_SCRATCH_COMMIT_BYTES)) as file:
            try:
                yield Blocks(file)
            except (StorageFailure, StateDamage) as error:
                raise EnvironmentFailure(
                    f"{directory}: no temporary copy of the state could be kept: free disk space, or check the disk"
                ) from error


def checked(name: bytes, row: bytes | None) -> bytes | None:
    """The content in a row; None unless the row matches its CRC."""
    if row is None:
        return None
    content = row[:-_CRC_BYTES]
    return content if row[-_CRC_BYTES:] == _crc_of(name, content) else None


def _crc_of(name: bytes, content: bytes) -> bytes:
    crc: int = crc32c.extend(crc32c.value(name), content)
    return crc.to_bytes(_CRC_BYTES)


def _memory_of(content: bytes | None) -> int:
    return _ROW_BYTES + _COPIES * len(content or b"")


def _reread(file: Path, start: int, end: int) -> None:
    """Reads at once, because otherwise operations would wait for the disk page by page.  The scrub meets any error."""
    with suppress(OSError), file.open("rb", buffering=0) as opened:
        os.posix_fadvise(opened.fileno(), start, end - start, os.POSIX_FADV_DONTNEED)
        for at in range(start, end, 1 << 20):
            os.pread(opened.fileno(), 1 << 20, at)
