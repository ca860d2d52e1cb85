"""The files of a replica's journal: segments, upper hashes, the latest checkpoint, and the archives' reports.

Writes never wait for the disk.  An executed segment is synced by the thread that commits the state, just before that
commit.  The segments up to the saved state are therefore durable, and later ones are rewritten from the WAL at startup.

Fetched segments are not synced, because the next commit would have to wait for thousands of them.  Peers still have
them, and the scrub detects any that were torn by a power loss.
"""

import os
import re
from bisect import bisect_left, insort
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final

from bft.execution.kept_journal import HEADROOM_BYTES, HEADROOM_FILES, JournalDisk, UnprovenSegment
from bft.protocol.messages import Digest, Seq
from bft.storage import files, log
from bft.storage.hash_file import HASHES, SparseFile

JOURNAL: Final = "journal"  # in the data directory
CHECKPOINT: Final = "checkpoint"
_REPORTS: Final = "archives"
_ASIDE: Final = "paused"  # an open segment on its way to the next process
_OPEN: Final = ".open"
_DIGITS: Final = 16
_SEALED: Final = re.compile(rf"[0-9]{{{_DIGITS}}}")
_UNPROVEN: Final = re.compile(rf"([0-9]{{{_DIGITS}}})\.([0-9a-f]{{64}})")  # with the root at the segment's end
_BUFFER_BYTES: Final = 256 << 10
_HEADROOM_PART: Final = 8  # a small disk of its own keeps this part free, for the hashes and the checkpoint
_log = log.OWN


class JournalDirectory:
    """The `SegmentFiles` that existed when this object was created.  The replica may be running.  Raises OSError."""

    def __init__(self, data: Path) -> None:
        self.path: Final = data / JOURNAL
        self.sizes: Final[dict[Seq, int]] = {}
        self.firsts: Final[list[Seq]] = []
        self._other_names: Final[list[str]] = []
        firsts = []
        with suppress(FileNotFoundError), os.scandir(self.path) as listed:
            for each in listed:
                if not _SEALED.fullmatch(each.name):
                    self._other_names.append(each.name)
                elif each.is_file():
                    firsts.append(int(each.name))
        folder = f"{self.path}/"
        for first in sorted(firsts):  # also the order of the inodes, which matters if they are not cached
            try:
                self.sizes[first] = os.stat(folder + segment_name(first)).st_size  # noqa: PTH116 (a Path is slow)
            except FileNotFoundError:
                continue
            self.firsts.append(first)

    def read(self, first: Seq, offset: int, length: int) -> bytes:
        with self._path(first).open("rb", buffering=0) as file:
            return os.pread(file.fileno(), length, offset)

    def _path(self, first: Seq, suffix: str = "") -> Path:
        return self.path / (segment_name(first) + suffix)


def give_way(data: Path, has_room: Callable[[], bool]) -> None:
    """Remove the oldest segments of a replica that is about to start, until the state's disk has room."""
    if has_room():
        return
    removed = 0
    with suppress(OSError):
        for first in JournalDirectory(data).firsts:
            if has_room() or _own_disk(data) is not None:
                break
            (data / JOURNAL / segment_name(first)).unlink()
            removed += 1
    if removed:
        _log.warning("dropped the journal's oldest batches to start on a full disk", segments=removed)


def log_dropped(until: Seq, archived: Seq, cause: str) -> None:
    """Log that the batches up to `until` are gone.  An archive reports having those up to `archived`."""
    if archived >= until:
        _log.info("dropped the journal's oldest batches, which an archive has", until=until, cause=cause)
    else:
        _log.warning("dropped the journal's oldest batches, which no archive reports having", until=until, cause=cause)


def _own_disk(data: Path) -> os.statvfs_result | None:
    """Return the statistics of the journal's file system, or None if it competes with the state.  Raises OSError.

    Devices alone do not tell.  A project quota gives a directory a size of its own on the same device.  Btrfs and ZFS
    serve several devices from one pool, and then report the same free space for all of them.
    """
    before = os.statvfs(data)
    own = os.statvfs(data / JOURNAL)
    after = os.statvfs(data)  # other threads and programs are writing
    if (own.f_fsid, own.f_blocks) == (before.f_fsid, before.f_blocks):
        return None
    least, most = sorted([_free_bytes(before), _free_bytes(after)])
    return None if least <= _free_bytes(own) <= most else own


def _free_bytes(disk: os.statvfs_result) -> int:
    return disk.f_bavail * disk.f_frsize


def segment_name(first: Seq) -> str:
    """Return the name of the file of the segment that begins with batch `first`."""
    return f"{first:0{_DIGITS}}"


class _Hashes(SparseFile):
    """A hash file that notifies the journal writer of every write."""

    def __init__(self, path: Path, make_directory: Callable[[], None], on_written: Callable[[Path], None]) -> None:
        super().__init__(path)
        self._make_directory = make_directory
        self._on_written = on_written

    def write(self, offset: int, data: bytes) -> None:
        self._make_directory()
        super().write(offset, data)
        self._on_written(self.path)


