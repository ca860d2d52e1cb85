"""The keys of the key-value service: entries, leases, and their expiry.

A key's `end` is the key's expiry time or, from 2**63 on, a lease: 2**63 plus the lease's number.
The store holds these records; numbers have 8 bytes, big-endian:

    k key         an entry: format (1 byte), mod_revision, create_revision, version, end (format 2), value
    x end key     the entries with a ttl, by expiry time; then the entries of each lease.  Empty, or `_FOREIGN`
    l end         a lease: expiry time, ttl, the name of the client that granted the lease
    y time end    empty: the leases, by expiry time
    n name        how many live leases the clients of the name hold
    c             while something expires: a time before which nothing does, number of leases and of keys with a ttl

Time is the agreed clock (`ctx.time_ns`), which advances only as time passes at correct replicas.  The clock's error is
added to every ttl, so a key or a lease lives as long as was asked for, or a little longer.

No reader sees an expired entry.  Each batch begins by removing some expired entries, so that watches get the events.
While more are left, an operation removes one for each that the operation adds, so that removal keeps up with any load.
"""

import struct
from collections.abc import Iterator
from typing import Final

from bft.kv.history import (
    DELETED,
    EVENT_OVERHEAD_BYTES,
    EXPIRED,
    REVISION_BYTES_MAX,
    REVISION_EVENTS_MAX,
    Change,
    Extent,
    compact,
    extent_of,
)
from bft.kv.types import KEY_BYTES_MAX, OF_LEASE, VALUE_BYTES_MAX, Entry, prefix_end
from bft.service import (
    CLOCK_ERROR_NS,
    OPERATION_WORK_MAX,
    Context,
    OperationRefused,
    ReadContext,
    ReadStore,
    ReadWriteStore,
)

TABLE: Final = b"k"
EXPIRE_MAX: Final = 256  # expired entries and leases that are removed at the beginning of a batch
_TABLE_END: Final = b"l"
_QUEUE: Final = b"x"
_FOREIGN: Final = b"f"  # not the lease's holder attached the key, which happens only while access control is disabled
_LEASES: Final = b"l"
_LEASES_END: Final = b"m"
_LEASE_QUEUE: Final = b"y"
_HELD: Final = b"n"
_HELD_END: Final = b"o"
CLOCK: Final = b"c"
_CLOCK_RECORD: Final = struct.Struct(">QQ")
_LEASE_RECORD: Final = struct.Struct(">QQ")
_PERMANENT: Final = 1
_EXPIRING: Final = 2
_HEADER: Final = struct.Struct(">BQQQ")
_END: Final = struct.Struct(">Q")
_HEADER_BYTES: Final = _HEADER.size
_EXPIRING_HEADER_BYTES: Final = _HEADER_BYTES + _END.size
_QUEUED_BYTES: Final = 1 + _END.size  # before the queued key or lease
_CHEAP_ENTRY_BYTES_MAX: Final = 4096  # to copy a larger entry into the history is work, which an operation is charged
_PAID_MAX: Final = REVISION_BYTES_MAX // 4  # bytes of a new entry, whose request pays for the copy of the previous one
_FIRST_LEASE: Final = _END.pack(OF_LEASE)

Fields = tuple[int, int, int, bytes] | tuple[int, int, int, bytes, int]


def stored_key(key: bytes) -> bytes:
    """Return the service's store key of `key`, for proofs."""
    return TABLE + key


def decode_entry(stored: bytes) -> Entry:
    """Return the entry that a proof shows to be in the store; ValueError if the bytes are no entry."""
    if len(stored) < _HEADER_BYTES or stored[0] not in (_PERMANENT, _EXPIRING) or len(stored) < value_offset(stored):
        raise ValueError("not a stored entry")
    return Entry.of(*fields_of(stored))


def value_offset(stored: bytes) -> int:
    """Return where in a stored entry the value begins."""
    return _HEADER_BYTES if stored[0] == _PERMANENT else _EXPIRING_HEADER_BYTES


