"""Encodes operations of the key-value service and decodes the results, for clients.  Tables: docs/key-value.md."""

from collections.abc import Callable, Sequence
from typing import Any, Final, TypeGuard

from bft.kv.history import ANSWER_BYTES_MAX, EVENT_OVERHEAD_BYTES, REVISION_EVENTS_MAX
from bft.kv.types import (
    LEASE_MAX,
    OF_LEASE,
    RANGE_LIMIT_MAX,
    TTL_NS_MAX,
    TXN_COMPARES_MAX,
    TXN_OPERATIONS_MAX,
    CasResult,
    Compare,
    Delete,
    DeleteRange,
    DeleteRangeResult,
    DeleteResult,
    Entry,
    Event,
    EventKind,
    Events,
    Get,
    Leases,
    LeaseStatus,
    Opcode,
    Put,
    Range,
    RangeResult,
    StoreStatus,
    Target,
    TxnOperation,
    TxnPart,
    TxnResult,
)
from bft.messagepack import pack_strict, typed_reader, unpack

_EVENTS_MAX: Final = ANSWER_BYTES_MAX // EVENT_OVERHEAD_BYTES + REVISION_EVENTS_MAX  # in one answer

_unpack_revision: Final = typed_reader(int)

# --- operations -------------------------------------------------------------------------------------------------------


def encode_put(key: bytes, value: bytes, ttl: float | None = None, lease: int = 0) -> bytes:
    """Ask to write `value`, to be removed after `ttl` seconds, or when `lease` ends, if that is given."""
    return _packed([Opcode.PUT, key, value, *_end(ttl, lease)])


def encode_get(key: bytes) -> bytes:
    """Ask for the entry of `key`; also as a query."""
    return _packed([Opcode.GET, key])


def encode_delete(key: bytes) -> bytes:
    """Ask to remove `key`."""
    return _packed([Opcode.DELETE, key])


def encode_range(start: bytes = b"", end: bytes | None = None, limit: int = RANGE_LIMIT_MAX) -> bytes:
    """Ask for at most `limit` (1..1000) keys with start <= key < end (None: to the last key); also as a query."""
    return _packed([Opcode.RANGE, start, end, limit])


def encode_cas(key: bytes, expected: bytes | None, new: bytes | None, ttl: float | None = None) -> bytes:
    """Ask to replace `expected` by `new`; None is absence, so a swap can create and delete.  `ttl` as for a put."""
    return _packed([Opcode.CAS, key, expected, new, *_end(ttl)])


def encode_txn(
    compares: Sequence[Compare], then: Sequence[TxnOperation] = (), otherwise: Sequence[TxnOperation] = ()
) -> bytes:
    """Ask to execute `then` if all of `compares` hold, otherwise `otherwise`, atomically; ValueError if too many."""
    if len(compares) > TXN_COMPARES_MAX or max(len(then), len(otherwise)) > TXN_OPERATIONS_MAX:
        raise ValueError(
            f"a transaction has at most {TXN_COMPARES_MAX} compares and {TXN_OPERATIONS_MAX} operations a branch"
        )
    conditions = [_without_text(_condition(compare)) for compare in compares]
    branches = [[_without_text(_part(o)) for o in branch] for branch in (then, otherwise)]
    return _packed([Opcode.TXN, conditions, *branches])


def encode_events(since: int, start: bytes = b"", end: bytes | None = None, *, previous: bool = False) -> bytes:
    """Ask for the events of revision `since` (from 1) and later of start <= key < end; also as a query.

    With `previous` each event has the key's previous entry.  The previous entries are missing where one operation
    replaced so much that events and entries would not fit in an answer: then a put has a version above 1, or nothing is
    known of the deleted entry.
    """
    return _packed([Opcode.EVENTS, since, start, end, *([True] if previous else [])])


def encode_status() -> bytes:
    """Ask for the store's status; also as a query. Like every ordered operation, an ordered call advances the clock."""
    return _packed([Opcode.STATUS])


def encode_delete_range(start: bytes = b"", end: bytes | None = None) -> bytes:
    """Ask to remove start <= key < end (None: to the last key), or as many keys as one operation may."""
    return _packed([Opcode.DELETE_RANGE, start, end])


def encode_lease_grant(lease: int, ttl: float) -> bytes:
    """Ask for a lease that lasts `ttl` seconds; the caller chooses the lease's number, 1 to 2**63 - 1."""
    return _packed([Opcode.LEASE_GRANT, lease, ttl_ns(ttl)])


def encode_lease_keep_alive(lease: int) -> bytes:
    """Ask to begin a lease's ttl anew."""
    return _packed([Opcode.LEASE_KEEP_ALIVE, lease])


def encode_lease_revoke(lease: int) -> bytes:
    """Ask to end a lease and to remove the lease's keys."""
    return _packed([Opcode.LEASE_REVOKE, lease])


