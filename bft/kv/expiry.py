"""Tracks when leases and keys with a ttl expire, and which tenant's turn it is to have them removed.

Time is measured on the agreed clock (`ctx.time_ns`), which advances only as time passes on correct replicas.  The
clock's maximum error is added to every ttl, so a key or a lease lives at least as long as was requested.

Each tenant has its own queue, and the tenants with expired items take turns.  One tenant's backlog therefore does not
delay the expiry of another tenant's lease.  The keys are deleted by `bft.kv.table`.
"""

import struct
from collections.abc import Iterator
from hashlib import sha256
from typing import Final, NamedTuple

from bft.kv.records import EXPIRY_QUEUE, KEYS_OF_LEASE, LEASES, NUMBER, TENANTS, TURNS, within
from bft.protocol.contract.state_machine import ReadContext
from bft.protocol.contract.stores import ReadStore, ReadWriteStore, prefix_end
from bft.protocol.rules.limits import CLOCK_ERROR_NS, TIME_NS_MAX, TTL_NS_MAX
from bft.protocol.rules.refusals import RefusalKind
from bft_crypto.names import tenant_of

_LEASE: Final = struct.Struct(">q")
_PAIR: Final = struct.Struct(">QQ")
_A_LEASE: Final = b"l"  # the first byte of a queued item
_A_KEY: Final = b"k"
_FOREIGN: Final = b"f"  # the key was not attached by the lease's holder, which is possible only without access control


class StoredLease(NamedTuple):
    """A lease, which is stored from when it is granted until its last key is deleted."""

    expires_ns: int
    ttl_ns: int
    holder: bytes  # the certified name that granted the lease


def next_turn_ns(store: ReadStore) -> int | None:
    """Return the time at which the next key or lease is due to expire, or None if there is none."""
    for place, _ in store.range(*within(TURNS), limit=1):
        return int.from_bytes(place[len(TURNS) :][: NUMBER.size])
    return None


def leases_by_tenant(store: ReadStore) -> Iterator[tuple[str, int]]:
    """Yield each tenant that has leases or keys with a ttl, together with its number of leases."""
    for place, record in store.range(*within(TENANTS)):
        yield place[len(TENANTS) :].decode(), _PAIR.unpack(record)[1]