class JournalWriter(JournalDirectory):
    """The `JournalFiles` in a locked data directory.  Only `sync` may be called from another thread."""

    def __init__(self, data: Path, *, sync: bool) -> None:
        self._is_synced = sync
        self._open: dict[Seq, BinaryIO] = {}
        self.opened: Final = self._open.keys()
        self.unproven: Final[dict[Seq, UnprovenSegment]] = {}
        self._unsynced: deque[Path] = deque()
        self.failure = ""  # the latest error, until a segment is sealed again
        self.hashes: Final = _Hashes(data / JOURNAL / HASHES, self._make_directory, self._unsynced.append)
        try:
            super().__init__(data)
            for path in map(self.path.joinpath, self._other_names):
                name = _UNPROVEN.fullmatch(path.name)
                if name and int(name[1]) not in self.unproven:
                    self.unproven[int(name[1])] = UnprovenSegment(bytes.fromhex(name[2]), path.stat().st_size)
                elif name or path.suffix == _OPEN:
                    path.unlink()
            self._remove_lone_checkpoint()
        except OSError as error:
            self._note(error)

    def measure_own_disk(self) -> JournalDisk | None:
        try:
            disk = _own_disk(self.path.parent)
            if disk is None:
                return None
            buffered = sum([file.tell() - os.fstat(file.fileno()).st_size for file in self._open.values()])
        except OSError:  # for example, the directory does not exist yet
            return None
        headroom_bytes = min(HEADROOM_BYTES, disk.f_blocks * disk.f_frsize // _HEADROOM_PART)
        headroom_files = min(HEADROOM_FILES, disk.f_files // _HEADROOM_PART)
        spare_files = disk.f_favail - headroom_files if disk.f_files else None
        return JournalDisk(_free_bytes(disk) - buffered - headroom_bytes, spare_files)

    def append(self, first: Seq, data: bytes) -> None:
        try:
            file = self._open.get(first)
            if file is None:
                self._make_directory()
                (self.path / _ASIDE).unlink(missing_ok=True)  # left by a crash
                file = self._open[first] = os.fdopen(files.create(self._path(first, _OPEN)), "wb", _BUFFER_BYTES)
            file.write(data)
        except OSError as error:
            self._note(error)
            raise

    def _make_directory(self) -> None:
        if not self.path.is_dir():
            self.path.mkdir(mode=0o700)
            self._unsynced.append(self.path.parent)

    def discard(self, first: Seq) -> None:
        file = self._open.pop(first, None)
        if file is not None:
            with suppress(OSError):
                file.close()
            with suppress(OSError):
                self._path(first, _OPEN).unlink()

    def set_aside(self, first: Seq) -> None:
        self._close(first, self.path / _ASIDE)

    def reopen(self, first: Seq) -> int:
        path = self._path(first, _OPEN)
        files.rename(self.path / _ASIDE, path)
        self._open[first] = path.open("ab", _BUFFER_BYTES)
        return self._open[first].tell()

    def seal(self, first: Seq) -> None:
        self._on_sealed(first, self._close(first, self._path(first)))

    def finish(self, first: Seq, root: Digest) -> None:
        path = self._path(first, f".{root.hex()}")
        self.unproven[first] = UnprovenSegment(root, self._close(first, path))
        self._unsynced += path, self._path(first)  # the file may be renamed while the other thread syncs

    def prove(self, first: Seq) -> None:
        try:
            files.rename(self._unproven_path(first), self._path(first))
        except OSError as error:
            self._note(error)
            raise
        self._on_sealed(first, self.unproven.pop(first).size)
        self._unsynced.append(self._path(first))

    def drop(self, first: Seq) -> None:
        with suppress(OSError):
            self._unproven_path(first).unlink()
        del self.unproven[first]

    def _unproven_path(self, first: Seq) -> Path:
        return self._path(first, f".{self.unproven[first].root.hex()}")

    def _close(self, first: Seq, path: Path) -> int:
        """Close an open segment, rename it to `path` and return its size."""
        try:
            size = self._open[first].tell()
            self._open[first].close()
            files.rename(self._path(first, _OPEN), path)
        except OSError as error:
            self._note(error)
            raise
        del self._open[first]
        return size

    def _on_sealed(self, first: Seq, size: int) -> None:
        if first not in self.sizes:
            insort(self.firsts, first)
        self.sizes[first] = size
        self.failure = ""

    def remove(self, first: Seq) -> None:
        del self.sizes[first], self.firsts[bisect_left(self.firsts, first)]
        try:
            self._path(first).unlink(missing_ok=True)
            self._remove_lone_checkpoint()
        except OSError as error:
            self._note(error)

    def _remove_lone_checkpoint(self) -> None:
        if not self.sizes:
            (self.path / CHECKPOINT).unlink(missing_ok=True)

    def save_checkpoint(self, note: bytes) -> None:
        if self.sizes:
            self._replace(CHECKPOINT, note)

    def save_reports(self, encoded: bytes) -> None:
        if self.path.is_dir():
            self._replace(_REPORTS, encoded)

    def load_reports(self) -> bytes:
        try:
            return (self.path / _REPORTS).read_bytes()
        except OSError:
            return b""

    def _replace(self, name: str, content: bytes) -> None:
        try:
            (self.path / (name + _OPEN)).write_bytes(content)
            files.rename(self.path / (name + _OPEN), self.path / name)
        except OSError as error:
            self._note(error)

    def sync(self) -> None:
        """Make the executed segments durable.  If this fails, the scrub later detects what was lost."""
        paths = dict.fromkeys([self._unsynced.popleft() for _ in range(len(self._unsynced))])
        if not paths or not self._is_synced:
            return
        for path in [*paths, self.path]:
            try:
                files.sync_file(path)
            except FileNotFoundError:  # removed in the meantime
                pass
            except OSError as error:
                self._note(error)

    def close(self) -> None:
        for first in list(self._open):
            self.discard(first)
        self.sync()

    def _note(self, error: OSError) -> None:
        if not self.failure:
            _log.warning("could not write part of the journal; continuing, and will fetch it later", error=str(error))
        self.failure = error.strerror or str(error)
