"""The keys of the store at every revision that the history covers, and the writes of one operation.

Revisions are consecutive: an operation that changes a key takes the next revision, and so does each expiry.  A key is
there until a revision removes the key, also after its time is over.  So the store at a revision is the same for every
reader, and a range followed by a watch misses nothing and repeats nothing.
"""

from collections.abc import Iterator
from heapq import merge
from operator import itemgetter
from typing import Final, cast

from bft.kv.expiry import Expiry, Lease
from bft.kv.history import Change, History, Retention
from bft.kv.records import (
    HEAD,
    HEADER,
    SHORT_VALUE_BYTES_MAX,
    TABLE,
    TOMBSTONES,
    VALUES,
    Head,
    entry_of,
    is_tombstone,
    next_entry,
    owner_of,
    position_of,
    read_head,
    tombstone,
    value_key,
    within,
)
from bft.kv.types import (
    ITEM_OVERHEAD_BYTES,
    REVISION_BYTES_MAX,
    REVISION_EVENTS_MAX,
    Entry,
    EventKind,
    first_position,
    last_position,
    revision_at,
)
from bft.messagepack import pack
from bft.service import OPERATION_WORK_MAX, ApplicationError, ReadContext, ReadStore, ReadWriteStore

_EXPIRED_MAX: Final = 256  # keys and leases that a batch removes; a lease that is begun may have as many keys again
_TENANTS_A_BATCH: Final = 16
_EXPIRY_WORK_MAX: Final = OPERATION_WORK_MAX // 4  # of a batch


def head_of(store: ReadStore) -> Head:
    """Return the store's head."""
    record = store.peek(HEAD)
    return Head() if record is None else read_head(record)


