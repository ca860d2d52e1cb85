"""Provides the store's keys at every revision that the history covers, and performs the writes of one operation.

Revisions are consecutive: each operation that changes a key uses the next revision, and so does each expiry.  A key
exists until a revision deletes it, even after its ttl has run out.  Every reader therefore sees the same store at a
given revision, and a range followed by a watch neither misses nor repeats a change.

An operation writes its entries directly, but defers the head and its events, which `end_batch` writes once per batch.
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
from bft.protocol.contract.state_machine import Context, ReadContext
from bft.protocol.contract.stores import ReadStore, ReadWriteStore
from bft.protocol.messagepack import pack
from bft.protocol.rules.limits import (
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
from bft.protocol.rules.refusals import RefusalKind


def head_of(store: ReadStore) -> StoreHead:
    """Return the store's head.  The caller must not modify it."""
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
    """Make the next batch recompute when old history is due for removal.  Called between batches."""
    store.put(HEAD, pack(replace(head_of(store), due_ns=0)))


class KeyTable:
    """The store as seen by one operation or query.  An operation must call `close`, and a query must not write."""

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
        # If the cluster was restored and has not written since, revisions jump ahead as far as offsets do.
        if head.revision < ctx.lost_offsets.stop - 1:
            head.lost_from = head.revision + 1
            head.revision = ctx.lost_offsets.stop - 1
            head.floor = last_position(head.revision)
            head.due_ns = 0
        self.expiry = Expiry(store, ctx)
        self._history: History | None = None
        self._events: list[Change] = []  # the events that have not been deferred yet
        self._writer = ctx.client_name  # the client that those events are logged under
        self._written = 0  # the number of events in the open revision, or 0 if none is open
        self._event_bytes = 0
        self._position = 0  # the position of the last event in the open revision

    @property
    def history(self) -> History:
        if self._history is None:
            self._history = History(self.store, self.head, self._events)
        return self._history

    @property
    def position(self) -> int:
        """The position that corresponds to the store's current state."""
        return self._position if self._written else last_position(self.head.revision)

    @property
    def _work(self) -> int:
        """The work so far, including the cost of committing the writes."""
        return self.store.work + self.store.keeping_work

    @property
    def is_spent(self) -> bool:
        """Whether a limit is close, so that an operation that can leave keys for later should stop."""
        return (
            self._work + self.expiry.closing_work > SPENT_WORK
            or self._event_bytes > SPENT_EVENT_BYTES
            or self._written > SPENT_EVENTS
        )

    # --- reads --------------------------------------------------------------------------------------------------------

    def get(self, key: bytes) -> bytes | None:
        """Return the stored entry of `key`, or None if the key does not exist."""
        return self.store.peek(TABLE + key)

    def entry(self, stored: bytes) -> Entry:
        """Decode a stored entry, loading its value if that is stored separately."""
        place = value_key(stored)
        if place is None:
            return entry_of(stored, None)
        self.store.surcharge(self.store.rules.prices.long_value)
        value = self.store.get(place)
        if value is None:
            raise LookupError("a value is missing")
        return entry_of(stored, value)

    def range(self, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Yield each key with start <= key < end and its stored entry, in key order."""
        if end is not None and len(end) == len(start) + 1 and end == start + b"\0":  # a read is cheaper than a range
            stored = self.get(start)
            return iter(() if stored is None else ((start, stored),))
        return self._under(TABLE, start, end)

    def range_at(self, start: bytes, end: bytes | None, position: int) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield the keys in a range with their stored entries as of `position`, which `require_known` must allow.

        The entry is None for a key that did not exist at that position.
        """
        if position >= self.position:
            yield from self.range(start, end)
            return
        last = None
        key_work = self.store.rules.prices.old_key
        # A key that was recreated may still have its tombstone.  The key's entry comes first.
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

        If `has_begun` is true, the read may continue after a compaction while the events exist, like a running watch.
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
        """Count the keys in a range at `position`, by subtracting the changes since then from the current count.

        Returns the count and 0.  If the limit on work is reached, returns the difference from the count at a later
        position instead, together with that position.
        """
        count = 0
        unpaid = 0  # events since the last charge
        if position < self.position:
            for until, change in self.history.changes(start, end, position + 1):
                if change is not None:
                    _, stored, previous = change
                    count += is_tombstone(stored) - (previous is None or is_tombstone(previous))
                    unpaid += 1
                    continue
                self.store.surcharge(self.store.rules.prices.counted_event * unpaid)
                unpaid = 0
                if self.store.work > COUNT_WORK_MAX:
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
        """Write a key and a value whose sizes are already validated.  See `Expiry.attach` for the other arguments."""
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
        """Delete a key whose stored entry is `previous`, and return whether it existed."""
        if previous is None:
            return False
        self._detach(key, previous)
        change: Change = key, tombstone(previous, self._next_position(len(key)), kind), previous
        self.store.delete(TABLE + key)
        self.store.put(TOMBSTONES + key, change[1])
        self._events.append(change)
        return True

    def end_revision(self) -> None:
        """Close the open revision, so that the next write starts a new one."""
        self._written = self._event_bytes = 0

    def compact(self, revision: int) -> None:
        """Discard the history before a revision.

        This applies to all clients if the caller may write all keys, and otherwise only to the caller's tenant.
        """
        head = self.head
        grants = self.ctx.grants
        if grants is None or grants.may("write", b"", None):
            head.compacted = revision
        else:
            self.store.put(COMPACTION_OF_TENANT + self.ctx.tenant.encode(), NUMBER.pack(revision))
        head.highest_compaction = max(head.highest_compaction, revision)
        head.due_ns = 0

    def close(self) -> None:
        """Finish the operation, deferring its events and the head to the end of the batch."""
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
        """Allocate the position of a write.  Raises ApplicationError if its revision would not fit in one answer."""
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
        """End a lease and delete its keys, as far as the limits allow.

        Returns the number of keys deleted, and whether any remain.  Those are deleted later, as for an expired lease.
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
        """Remove up to about `most` of a tenant's expired keys and leases in a new revision, and return how many."""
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
            else:
                found = self.expiry.find(item)
                if found is not None:
                    self._write_as(found.holder.decode())
                    removed += self.end_lease(item, found, EXPIRED_PER_BATCH, EXPIRY_WORK_MAX)[0]
            removed += 1
        return removed

    def expire_in_turn(self) -> None:
        """Remove one batch's share of expired keys and leases, for the tenants whose turn is due."""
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

        An expiry is logged under the client that set the ttl or holds the lease.  Another client of the same tenant
        might not have access to the keys, in which case the tenant's limit would not remove those events.
        """
        if name != self._writer:
            self._log_events()
            self._writer = name
