"""The part of the journal that one replica keeps.  This module decides when segments are written, sealed and removed.

An *open* segment is being written, either by execution or by a fetch.  Once complete, an executed segment is
*unproven* until a stable checkpoint certifies it, at which point it is *sealed*.  Only sealed segments are read, so
re-executing batches to replace a wrong state never changes anything that a reader has seen.

Unproven segments survive a restart.  This matters because a state transfer truncates the WAL before the fetch has
worked its way back to them, and every replica that executed a segment may have been overtaken by a state transfer.

The journal has the lowest priority: a disk error or a lack of space loses segments, but has no other effect.
Without a configured size, it leaves a tenth of the room that it could take to the machine's other programs.  If several
replicas share a disk, the largest journal therefore yields first, until all have the same size.

If a segment was removed or never kept, only its hashes in `bft.journal.hashes` remain.
"""

import errno
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from enum import IntEnum, auto
from typing import Final, NamedTuple, Protocol

from bft.consensus.scheduling.disk_guard import DiskUse
from bft.journal.hashes import HashFile, HashTree, Run
from bft.journal.records import RecordsCheck
from bft.journal.segments import Head, NotKept, SegmentFiles, Segments
from bft.journal.sizes import UNLIMITED_BYTES
from bft.protocol.messages import Digest, Seq
from bft_crypto.merkle import Edge

HEADROOM_BYTES: Final = 256 << 20  # disk space to leave free, in addition to room for a copy of the state
HEADROOM_FILES: Final = 256  # inodes to leave free
SEGMENTS_MAX: Final = 2_000_000  # without a configured size; each segment costs memory, and time at every start
_SPARED_PART: Final = 10
_BUCKET_BATCHES: Final = 1 << 17
_BLOCK_BYTES: Final = 4096  # a file occupies whole blocks
_UNPROVEN_MAX: Final = 4  # segments
_REMOVED_AT_ONCE: Final = 32  # bounded so that lowering the limit does not stall a round
_YIELDED_AT_ONCE_BYTES: Final = 4 << 20  # more than a round of a state transfer writes


class UnprovenSegment(NamedTuple):
    """A complete segment that this replica has executed, but that no stable checkpoint has certified yet."""

    root: Digest  # the root of the tree at the end of the segment
    size: int


class PausedSegment(NamedTuple):
    """The segment that execution was writing when it paused.  No peer has it, because all pause at the same batch."""

    before: Edge | None  # None if the segment is not kept
    leaves: list[bytes]
    units: tuple[Edge, list[Digest]]


class JournalDisk(NamedTuple):
    """The room for the journal on its file system."""

    spare_bytes: int  # how much the journal may still add; negative if it has to shrink
    spare_files: int | None  # the same for inodes, or None if the file system does not count them


class JournalFiles(SegmentFiles, Protocol):
    """The files in which a replica stores its journal.  Open segments do not survive a restart."""

    @property
    def opened(self) -> Collection[Seq]: ...

    @property
    def unproven(self) -> Mapping[Seq, UnprovenSegment]: ...

    @property
    def hashes(self) -> HashFile:
        """The file with the tree's upper levels.  Writes become durable before the next commit of the state."""
        ...

    def measure_own_disk(self) -> JournalDisk | None:
        """Measure the journal's file system.  Returns None unless it is separate from the state's."""
        ...

    def append(self, first: Seq, data: bytes) -> None:
        """Append to an open segment, creating it if necessary.  Raises OSError on failure."""
        ...

    def discard(self, first: Seq) -> None:
        """Remove an open segment, if it exists."""
        ...

    def set_aside(self, first: Seq) -> None:
        """Close an open segment, but keep it for the next process.  Raises OSError on failure."""
        ...

    def reopen(self, first: Seq) -> int:
        """Open the segment that was set aside, and return its size.  Raises OSError on failure."""
        ...

    def seal(self, first: Seq) -> None:
        """Seal an open segment that was fetched from a peer.  Raises OSError on failure."""
        ...

    def finish(self, first: Seq, root: Digest) -> None:
        """Turn an open segment into an unproven one.

        The change becomes durable before the next commit of the state.  Raises OSError on failure.
        """
        ...

    def prove(self, first: Seq) -> None:
        """Seal an unproven segment, replacing any sealed segment for the same batches.

        The change becomes durable before the next commit of the state.  Raises OSError on failure.
        """
        ...

    def drop(self, first: Seq) -> None:
        """Remove an unproven segment."""
        ...

    def remove(self, first: Seq) -> None:
        """Remove a sealed segment."""
        ...

    def save_checkpoint(self, note: bytes) -> None:
        """Store the latest journal checkpoint for tools that read the directory."""
        ...

    def save_reports(self, encoded: bytes) -> None:
        """Store the archives' reports for the next start, ignoring disk errors."""
        ...

    def load_reports(self) -> bytes:
        """Return the stored reports of the archives, or empty bytes if there are none."""
        ...


