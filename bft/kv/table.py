"""The keys of the store at every revision that the history covers, and the writes of one operation.

Revisions are consecutive: an operation that changes a key takes the next revision, and so does each expiry.  A key is
there until a revision removes the key, also after its time is over.  So the store at a revision is the same for every
reader, and a range followed by a watch misses nothing and repeats nothing.

An operation writes its entries.  It defers the head and its events, and `end_batch` writes those for the whole batch.
"""

from collections.abc import Iterator
from heapq import merge
from operator import itemgetter
from typing import cast

from msgspec.structs import replace

from bft.kv.expiry import Expiry, StoredLease
from bft.kv.history import Change, History
from bft.kv.history_writer import HistoryWriter, Retention, part_of, require_room
from bft.kv.records import (
    COMPACTION_OF_TENANT,
    HEAD,
    HEADER,
    NUMBER,
    TABLE,
    TOMBSTONES,
    VALUES,
    StoreHead,
    entry_of,
    is_tombstone,
    next_entry,
    owner_of,
    read_head,
    tombstone,
    value_key,
    within,
)
from bft.kv.types import Entry, EventKind, first_position, last_position, revision_at
from bft.messagepack import pack
from bft.rules.limits import (
    COUNT_WORK_MAX,
    EXPIRED_PER_BATCH,
    EXPIRING_TENANTS_PER_BATCH,
    EXPIRY_WORK_MAX,
    ITEM_OVERHEAD_BYTES,
    OPERATION_WORK_MAX,
    PART_EVENTS_MAX,
    REVISION_BYTES_MAX,
    REVISION_EVENTS_MAX,
    SHORT_VALUE_BYTES_MAX,
    SPENT_EVENT_BYTES,
    SPENT_EVENTS,
    SPENT_WORK,
)
from bft.rules.refusals import RefusalKind
from bft.service import Context, ReadContext, ReadStore, ReadWriteStore


def head_of(store: ReadStore) -> StoreHead:
    """Return the store's head, which the caller must not change."""
    if store.deferred:
        head: StoreHead = store.deferred[-1][0]
        return head
    record = store.peek(HEAD)
    return StoreHead() if record is None else read_head(record)


def end_batch(ctx: Context, retention: Retention) -> None:
    """Write the head and the events of a batch, and remove some old history."""
    store = ctx.store
    head = replace(head_of(store))
    if store.deferred or (head.due_ns is not None and head.due_ns <= ctx.time_ns):
        writer = HistoryWriter(ctx, head, retention)
        writer.append([part for _, part in store.deferred if part])
        writer.remove_due()
        store.put(HEAD, pack(head))


def review_history(store: ReadWriteStore) -> None:
    """Between batches: let the next batch find out again when old history is due."""
    store.put(HEAD, pack(replace(head_of(store), due_ns=0)))


