"""Creating, reading and recycling the files of a WAL.

    log-N    segment N; gets this name only after it is on disk at full size, filled with zeros
    base-N   the entries of earlier segments that are still needed; gets this name only when complete and synced
    spare-N  a segment that is waiting to be reused
    *.tmp    unfinished; removed at the next start

At any moment, the WAL consists of the base with the highest number N and the segments from N onwards.  A new base holds
copies of all entries that are still needed, and the old files are removed only after the new base is durable.
"""

import os
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import groupby
from operator import attrgetter
from pathlib import Path
from typing import Final, NamedTuple

from bft.errors import DataDirectoryError
from bft.storage import files, log
from bft.storage.disk_space import DiskSpace, is_disk_full
from bft.storage.records import WalEntry
from bft.storage.wal_format import (
    PAGE,
    REPAIR,
    Content,
    FileKind,
    GroupKind,
    Identity,
    Key,
    WalPosition,
    damaged,
    encode_group,
    encode_header,
    entry_capacity,
    read_content,
    size_of,
)

SEGMENT: Final = "log-"
BASE: Final = "base-"
_SPARE: Final = "spare-"
_BASE_GROUP_BYTES: Final = 4 << 20
_TEMPORARY: Final = ".tmp"
_ZEROS: Final = bytes(1 << 16)  # written in pieces, because a 4 MB buffer would stay in the process's memory
SPARES_MAX: Final = 16
_AMPLE: Final = 8  # spares are kept while the disk has space for this many times as many
_log = log.OWN


@dataclass(slots=True)
class WalSegment:
    """A WAL segment and its current write position."""

    path: Path
    number: int
    descriptor: int
    key: Key
    capacity: int  # bytes; only a group that is larger than a whole segment goes beyond
    groups: int = 0
    size: int = PAGE
    positions: list[WalPosition] = field(default_factory=list)

    def fitting(self, entries: Sequence[WalEntry]) -> int:
        """Return how many of the leading entries fit in one group, leaving space for a seal and an end marker.

        An empty segment always accepts at least one entry, however large.
        """
        available = entry_capacity(self.capacity - self.size - 2 * PAGE)
        for count, entry in enumerate(entries):
            available -= size_of(entry)
            if available < 0:
                return count or int(self.groups == 0)
        return len(entries)

    def write(self, kind: GroupKind, entries: Sequence[WalEntry] = (), *, sync: bool) -> int:
        """Write one group and return its size.  If `sync` is true, it is durable on return.  Raises OSError."""
        data, positions = encode_group(self.key, kind, self.groups, entries, self.size)
        files.write_at(self.descriptor, data, self.size)
        if sync:
            files.sync(self.descriptor)
        self.groups += 1
        self.size += len(data)
        self.positions += positions
        return len(data)


class Base(NamedTuple):
    """The entries of earlier segments that are still needed."""

    path: Path
    number: int  # the WAL continues in the segment with this number
    truncated: int  # sequence numbers up to here may be missing
    positions: list[WalPosition]


class StoredEntry(NamedTuple):
    """An entry whose payload is left in its file, because a WAL may not fit in memory."""

    type: int
    seq: int
    path: Path
    position: WalPosition


@dataclass(slots=True)
class WalContent:
    """A WAL as read from a directory."""

    base: Base
    closed: list[WalSegment]  # the descriptors are closed too
    active: WalSegment
    following: WalSegment | None  # the next segment, if it already exists
    entries: list[StoredEntry]  # from the base and all segments, in the order of writing


def name(directory: Path, prefix: str, number: int) -> Path:
    """Return the path of a WAL file."""
    return directory / f"{prefix}{number:010}"


def numbered(directory: Path, prefix: str) -> list[tuple[int, Path]]:
    """Return the number and path of each WAL file with the given prefix, in ascending order."""
    return sorted(
        (int(path.name.removeprefix(prefix)), path)
        for path in directory.iterdir()  # not glob, which hides a missing permission
        if path.name.startswith(prefix) and path.name.removeprefix(prefix).isdecimal()
    )