class _State(IntEnum):
    """The stages in the life of a segment.  The module's docstring describes them."""

    OPEN = auto()
    UNPROVEN = auto()
    SEALED = auto()


class _SegmentTable:
    """The size of every segment file, and the disk space that they use together.

    The key includes the state, because the same batches can have one file in each state at the same time.  For example,
    a segment that is executed again is open while its sealed copy is still being read.
    """

    def __init__(self) -> None:
        self._sizes: dict[_State, dict[Seq, int]] = {state: {} for state in _State}
        self.total_bytes = 0  # always the sum of `_space` over the table; kept up to date because each batch reads it
        self.sealed_bytes: Final[Counter[int]] = Counter()  # likewise for sealed ones, by `first // _BUCKET_BATCHES`

    def __len__(self) -> int:
        return sum(map(len, self._sizes.values()))

    def size(self, state: _State, first: Seq) -> int:
        """Return the size of a segment's file, or 0 if there is no such file."""
        return self._sizes[state].get(first, 0)

    def put(self, state: _State, first: Seq, size: int) -> None:
        """Add a segment, replacing any segment with the same state and the same first batch."""
        sizes = self._sizes[state]
        if first in sizes:
            self.remove(state, first)
        sizes[first] = size
        self._count(state, first, self._space(state, size))

    def remove(self, state: _State, first: Seq) -> None:
        """Remove a segment if it is in the table."""
        self._count(state, first, -self._space(state, self._sizes[state].pop(first, 0)))

    def _count(self, state: _State, first: Seq, added_bytes: int) -> None:
        self.total_bytes += added_bytes
        if state is _State.SEALED:
            bucket = first // _BUCKET_BATCHES
            self.sealed_bytes[bucket] += added_bytes
            if not self.sealed_bytes[bucket]:
                del self.sealed_bytes[bucket]

    @staticmethod
    def _space(state: _State, size: int) -> int:
        """Return the space that a segment counts for.  Only complete segments are rounded up to whole blocks."""
        return size if state is _State.OPEN else _on_disk(size)