class Expiry:
    """The leases and expiry queues as seen by one operation or query.  An operation must call `close` at the end."""

    __slots__ = ("_changed", "_ctx", "_store", "added")

    def __init__(self, store: ReadWriteStore, ctx: ReadContext) -> None:
        self._store = store
        self._ctx = ctx  # its time is read only where it matters, because a query that reads it may be ordered
        self._changed: dict[bytes, int] = {}  # the tenants whose queues changed, with their net number of new leases
        self.added = 0  # the net number of new leases, and of new keys with a ttl or a lease

    def after(self, ttl_ns: int) -> int:
        """Return the expiry time of a ttl that begins now.  Raises ApplicationError if the ttl is out of bounds."""
        if not 1 <= ttl_ns <= TTL_NS_MAX:
            raise RefusalKind.TTL_RANGE.error(ns_max=TTL_NS_MAX)
        return min(self._ctx.time_ns + ttl_ns + CLOCK_ERROR_NS, TIME_NS_MAX)

    # --- leases -------------------------------------------------------------------------------------------------------

    def find(self, lease: int) -> StoredLease | None:
        """Return a lease, even if it has expired but still has keys, or None if it does not exist."""
        record = self._store.peek(LEASES + _LEASE.pack(lease))
        if record is None:
            return None
        expires_ns, ttl_ns = _PAIR.unpack_from(record)
        return StoredLease(expires_ns, ttl_ns, record[_PAIR.size :])

    def live(self, lease: int) -> StoredLease:
        """Return a lease.  Raises ApplicationError if it does not exist or has expired."""
        found = self.find(lease)
        if found is None or found.expires_ns <= self._ctx.time_ns:
            raise RefusalKind.LEASE_MISSING.error(lease=lease)
        return found

    def remaining_ns(self, lease: StoredLease) -> int:
        """Return the minimum time that a lease has left, in nanoseconds."""
        return max(lease.expires_ns - self._ctx.time_ns - CLOCK_ERROR_NS, 0)

    def leases(self, first: int) -> Iterator[tuple[int, int]]:
        """Yield the ID and expiry time of each unexpired lease, starting at `first`.  Positive IDs come first."""
        for place, record in self._store.range(*within(LEASES, _LEASE.pack(first))):
            expires_ns = _PAIR.unpack_from(record)[0]
            if expires_ns > self._ctx.time_ns:
                yield _LEASE.unpack_from(place, len(LEASES))[0], expires_ns

    def free_number(self, operation: int) -> int:
        """Choose a positive lease ID that is unused and has almost certainly never been used.

        `operation` is the offset of the current operation.  A faulty primary can predict the first candidate and have a
        client take thousands of IDs from there on.  The search therefore bisects a range that contains more IDs than
        there are leases, always keeping a half that is not full.
        """
        first = 1 + (int.from_bytes(sha256(_PAIR.pack(operation, self._ctx.time_ns)).digest()[:8]) >> 2)
        size = 1 if self.find(first) is None else 1 << self.count.bit_length()
        while size := size // 2:
            if self._store.count(*within(LEASES, _LEASE.pack(first), _LEASE.pack(first + size)))[0] == size:
                first += size
        return first

    def grant(self, lease: int, ttl_ns: int, name: str, *, leases_max: int) -> None:
        """Grant a lease to the client `name`.

        Raises ApplicationError if the lease already exists, or if the client's tenant already has `leases_max` leases.
        That limit is needed because leases are not stored under a client's key, so no quota applies to them.
        """
        if not lease:
            raise RefusalKind.LEASE_ZERO.error()
        if self.find(lease) is not None:
            raise RefusalKind.LEASE_EXISTS.error(lease=lease)
        holder = name.encode()
        tenant = _tenant(holder)
        held = self._account(tenant)[1] + self._changed.get(tenant, 0)
        if held >= leases_max:
            raise RefusalKind.TOO_MANY_LEASES.error(tenant=tenant.decode(), held=held, leases_max=leases_max)
        self._put(lease, StoredLease(self.after(ttl_ns), ttl_ns, holder))
        self._changed[tenant] += 1
        self.added += 1

    def move(self, lease: int, found: StoredLease, expires_ns: int) -> None:
        """Change the expiry time of a lease."""
        self._dequeue(found.holder, found.expires_ns, _A_LEASE + _LEASE.pack(lease))
        self._put(lease, found._replace(expires_ns=expires_ns))

    def release(self, lease: int, found: StoredLease) -> None:
        """Delete a lease that has no keys left."""
        self._dequeue(found.holder, found.expires_ns, _A_LEASE + _LEASE.pack(lease))
        self._store.delete(LEASES + _LEASE.pack(lease))
        self._changed[_tenant(found.holder)] -= 1

    def _put(self, lease: int, fields: StoredLease) -> None:
        self._store.put(LEASES + _LEASE.pack(lease), _PAIR.pack(fields.expires_ns, fields.ttl_ns) + fields.holder)
        self._enqueue(fields.holder, fields.expires_ns, _A_LEASE + _LEASE.pack(lease))

    # --- keys ---------------------------------------------------------------------------------------------------------

    def keys_of(self, lease: int, start: bytes = b"", *, foreign: bool = True) -> Iterator[bytes]:
        """Yield the keys of a lease, starting at `start`.  If `foreign` is false, only those its holder attached."""
        prefix = KEYS_OF_LEASE + _LEASE.pack(lease)
        for place, mark in self._store.range(prefix + start, prefix_end(prefix)):
            if foreign or mark != _FOREIGN:
                yield place[len(prefix) :]

    def attach(self, key: bytes, end: int, owner: bytes, *, is_foreign: bool = False) -> None:
        """Schedule a key to expire at the time `end` if it has an `owner`, and otherwise with the lease `end`."""
        self.added += 1
        if owner:
            self._enqueue(owner, end, _A_KEY + key)
        else:
            self._store.put(KEYS_OF_LEASE + _LEASE.pack(end) + key, _FOREIGN if is_foreign else b"")

    def detach(self, key: bytes, end: int, owner: bytes) -> None:
        """Cancel the expiry of a key, reversing `attach`."""
        self.added -= 1
        if owner:
            self._dequeue(owner, end, _A_KEY + key)
        else:
            self._store.surcharge(self._store.rules.prices.detached_key)
            self._store.delete(KEYS_OF_LEASE + _LEASE.pack(end) + key)

    # --- queues and turns ---------------------------------------------------------------------------------------------

    @property
    def count(self) -> int:
        """The number of leases and of keys with a ttl."""
        return self._store.count(*within(EXPIRY_QUEUE))[0]

    def due_tenants(self, limit: int) -> list[bytes]:
        """Return the tenants whose turn is due, starting with the one that has waited longest."""
        turns = self._store.range(*within(TURNS, b"", NUMBER.pack(self._ctx.time_ns + 1)), limit=limit)
        return [place[len(TURNS) + NUMBER.size :] for place, _ in turns]

    def due_items(self, tenant: bytes) -> Iterator[bytes | int]:
        """Yield a tenant's expired keys and leases, earliest first."""
        queue = EXPIRY_QUEUE + tenant + b"\0"
        for place, _ in self._store.range(queue, queue + NUMBER.pack(self._ctx.time_ns + 1)):
            item = place[len(queue) + NUMBER.size :]
            yield item[1:] if item.startswith(_A_KEY) else _LEASE.unpack_from(item, 1)[0]

    def end_turn(self, tenant: bytes) -> None:
        """End a tenant's turn, so that other waiting tenants go first even if it has more expired items."""
        self._update(tenant, self._changed.pop(tenant, 0), has_had_turn=True)

    @property
    def closing_work(self) -> int:
        """An upper bound on the work that `close` would do if it were called now."""
        return self._store.rules.prices.tenant_update * len(self._changed)

    def close(self) -> None:
        """Write the turns and lease counts that have changed."""
        for tenant, granted in self._changed.items():
            self._update(tenant, granted, has_had_turn=False)
        self._changed.clear()

    def _update(self, tenant: bytes, granted: int, *, has_had_turn: bool) -> None:
        store = self._store
        store.surcharge(store.rules.prices.tenant_turn)
        queue = EXPIRY_QUEUE + tenant + b"\0"
        turn_ns, leases = self._account(tenant)
        first = next(store.range(queue, prefix_end(queue)), None)
        if first is None:
            store.delete(TURNS + NUMBER.pack(turn_ns) + tenant)
            store.delete(TENANTS + tenant)
            return
        waiting_since_ns = self._ctx.time_ns if has_had_turn else min(turn_ns, self._ctx.time_ns)
        next_ns = max(NUMBER.unpack_from(first[0], len(queue))[0], waiting_since_ns)
        if next_ns != turn_ns:
            store.delete(TURNS + NUMBER.pack(turn_ns) + tenant)
            store.put(TURNS + NUMBER.pack(next_ns) + tenant, b"")
        if next_ns != turn_ns or granted:
            store.put(TENANTS + tenant, _PAIR.pack(next_ns, leases + granted))

    def _account(self, tenant: bytes) -> tuple[int, int]:
        """Return the time of the tenant's turn and its number of leases, as they were before this operation."""
        record = self._store.peek(TENANTS + tenant)
        return (0, 0) if record is None else _PAIR.unpack(record)

    def _enqueue(self, name: bytes, time_ns: int, item: bytes) -> None:
        self._store.charge(self._store.rules.prices.expiry_entry)
        tenant = _tenant(name)
        self._store.put(b"".join((EXPIRY_QUEUE, tenant, b"\0", NUMBER.pack(time_ns), item)), b"")
        self._changed.setdefault(tenant, 0)

    def _dequeue(self, name: bytes, time_ns: int, item: bytes) -> None:
        self._store.charge(self._store.rules.prices.expiry_entry)
        tenant = _tenant(name)
        self._store.delete(b"".join((EXPIRY_QUEUE, tenant, b"\0", NUMBER.pack(time_ns), item)))
        self._changed.setdefault(tenant, 0)


def _tenant(name: bytes) -> bytes:
    return tenant_of(name.decode()).encode()
