"""The part of the journal that one replica keeps: which segments are written, sealed, checked and removed.

An *open* segment is being written, by execution or by a fetch.  An executed segment is then *unproven*, and is *sealed*
once a stable checkpoint certifies it.  Only sealed segments are read, so a repair that executes batches again changes
nothing that anybody has seen.

Unproven segments survive a restart.  A state transfer cuts the WAL before the fetch has come back to them, and the
replicas that executed a segment may all have been overtaken by one.

The journal has the lowest priority: an error of the disk or a lack of space costs segments, and nothing more.
Of a segment that is gone, or was never kept, only the hashes in `bft.journal.hashes` remain.
"""

import errno
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import accumulate
from typing import Final, NamedTuple, Protocol

from bft.journal.hashes import HashFile, HashTree, Run
from bft.journal.records import RecordsCheck
from bft.journal.segments import Head, NotKept, SegmentFiles, Segments
from bft.protocol.messages import Digest, Seq
from bft.scheduling.disk_guard import DiskUse
from bft_crypto.merkle import Edge

HEADROOM_BYTES: Final = 256 << 20  # stay free, besides the room for a copy of the state
HEADROOM_FILES: Final = 256  # likewise the inodes
_BLOCK_BYTES: Final = 4096  # a file takes whole blocks
_UNPROVEN_MAX: Final = 4  # segments
_REMOVED_AT_ONCE: Final = 32  # so that a smaller limit does not hold up a round


class UnprovenSegment(NamedTuple):
    """A complete segment that this replica has executed."""

    root: Digest  # of the tree at its end
    size: int


class JournalFiles(SegmentFiles, Protocol):
    """A replica's journal on its disk.  Open segments do not survive a restart."""

    @property
    def opened(self) -> Collection[Seq]: ...

    @property
    def unproven(self) -> Mapping[Seq, UnprovenSegment]: ...

    @property
    def hashes(self) -> HashFile:
        """A write is durable before the state's next commit."""
        ...

    def append(self, first: Seq, data: bytes) -> None:
        """Add to an open segment, or begin one.  Raises OSError."""
        ...

    def discard(self, first: Seq) -> None:
        """Forget an open segment, if there is one."""
        ...

    def seal(self, first: Seq) -> None:
        """Seal an open segment that was fetched.  Raises OSError."""
        ...

    def finish(self, first: Seq, root: Digest) -> None:
        """Make an open segment an unproven one; durable before the state's next commit.  Raises OSError."""
        ...

    def prove(self, first: Seq) -> None:
        """Seal an unproven segment, in place of any other; durable likewise.  Raises OSError."""
        ...

    def drop(self, first: Seq) -> None:
        """Remove an unproven segment."""
        ...

    def remove(self, first: Seq) -> None:
        """Remove a sealed segment."""
        ...

    def save_checkpoint(self, note: bytes) -> None:
        """Keep the latest journal checkpoint for readers of the directory."""
        ...

    def save_reports(self, encoded: bytes) -> None:
        """Keep the archives' reports for the next start, if the disk lets."""
        ...

    def load_reports(self) -> bytes:
        """Empty if there are none."""
        ...