class KeptJournal:
    """The newest segments of the journal, as many as `bytes_max` and the disk allow."""

    def __init__(self, files: JournalFiles, *, interval: int, bytes_max: int) -> None:
        self.files: Final = files
        self.segments: Final = Segments(files, interval)
        self.hashes: Final = HashTree(files.hashes, interval)
        self.bytes_max: Final = bytes_max
        self.limit = bytes_max  # reduced while the disk is short of space
        self._quota = bytes_max  # reduced once a write has exceeded a file system quota
        self._files_max: int | None = None  # None if nothing limits the number of segments
        self._units: tuple[Edge, list[Digest]] = Edge(), []  # the tree before the segment in execution, and its units
        self._table: Final = _SegmentTable()
        self.certified = Edge()  # at the latest stable checkpoint that this replica has reached
        self.dropped_until: Seq = 0  # the last batch that this process has removed to make room
        self.shares_disk = True  # with the state
        self.damaged = 0  # how many segments were removed because they were damaged
        self._interval = interval
        self._before: Edge | None = None  # the tree before the open segment that execution writes
        self._leaves: list[bytes] = []  # in that segment
        for first, size in files.sizes.items():
            self._table.put(_State.SEALED, first, size)
        for first, unproven in files.unproven.items():
            self._table.put(_State.UNPROVEN, first, unproven.size)
        for first in list(files.opened):  # left over from a fetch in the previous epoch
            files.discard(first)

    # --- execution

    def on_entry(self, before: Edge, entry: bytes, record: bytes) -> None:
        """Append an executed batch to the open segment.  This is the callback for `JournalTree.on_entry`."""
        if not before.size % self._interval:
            self._stop_writing()  # re-execution or a state transfer may have interrupted a segment
            self._before = before
            self._leaves = []
            self._units = before, []
        if not (before.size + 1) % self.hashes.unit and self.bytes_max:
            self._on_unit(before.subtree(before.size + 1 - self.hashes.unit, entry))
        begins = self._before
        if begins is not None and self.append(begins.size + 1, record):
            self._leaves.append(entry)
            if len(self._leaves) == self._interval:
                self._finish(Head(begins, tuple(self._leaves)), before.extended(entry).root)

    def pause(self) -> PausedSegment:
        """Leave the segment in execution to the next process."""
        before = None
        if self._before is not None:
            with self._writing():
                self.files.set_aside(self._before.size + 1)
                before = self._before
        return PausedSegment(before, self._leaves, self._units)

    def resume(self, paused: PausedSegment) -> None:
        """Continue the segment that the previous process was writing."""
        self._leaves = paused.leaves
        self._units = paused.units
        if paused.before is not None:
            first = paused.before.size + 1
            with self._writing():
                self._table.put(_State.OPEN, first, self.files.reopen(first))
                self._before = paused.before

    def _on_unit(self, node: Digest) -> None:
        """Collect a unit's hash.  Writing hashes before they are certified is safe: `HashFetch` replaces wrong ones."""
        before, nodes = self._units
        nodes.append(node)
        if len(nodes) * self.hashes.unit == self._interval:
            with suppress(OSError):
                self.hashes.add(Run(before, self.hashes.unit, tuple(nodes)))

    def run_before(self, size: int) -> Run:
        """Return the last run of hashes in the certified tree of `size` batches.

        The reader must verify the run.  Raises NotKept if the hashes are not available.
        """
        if size > self.certified.size:
            raise NotKept
        try:
            return self.hashes.run_before(size)
        except NotKept:  # for example after an upgrade from 0.1
            if size % self._interval:
                raise
            return Run.of(self.segments.head(size))

    def _stop_writing(self) -> None:
        if self._before is not None:
            self.discard(self._before.size + 1)

    def _finish(self, head: Head, root: Digest) -> None:
        first = head.first
        self._drop(first)
        if self.append(first, head.trailer()):
            with self._writing():
                self.files.finish(first, root)
                self._table.put(_State.UNPROVEN, first, self.files.unproven[first].size)
            self.discard(first)

    def on_certified(self, edge: Edge) -> None:
        """Seal the executed segments that lead up to `edge`, the tree at a new stable checkpoint.

        Segments executed before a state transfer are kept until the fetch reaches them, because possibly no peer has
        them.
        """
        self.certified = edge
        if self._before is not None and self._before.size < edge.size:
            self._stop_writing()
        self.seal_executed(edge)
        for first in self._overtaken[:-_UNPROVEN_MAX]:
            self._drop(first)
        self._trim()

    @property
    def _overtaken(self) -> list[Seq]:
        return sorted([first for first in self.files.unproven if first <= self.certified.size])

    def seal_executed(self, end: Edge) -> None:
        """Seal the unproven segments that lead up to the certified tree `end`, and drop the first one that does not."""
        files = self.files
        first = end.size - self._interval + 1
        with suppress(OSError, NotKept):
            while first in files.unproven and files.unproven[first].root == end.root:
                files.prove(first)
                self._table.remove(_State.UNPROVEN, first)
                self._on_sealed(first)
                if first - self._interval not in files.unproven:
                    return
                end = self.segments.head(first).before
                first -= self._interval
        self._drop(first)

    def _on_sealed(self, first: Seq) -> None:
        """Record a newly sealed segment, which replaces any damaged copy."""
        self._table.put(_State.SEALED, first, self.files.sizes[first])
        self.segments.damaged.discard(first)

    def _drop(self, first: Seq) -> None:
        if first in self.files.unproven:
            self._table.remove(_State.UNPROVEN, first)
            self.files.drop(first)

    # --- open segments

    def append(self, first: Seq, data: bytes) -> bool:
        """Append to an open segment.  Returns False if the segment had to be abandoned instead."""
        self._table.put(_State.OPEN, first, self._table.size(_State.OPEN, first) + len(data))
        has_room = not self._is_too_large
        if not has_room:
            self._trim(before=first, added=len(data))
            has_room = not self._is_too_large or any(older < first for older in self.files.firsts[:1])
        if has_room:
            try:
                self.files.append(first, data)
            except OSError as error:
                self._on_write_error(error)
            else:
                return True
        self.discard(first)
        return False

    @contextmanager
    def _writing(self) -> Iterator[None]:
        """Suppress a disk error.  Writes are buffered, so it may not appear until the segment is complete."""
        try:
            yield
        except OSError as error:
            self._on_write_error(error)

    def _on_write_error(self, error: OSError) -> None:
        if error.errno == errno.EDQUOT:
            self.on_quota_exceeded()

    def on_quota_exceeded(self) -> None:
        """Make room for the WAL and the state.  A quota does not show up in measurements, only in a failed write."""
        self.limit = self._quota = max(0, self.bytes - HEADROOM_BYTES)

    def seal(self, head: Head) -> None:
        """Complete and seal the open segment that contains the fetched journal records of the certified `head`."""
        first = head.first
        if self.append(first, head.trailer()):
            with self._writing():
                self.files.seal(first)
                self._on_sealed(first)
            self.discard(first)
            self._trim()

    def discard(self, first: Seq) -> None:
        """Abandon an open segment and free its space."""
        if self._before is not None and first == self._before.size + 1:
            self._before = None
        self._table.remove(_State.OPEN, first)
        self.files.discard(first)

    # --- space

    @property
    def bytes(self) -> int:
        """The disk space that all segments use, including the open ones."""
        return self._table.total_bytes

    def on_measured(self, use: DiskUse) -> None:
        """Shrink the journal if its disk is filling up.

        `use` describes the state's disk.  There the journal shrinks long before the disk guard would refuse a write.
        """
        own_disk = self.files.measure_own_disk()
        self.shares_disk = own_disk is None
        disk = own_disk or _beside_state(use)
        room_bytes = self.bytes + disk.spare_bytes
        room_files = None if disk.spare_files is None else max(0, len(self._table) + disk.spare_files)
        if self.bytes_max == UNLIMITED_BYTES:
            room_bytes -= room_bytes // _SPARED_PART
            room_files = SEGMENTS_MAX if room_files is None else room_files - room_files // _SPARED_PART
            room_files = min(room_files, SEGMENTS_MAX)
        earlier_limit = self.limit
        self.limit = 0 if room_files == 0 else max(0, min(self._quota, room_bytes))
        self._files_max = room_files
        self._trim(added=min(max(0, earlier_limit - self.limit), _YIELDED_AT_ONCE_BYTES))
        if self._is_too_large and not self.files.firsts:
            self._stop_writing()
            for first in list(self.files.unproven):
                self._drop(first)

    @property
    def allowed_bytes(self) -> int:
        """The part of `bytes_max` for which the disk has enough space and inodes.

        Once half of the inodes are used, the segments so far predict how many bytes the rest will hold.
        """
        segments = len(self._table)
        if self._files_max is None or 2 * segments <= self._files_max:
            return self.limit
        return min(self.limit, self.bytes * self._files_max // segments)

    def bytes_after(self, sizes: Sequence[Seq]) -> list[int]:
        """For each of the tree sizes in `sizes`, return the total size in bytes of the sealed segments after it."""
        return [self._sealed_after(size) for size in sizes]

    def _sealed_after(self, size: Seq) -> int:
        """Add up the segments of one bucket, and the later buckets, so that a client cannot cause a long loop."""
        firsts = self.files.firsts
        bucket = size // _BUCKET_BATCHES
        rest = firsts[bisect_right(firsts, size) : bisect_left(firsts, (bucket + 1) * _BUCKET_BATCHES)]
        later = [added for each, added in self._table.sealed_bytes.items() if each > bucket]
        return sum([_on_disk(self.files.sizes[first]) for first in rest]) + sum(later)

    @property
    def _is_too_large(self) -> bool:
        return self.bytes > self.limit or (self._files_max is not None and len(self._table) > self._files_max)

    def _trim(self, before: Seq | None = None, *, added: int = 0) -> None:
        """Remove old segments while the journal is too large: enough to offset `added`, however small they are."""
        if not self._is_too_large:
            return
        count = _REMOVED_AT_ONCE + added // _BLOCK_BYTES
        for first in sorted({*self.files.firsts[:count], *self._overtaken})[:count]:
            if not self._is_too_large or (before is not None and first >= before):
                return
            if first in self.files.sizes:
                self._keep_hashes(first)
                self._remove(first)
                self.dropped_until = max(self.dropped_until, first + self._interval - 1)
            else:
                self._drop(first)

    def _keep_hashes(self, first: Seq) -> None:
        """Save a segment's hashes.  A segment written by release 0.1 may be removed before `HashFetch` reaches it."""
        try:
            self.hashes.node(first - 1, self.hashes.unit)
        except NotKept:
            with suppress(NotKept, OSError):
                if self.bytes_max:
                    self.hashes.add(Run.of(self.segments.head(first)))

    def _remove(self, first: Seq) -> None:
        self._table.remove(_State.SEALED, first)
        self.files.remove(first)

    def is_worth_fetching(self, head: Head) -> bool:
        """Check whether there is room to keep a segment if it is fetched.

        A tenth of the limit is held in reserve, so that a segment is not fetched and removed over and over.
        """
        firsts = self.files.firsts
        place = bisect_left(firsts, head.first)
        if self._files_max is not None and 10 * (len(self._table) - place + 1) > 9 * self._files_max:
            return False
        size = sum([entry.record_bytes for entry in head.entries]) + len(head.trailer())
        older = self._sealed_after(0) - self._sealed_after(head.first - 1)
        return self.bytes - older + size <= self.limit - self.limit // 10

    # --- gaps and damage

    def newest_gap(self, until: Seq) -> Edge | None:
        """Find the newest missing segment that ends no later than `until` and can be verified.

        Returns the tree at the end of that segment, or None if there is no such segment.
        """
        sizes = self.files.sizes
        interval = self._interval
        if 0 < self.certified.size <= until and self.certified.size - interval + 1 not in sizes:
            return self.certified
        firsts = self.files.firsts

        def missing_before(place: int) -> int:
            return firsts[place] - 1 - place * interval

        end = bisect_left(firsts, min(until, self.certified.size) + 2)
        while end and missing_before(end - 1) > 0:
            end = bisect_left(range(end), missing_before(end - 1), key=missing_before)  # the start of that run
            with suppress(NotKept):
                return self.segments.head(firsts[end]).before
        return None

    def scrub(self) -> Iterator[None]:
        """Verify the hashes of all sealed segments, yielding after each chunk.

        The scrub starts with the newest segment, because each segment proves the one before it.
        """
        proven = self.certified
        for first in self.files.firsts[::-1]:
            with suppress(NotKept):
                head = self.segments.read_head(first)
                if head.after == proven:
                    proven = head.before
                elif head.after.size == proven.size:  # the file belongs to a different journal
                    self.segments.damaged.add(first)
                check = RecordsCheck(head.entries)
                while check.left:
                    if not check.take(self.segments.chunk(first, check.offset)):
                        self.segments.damaged.add(first)
                        break
                    yield

    def remove_damaged(self) -> bool:
        """Remove the segments that a reader or the scrub found to be damaged.  Returns whether there were any."""
        if not self.segments.damaged:
            return False
        found = self.segments.damaged & self.files.sizes.keys()
        self.segments.damaged.clear()
        for first in found:
            self._remove(first)
        self.damaged += len(found)
        return bool(found)


def _beside_state(use: DiskUse) -> JournalDisk:
    spare_bytes = use.free - use.unsaved - use.used - HEADROOM_BYTES
    spare_files = None if use.free_files is None else use.free_files - HEADROOM_FILES
    return JournalDisk(spare_bytes, spare_files)


def _on_disk(size: int) -> int:
    return -(-size // _BLOCK_BYTES) * _BLOCK_BYTES