def read_entries(path: Path, positions: Iterable[WalPosition]) -> Iterator[WalEntry]:
    """Yield the entries at the given positions in a file, in order."""
    with path.open("rb") as reader:
        for position in positions:
            reader.seek(position.offset)
            yield WalEntry(position.type, position.seq, reader.read(position.length))


def load(stored: Iterable[StoredEntry]) -> Iterator[WalEntry]:
    """Read the entries one at a time.  This must finish before the next truncation.  Raises StorageFailure."""
    for path, of_file in groupby(stored, key=attrgetter("path")):
        with files.stopping_on_error(path):
            yield from read_entries(path, (entry.position for entry in of_file))


def make_base(directory: Path, identity: Identity, number: int, truncated: int, entries: Iterable[WalEntry]) -> Base:
    """Write the base that precedes segment `number`.  The base is durable on return."""
    path = name(directory, BASE, number)
    temporary = path.with_name(path.name + _TEMPORARY)
    header, key = encode_header(identity, FileKind.BASE, number, _salt(), truncated)
    positions: list[WalPosition] = []
    offset = len(header)
    descriptor = files.create(temporary)
    try:
        files.write_at(descriptor, header, 0)
        for index, (kind, group) in enumerate(_base_groups(entries)):
            data, written = encode_group(key, kind, index, group, offset)
            files.write_at(descriptor, data, offset)
            positions += written
            offset += len(data)
        files.sync(descriptor)
    finally:
        os.close(descriptor)
    files.rename(temporary, path)
    files.sync_directory(directory)
    return Base(path, number, truncated, positions)


def _base_groups(entries: Iterable[WalEntry]) -> Iterator[tuple[GroupKind, list[WalEntry]]]:
    """Split the entries of a base into groups, so that a large base need not fit in memory."""
    group: list[WalEntry] = []
    size = 0
    for entry in entries:
        if size > _BASE_GROUP_BYTES:
            yield GroupKind.DATA, group
            group = []
            size = 0
        group.append(entry)
        size += len(entry.payload)
    yield GroupKind.DATA, group
    yield GroupKind.END, []


def make_segment(directory: Path, identity: Identity, number: int, capacity: int, spare: Path | None) -> WalSegment:
    """Create an empty segment that is fully allocated on disk and durable on return.

    If `spare` is given, that file is reused.  Its old groups have a different salt and are therefore ignored.
    """
    path = name(directory, SEGMENT, number)
    header, key = encode_header(identity, FileKind.SEGMENT, number, _salt(), capacity)
    temporary = spare or path.with_name(path.name + _TEMPORARY)
    descriptor = files.open_to_write(temporary) if spare else files.create(temporary)
    try:
        if spare:
            files.set_size(descriptor, capacity)  # a large group may have extended the file
            files.write_at(descriptor, header, 0)
        else:
            # Not fallocate: the file system marks such space as unwritten, and the first write to each part would have
            # to change the mark, which is metadata.
            files.write_at(descriptor, header, 0)
            for offset in range(len(header), capacity, len(_ZEROS)):
                files.write_at(descriptor, _ZEROS[: capacity - offset], offset)
        files.sync(descriptor)
        files.rename(temporary, path)
        files.sync_directory(directory)
    except OSError:
        os.close(descriptor)
        raise
    return WalSegment(path, number, descriptor, key, capacity)


