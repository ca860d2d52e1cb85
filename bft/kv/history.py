"""The latest changes of keys, as events for watches.

Events are appended to the record `t`, the tail.  Once the tail is large enough, the tail's events become a segment, and
the oldest segments are removed.  So most writes change one record of the history, and add none.

`t` = header, events, revision of the last (8 bytes), revisions in the tail (4).  The header has the revision of the
newest compacted event (8), number of the oldest segment (8), number that the tail will have (8), revisions in all
segments (8), bytes in all segments (8).  `h` number (8) = revision of the last event (8), revisions (4), events.  An
event is revision (8), length of the key (2), of the entry (4), key, stored entry; the entry of a deleted key is the
byte 3, of an expired key the byte 4.  All numbers are big-endian.  The events of one operation have the same revision
and are in the same segment.

The key's previous entry precedes the event, as an event with an empty key.  So a reader can undo every event of the
history, however short the history is, except for large values that an event omits (`Edit.close`).
"""

import struct
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from bft.service import ReadStore, ReadWriteStore

SEGMENT_BYTES: Final = 8192
ANSWER_BYTES_MAX: Final = 256 << 10  # of events in one answer; the events of a single revision may exceed the limit
REVISION_BYTES_MAX: Final = 7 << 18  # of one operation's events; this and ANSWER_BYTES_MAX fit in a result
REVISION_EVENTS_MAX: Final = 8192
SCAN_BYTES_MAX: Final = 256 << 10  # searched for one answer; a single segment may exceed the limit
DELETED: Final = b"\x03"  # in place of a stored entry, which begins with the format byte
EXPIRED: Final = b"\x04"
_SEARCH_WORK: Final = 4  # a byte that is searched: small events take longest
_TAIL: Final = b"t"
_SEGMENTS: Final = b"h"
KEYS: Final = (_TAIL, _SEGMENTS)  # the prefixes of the history's keys
_HEADER: Final = struct.Struct(">QQQQQ")
_HEADER_BYTES: Final = _HEADER.size
_TRAILER: Final = struct.Struct(">QI")
_TRAILER_BYTES: Final = _TRAILER.size
_SEGMENT: Final = struct.Struct(">QI")
_EVENT: Final = struct.Struct(">QHI")
EVENT_OVERHEAD_BYTES: Final = 64  # in an answer, at most
_EMPTY: Final = _HEADER.pack(0, 0, 0, 0, 0) + _TRAILER.pack(0, 0)


# An event: revision, key, stored entry (or DELETED or EXPIRED), and the previous stored entry, if any.
Change = tuple[int, bytes, bytes, bytes | None]


class Extent(NamedTuple):
    """The range of revisions that the history covers."""

    last: int  # revision of the newest event; 0: there was none
    compacted: int  # revision of the newest event that was removed; 0: none was


class ScanResult(NamedTuple):
    """Events, and the revision at which the search has to go on."""

    events: list[Change]
    next: int


def extent_of(store: ReadStore) -> Extent:
    """Return the range of revisions that the history covers."""
    record = store.peek(_TAIL)
    if record is None:
        return Extent(0, 0)
    return Extent(_TRAILER.unpack_from(record, len(record) - _TRAILER_BYTES)[0], _HEADER.unpack_from(record)[0])


def compact(store: ReadWriteStore, revision: int) -> None:
    """Compact the events before `revision`, which is at most the revision of the newest event.

    No reader gets the compacted events any more.  Their space in the history is reclaimed only for newer events.
    """
    record = store.peek(_TAIL)
    if record is not None and _HEADER.unpack_from(record)[0] < revision - 1:
        store.put(_TAIL, (revision - 1).to_bytes(8, "big") + record[8:])