class Table:
    """The store as one operation or query sees it.  An operation ends with `close`; a query calls no write."""

    __slots__ = (
        "_event_bytes",
        "_head_record",
        "_position",
        "_writer",
        "_written",
        "ctx",
        "expiry",
        "head",
        "history",
        "store",
    )

    def __init__(self, ctx: ReadContext, retention: Retention) -> None:
        self.ctx = ctx
        self.store = store = cast("ReadWriteStore", ctx.store)
        self._head_record = store.peek(HEAD)
        self.head = head = Head() if self._head_record is None else read_head(self._head_record)
        if head.revision < ctx.lost_revisions.stop - 1:  # the cluster was restored, and has not written since
            head.lost_from, head.revision = head.revision + 1, ctx.lost_revisions.stop - 1
            head.floor = last_position(head.revision)
        self.history = History(store, head, retention)
        self.expiry = Expiry(store, ctx.time_ns)
        self._writer = ctx.client_name  # of the events that are not in the log yet
        self._written = 0  # events of the open revision; 0: no revision is open
        self._event_bytes = 0
        self._position = 0  # of the last of those events

    @property
    def position(self) -> int:
        """The position of the present."""
        return self._position if self._written else last_position(self.head.revision)

    @property
    def is_spent(self) -> bool:
        """Whether a limit is near, so that an operation that may leave keys for later should stop."""
        return (
            self.store.work + self.expiry.closing_work > OPERATION_WORK_MAX * 3 // 4
            or self._event_bytes > REVISION_BYTES_MAX * 7 // 8
            or self._written > REVISION_EVENTS_MAX * 7 // 8
        )

    # --- reads --------------------------------------------------------------------------------------------------------

    def get(self, key: bytes) -> bytes | None:
        """Return the stored entry of `key`."""
        return self.store.peek(TABLE + key)

    def entry(self, stored: bytes) -> Entry:
        """Return a stored entry with its value."""
        place = value_key(stored)
        if place is None:
            return entry_of(stored, None)
        value = self.store.get(place)
        if value is None:
            raise LookupError("a value is missing")
        return entry_of(stored, value)

    def range(self, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Yield key and stored entry of start <= key < end, in key order."""
        if end is not None and len(end) == len(start) + 1 and end == start + b"\0":  # a read is cheaper than a range
            stored = self.get(start)
            return iter(() if stored is None else ((start, stored),))
        return self._under(TABLE, start, end)

    def range_at(self, start: bytes, end: bytes | None, position: int) -> Iterator[tuple[bytes, bytes | None]]:
        """As `range`, at a position that `require_known` allows.  Yields None for a key that did not exist then."""
        if position >= self.position:
            yield from self.range(start, end)
            return
        last = None
        # A key that was written again may still have its tombstone; the key's entry comes first.
        for key, stored in merge(self.range(start, end), self._under(TOMBSTONES, start, end), key=itemgetter(0)):
            if key != last:
                last = key
                yield key, self._as_of(stored, position)

    def readable_from(self, start: bytes, end: bytes | None) -> int:
        """Return the first position at which this client can read a range."""
        return max(self.history.floor(start, end), first_position(self.history.compacted(self.ctx.grants)))

    def require_known(self, start: bytes, end: bytes | None, position: int, *, has_begun: bool) -> None:
        """Raise ApplicationError unless the range can be read at `position`.

        Like a running watch, a read that `has_begun` goes on after a compaction, for as long as the events are there.
        """
        revision, now = revision_at(position), self.head.revision - bool(self._written)
        if revision > now:
            raise ApplicationError("future_revision", f"revision {revision} is not reached: the store is at {now}")
        floor = self.history.floor(start, end) if has_begun else self.readable_from(start, end)
        if position < min(self.position, floor):
            oldest = revision_at(floor)
            raise ApplicationError("compacted", f"revision {revision} is compacted: the oldest revision is {oldest}")

    def count_at(self, start: bytes, end: bytes | None, position: int) -> tuple[int, int]:
        """Count the keys of a range at a position: the keys now, less the keys that were added since.

        Returns the count and 0.  If the work runs out, returns the difference to the count at a later position instead,
        and that position.
        """
        count = 0
        for events in self.history.records_from(position + 1) if position < self.position else ():
            for key, stored, previous in events:
                if start <= key and (end is None or key < end):
                    removed = is_tombstone(stored) - (previous is None or is_tombstone(previous))
                    count += removed if removed and position_of(stored) > position else 0
            if self.store.work > OPERATION_WORK_MAX // 2:
                return count, position_of(events[-1][1])
        return count + self.store.count(*within(TABLE, start, end))[0], 0

    def _under(self, prefix: bytes, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        return ((place[1:], stored) for place, stored in self.store.range(*within(prefix, start, end)))

    def _as_of(self, stored: bytes | None, position: int) -> bytes | None:
        """Follow a key's chain of entries back to `position`."""
        while stored is not None:
            written, *_, short, middle, long = HEADER.unpack_from(stored)
            if written <= position:
                return None if is_tombstone(stored) else stored
            stored = self.history.replaced_at(next(at for at in (long, middle, short, written) if at > position))
        return None

    # --- writes -------------------------------------------------------------------------------------------------------

    def put(self, key: bytes, value: bytes, end: int = 0, owner: bytes = b"", *, is_foreign: bool = False) -> None:
        """Write a key and a value that are within bounds; the other arguments are as for `Expiry.attach`."""
        store, place = self.store, TABLE + key
        previous = store.peek(place)
        if previous is None:
            previous = store.peek(TOMBSTONES + key)
        elif previous[24:32] != b"\0\0\0\0\0\0\0\0":  # the header's `end`
            self._detach(key, previous)
        stored = next_entry(previous, self._next_position(len(key) + len(value)), value, end, owner)
        if len(value) > SHORT_VALUE_BYTES_MAX:
            store.put(VALUES + stored[:8], value)
        store.put(place, stored, len(value))
        if end:
            self.expiry.attach(key, end, owner, is_foreign=is_foreign)
        self.history.pending.append((key, stored, previous))

    def delete(self, key: bytes, previous: bytes | None, kind: EventKind = EventKind.DELETE) -> bool:
        """Remove a key, whose stored entry is `previous`; return whether the key existed."""
        if previous is None:
            return False
        self._detach(key, previous)
        change: Change = key, tombstone(previous, self._next_position(len(key)), kind), previous
        self.store.delete(TABLE + key)
        self.store.put(TOMBSTONES + key, change[1])
        self.history.pending.append(change)
        return True

    def end_revision(self) -> None:
        """Let the next write take another revision."""
        self._written = self._event_bytes = 0

    def close(self) -> None:
        """End the operation."""
        self._log_events()
        self.expiry.close()
        record = pack(self.head)
        if record != (self._head_record or _FIRST_HEAD):
            self.store.put(HEAD, record)

    def _log_events(self) -> None:
        if self.history.pending:
            self.history.append(self._writer, self.ctx.time_ns)

    def _detach(self, key: bytes, stored: bytes) -> None:
        if end := HEADER.unpack_from(stored)[3]:
            self.expiry.detach(key, end, owner_of(stored))

    def _next_position(self, size: int) -> int:
        """Raises ApplicationError if the revision's events would not fit in one answer."""
        if self._written:
            self._position += 1
        else:
            self.head.revision += 1
            self._position = first_position(self.head.revision)
        self._written += 1
        self._event_bytes += size + ITEM_OVERHEAD_BYTES
        if self._event_bytes > REVISION_BYTES_MAX or self._written > REVISION_EVENTS_MAX:
            raise ApplicationError("too_much_work", "one operation changes too much: divide it")
        return self._position

    # --- expiry -------------------------------------------------------------------------------------------------------

    def end_lease(
        self, lease: int, found: Lease, most: int = REVISION_EVENTS_MAX, work_max: int = OPERATION_WORK_MAX
    ) -> tuple[int, bool]:
        """End a lease and remove its keys, within the limits; return how many, and whether keys are left.

        The keys that are left go as those of an expired lease do.
        """
        removed = 0
        for key in self.expiry.keys_of(lease):
            if removed == most or self.is_spent or self.store.work > work_max:
                if found.expires_ns > self.ctx.time_ns:
                    self.expiry.move(lease, found, self.ctx.time_ns)
                return removed, True
            removed += self.delete(key, self.get(key), EventKind.EXPIRE)
        self.expiry.release(lease, found)
        return removed, False

    def expire(self, tenant: bytes, most: int) -> int:
        """Remove, in a revision of their own, about `most` of a tenant's expired keys and leases; return how many."""
        self.end_revision()
        removed = 0
        for item in self.expiry.due_items(tenant):
            if removed >= most or self.is_spent or self.store.work > _EXPIRY_WORK_MAX:
                break
            if isinstance(item, bytes):
                if (stored := self.get(item)) is not None:
                    self._write_as(owner_of(stored).decode())
                    self.delete(item, stored, EventKind.EXPIRE)
            elif (found := self.expiry.find(item)) is not None:
                self._write_as(found.holder.decode())
                removed += self.end_lease(item, found, _EXPIRED_MAX, _EXPIRY_WORK_MAX)[0]
            removed += 1
        return removed

    def expire_in_turn(self) -> None:
        """Do a batch's share of expiry, for the tenants whose turn has come."""
        tenants = self.expiry.due_tenants(_TENANTS_A_BATCH)
        removed = 0
        for tenant in tenants:
            if removed >= _EXPIRED_MAX or self.store.work > _EXPIRY_WORK_MAX:
                break
            removed += self.expire(tenant, _EXPIRED_MAX // len(tenants))
            self.expiry.end_turn(tenant)
            self._log_events()

    def _write_as(self, name: str) -> None:
        """Log the next events under `name`.

        An expiry is logged under the name that set the ttl or holds the lease.  Another name of the tenant may lack the
        right to the keys, and the tenant's limit would then not remove those events.
        """
        if name != self._writer:
            self._log_events()
            self._writer = name


_FIRST_HEAD: Final = pack(Head())