class SegmentPool:
    """Prepares the next segment ahead of time in a separate thread, reusing a spare segment if there is one."""

    def __init__(self, directory: Path, identity: Identity, capacity: int) -> None:
        self._directory = directory
        self._identity = identity
        self._capacity = capacity
        self._worker = ThreadPoolExecutor(1, thread_name_prefix="wal-preallocate")
        self._spares = [path for _, path in numbered(directory, _SPARE)]

    def prepare(self, number: int) -> Future[WalSegment]:
        """Start creating segment `number` in the background.  The future may fail with OSError."""
        return self._worker.submit(self._prepare, number)

    @staticmethod
    def have(segment: WalSegment) -> Future[WalSegment]:
        """Return a completed future for a segment that already exists."""
        future: Future[WalSegment] = Future()
        future.set_result(segment)
        return future

    def recycle(self, superseded: Sequence[Path]) -> None:
        """Recycle segments that have been superseded by a new base."""
        self._worker.submit(self._recycle, superseded)

    def close(self) -> None:
        """Wait for the background work to finish."""
        self._worker.shutdown(wait=True)

    @property
    def has_ample_space(self) -> bool:
        """Whether the disk has enough space to keep segments that are no longer needed."""
        return DiskSpace(self._directory).free_bytes >= _AMPLE * SPARES_MAX * self._capacity

    def _prepare(self, number: int) -> WalSegment:
        while self._spares:
            spare = self._spares.pop()
            if spare.stat().st_size >= self._capacity:  # the spare is fully allocated
                return make_segment(self._directory, self._identity, number, self._capacity, spare)
            files.unlink(spare)
        try:
            return make_segment(self._directory, self._identity, number, self._capacity, None)
        except OSError as error:
            if is_disk_full(error):
                name(self._directory, SEGMENT, number).with_suffix(_TEMPORARY).unlink(missing_ok=True)
                if DiskSpace(self._directory).use_reserve():
                    return self._prepare(number)
                _log.warning("no disk space for the next WAL segment: the replica will stop when this one is full")
            raise

    def _recycle(self, superseded: Sequence[Path]) -> None:
        spares_max = SPARES_MAX
        if not self.has_ample_space:
            spares_max = 0
            while self._spares:
                files.unlink(self._spares.pop())
        for path in superseded:
            if len(self._spares) < spares_max:
                spare = path.with_name(path.name.replace(SEGMENT, _SPARE))
                files.rename(path, spare)
                self._spares.append(spare)
            else:
                files.unlink(path)


def find(directory: Path, identity: Identity, capacity: int, *, sync: bool) -> WalContent:
    """Read the WAL in `directory`, or create a new one.  A torn tail is discarded; everything returned is durable.

    Raises DataDirectoryError if a file is damaged or foreign, and OSError if the disk fails.
    """
    bases = numbered(directory, BASE)
    base = _read_base(*bases[-1], identity) if bases else None  # first, so that foreign data stays untouched
    for leftover in directory.glob(f"*{_TEMPORARY}"):
        if leftover.name.startswith((SEGMENT, BASE)):
            files.unlink(leftover)
    if base is None:
        return _begin(directory, identity, capacity)
    found = _read_segments(directory, identity, base.number)
    active = _active(found)
    entries = _stored(base, found[: active + 1])
    if sync:
        _make_durable(found[: active + 1])
    superseded = (*bases[:-1], *(entry for entry in numbered(directory, SEGMENT) if entry[0] < base.number))
    unused = ((each.content.header.number, each.path) for each in found[active + 2 :])
    for _, path in (*superseded, *unused):
        files.unlink(path)
    following = found[active + 1].segment() if active + 1 < len(found) else None
    if following is not None:
        following.descriptor = files.open_to_write(following.path)
    current = found[active].segment()
    current.descriptor = files.open_to_write(current.path)
    return WalContent(base, [each.segment() for each in found[:active]], current, following, entries)


def read(directory: Path, identity: Identity) -> tuple[int, list[StoredEntry]]:
    """Read the WAL in `directory` without modifying it.  Return the truncation's sequence number and the entries.

    Raises DataDirectoryError if a file is damaged or foreign, and OSError if the disk fails.
    """
    bases = numbered(directory, BASE)
    if not bases:
        _refuse_records_without_base(directory, identity)
        return 0, []
    base = _read_base(*bases[-1], identity)
    found = _read_segments(directory, identity, base.number)
    return base.truncated, _stored(base, found[: _active(found) + 1])