def encode_lease_status(lease: int, start: bytes = b"", limit: int = RANGE_LIMIT_MAX) -> bytes:
    """Ask how long a lease lasts, and for at most `limit` (1..1000) attached keys from `start` on; also as a query."""
    return _packed([Opcode.LEASE_STATUS, lease, start, limit])


def encode_leases(first: int = 1, limit: int = RANGE_LIMIT_MAX) -> bytes:
    """Ask for at most `limit` (1..1000) leases from number `first` on; also as a query."""
    return _packed([Opcode.LEASES, first, limit])


def encode_compact(revision: int) -> bytes:
    """Ask to compact the events before `revision`."""
    return _packed([Opcode.COMPACT, revision])


def ttl_ns(seconds: float) -> int:
    """Return a time to live in nanoseconds, as in operations; ValueError if `seconds` is no valid ttl."""
    ns = round(seconds * 1e9) if seconds < TTL_NS_MAX else 0  # also for NaN
    if not 1 <= ns <= TTL_NS_MAX:
        raise ValueError(f"a ttl is a number of seconds, above 0 and at most {TTL_NS_MAX // 10**9}")
    return ns


def _end(ttl: float | None, lease: int = 0) -> tuple[int, ...]:
    """Return the ttl or lease of a key, as an argument of the write."""
    if lease:
        if ttl is not None or not 1 <= lease <= LEASE_MAX:
            raise ValueError(f"a key has a ttl, or a lease with a number of 1 to {LEASE_MAX}")
        return (OF_LEASE + lease,)
    return () if ttl is None else (ttl_ns(ttl),)


def _condition(compare: Compare) -> list[Any]:
    if compare.target == Target.CHANGES:
        return [compare.target, compare.key, compare.end, compare.operand]
    return [compare.target, compare.relation, compare.key, compare.operand]


def _part(operation: TxnOperation) -> list[Any]:
    match operation:
        case Put(key, value, ttl, lease):
            return [Opcode.PUT, key, value, *_end(ttl, lease)]
        case Get(key):
            return [Opcode.GET, key]
        case Delete(key):
            return [Opcode.DELETE, key]
        case DeleteRange(start, end):
            return [Opcode.DELETE_RANGE, start, end]
        case Range(start, end, limit):
            return [Opcode.RANGE, start, end, limit]
    raise TypeError(f"a transaction is made of Put, Get, Delete, DeleteRange and Range, not {type(operation).__name__}")


# --- results ----------------------------------------------------------------------------------------------------------


def decode_put(result: bytes) -> int:
    """Return the revision of the write; ValueError if `result` is not a put's.  The other decoders likewise."""
    try:
        return _unpack_revision(result)
    except ValueError as error:
        raise ValueError("not the result of a put") from error


def decode_get(result: bytes) -> Entry | None:
    """Return the entry, None if there is none; ValueError as above."""
    return _entry_of(_unpacked(result))


def decode_delete(result: bytes) -> DeleteResult:
    """Return the result of a delete; ValueError as above."""
    return _deletion_of(_unpacked(result))


def decode_range(result: bytes) -> RangeResult:
    """Return the entries of a range; ValueError as above."""
    return _range_of(_unpacked(result))


def decode_cas(result: bytes) -> CasResult:
    """Return the result of a compare-and-swap; ValueError as above."""
    match _unpacked(result):
        case [bool(swapped), int(revision), previous]:
            return CasResult(swapped, revision, _entry_of(previous))
    raise ValueError("not the result of a compare-and-swap")


def decode_txn(result: bytes, then: Sequence[TxnOperation] = (), otherwise: Sequence[TxnOperation] = ()) -> TxnResult:
    """Return the result of a transaction with the given branches; ValueError as above."""
    match _unpacked(result):
        case [bool(succeeded), list(parts), int(revision)]:
            branch = then if succeeded else otherwise
            if len(parts) == len(branch):
                results = [_PARTS[type(asked)](part) for asked, part in zip(branch, parts, strict=True)]
                return TxnResult(succeeded, tuple(results), revision)
    raise ValueError("not the result of this transaction")


def decode_events(result: bytes) -> Events | int:
    """Return the events or, if some were compacted, the first revision that is complete; ValueError as above.

    A watch gets the result from a single replica, which may lie.  So more events than an answer can have are refused
    early.
    """
    containers_max = 2 * _EVENTS_MAX + 2  # an event may have an entry as a nested array
    match _unpacked(result, containers_max=containers_max):
        case [list(events), int(following), bool(expiring)]:
            return Events(tuple([_event_of(event) for event in events]), following, expiring)
        case [int(oldest)]:
            return oldest
    raise ValueError("not an answer with events")


def decode_status(result: bytes) -> StoreStatus:
    """Return the store's status; ValueError as above."""
    match _unpacked(result):
        case [int(revision), int(oldest), int(expiring)]:
            return StoreStatus(revision, oldest, expiring)
    raise ValueError("not the status of a key-value service")