def fields_of(stored: bytes) -> Fields:
    """Return an entry's fields as in results: mod_revision, create_revision, version, value and, if any, end."""
    _, mod_revision, create_revision, version = _HEADER.unpack_from(stored)
    if stored[0] == _PERMANENT:
        return mod_revision, create_revision, version, stored[_HEADER_BYTES:]
    return mod_revision, create_revision, version, stored[_EXPIRING_HEADER_BYTES:], _end_of(stored)


def numbers_of(stored: bytes) -> tuple[int, int, int]:
    """Return an entry's mod_revision, create_revision and version, without a copy of the value."""
    _, mod_revision, create_revision, version = _HEADER.unpack_from(stored)
    return mod_revision, create_revision, version


def _end_of(stored: bytes) -> int:
    """Return the end of an entry of format 2."""
    end: int = _END.unpack_from(stored, _HEADER_BYTES)[0]
    return end


def next_expiry_ns(store: ReadStore) -> int | None:
    """The earliest time at which a key or a lease may expire."""
    next_ns, expiring = _read_clock(store.peek(CLOCK))
    return next_ns if expiring else None


def _read_clock(record: bytes | None) -> tuple[int, int]:
    """Return the time of the next expiry, and how many keys with a ttl and leases there are."""
    return (0, 0) if record is None else _CLOCK_RECORD.unpack(record)


def put_permanent(store: ReadWriteStore, revision: int, key: bytes, value: bytes) -> Change | None:
    """As `Edit.put`, if key and value are within bounds; return the event.

    Does nothing, and returns None, if the key has a ttl or a lease, or a large value that the request does not pay for.
    """
    place = TABLE + key
    held = store.peek(place)
    if held is None:
        stored = _HEADER.pack(_PERMANENT, revision, revision, 1) + value
    else:
        kind, _, create_revision, version = _HEADER.unpack_from(held)
        stored = _HEADER.pack(_PERMANENT, revision, create_revision, version + 1) + value
        if kind != _PERMANENT or (len(held) > _CHEAP_ENTRY_BYTES_MAX and not len(held) <= len(stored) <= _PAID_MAX):
            return None
    store.put(place, stored)
    return revision, key, stored, held  # both entries fit into the event


def _check_bounds(key: bytes, value: bytes) -> None:
    if not 0 < len(key) <= KEY_BYTES_MAX:
        raise OperationRefused("bad_key", f"a key is 1..{KEY_BYTES_MAX} bytes, not {len(key)}")
    if len(value) > VALUE_BYTES_MAX:
        raise OperationRefused("bad_value", f"a value is at most {VALUE_BYTES_MAX} bytes, not {len(value)}")


def _leases_of(store: ReadStore, name: bytes) -> int:
    record = store.peek(_HELD + name)
    return 0 if record is None else int.from_bytes(record)


def leases_by_name(store: ReadStore) -> Iterator[tuple[str, int]]:
    """Yield each name that holds leases, and the number of leases."""
    for place, record in store.range(_HELD, _HELD_END):
        yield place[len(_HELD) :].decode(), int.from_bytes(record)