def _read_base(number: int, path: Path, identity: Identity) -> Base:
    content = read_content(path.read_bytes(), path, identity)
    if not content.ended or (content.header.kind, content.header.number) != (FileKind.BASE, number):
        raise damaged(path, content.size, "its end marker is missing, or its header does not match its name")
    return Base(path, number, content.header.extent, content.positions)


@dataclass(slots=True)
class _Read:
    path: Path
    content: Content
    last_group: bytes  # as it was checked; kept only for the last segment that has groups

    def segment(self) -> WalSegment:
        header, positions, groups, _, size, _ = self.content
        return WalSegment(
            path=self.path,
            number=header.number,
            descriptor=-1,
            key=header.key,
            capacity=header.extent,
            groups=groups,
            size=size,
            positions=positions,
        )


def _stored(base: Base, found: Sequence[_Read]) -> list[StoredEntry]:
    parts = [(base.path, base.positions), *[(each.path, each.content.positions) for each in found]]
    return [StoredEntry(at.type, at.seq, path, at) for path, positions in parts for at in positions]


def _read_segments(directory: Path, identity: Identity, first: int) -> list[_Read]:
    """Read all segments from number `first` on.  Raises DataDirectoryError if one is missing or damaged."""
    found: list[_Read] = []
    expected = first
    for number, path in numbered(directory, SEGMENT):
        if number < first:
            continue
        if number != expected:
            raise DataDirectoryError(
                f"{name(directory, SEGMENT, expected)}: missing, although later segments exist; {REPAIR}"
            )
        data = path.read_bytes()
        content = read_content(data, path, identity)
        if (content.header.kind, content.header.number) != (FileKind.SEGMENT, number):
            raise damaged(path, 0, f"its header (segment {content.header.number}) does not match its name")
        if content.groups and found:
            found[-1].last_group = b""
        found.append(_Read(path, content, data[content.last : content.size]))
        expected += 1
    if not found or (found[-1].content.ended):
        raise DataDirectoryError(
            f"{name(directory, SEGMENT, expected)}: missing, although the WAL continues in this segment; {REPAIR}"
        )
    return found


def _active(found: Sequence[_Read]) -> int:
    """Return the index of the segment to write to next.

    Raises DataDirectoryError if a segment has no end marker even though a later one contains groups.
    """
    last = max((index for index, each in enumerate(found) if each.content.groups), default=0)
    for each in found[:last]:
        if not each.content.ended:
            raise damaged(
                each.path, each.content.size, "its end marker is corrupt, but the WAL continues in the next segment"
            )
    return last + int(found[last].content.ended)


def _make_durable(found: Sequence[_Read]) -> None:
    """Ensure that the entries just read are on disk before the replica acts on them.

    After `kill -9` the entries may exist only in the page cache.  For the last group a sync is not enough, because
    after a failed sync the kernel marks the pages as clean even though they never reached the disk.  The last group is
    therefore written again.  The earlier groups were on disk before the last group was written.
    """
    last = max((index for index, each in enumerate(found) if each.content.groups), default=None)
    for index, each in enumerate(found):
        descriptor = files.open_to_write(each.path)
        try:
            if index == last:
                files.write_at(descriptor, each.last_group, each.content.last)
            files.sync(descriptor)
        finally:
            os.close(descriptor)
    files.sync_directory(found[0].path.parent)


def _begin(directory: Path, identity: Identity, capacity: int) -> WalContent:
    """Create a new WAL.  It exists from the moment that the base gets its final name."""
    _refuse_records_without_base(directory, identity)
    for _, path in numbered(directory, SEGMENT):
        files.unlink(path)
    active = make_segment(directory, identity, 1, capacity, None)
    return WalContent(make_base(directory, identity, 1, 0, ()), [], active, None, [])


def _refuse_records_without_base(directory: Path, identity: Identity) -> None:
    for _, path in numbered(directory, SEGMENT):
        if read_content(path.read_bytes(), path, identity).groups:
            raise DataDirectoryError(f"{name(directory, BASE, 1)}: missing, although {path.name} exists; {REPAIR}")


def _salt() -> int:
    return int.from_bytes(os.urandom(8), "big")
