"""Reads the history, a log of every change to a key in order of position, for watches and reads at old revisions.

Each batch appends one *history record* to the log, or several if it has many events.  The newest of these form the
*tail*.  When the tail reaches a few hundred kilobytes, it becomes a *segment* and gets an index of its keys.  A reader
therefore inspects one piece of each segment's index, and loads only the history records with keys in its range.

The *floor* of a range of keys is the earliest position from which all events for those keys are still in the log.
`bft.kv.history_writer` writes the log and decides what to remove from it.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from operator import itemgetter
from typing import Final, NamedTuple

from msgspec import Struct

from bft.kv.records import COMPACTION_OF_TENANT, FLOORS, INDEX, LOG, NUMBER, SEGMENTS, StoreHead, position_of, within
from bft.kv.types import first_position
from bft.protocol.contract.grants import Grants
from bft.protocol.contract.stores import ReadStore
from bft.protocol.messagepack import typed_reader
from bft.protocol.rules.limits import INDEXED_BYTES
from bft_crypto.names import tenant_of

Change = tuple[bytes, bytes, bytes | None]  # an event: key, stored entry, and the previous stored entry, if any


class Part(Struct, array_like=True, gc=False):
    """A group of events from one operation, which are kept in or removed from the log together."""

    name: str  # the certified name of the client that caused the events
    size: int  # on disk, including the replaced values and tombstones that only these events need
    events: list[Change]

    @property
    def position(self) -> int:
        """The position of the last event."""
        return position_of(self.events[-1][1])


class HistorySegment(NamedTuple):
    """A run of history records.  Piece i of its index covers the keys from `fences[i]` to `fences[i + 1]` inclusive."""

    first: int  # the position of the first record
    fences: list[bytes]
    held: dict[str, int]  # bytes, by account


class Floor(NamedTuple):
    """A note that some events for start <= key < end were removed, all of them before `position`."""

    start: bytes
    end: bytes
    position: int


read_record: Final = typed_reader(tuple[int, list[Part]])  # with the time of the batch
read_segment: Final = typed_reader(HistorySegment)
read_floor: Final = typed_reader(Floor)
_read_piece: Final = typed_reader(tuple[list[bytes], list[int]])  # keys in order, and the position of each key's record
_stored: Final = itemgetter(1)


def piece_key(segment: int, number: int) -> bytes:
    """Return the store key of a piece of the index of the segment that ends at the position `segment`."""
    return INDEX + NUMBER.pack(segment) + bytes((number,))


def compaction_by(store: ReadStore, tenant: str) -> int:
    """Return the revision of a tenant's last compaction that did not cover all keys, or 0 if there was none."""
    return int.from_bytes(store.peek(COMPACTION_OF_TENANT + tenant.encode()) or b"")


class History:
    """The history as seen by one operation or query: the log, the batch's earlier operations, and its `own` events."""

    __slots__ = ("_head", "_own", "_records", "_store")

    def __init__(self, store: ReadStore, head: StoreHead, own: list[Change]) -> None:
        self._store = store
        self._head = head
        self._own = own
        self._records: dict[int, list[Change]] = {}  # a cache of history records, keyed by each position in them

    def floor(self, start: bytes, end: bytes | None, asked: int = 0) -> int:
        """Return the floor of a range of keys.  If the floor is at most `asked`, a lower position may be returned."""
        floor = max(self._head.floor, first_position(1))
        if self._head.highest_floor > max(floor, asked):
            for _, record in self._store.range(*within(FLOORS)):
                self._store.charge(self._store.rules.prices.event)
                low, high, position = read_floor(record)
                if start < high and (end is None or low < end):
                    floor = max(floor, position)
        return floor

    def compacted(self, grants: Grants | None) -> int:
        """Return the revision before which a client cannot read, even if the events are still stored."""
        return max(self._head.compacted, 0 if grants is None else compaction_by(self._store, tenant_of(grants.name)))

    def replaced_at(self, position: int) -> bytes | None:
        """Return the stored entry that the write at `position` replaced.  The write must not be below the floor."""
        sought = NUMBER.pack(position)
        events = self._records.get(position)
        if events is None:
            events = self._record_with(position)
            self._records.update(dict.fromkeys([position_of(stored) for _, stored, _ in events], events))
        self._store.charge(self._store.rules.prices.old_version)
        _, stored, previous = events[bisect_left(events, sought, key=_stored)]
        if not stored.startswith(sought):
            raise LookupError("an event of the history is missing")
        return previous

    def changes(self, start: bytes, end: bytes | None, since: int) -> Iterator[tuple[int, Change | None]]:
        """Yield each event of a range of keys from the position `since` on, with its position.

        The events are interspersed with `(position, None)`, which means that everything up to that position has been
        yielded.  This lets the caller stop after any amount of work.
        """
        for until, events in self._records_of(start, end, since):
            for event in [each for each in events if start <= each[0] and (end is None or each[0] < end)]:
                position = position_of(event[1])
                if position >= since:
                    yield position, event
            yield until, None

    def _records_of(self, start: bytes, end: bytes | None, since: int) -> Iterator[tuple[int, list[Change]]]:
        """Yield the history records that may contain keys in the range, each with the position reached so far."""
        store = self._store
        tail = self._head.tail
        if not tail or since < tail:
            for place, segment in store.range(*within(SEGMENTS, NUMBER.pack(since))):
                last = position_of(place[len(SEGMENTS) :])
                for position in sorted(self._indexed(last, read_segment(segment).fences, start, end)):
                    if position >= since:
                        yield position, self._events_in(store.get(LOG + NUMBER.pack(position)) or b"")
                yield last, []
        if tail:
            for place, record in store.range(*within(LOG, NUMBER.pack(max(since, tail)))):
                yield position_of(place[len(LOG) :]), self._events_in(record)
        events = self._unlogged()
        if events:
            last = position_of(events[-1][1])
            if last >= since:
                yield last, events

    def _indexed(self, segment: int, fences: list[bytes], start: bytes, end: bytes | None) -> set[int]:
        """Return the positions of a segment's history records that its index lists for keys in the range."""
        low = start[:INDEXED_BYTES]
        if end is None:
            high = fences[-1] + b"\0"
        elif len(end) > INDEXED_BYTES:
            high = end[:INDEXED_BYTES] + b"\0"
        else:
            high = end
        prices = self._store.rules.prices
        self._store.surcharge(prices.index_segment)
        found: set[int] = set()
        for number in range(bisect_left(fences, low, 1) - 1, min(bisect_right(fences, high), len(fences) - 1)):
            keys, positions = _read_piece(self._store.get(piece_key(segment, number)) or b"")
            self._store.charge(prices.index_entry * len(keys))
            found.update(positions[bisect_left(keys, low) : bisect_left(keys, high)])
        return found

    def _record_with(self, position: int) -> list[Change]:
        for _, record in self._store.range(*within(LOG, NUMBER.pack(position))):
            return self._events_in(record)
        return self._unlogged()

    def _events_in(self, record: bytes) -> list[Change]:
        events = [event for part in read_record(record)[1] for event in part.events]
        prices = self._store.rules.prices
        self._store.charge(prices.history_record + prices.event * len(events))
        return events

    def _unlogged(self) -> list[Change]:
        """Return the events of the current batch, which are not in the log yet."""
        events = [event for _, part in self._store.deferred if part for event in part.events] + self._own
        prices = self._store.rules.prices
        self._store.charge(prices.event * len(events) + prices.batch_note * len(self._store.deferred))
        return events