class KeptJournal:
    """At most `bytes_max` of the newest segments."""

    def __init__(self, files: JournalFiles, *, interval: int, bytes_max: int) -> None:
        self.files: Final = files
        self.segments: Final = Segments(files, interval)
        self.hashes: Final = HashTree(files.hashes, interval)
        self.bytes_max: Final = bytes_max
        self.limit = bytes_max  # lower while the disk lacks space
        self._quota = bytes_max  # lower once a quota of the file system has refused a write
        self._files_max: int | None = None  # while the disk lacks inodes
        self._units: tuple[Edge, list[Digest]] = Edge(), []  # of the segment that is executed, after this tree
        sizes = [*files.sizes.values(), *[each.size for each in files.unproven.values()]]
        self.bytes = sum(map(_on_disk, sizes))  # with the open segments
        self.certified = Edge()  # at the latest stable checkpoint that this replica has reached
        self.damaged = 0  # segments that were removed for that reason
        self._interval = interval
        self._before: Edge | None = None  # the tree before the open segment that execution writes
        self._leaves: list[bytes] = []  # of that segment
        self._open_bytes: dict[Seq, int] = {}
        for first in list(files.opened):  # by a fetch of the epoch before
            files.discard(first)

    # --- execution

    def on_entry(self, before: Edge, entry: bytes, record: bytes) -> None:
        """See `JournalTree.on_entry`."""
        if not before.size % self._interval:
            self._stop_writing()  # a repair or a state transfer may have interrupted a segment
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

    def _on_unit(self, node: Digest) -> None:
        """The hashes are written before they are certified, because `HashFetch` replaces any that are wrong."""
        before, nodes = self._units
        nodes.append(node)
        if len(nodes) * self.hashes.unit == self._interval:
            with suppress(OSError):
                self.hashes.add(Run(before, self.hashes.unit, tuple(nodes)))

    def run_before(self, size: int) -> Run:
        """The last hashes of a certified tree, for a reader that checks them.  Raises NotKept."""
        if size > self.certified.size:
            raise NotKept
        try:
            return self.hashes.run_before(size)
        except NotKept:  # as after an upgrade from 0.1
            if size % self._interval:
                raise
            return Run.of(self.segments.head(size))

    def _stop_writing(self) -> None:
        if self._before is not None:
            self.discard(self._before.size + 1)

    def _finish(self, head: Head, root: Digest) -> None:
        self._drop(first := head.first)
        if self.append(first, head.trailer()):
            with suppress(OSError):
                self.files.finish(first, root)
                self.bytes += _on_disk(self.files.unproven[first].size)
            self.discard(first)

    def on_certified(self, edge: Edge) -> None:
        """A stable checkpoint has this tree.

        The segments before a state transfer wait until the fetch has come back to them: no peer may have them.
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
        """Seal the unproven segments that lead to this certified tree, and give up one that does not."""
        files = self.files
        first = end.size - self._interval + 1
        with suppress(OSError, NotKept):
            while first in files.unproven and files.unproven[first].root == end.root:
                replaced = files.sizes.get(first, 0)
                files.prove(first)
                self.bytes -= _on_disk(replaced)
                self.segments.damaged.discard(first)
                if first - self._interval not in files.unproven:
                    return
                first, end = first - self._interval, self.segments.head(first).before
        self._drop(first)

    def _drop(self, first: Seq) -> None:
        if first in self.files.unproven:
            self.bytes -= _on_disk(self.files.unproven[first].size)
            self.files.drop(first)

    # --- open segments

    def append(self, first: Seq, data: bytes) -> bool:
        """Write to an open segment; False if the segment is given up instead."""
        self._open_bytes[first] = self._open_bytes.get(first, 0) + len(data)
        self.bytes += len(data)
        if self._is_too_large:
            self._trim(before=first, added=len(data))
        has_room = not self._is_too_large or any(older < first for older in self.files.firsts[:1])
        try:
            if has_room:
                self.files.append(first, data)
        except OSError as error:
            has_room = False
            if error.errno == errno.EDQUOT:  # no measurement shows a quota, and the WAL would meet it next
                self.limit = self._quota = max(0, self.bytes - HEADROOM_BYTES)
        if not has_room:
            self.discard(first)
        return has_room

    def seal(self, head: Head) -> None:
        """Complete the open segment, which has the fetched records of this certified head."""
        first = head.first
        replaced = self.files.sizes.get(head.first, 0)
        if self.append(first, head.trailer()):
            with suppress(OSError):
                self.files.seal(first)
                self.bytes += _on_disk(self.files.sizes[first]) - _on_disk(replaced)
                self.segments.damaged.discard(first)
            self.discard(first)
            self._trim()

    def discard(self, first: Seq) -> None:
        """Give an open segment up."""
        if self._before is not None and first == self._before.size + 1:
            self._before = None
        self.bytes -= self._open_bytes.pop(first, 0)
        self.files.discard(first)

    # --- space

    def on_measured(self, use: DiskUse) -> None:
        """Leave the disk enough space, long before the disk guard would refuse a write."""
        self.limit = max(0, min(self._quota, self.bytes + use.free - use.unsaved - use.used - HEADROOM_BYTES))
        is_short = use.free_files is not None and use.free_files < 4 * HEADROOM_FILES
        self._files_max = max(0, self._file_count + (use.free_files or 0) - HEADROOM_FILES) if is_short else None
        if self._files_max == 0:
            self.limit = 0
        self._trim()
        if self._is_too_large and not self.files.firsts:
            self._stop_writing()
            for first in list(self.files.unproven):
                self._drop(first)

    @property
    def allowed_bytes(self) -> int:
        """The part of `bytes_max` for which the disk has space and inodes."""
        lacks_inodes = self._files_max is not None and 10 * self._file_count >= 9 * self._files_max
        return min(self.limit, self.bytes) if lacks_inodes else self.limit

    def bytes_after(self, sizes: Sequence[Seq]) -> list[int]:
        """For each size: the bytes of the sealed segments that come later."""
        firsts = self.files.firsts
        later = firsts[bisect_right(firsts, min(sizes, default=self.certified.size)) :]
        sums = list(accumulate([_on_disk(self.files.sizes[first]) for first in later], initial=0))
        return [sums[-1] - sums[bisect_right(later, size)] for size in sizes]

    @property
    def _file_count(self) -> int:
        return len(self.files.firsts) + len(self.files.unproven) + len(self._open_bytes)

    @property
    def _is_too_large(self) -> bool:
        return self.bytes > self.limit or (self._files_max is not None and self._file_count > self._files_max)

    def _trim(self, before: Seq | None = None, *, added: int = 0) -> None:
        """Remove at least as much as was `added`, however small the old segments are."""
        if not self._is_too_large:
            return
        count = _REMOVED_AT_ONCE + added // _BLOCK_BYTES
        for first in sorted({*self.files.firsts[:count], *self._overtaken})[:count]:
            if not self._is_too_large or (before is not None and first >= before):
                return
            if first in self.files.sizes:
                self._keep_hashes(first)
                self._remove(first)
            else:
                self._drop(first)

    def _keep_hashes(self, first: Seq) -> None:
        """A segment of release 0.1 may go before `HashFetch` has come back to it."""
        try:
            self.hashes.node(first - 1, self.hashes.unit)
        except NotKept:
            with suppress(NotKept, OSError):
                if self.bytes_max:
                    self.hashes.add(Run.of(self.segments.head(first)))

    def _remove(self, first: Seq) -> None:
        self.bytes -= _on_disk(self.files.sizes[first])
        self.files.remove(first)

    def is_worth_fetching(self, head: Head) -> bool:
        """Whether the segment would stay.  A tenth of the limit is spare, so that nothing comes and goes in turn."""
        firsts = self.files.firsts
        sizes = self.files.sizes
        place = bisect_left(firsts, head.first)
        if self._files_max is not None and 10 * (self._file_count - place + 1) > 9 * self._files_max:
            return False
        older = sum([_on_disk(sizes[first]) for first in firsts[:place]])
        size = sum([entry.record_bytes for entry in head.entries]) + len(head.trailer())
        return self.bytes - older + size <= self.limit - self.limit // 10

    # --- gaps and damage

    def newest_gap(self, until: Seq) -> Edge | None:
        """The tree at the end of the newest missing segment that ends at `until` or before, and that can be proven."""
        sizes = self.files.sizes
        interval = self._interval
        if 0 < self.certified.size <= until and self.certified.size - interval + 1 not in sizes:
            return self.certified
        firsts = self.files.firsts
        for place in range(bisect_left(firsts, min(until, self.certified.size) + 2) - 1, -1, -1):
            first = firsts[place]
            if first > 1 and first - interval not in sizes:
                with suppress(NotKept):
                    return self.segments.head(first).before
        return None

    def scrub(self) -> Iterator[None]:
        """Hash all sealed segments again, a chunk in each step.  From the newest on, because each proves the next."""
        proven = self.certified
        for first in self.files.firsts[::-1]:
            with suppress(NotKept):
                head = self.segments.read_head(first)
                if head.after == proven:
                    proven = head.before
                elif head.after.size == proven.size:  # the file is of another journal
                    self.segments.damaged.add(first)
                check = RecordsCheck(head.entries)
                while check.left:
                    if not check.take(self.segments.chunk(first, check.offset)):
                        self.segments.damaged.add(first)
                        break
                    yield

    def remove_damaged(self) -> bool:
        """Remove the segments that a reader or the scrub found damaged; False if there are none."""
        found = self.segments.damaged & self.files.sizes.keys() if self.segments.damaged else ()
        self.segments.damaged.clear()
        for first in found:
            self._remove(first)
        self.damaged += len(found)
        return bool(found)


def _on_disk(size: int) -> int:
    return -(-size // _BLOCK_BYTES) * _BLOCK_BYTES
