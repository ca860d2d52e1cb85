"""The history: every change of a key, in the order of positions, for watches and for reads at an old revision.

The log holds the events in records of up to 64.  A record has the certified name that caused the events, and counts for
that name's tenant.  A record leaves the log in one of three ways, at the beginning of a batch:

- The record is older than the retention time.  The floor rises for all keys.
- The record is before a compaction of all keys, and some seconds old, so that running watches have read the record.
- The record is the oldest of a tenant that holds too much.  The floor rises only for the keys of those records,
  and for the keys between them that the records' names may write.

The *floor* of a range of keys is the position from which on all events of those keys are still in the log.  Removing an
event also removes what only that event needs: the long value that the event replaced, and the tombstone.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator
from operator import itemgetter
from typing import Final, NamedTuple

from bft.kv.records import (
    COMPACTION_OF_TENANT,
    FLOORS_OF_TENANT,
    HISTORY_BYTES_OF_TENANT,
    LOG,
    LOG_OF_TENANT,
    NUMBER,
    SHORT_VALUE_BYTES_MAX,
    TOMBSTONES,
    Head,
    is_tombstone,
    position_of,
    size_of,
    value_key,
    within,
)
from bft.kv.types import first_position
from bft.messagepack import pack, typed_reader
from bft.service import OPERATION_WORK_MAX, ApplicationError, Grants, ReadWriteStore, tenant_of

OVERSHOOT_BYTES_MAX: Final = 256 << 20  # beyond the limit of a tenant's history
_RECORD_EVENTS_MAX: Final = 64
_RECORD_OVERHEAD_BYTES: Final = 512  # on the disk, of each store key that the history needs
_COMPACTED_GRACE_NS: Final = 10 * 10**9
_SLACK_NS: Final = 5 * 10**9  # records go in groups, so that an idle cluster does not order a batch for each record
_AGED_WORK: Final = 1 << 19  # of one batch, for records that are old or compacted
_EXCESS_WORK: Final = 12 << 20  # likewise, for tenants that hold too much: as much as a batch of writes may cost
_BATCH_WORK_MAX: Final = OPERATION_WORK_MAX * 3 // 4  # with expiry; the rest is enough for one more record
_EVENT_WORK: Final = 256  # to decode an event and look at it
_ALL_KEYS: Final = (b"", None)

Change = tuple[bytes, bytes, bytes | None]  # an event: key, stored entry, and the previous stored entry, if any
_Record = tuple[int, str, list[Change]]  # when, and for which name


class _Floor(NamedTuple):
    """A tenant has shortened the history of start <= key < end."""

    start: bytes
    end: bytes
    position: int
    granted: bytes  # the beginning of the range around the keys that the writer was granted


_read_record: Final = typed_reader(tuple[int, str, list[Change]])
_read_floors: Final = typed_reader(list[_Floor])
_stored: Final = itemgetter(1)


class Retention(NamedTuple):
    """How long events stay, and how many bytes of history one tenant holds at most."""

    time_ns: int
    bytes_max: int


def removal_due_ns(head: Head, retention: Retention) -> int | None:
    """When `History.remove_due` has something to do."""
    if head.over_limit:
        return 0
    return head.oldest_ns + _kept_ns(head, head.oldest, retention) + _SLACK_NS if head.oldest else None


def _kept_ns(head: Head, position: int, retention: Retention) -> int:
    is_given_up = position < max(head.floor, first_position(head.compacted))
    return min(retention.time_ns, _COMPACTED_GRACE_NS) if is_given_up else retention.time_ns


class History:
    """The history as one operation or query sees it, with the operation's own events.  Changes `head`."""

    __slots__ = ("_head", "_records", "_retention", "_store", "pending")

    def __init__(self, store: ReadWriteStore, head: Head, retention: Retention) -> None:
        self._store = store
        self._head = head
        self._retention = retention
        self.pending: list[Change] = []  # not in the log yet
        self._records: dict[int, list[Change]] = {}  # that were searched, by a position that the record has

    # --- reads --------------------------------------------------------------------------------------------------------

    def floor(self, start: bytes, end: bytes | None) -> int:
        """Return the floor of a range of keys."""
        floor = max(self._head.floor, first_position(1))
        for _, record in self._store.range(*within(FLOORS_OF_TENANT)):
            floors = _read_floors(record)
            self._store.charge(_EVENT_WORK * len(floors))
            for low, high, position, _ in floors:
                if start < high and (end is None or low < end):
                    floor = max(floor, position)
        return floor

    def compacted(self, grants: Grants | None) -> int:
        """Return the revision before which a client reads nothing, although the events may still be there."""
        own = None if grants is None else self._store.peek(COMPACTION_OF_TENANT + tenant_of(grants.name).encode())
        return max(self._head.compacted, int.from_bytes(own or b""))

    def replaced_at(self, position: int) -> bytes | None:
        """Return the stored entry that the write at `position` replaced.  The write must not be below the floor."""
        sought = NUMBER.pack(position)
        is_pending = self.pending and position >= position_of(self.pending[0][1])
        events = self.pending if is_pending else self._records.get(position)
        if events is None:
            events = next(self.records_from(position))
            self._records.update(dict.fromkeys([position_of(stored) for _, stored, _ in events], events))
        self._store.charge(_EVENT_WORK)
        _, stored, previous = events[bisect_left(events, sought, key=_stored)]
        if not stored.startswith(sought):
            raise LookupError("an event of the history is missing")
        return previous

    def records_from(self, position: int) -> Iterator[list[Change]]:
        """Yield the events from `position` on, record by record; the first record is whole."""
        for _, record in self._store.range(*within(LOG, NUMBER.pack(position))):
            yield self._decoded(record)[2]
        if self.pending:
            self._store.charge(_EVENT_WORK * len(self.pending))
            yield self.pending

    def _decoded(self, record: bytes) -> _Record:
        decoded = _read_record(record)
        self._store.charge(_EVENT_WORK * len(decoded[2]))
        return decoded

    # --- writes -------------------------------------------------------------------------------------------------------

    def append(self, name: str, now_ns: int) -> None:
        """Put the pending events into the log, as history that `name` caused.

        Raises ApplicationError for a put of a tenant that writes faster than its history is removed.
        """
        tenant = tenant_of(name)
        store, head, owner = self._store, self._head, tenant.encode()
        held = self._held_by(owner)
        if held > self._retention.bytes_max + OVERSHOOT_BYTES_MAX and not all(
            map(is_tombstone, map(_stored, self.pending))
        ):
            raise ApplicationError("history_full", f"{tenant} writes faster than its old history is removed: try again")
        for first in range(0, len(self.pending), _RECORD_EVENTS_MAX):
            events = self.pending[first : first + _RECORD_EVENTS_MAX]
            position, record = events[-1][1][:8], pack((now_ns, name, events))
            size = len(record) + 2 * _RECORD_OVERHEAD_BYTES + sum(map(_bytes_beside_log, events))
            store.put(LOG + position, record)
            store.put(LOG_OF_TENANT + owner + b"\0" + position, NUMBER.pack(size))
            held += size
            if not head.oldest:
                head.oldest, head.oldest_ns = int.from_bytes(position), now_ns
        store.put(HISTORY_BYTES_OF_TENANT + owner, NUMBER.pack(held))
        if held > self._retention.bytes_max and tenant not in head.over_limit:
            head.over_limit += (tenant,)
        self.pending = []

    def compact(self, revision: int, grants: Grants | None) -> None:
        """Refuse reads before `revision`: of all clients if this client may write all keys, otherwise of its tenant."""
        if grants is None or grants.may("write", *_ALL_KEYS):
            self._head.compacted = revision
        else:
            self._store.put(COMPACTION_OF_TENANT + tenant_of(grants.name).encode(), NUMBER.pack(revision))

    def remove_due(self, now_ns: int, grants_of: Callable[[str], Grants | None]) -> None:
        """Remove records that are due, with bounded work."""
        head = self._head
        work_max = min(self._store.work + _EXCESS_WORK, _BATCH_WORK_MAX)
        while head.over_limit and self._store.work <= work_max:
            tenant, *others = head.over_limit
            is_done = self._remove_excess(tenant, grants_of, work_max)
            head.over_limit = (*others,) if is_done else (*others, tenant)
        if head.oldest and now_ns >= head.oldest_ns + _kept_ns(head, head.oldest, self._retention):
            self._remove_aged(now_ns)

    def _remove_aged(self, now_ns: int) -> None:
        store, head = self._store, self._head
        work_max = min(store.work + _AGED_WORK, _BATCH_WORK_MAX)
        head.oldest = 0
        for place, record in store.range(*within(LOG)):
            time_ns, name, events = self._decoded(record)
            position = position_of(place[len(LOG) :])
            if store.work > work_max or now_ns < time_ns + _kept_ns(head, position, self._retention):
                head.oldest, head.oldest_ns = position, time_ns
                break
            self._release(tenant_of(name).encode(), position)
            self._remove(position, events)
            head.floor = max(head.floor, position + 1)
        for place, record in store.range(*within(FLOORS_OF_TENANT)):
            if all(floor.position <= head.floor for floor in _read_floors(record)):
                store.delete(place)
        for place, revision in store.range(*within(COMPACTION_OF_TENANT)):
            if first_position(int.from_bytes(revision)) <= head.floor:
                store.delete(place)

    def _remove_excess(self, tenant: str, grants_of: Callable[[str], Grants | None], work_max: int) -> bool:
        """Remove the oldest records of a tenant; return whether the tenant is within the limit now.

        A record about keys that the record's name may not write any more stays until the record is old, and counts for
        no tenant.  Otherwise the tenant would shorten the history of keys that are another tenant's by now.
        """
        store, owner = self._store, tenant.encode()
        queue, held = LOG_OF_TENANT + owner + b"\0", self._held_by(owner)
        floors: list[_Floor] = []
        for place, _ in store.range(queue, queue[:-1] + b"\1"):
            if held <= self._retention.bytes_max or store.work > work_max:
                break
            position = position_of(place[len(queue) :])
            _, name, events = self._decoded(store.get(LOG + NUMBER.pack(position)) or b"")
            held, grants = self._release(owner, position), grants_of(name)
            around = [_ALL_KEYS if grants is None else grants.around("write", key) for key, _, _ in events]
            if all(around):
                self._remove(position, events)
                floors += _floors_above(position, events, [keys[0] for keys in around if keys])
        if floors:
            self._raise_floors(tenant, floors)
        return held <= self._retention.bytes_max

    def _remove(self, position: int, events: list[Change]) -> None:
        store = self._store
        store.delete(LOG + NUMBER.pack(position))
        for key, stored, previous in events:
            if previous is not None and (place := value_key(previous)) is not None:
                store.delete(place)
            if is_tombstone(stored) and store.peek(TOMBSTONES + key) == stored:
                store.delete(TOMBSTONES + key)

    def _release(self, owner: bytes, position: int) -> int:
        """Take a record off the tenant's account, if the record is on it; return the bytes that the tenant holds."""
        place, held = LOG_OF_TENANT + owner + b"\0" + NUMBER.pack(position), self._held_by(owner)
        if (size := self._store.peek(place)) is not None:
            self._store.delete(place)
            if held := held - int.from_bytes(size):
                self._store.put(HISTORY_BYTES_OF_TENANT + owner, NUMBER.pack(held))
            else:
                self._store.delete(HISTORY_BYTES_OF_TENANT + owner)
        return held

    def _held_by(self, owner: bytes) -> int:
        return int.from_bytes(self._store.peek(HISTORY_BYTES_OF_TENANT + owner) or b"")

    def _raise_floors(self, tenant: str, raised: list[_Floor]) -> None:
        """Keep one floor for each of the tenant's ranges."""
        place = FLOORS_OF_TENANT + tenant.encode()
        record = self._store.get(place)
        floors: dict[bytes, _Floor] = {}
        for floor in (*(_read_floors(record) if record else ()), *raised):
            if floor.position > self._head.floor:
                start, end, position, granted = floors.get(floor.granted, floor)
                floors[granted] = _Floor(
                    min(start, floor.start), max(end, floor.end), max(position, floor.position), granted
                )
        self._store.charge(_EVENT_WORK * len(floors))
        self._store.put(place, pack(tuple(floors.values())))


def _floors_above(position: int, events: list[Change], granted: list[bytes]) -> list[_Floor]:
    """The floors after the removal of a record; `granted` has the beginning of the name's range around each key."""
    keys: dict[bytes, list[bytes]] = {}
    for (key, _, _), beginning in zip(events, granted, strict=True):
        keys.setdefault(beginning, []).append(key)
    return [_Floor(min(some), max(some) + b"\0", position + 1, beginning) for beginning, some in keys.items()]


def _bytes_beside_log(event: Change) -> int:
    """The bytes of the records that only this event needs."""
    key, stored, previous = event
    if previous is None:
        return 0
    size = size_of(previous)
    long_value = size + _RECORD_OVERHEAD_BYTES if size > SHORT_VALUE_BYTES_MAX else 0
    return long_value + len(key) + _RECORD_OVERHEAD_BYTES if is_tombstone(stored) else long_value
