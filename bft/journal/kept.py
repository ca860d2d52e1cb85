"""The part of the journal that one replica keeps: which segments are written, sealed, checked and removed.

An *open* segment is being written, by execution or by a fetch.  It is *sealed* once a stable checkpoint certifies it.
Only sealed segments are read, so a repair that executes batches again changes nothing that anybody has seen.

The journal gives way to everything else: an error of the disk or a lack of space costs segments, and nothing more.
"""

from bisect import bisect_left
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, Protocol

from bft.journal.records import RecordsCheck
from bft.journal.segments import Head, NotKept, SegmentFiles, Segments
from bft.protocol.messages import Seq
from bft.scheduling.disk_guard import DiskUse
from bft_crypto.merkle import Edge

HEADROOM_BYTES: Final = 256 << 20  # stay free, besides the room for a copy of the state
_BLOCK_BYTES: Final = 4096  # a file takes whole blocks
_UNPROVEN_MAX: Final = 4  # segments
_REMOVED_AT_ONCE: Final = 32  # so that a smaller limit does not hold up a round


class JournalFiles(SegmentFiles, Protocol):
    """A replica's journal on its disk.  Open segments do not survive a restart."""

    def append(self, first: Seq, data: bytes) -> None:
        """Add to an open segment, or begin one.  Raises OSError."""
        ...

    def discard(self, first: Seq) -> None:
        """Forget an open segment, if there is one."""
        ...

    def seal(self, first: Seq) -> None:
        """Complete an open segment, in place of any other; durable before the state's next commit.  Raises OSError."""
        ...

    def remove(self, first: Seq) -> None:
        """Remove a complete segment."""
        ...

    def save_checkpoint(self, note: bytes) -> None:
        """Keep the latest journal checkpoint for readers of the directory."""
        ...


@dataclass(slots=True)
class _Executed:
    """An open segment that execution writes."""

    before: Edge
    before_last: Edge  # the tree before the latest leaf
    leaves: list[bytes] = field(default_factory=list)


class KeptJournal:
    """At most `bytes_max` of the newest segments."""

    def __init__(self, files: JournalFiles, *, interval: int, bytes_max: int) -> None:
        self.files: Final = files
        self.segments: Final = Segments(files, interval)
        self.bytes_max: Final = bytes_max
        self.limit = bytes_max  # lower while the disk lacks space
        self.bytes = sum(map(_on_disk, files.sizes.values()))  # with the open segments
        self.certified = Edge()  # at the latest stable checkpoint that this replica has reached
        self.damaged = 0  # segments that were removed for that reason
        self._interval = interval
        self._executed: dict[Seq, _Executed] = {}
        self._open_bytes: dict[Seq, int] = {}

    # --- execution

    def on_entry(self, before: Edge, entry: bytes, record: bytes) -> None:
        """See `JournalTree.on_entry`."""
        place = before.size % self._interval
        first = before.size + 1 - place
        if not place:  # later segments are open only if a repair has set execution back
            for stale in [each for each in self._executed if each >= first]:
                self.discard(stale)
            self._executed[first] = _Executed(before, before)
        if (segment := self._executed.get(first)) is not None and self.append(first, record):
            segment.before_last = before
            segment.leaves.append(entry)

    def on_certified(self, edge: Edge) -> None:
        """A stable checkpoint has this tree.

        The segments before a state transfer wait until the fetch has come back to them: no peer may have them.
        """
        self.certified = edge
        self.seal_executed(edge)
        for first in sorted([each for each in self._executed if each <= edge.size])[:-_UNPROVEN_MAX]:
            self.discard(first)

    def seal_executed(self, end: Edge) -> None:
        """Seal the open segments that lead to this certified tree, and give up one that does not."""
        while (segment := self._executed.get(first := end.size - self._interval + 1)) is not None:
            if segment.before_last.extended(segment.leaves[-1]) != end:
                self.discard(first)
                return
            self.seal(Head(segment.before, tuple(segment.leaves)))
            end = segment.before

    # --- open segments

    def append(self, first: Seq, data: bytes) -> bool:
        """Write to an open segment; False if the segment is given up instead."""
        self._open_bytes[first] = self._open_bytes.get(first, 0) + len(data)
        self.bytes += len(data)
        if self.bytes > self.limit:
            self._trim(before=first, added=len(data))
        has_room = self.bytes <= self.limit or any(older < first for older in self.files.firsts[:1])
        try:
            if has_room:
                self.files.append(first, data)
        except OSError:
            has_room = False
        if not has_room:
            self.discard(first)
        return has_room

    def seal(self, head: Head) -> None:
        """Complete the open segment, which has the records of this certified head."""
        first, replaced = head.first, self.files.sizes.get(head.first, 0)
        if self.append(first, head.trailer()):
            with suppress(OSError):
                self.files.seal(first)
                self.bytes += _on_disk(self.files.sizes[first]) - _on_disk(replaced)
                self.segments.damaged.discard(first)
            self.discard(first)
            self._trim()

    def discard(self, first: Seq) -> None:
        """Give an open segment up."""
        self._executed.pop(first, None)
        self.bytes -= self._open_bytes.pop(first, 0)
        self.files.discard(first)

    # --- space

    def on_measured(self, use: DiskUse) -> None:
        """Leave the disk enough space, long before the disk guard would refuse a write."""
        self.limit = max(0, min(self.bytes_max, self.bytes + use.free - use.unsaved - use.used - HEADROOM_BYTES))
        self._trim()
        if self.bytes > self.limit and not self.files.firsts:
            for first in list(self._executed):
                self.discard(first)

    def _trim(self, before: Seq | None = None, *, added: int = 0) -> None:
        """Remove at least as much as was `added`, however small the old segments are."""
        count = _REMOVED_AT_ONCE + added // _BLOCK_BYTES
        for first in self.files.firsts[:count] if self.bytes > self.limit else ():
            if self.bytes > self.limit and (before is None or first < before):
                self._remove(first)

    def _remove(self, first: Seq) -> None:
        self.bytes -= _on_disk(self.files.sizes[first])
        self.files.remove(first)

    def is_worth_fetching(self, head: Head) -> bool:
        """Whether the segment would stay.  A tenth of the limit is spare, so that nothing comes and goes in turn."""
        firsts, sizes = self.files.firsts, self.files.sizes
        older = sum([_on_disk(sizes[first]) for first in firsts[: bisect_left(firsts, head.first)]])
        size = sum([entry.record_bytes for entry in head.entries]) + len(head.trailer())
        return self.bytes - older + size <= self.limit - self.limit // 10

    # --- gaps and damage

    def newest_gap(self, until: Seq) -> Edge | None:
        """The tree at the end of the newest missing segment that ends at `until` or before, and that can be proven."""
        sizes, interval = self.files.sizes, self._interval
        if 0 < self.certified.size <= until and self.certified.size - interval + 1 not in sizes:
            return self.certified
        firsts = self.files.firsts
        for place in range(bisect_left(firsts, min(until, self.certified.size) + 2) - 1, -1, -1):
            if (first := firsts[place]) > 1 and first - interval not in sizes:
                with suppress(NotKept):
                    return self.segments.head(first).before
        return None

    def scrub(self) -> Iterator[None]:
        """Hash all sealed segments again, a chunk in each step."""
        for first in list(self.files.firsts):
            with suppress(NotKept):
                check = RecordsCheck(self.segments.read_head(first).entries)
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