class KeyTable:
    """The store as one operation or query sees it.  An operation ends with `close`; a query calls no write."""

    __slots__ = (
        "_event_bytes",
        "_events",
        "_head_before",
        "_history",
        "_position",
        "_retention",
        "_writer",
        "_written",
        "ctx",
        "expiry",
        "head",
        "store",
    )

    def __init__(self, ctx: ReadContext, retention: Retention) -> None:
        self.ctx = ctx
        self.store = store = cast("ReadWriteStore", ctx.store)
        self._retention = retention
        self._head_before = head_of(store)
        self.head = head = replace(self._head_before)
        # The cluster was restored, and has not written since.  Revisions jump as far ahead as offsets do.
        if head.revision < ctx.lost_offsets.stop - 1:
            head.lost_from = head.revision + 1
            head.revision = ctx.lost_offsets.stop - 1
            head.floor = last_position(head.revision)
            head.due_ns = 0
        self.expiry = Expiry(store, ctx.time_ns)
        self._history: History | None = None
        self._events: list[Change] = []  # that are not deferred yet
        self._writer = ctx.client_name  # of those events
        self._written = 0  # events of the open revision; 0: no revision is open
        self._event_bytes = 0
        self._position = 0  # of the last of those events

    @property
    def history(self) -> History:
        if self._history is None:
            self._history = History(self.store, self.head, self._events)
        return self._history

    @property
    def position(self) -> int:
        """The position of the present."""
        return self._position if self._written else last_position(self.head.revision)

    @property
    def _work(self) -> int:
        """The work so far, with that of keeping the writes."""
        return self.store.work + self.store.keeping_work

    @property
    def is_spent(self) -> bool:
        """Whether a limit is near, so that an operation that may leave keys for later should stop."""
        return (
            self._work + self.expiry.closing_work > SPENT_WORK
            or self._event_bytes > SPENT_EVENT_BYTES
            or self._written > SPENT_EVENTS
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
        key_work = self.store.rules.prices.old_key
        # A key that was written again may still have its tombstone; the key's entry comes first.
        for key, stored in merge(self.range(start, end), self._under(TOMBSTONES, start, end), key=itemgetter(0)):
            self.store.charge(key_work)
            if key != last:
                last = key
                yield key, self._as_of(stored, position)

    def readable_from(self, start: bytes, end: bytes | None, asked: int = 0) -> int:
        """Return the first position at which this client can read a range; see `History.floor` for `asked`."""
        return max(self.history.floor(start, end, asked), first_position(self.history.compacted(self.ctx.grants)))

    def require_known(self, start: bytes, end: bytes | None, position: int, *, has_begun: bool) -> None:
        """Raise ApplicationError unless the range can be read at `position`.

        Like a running watch, a read that `has_begun` goes on after a compaction, for as long as the events are there.
        """
        revision = revision_at(position)
        now = self.head.revision - bool(self._written)
        if revision > now:
            raise RefusalKind.FUTURE_REVISION.error(revision=revision, current=now)
        floor_of = self.history.floor if has_begun else self.readable_from
        if position < min(self.position, floor_of(start, end, position)):
            oldest = revision_at(floor_of(start, end))
            raise RefusalKind.COMPACTED.error(revision=revision, oldest=oldest)

    def count_at(self, start: bytes, end: bytes | None, position: int) -> tuple[int, int]:
        """Count the keys of a range at a position: the keys now, less the keys that were added since.

        Returns the count and 0.  If the work runs out, returns the difference to the count at a later position instead,
        and that position.
        """
        count = 0
        for until, change in self.history.changes(start, end, position + 1) if position < self.position else ():
            if change is not None:
                _, stored, previous = change
                count += is_tombstone(stored) - (previous is None or is_tombstone(previous))
            elif self.store.work > COUNT_WORK_MAX:
                return count, until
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
        store = self.store
        place = TABLE + key
        require_room(store, self.head, self._retention, self._writer)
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
        self._events.append((key, stored, previous))

    def delete(self, key: bytes, previous: bytes | None, kind: EventKind = EventKind.DELETE) -> bool:
        """Remove a key, whose stored entry is `previous`; return whether the key existed."""
        if previous is None:
            return False
        self._detach(key, previous)
        change: Change = key, tombstone(previous, self._next_position(len(key)), kind), previous
        self.store.delete(TABLE + key)
        self.store.put(TOMBSTONES + key, change[1])
        self._events.append(change)
        return True

    def end_revision(self) -> None:
        """Let the next write take another revision."""
        self._written = self._event_bytes = 0

    def compact(self, revision: int) -> None:
        """Give up the history before a revision: of all if the client may write all keys, otherwise of its tenant."""
        head = self.head
        grants = self.ctx.grants
        if grants is None or grants.may("write", b"", None):
            head.compacted = revision
        else:
            self.store.put(COMPACTION_OF_TENANT + self.ctx.tenant.encode(), NUMBER.pack(revision))
        head.highest_compaction = max(head.highest_compaction, revision)
        head.due_ns = 0

    def close(self) -> None:
        """End the operation."""
        self.expiry.close()
        if self._events:
            self._log_events()
        elif self.head != self._head_before:
            self.store.defer((self.head, None), 0)

    def _log_events(self) -> None:
        events = self._events
        self.store.charge(self.store.rules.prices.logged_event * len(events))
        for first in range(0, len(events), PART_EVENTS_MAX):
            part, size = part_of(self._writer, events[first : first + PART_EVENTS_MAX])
            self.store.defer((self.head, part), size)
        events.clear()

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
            raise RefusalKind.REVISION_TOO_LARGE.error()
        return self._position

    # --- expiry -------------------------------------------------------------------------------------------------------

    def end_lease(
        self, lease: int, found: StoredLease, most: int = REVISION_EVENTS_MAX, work_max: int = OPERATION_WORK_MAX
    ) -> tuple[int, bool]:
        """End a lease and remove its keys, within the limits; return how many, and whether keys are left.

        The keys that are left go as those of an expired lease do.
        """
        removed = 0
        for key in self.expiry.keys_of(lease):
            if removed == most or self.is_spent or self._work > work_max:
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
            if removed >= most or self.is_spent or self._work > EXPIRY_WORK_MAX:
                break
            if isinstance(item, bytes):
                stored = self.get(item)
                if stored is not None:
                    self._write_as(owner_of(stored).decode())
                    self.delete(item, stored, EventKind.EXPIRE)
            elif (found := self.expiry.find(item)) is not None:
                self._write_as(found.holder.decode())
                removed += self.end_lease(item, found, EXPIRED_PER_BATCH, EXPIRY_WORK_MAX)[0]
            removed += 1
        return removed

    def expire_in_turn(self) -> None:
        """Do a batch's share of expiry, for the tenants whose turn has come."""
        tenants = self.expiry.due_tenants(EXPIRING_TENANTS_PER_BATCH)
        removed = 0
        for tenant in tenants:
            if removed >= EXPIRED_PER_BATCH or self._work > EXPIRY_WORK_MAX:
                break
            removed += self.expire(tenant, EXPIRED_PER_BATCH // len(tenants))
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