class LiveView:
    """A reader's view of the store: without the expired entries that were not removed yet."""

    __slots__ = ("_clock", "_next_ns", "expiring", "grants", "lost_revisions", "now_ns", "store")

    def __init__(self, ctx: ReadContext) -> None:
        self.store = ctx.store
        self.grants = ctx.grants
        self.lost_revisions = ctx.lost_revisions
        self.now_ns = ctx.time_ns
        self._clock = ctx.store.peek(CLOCK)
        self._next_ns, self.expiring = _read_clock(self._clock)

    @property
    def extent(self) -> Extent:
        """Return the revisions that watches can ask for; in a restored cluster, only after the lost revisions."""
        last, compacted = extent_of(self.store)
        before = self.lost_revisions.stop - 1
        return Extent(max(last, before), max(compacted, before))

    def get(self, key: bytes) -> bytes | None:
        """Return the stored entry of `key`."""
        stored = self.store.get(TABLE + key)
        return None if stored is None or self._is_expired(stored) else stored

    def peek(self, key: bytes) -> bytes | None:
        """As `get`, for a caller that reads only a few bytes of the entry."""
        stored = self.store.peek(TABLE + key)
        return None if stored is None or self._is_expired(stored) else stored

    def range(self, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield key and stored entry of start <= key < end, in key order; None in place of an expired entry."""
        for key, stored in self.store.range(TABLE + start, _TABLE_END if end is None else TABLE + end):
            yield key[len(TABLE) :], None if self._is_expired(stored) else stored

    def lease(self, end: int) -> tuple[int, int]:
        """Return a lease's expiry time and ttl.  Raises OperationRefused if the lease is missing or has expired."""
        record = self.store.peek(_LEASES + _END.pack(end))
        expires_ns, ttl_ns = (0, 0) if record is None else _LEASE_RECORD.unpack_from(record)
        if expires_ns <= self.now_ns:
            raise OperationRefused("no_lease", f"there is no lease {end - OF_LEASE}, or it is over")
        return expires_ns, ttl_ns

    def holder(self, end: int) -> bytes | None:
        """Return the name of the client that granted a lease; None if there is none."""
        record = self.store.peek(_LEASES + _END.pack(end))
        return None if record is None else record[_LEASE_RECORD.size :]

    def left_ns(self, expires_ns: int) -> int:
        """Return the minimum time that is left until `expires_ns`."""
        return max(expires_ns - self.now_ns - CLOCK_ERROR_NS, 0)

    def leases(self, first: int) -> Iterator[int]:
        """Yield the leases that have not expired, as ends, from `first` on."""
        for place, record in self.store.range(_LEASES + _END.pack(first), _LEASES_END):
            if _LEASE_RECORD.unpack_from(record)[0] > self.now_ns:
                yield _END.unpack_from(place, len(_LEASES))[0]

    def keys_of(self, end: int, start: bytes, *, foreign: bool = True) -> Iterator[bytes]:
        """Yield the keys of a lease, from `start` on; without `foreign`, only the keys that the holder attached."""
        queue = _QUEUE + _END.pack(end)
        for queued, mark in self.store.range(queue + start, prefix_end(queue)):
            if foreign or mark != _FOREIGN:
                yield queued[_QUEUED_BYTES:]

    def _is_expired(self, stored: bytes) -> bool:
        if stored[0] == _PERMANENT:
            return False
        end = _end_of(stored)
        if end >= OF_LEASE:
            record = self.store.peek(_LEASES + _END.pack(end))
            end = 0 if record is None else _LEASE_RECORD.unpack_from(record)[0]
        return end <= self.now_ns


class Edit(LiveView):
    """One operation's reads and writes; `events` lists the changes."""

    __slots__ = ("_added", "_ctx", "_event_bytes", "_leases_max", "_replaced_bytes", "_writable", "events")

    def __init__(self, ctx: Context, *, leases_max: int) -> None:
        """`leases_max`: of one certified name."""
        super().__init__(ctx)
        self._ctx = ctx
        self._leases_max = leases_max
        self._writable = ctx.store
        self.events: list[Change] = []
        self._event_bytes = self._replaced_bytes = 0
        self._added = 0  # leases, and entries with a ttl or a lease: how many more there are than before

    @property
    def revision(self) -> int:
        return self._ctx.revision

    @property
    def is_settled(self) -> bool:
        """Whether all expired keys and leases have been removed, so that all events are known."""
        return not self.expiring or self._next_ns > self.now_ns

    @property
    def is_half_spent(self) -> bool:
        """Whether half of a limit is reached, so that an operation that may leave keys for later should stop."""
        return (
            self._writable.work > OPERATION_WORK_MAX // 2
            or self._event_bytes > REVISION_BYTES_MAX // 2
            or len(self.events) > REVISION_EVENTS_MAX // 2
        )

    def compact(self, revision: int) -> None:
        """Compact the events before `revision`."""
        compact(self._writable, revision)

    def close(self) -> None:
        """End the operation: remove as many expired entries as were added, and write the clock if something expires.

        The expired entries may be another tenant's, so each costs little: the event of a large entry omits the entry.
        """
        if self._added > 0 and not self.is_settled:
            self.expire(self._added, previous_bytes_max=_CHEAP_ENTRY_BYTES_MAX)
        if self._event_bytes + self._replaced_bytes > REVISION_BYTES_MAX:
            self.events = [(revision, key, entry, None) for revision, key, entry, _ in self.events]
        if not self.expiring:
            if self._clock is not None:
                self._writable.delete(CLOCK)
            return
        record = _CLOCK_RECORD.pack(self._next_ns, self.expiring)
        if record != self._clock:
            self._writable.put(CLOCK, record)

    # --- entries ------------------------------------------------------------------------------------------------------

    def put(self, key: bytes, value: bytes, end: int | None = None) -> None:
        """Write a key that lasts until `end`.  Raises OperationRefused if key or value are out of bounds."""
        _check_bounds(key, value)
        revision = create_revision = self._ctx.revision
        version = 1
        held = self._writable.peek(TABLE + key)
        if held is not None:
            if held[0] == _EXPIRING:
                held = self._dequeue(key, held)
            if held is not None:
                _, _, create_revision, version = _HEADER.unpack_from(held)
                version += 1
        if end is None:
            stored = _HEADER.pack(_PERMANENT, revision, create_revision, version) + value
        else:
            packed = _END.pack(end)
            stored = b"".join((_HEADER.pack(_EXPIRING, revision, create_revision, version), packed, value))
            is_foreign = end >= OF_LEASE and self.holder(end) != self._ctx.client_name.encode()
            self._writable.put(_QUEUE + packed + key, _FOREIGN if is_foreign else b"")
            self._added += 1
            if end < OF_LEASE:
                self._schedule_expiry(end)
        self._writable.put(TABLE + key, stored)
        self._note(key, stored, held)

    def delete(self, key: bytes) -> bool:
        """Remove a key; return whether the key existed."""
        held = self._writable.peek(TABLE + key)
        if held is None or (held[0] == _EXPIRING and self._dequeue(key, held) is None):
            return False
        self._writable.delete(TABLE + key)
        self._note(key, DELETED, held)
        return True

    def _dequeue(self, key: bytes, held: bytes) -> bytes | None:
        """Take `key` out of the expiry queue, because the key is replaced or removed.

        Returns the key's entry, or None if the entry has already expired: then the entry is removed here.
        """
        end = _end_of(held)
        if end < OF_LEASE:
            self.expiring -= 1
        self._writable.delete(_QUEUE + _END.pack(end) + key)
        self._added -= 1
        if not self._is_expired(held):
            return held
        self._writable.delete(TABLE + key)
        self._note(key, EXPIRED, held)
        return None

    # --- leases -------------------------------------------------------------------------------------------------------

    def grant(self, end: int, ttl_ns: int) -> None:
        """Grant a lease.  Raises OperationRefused if the lease exists, even as an expired lease with keys left.

        Likewise if the client's name has the maximum of leases: a lease is under no key, so no quota counts leases.
        """
        if self._writable.peek(_LEASES + _END.pack(end)) is not None:
            raise OperationRefused("lease_exists", f"there is a lease {end - OF_LEASE}, or a few of its keys are left")
        name = self._ctx.client_name
        holder = name.encode()
        held = _leases_of(self._writable, holder)
        if held >= self._leases_max:
            text = f"{name} has {held} leases, and may have {self._leases_max}: revoke some"
            raise OperationRefused("too_many_leases", text)
        self._count_leases(holder, held + 1)
        self._added += 1
        self._begin_lease(end, self.after(ttl_ns), ttl_ns, holder)

    def keep_alive(self, end: int) -> int:
        """Restart a lease's ttl and return the ttl.  Raises OperationRefused if the lease is missing or has expired."""
        expires_ns, ttl_ns = self.lease(end)
        holder = self.holder(end) or b""
        self._end_lease(end, expires_ns)
        self._begin_lease(end, self.after(ttl_ns), ttl_ns, holder)
        return ttl_ns

    def revoke(self, end: int) -> int:
        """End a lease and remove the lease's keys; return how many.  Raises OperationRefused as `keep_alive` does.

        If the keys are very many, the next batches remove the remaining keys, as after an expiry.
        """
        expires_ns, ttl_ns = self.lease(end)
        self._release_lease(end, expires_ns)
        removed = self._remove_keys_of(end, None, REVISION_BYTES_MAX)
        if self._has_keys(end):
            self._begin_lease(end, self.now_ns, ttl_ns, b"")
        return removed

    def after(self, ttl_ns: int) -> int:
        """Return the expiry time of a ttl that begins now."""
        return self.now_ns + ttl_ns + CLOCK_ERROR_NS

    def _begin_lease(self, end: int, expires_ns: int, ttl_ns: int, holder: bytes) -> None:
        name = _END.pack(end)
        self._writable.put(_LEASES + name, _LEASE_RECORD.pack(expires_ns, ttl_ns) + holder)
        self._writable.put(_LEASE_QUEUE + _END.pack(expires_ns) + name, b"")
        self._schedule_expiry(expires_ns)

    def _end_lease(self, end: int, expires_ns: int) -> None:
        name = _END.pack(end)
        self._writable.delete(_LEASES + name)
        self._writable.delete(_LEASE_QUEUE + _END.pack(expires_ns) + name)
        self.expiring -= 1

    def _release_lease(self, end: int, expires_ns: int) -> None:
        """End a lease for good, so that the holder may be granted another lease."""
        holder = self.holder(end)
        self._end_lease(end, expires_ns)
        if holder:
            self._count_leases(holder, _leases_of(self._writable, holder) - 1)

    def _count_leases(self, holder: bytes, held: int) -> None:
        if held:
            self._writable.put(_HELD + holder, _END.pack(held))
        else:
            self._writable.delete(_HELD + holder)

    def _has_keys(self, end: int) -> bool:
        return next(self.keys_of(end, b""), None) is not None

    # --- expiry -------------------------------------------------------------------------------------------------------

    def _schedule_expiry(self, expires_ns: int) -> None:
        """Note that one more key or lease expires."""
        self._next_ns = min(self._next_ns, expires_ns) if self.expiring else expires_ns
        self.expiring += 1

    def expire(self, most: int, *, previous_bytes_max: int = REVISION_BYTES_MAX) -> None:
        """Remove at most `most` expired entries and leases; an event omits an entry above `previous_bytes_max`."""
        until = _END.pack(self.now_ns + 1)
        removed = self._remove(_QUEUE, _QUEUE + until, most, previous_bytes_max)
        self.expiring -= removed
        for due, _ in self.store.range(_LEASE_QUEUE, _LEASE_QUEUE + until):
            expires_ns, end = _LEASE_RECORD.unpack_from(due, len(_LEASE_QUEUE))
            removed += self._remove_keys_of(end, most - removed, previous_bytes_max)
            if removed == most or self.is_half_spent:  # this lease may have more keys
                break
            self._release_lease(end, expires_ns)
            removed += 1
        soonest = [
            _END.unpack_from(queued, len(queue))[0]
            for queue in (_QUEUE, _LEASE_QUEUE)
            for queued, _ in self.store.range(queue, queue + _FIRST_LEASE, limit=1)
        ]
        self._next_ns = min(soonest, default=0)

    def _remove_keys_of(self, end: int, most: int | None, previous_bytes_max: int) -> int:
        queue = _QUEUE + _END.pack(end)
        return self._remove(queue, prefix_end(queue), most, previous_bytes_max)

    def _remove(self, start: bytes, end: bytes | None, most: int | None, previous_bytes_max: int) -> int:
        """Remove queued entries, at most `most`, until that has cost much; return how many."""
        removed = 0
        for queued, _ in self.store.range(start, end, limit=most):
            if self.is_half_spent:
                break
            key = queued[_QUEUED_BYTES:]
            held = self._writable.peek(TABLE + key)
            self._writable.delete(queued)
            self._writable.delete(TABLE + key)
            self._note(key, EXPIRED, held if len(held or b"") <= previous_bytes_max else None)
            removed += 1
        return removed

    def _note(self, key: bytes, entry: bytes, previous: bytes | None) -> None:
        """Add an event.  Raises OperationRefused if the operation's events would not fit in one answer."""
        self._event_bytes += len(key) + len(entry) + EVENT_OVERHEAD_BYTES
        if self._event_bytes > REVISION_BYTES_MAX or len(self.events) == REVISION_EVENTS_MAX:
            raise OperationRefused("too_much_work", "one operation changes too much: divide it")
        self._replaced_bytes += 0 if previous is None else len(previous) + EVENT_OVERHEAD_BYTES
        self.events.append((self._ctx.revision, key, entry, previous))