def decode_delete_range(result: bytes) -> DeleteRangeResult:
    """Return the result of the removal of a range; ValueError as above."""
    return _range_deletion_of(_unpacked(result))


def decode_lease_grant(result: bytes) -> float:
    """Return the ttl of the lease in seconds; ValueError as above."""
    return _revision_of(_unpacked(result)) / 1e9


def decode_lease_keep_alive(result: bytes) -> float:
    """Return the ttl of the lease in seconds; ValueError as above."""
    return decode_lease_grant(result)


def decode_lease_revoke(result: bytes) -> DeleteRangeResult:
    """Return the result of the removal of the lease's keys; ValueError as above.

    If the lease had very many keys, the remaining keys are gone for all readers too, and their events follow.
    """
    return decode_delete_range(result)


def decode_lease_status(result: bytes) -> LeaseStatus:
    """Return how long the lease lasts, and the lease's keys; ValueError as above."""
    match _unpacked(result):
        case [int(remaining_ns), int(ttl), list(keys), following] if _is_key_or_none(following):
            if all(type(key) is bytes for key in keys):
                return LeaseStatus(remaining_ns / 1e9, ttl / 1e9, tuple(keys), following)
    raise ValueError("not the status of a lease")


def decode_leases(result: bytes) -> Leases:
    """Return the leases; ValueError as above."""
    match _unpacked(result):
        case [list(leases), None | int() as following] if all(type(lease) is int for lease in leases):
            return Leases(tuple(leases), following)
    raise ValueError("not a list of leases")


def decode_compact(result: bytes) -> int:
    """Return the first revision whose events are still all known; ValueError as above."""
    return _revision_of(_unpacked(result))


def _revision_of(fields: object) -> int:
    if type(fields) is int:
        return fields
    raise ValueError("not the result of a put")


def _deletion_of(fields: object) -> DeleteResult:
    match fields:
        case [bool(deleted), int(revision)]:
            return DeleteResult(deleted, revision)
    raise ValueError("not the result of a delete")


def _range_deletion_of(fields: object) -> DeleteRangeResult:
    match fields:
        case [int(deleted), int(revision), following] if _is_key_or_none(following):
            return DeleteRangeResult(deleted, revision, following)
    raise ValueError("not the result of the removal of a range")


def _is_key_or_none(field: object) -> TypeGuard[bytes | None]:
    return field is None or type(field) is bytes


def _range_of(fields: object) -> RangeResult:
    match fields:
        case [list(items), following, int(revision)] if _is_key_or_none(following):
            return RangeResult(tuple([_item_of(item) for item in items]), following, revision)
    raise ValueError("not the result of a range")


def _item_of(item: object) -> tuple[bytes, Entry]:
    match item:
        case [bytes(key), *fields]:
            entry = _entry_of(fields)
            if entry is not None:
                return key, entry
    raise ValueError("not an item of a range")


def _entry_of(fields: object) -> Entry | None:
    match fields:
        case None:
            return None
        case [int(mod_revision), int(create_revision), int(version), bytes(value)]:
            return Entry(value, mod_revision, create_revision, version)
        case [int(mod_revision), int(create_revision), int(version), bytes(value), int(end)]:
            return Entry.of(mod_revision, create_revision, version, value, end)
    raise ValueError("not an entry")


def _event_of(event: object) -> Event:
    match event:
        case [int(revision), int(kind), bytes(key), *entry]:
            previous = _entry_of(entry.pop()) if entry and type(entry[-1]) is list else None
            if kind == EventKind.PUT:
                return Event(revision, EventKind.PUT, key, _entry_of(entry), previous)
            if not entry and kind in _WITHOUT_ENTRY:
                return Event(revision, EventKind(kind), key, None, previous)
    raise ValueError("not an event")


_WITHOUT_ENTRY: Final = frozenset({int(EventKind.DELETE), int(EventKind.EXPIRE)})
_PARTS: Final[dict[type, Callable[[object], TxnPart]]] = {
    Put: _revision_of,
    Get: _entry_of,
    Delete: _deletion_of,
    DeleteRange: _range_deletion_of,
    Range: _range_of,
}


def _unpacked(result: bytes, *, containers_max: int | None = None) -> Any:
    try:
        return unpack(result, containers_max=containers_max)
    except ValueError as error:
        raise ValueError("not a result of the key-value service") from error


def _without_text(fields: list[Any]) -> list[Any]:
    """Return the fields of an operation; TypeError if a field is a `str`, because the service takes no text."""
    if str in map(type, fields):
        raise TypeError('keys and values are bytes, not str: write b"..." or text.encode()')
    return fields


def _packed(fields: list[Any]) -> bytes:
    try:
        return pack_strict(_without_text(fields))
    except OverflowError as error:
        raise ValueError("numbers have at most 64 bits") from error