class EventHistory:
    """Keeps the events of at least `revisions` revisions, or fewer if the events exceed about `bytes_max`."""

    __slots__ = ("_bytes_max", "_revisions")

    def __init__(self, revisions: int, bytes_max: int) -> None:
        self._revisions: Final = revisions
        self._bytes_max: Final = bytes_max

    def append(self, store: ReadWriteStore, changes: Iterable[Change]) -> None:
        """Add events in revision order, all events of an operation together."""
        record = store.peek(_TAIL) or _EMPTY
        size = len(record)
        header = record[:_HEADER_BYTES]
        latest, count = _TRAILER.unpack_from(record, size - _TRAILER_BYTES)
        parts = [record[_HEADER_BYTES:-_TRAILER_BYTES]]
        for revision, key, entry, previous in changes:
            if revision != latest:
                if size >= SEGMENT_BYTES:
                    header = self._seal(store, header, parts, latest, count)
                    size, count, parts = _HEADER_BYTES, 0, []
                latest = revision
                count += 1
            event = _EVENT.pack(revision, len(key), len(entry)) + key + entry
            if previous is not None:
                event = _EVENT.pack(revision, 0, len(previous)) + previous + event
            parts.append(event)
            size += len(event)
        if size >= SEGMENT_BYTES:
            header = self._seal(store, header, parts, latest, count)
            count, parts = 0, []
        store.put(_TAIL, b"".join((header, *parts, _TRAILER.pack(latest, count))))

    def _seal(self, store: ReadWriteStore, header: bytes, events: list[bytes], last: int, count: int) -> bytes:
        """Make the tail a segment, and remove the oldest segments that are beyond the limits; return the next header.

        An operation may remove many, but each is removed once, so the cost is in proportion to what was written.
        """
        compacted, head, number, revisions, size = _HEADER.unpack(header)
        segment = b"".join((_SEGMENT.pack(last, count), *events))
        store.put(_segment_key(number), segment)
        revisions += count
        size += len(segment)
        while head <= number:
            oldest = _segment(store, head)
            oldest_last, oldest_count = _SEGMENT.unpack_from(oldest)
            if revisions - oldest_count < self._revisions and size <= self._bytes_max:
                break
            store.delete(_segment_key(head))
            head, compacted = head + 1, max(compacted, oldest_last)
            revisions -= oldest_count
            size -= len(oldest)
        return _HEADER.pack(compacted, head, number + 1, revisions, size)


def is_unchanged(store: ReadStore, start: bytes, end: bytes | None, revision: int) -> bool:
    """Whether start <= key < end has no event after `revision`; False if a bounded search does not tell.

    `revision` must not be before the newest compacted event.
    """
    last = extent_of(store).last
    if revision >= last:
        return True
    found = find(store, revision + 1, start, end)
    return not found.events and found.next > last


def find(store: ReadStore, since: int, start: bytes, end: bytes | None, *, previous: bool = False) -> ScanResult:
    """Return the events of start <= key < end from revision `since` on, all of a revision or none.

    With `previous` each event has the previous entry.  `since` must be after the compacted events.  Searches a bounded
    part of the history; a caller that gets nothing continues from `next`.
    """
    record = store.peek(_TAIL)
    last = extent_of(store).last
    found: list[Change] = []
    if record is None or since > last:
        return ScanResult(found, max(since, last + 1))
    size = scanned = latest = 0
    for body in _bodies(store, record, since):
        store.charge(_SEARCH_WORK * len(body))
        before: bytes | None = None
        for revision, key, entry in _events(body):
            if revision != latest and (scanned > SCAN_BYTES_MAX or size > ANSWER_BYTES_MAX):
                return ScanResult(found, revision)
            latest = revision
            if not key:
                before = entry if previous else None
                continue
            if revision >= since and start <= key and (end is None or key < end):
                found.append((revision, key, entry, before))
                size += len(key) + len(entry) + len(before or b"") + EVENT_OVERHEAD_BYTES
            before = None
        scanned += len(body)
    return ScanResult(found, last + 1)


def _bodies(store: ReadStore, record: bytes, since: int) -> Iterator[bytes]:
    """Yield encoded events, segment by segment, from the segment on that holds revision `since`."""
    _, head, end, _, _ = _HEADER.unpack_from(record)
    # The first segment whose last revision is not before `since`.
    first = bisect_left(range(end), since, head, key=lambda number: _SEGMENT.unpack_from(_segment(store, number))[0])
    for number in range(first, end):
        yield _segment(store, number)[_SEGMENT.size :]
    yield record[_HEADER_BYTES:-_TRAILER_BYTES]


def _events(body: bytes) -> Iterator[tuple[int, bytes, bytes]]:
    offset = 0
    while offset < len(body):
        revision, key_bytes, entry_bytes = _EVENT.unpack_from(body, offset)
        entry = offset + _EVENT.size + key_bytes
        yield revision, body[entry - key_bytes : entry], body[entry : entry + entry_bytes]
        offset = entry + entry_bytes


def _segment_key(number: int) -> bytes:
    return _SEGMENTS + number.to_bytes(8, "big")


def _segment(store: ReadStore, number: int) -> bytes:
    segment = store.peek(_segment_key(number))
    if segment is None:
        raise LookupError("a segment of the history is missing")
    return segment
