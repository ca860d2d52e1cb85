"""Encodes operations of the key-value service and decodes results, as docs/reference/key-value-encoding.md says.

An encoder takes a `str` for its UTF-8, and raises ValueError for an argument out of bounds.  Every
decoder raises ValueError for bytes that are not the result in question.
"""

from collections.abc import Callable, Iterable, Sequence
from datetime import timedelta
from operator import index
from typing import Annotated, Any, Final, SupportsIndex

from msgspec import Meta, Raw

from bft.kv.types import (
    CasResult,
    Compare,
    Delete,
    DeleteRange,
    DeleteRangeResult,
    DeleteResult,
    Entry,
    Event,
    Events,
    Get,
    LeaseResult,
    Leases,
    LeaseStatus,
    NewLease,
    Opcode,
    Put,
    Range,
    RangeResult,
    RevokeResult,
    StoreStatus,
    Txn,
    TxnOperation,
    TxnPart,
    TxnResult,
    as_bytes,
    as_seconds,
)
from bft.messagepack import pack_strict, typed_reader
from bft.rules.limits import (
    ANSWER_BYTES_MAX,
    ITEM_OVERHEAD_BYTES,
    KEY_BYTES_MAX,
    LEASE_MAX,
    RANGE_LIMIT_MAX,
    REVISION_EVENTS_MAX,
    REVISION_MAX,
    TTL_NS_MAX,
    TXN_COMPARES_MAX,
    TXN_NESTED_MAX,
    TXN_OPERATIONS_MAX,
)
from bft.service import Offset

_EVENTS_MAX: Final = ANSWER_BYTES_MAX // ITEM_OVERHEAD_BYTES + 1 + REVISION_EVENTS_MAX  # in one answer

# --- operations -------------------------------------------------------------------------------------------------------


def encode_put(
    key: bytes | str, value: bytes | str, ttl: float | timedelta | None = None, lease: SupportsIndex = 0
) -> bytes:
    """Ask to write `value`, to be removed after `ttl` seconds, or when `lease` ends, if that is given."""
    return _packed([Opcode.PUT, key, value, *_end(ttl, lease)])


def encode_get(key: bytes | str) -> bytes:
    """Ask for the entry of `key`; also as a query."""
    return _packed([Opcode.GET, key])


def encode_delete(key: bytes | str) -> bytes:
    """Ask to remove `key`."""
    return _packed([Opcode.DELETE, key])


def encode_range(
    start: bytes | str = b"", end: bytes | str | None = None, limit: int = RANGE_LIMIT_MAX, **options: Any
) -> bytes:
    """Ask for a page of a range, with the arguments of `Range`; also as a query."""
    return encode_page(Range(start, end, limit, **options))


def encode_page(asked: Range) -> bytes:
    """As `encode_range`."""
    return _packed(_range_fields(asked))


def encode_cas(
    key: bytes | str, expected: bytes | str | None, new: bytes | str | None, ttl: float | timedelta | None = None
) -> bytes:
    """Ask to replace `expected` by `new`; None is absence, so a swap can create and delete.  `ttl` as for a put."""
    return _packed([Opcode.CAS, key, expected, new, *_end(ttl)])


def encode_txn(
    compares: Sequence[Compare], then: Sequence[TxnOperation] = (), otherwise: Sequence[TxnOperation] = ()
) -> bytes:
    """Ask to execute `then` if all of `compares` hold, otherwise `otherwise`, atomically.

    Also as a query, if no branch writes.
    """
    nested: list[Any] = []
    return _packed([Opcode.TXN, *_branches(compares, then, otherwise, nested), *([nested] if nested else [])])


def encode_events(
    since: int, start: bytes | str = b"", end: bytes | str | None = None, *, previous: bool = False, until: int = 0
) -> bytes:
    """Ask for the events of start <= key < end, of the revisions `since` (from 1) to `until`; also as a query.

    With `previous` each event has the key's previous entry.  The previous entries are missing where one revision
    replaced so much that events and entries would not fit in an answer: a range at the revision before has them.
    """
    return _packed([Opcode.EVENTS, since, *_bounds(start, end), previous, until])


def encode_status(keys: tuple[bytes, bytes | None] | None = None) -> bytes:
    """Ask for the store's status, with the history of the range `keys` if given; also as a query."""
    return _packed([Opcode.STATUS, *([] if keys is None else [_bounds(*keys)])])


def encode_delete_range(start: bytes | str = b"", end: bytes | str | None = None) -> bytes:
    """Ask to remove start <= key < end (None: to the last key), or as many keys as one operation may."""
    return _packed([Opcode.DELETE_RANGE, *_bounds(start, end)])


def encode_lease_grant(lease: int, ttl: float) -> bytes:
    """Ask for a lease that lasts `ttl` seconds; the caller chooses the lease's number, of 64 bits with a sign."""
    return _packed([Opcode.LEASE_GRANT, lease, ttl_ns(ttl)])


def encode_lease_new(ttl: float) -> bytes:
    """Ask for a lease that lasts `ttl` seconds; the service chooses the number, so no other client takes it first."""
    return _packed([Opcode.LEASE_NEW, ttl_ns(ttl)])


def encode_lease_keep_alive(lease: int) -> bytes:
    """Ask to begin a lease's ttl anew."""
    return _packed([Opcode.LEASE_KEEP_ALIVE, lease])


def encode_lease_revoke(lease: int) -> bytes:
    """Ask to end a lease and to remove the lease's keys, or as many as one operation may."""
    return _packed([Opcode.LEASE_REVOKE, lease])


def encode_lease_status(lease: int, start: bytes = b"", limit: int = RANGE_LIMIT_MAX) -> bytes:
    """Ask how long a lease lasts, and for at most `limit` (0..1000) attached keys from `start` on; also as a query."""
    return _packed([Opcode.LEASE_STATUS, lease, start, limit])


def encode_leases(first: int = 1, limit: int = RANGE_LIMIT_MAX) -> bytes:
    """Ask for at most `limit` (0..1000) leases from `first` on, the positive numbers first; also as a query."""
    return _packed([Opcode.LEASES, first, limit])


def encode_compact(revision: int) -> bytes:
    """Ask to give up the history before `revision`: for all clients if the client may write all keys."""
    return _packed([Opcode.COMPACT, revision])


def encode_alarm(number: int, *, is_set: bool) -> bytes:
    """Ask to set or clear an alarm.  While any alarm is set, the store refuses puts and new leases."""
    return _packed([Opcode.ALARM, number, is_set])


def encode_import_begin(revision: int) -> bytes:
    """Ask to begin the import of another store, as of that store's `revision`; removes an unfinished import."""
    return _packed([Opcode.IMPORT_BEGIN, revision])


def encode_import(
    revision: int, items: Iterable[tuple[bytes, Entry]], leases: Iterable[tuple[int, float]], *, holder: str
) -> bytes:
    """Ask to import at most 1000 keys, and at most 1000 leases with their ttl, which the name `holder` then holds."""
    keys = [(key, each.value, each.mod_revision, each.create_revision, each.version, each.lease) for key, each in items]
    return pack_strict([Opcode.IMPORT, revision, keys, [(lease, ttl_ns(ttl)) for lease, ttl in leases], holder])


def encode_import_end(revision: int) -> bytes:
    """Ask to end an import, and to serve clients."""
    return _packed([Opcode.IMPORT_END, revision])


def ttl_ns(ttl: float | timedelta) -> int:
    """Return a time to live in nanoseconds, as in operations; ValueError if `ttl` is not valid."""
    seconds = as_seconds(ttl)
    ns = round(seconds * 1e9) if seconds < TTL_NS_MAX else 0  # also for NaN
    if not 1 <= ns <= TTL_NS_MAX:
        raise ValueError(f"a ttl is a number of seconds, above 0 and at most {TTL_NS_MAX // 10**9}")
    return ns


def _end(ttl: float | timedelta | None, lease: SupportsIndex = 0) -> tuple[int | None, ...]:
    """Return the ttl and the lease of a key, as arguments of the write."""
    if number := index(lease):
        if ttl is not None or not -LEASE_MAX - 1 <= number <= LEASE_MAX:
            raise ValueError("a key has a ttl, or a lease with a number of 64 bits")
        return None, number
    return () if ttl is None else (ttl_ns(ttl),)


def _bounds(start: bytes | str, end: bytes | str | None) -> list[Any]:
    """Cut the bounds of a range to the length that decides about any key."""
    return [None if bound is None else as_bytes(bound)[: KEY_BYTES_MAX + 1] for bound in (start, end)]


def _branches(
    compares: Sequence[Compare], then: Sequence[TxnOperation], otherwise: Sequence[TxnOperation], nested: list[Any]
) -> list[Any]:
    """Return the fields of a transaction, and add its nested transactions to `nested`."""
    if len(compares) > TXN_COMPARES_MAX or max(len(then), len(otherwise)) > TXN_OPERATIONS_MAX:
        raise ValueError(
            f"a transaction has at most {TXN_COMPARES_MAX} compares and {TXN_OPERATIONS_MAX} operations a branch"
        )
    parts = [[_on_wire(_part(each, nested)) for each in branch] for branch in (then, otherwise)]
    return [[_on_wire(_condition(compare)) for compare in compares], *parts]


def _condition(compare: Compare) -> list[Any]:
    key, end = _bounds(compare.key, compare.end)
    return [compare.target, compare.relation, key, compare.operand, end]


def _part(operation: TxnOperation, nested: list[Any]) -> list[Any]:
    match operation:
        case Put(key, value, ttl, lease, keep_value, keep_lease):
            ns = next(iter(_end(ttl, lease)), None)
            return [Opcode.PUT, key, value, ns, index(lease), keep_value, keep_lease]
        case Get(key) | Delete(key):
            return [Opcode.GET if type(operation) is Get else Opcode.DELETE, key]
        case DeleteRange(start, end):
            return [Opcode.DELETE_RANGE, *_bounds(start, end)]
        case Range():
            return _range_fields(operation)
        case Txn(compare, then, otherwise):
            place = len(nested)
            if place == TXN_NESTED_MAX:
                raise ValueError(f"a transaction has at most {TXN_NESTED_MAX} nested transactions")
            nested.append(None)
            nested[place] = _branches(compare, then, otherwise, nested)
            return [Opcode.TXN]
    kind = type(operation).__name__
    raise TypeError(f"a transaction is made of Put, Get, Delete, DeleteRange, Range and Txn, not {kind}")


def _range_fields(asked: Range) -> list[Any]:
    if not 0 <= asked.limit <= RANGE_LIMIT_MAX or asked.revision < 0:
        raise ValueError(f"a limit is 0..{RANGE_LIMIT_MAX}, and a revision is not negative")
    moment = min(asked.revision, REVISION_MAX), asked.position
    return [Opcode.RANGE, *_bounds(asked.start, asked.end), asked.limit, *moment, asked.count, asked.keys_only]


def _on_wire(fields: list[Any]) -> list[Any]:
    """Return the fields of an operation with bytes for strings, because the service takes no text."""
    if Offset in map(type, fields):
        raise TypeError("the store takes a revision, as `store_status` gives; an offset is for `subscribe`")
    return [field.encode() if isinstance(field, str) else field for field in fields]


def _packed(fields: list[Any]) -> bytes:
    try:
        return pack_strict(_on_wire(fields))
    except OverflowError as error:
        raise ValueError("numbers have at most 64 bits") from error


# --- results ----------------------------------------------------------------------------------------------------------


def _decoder(kind: Any, what: str) -> Callable[[bytes], Any]:
    read = typed_reader(kind)

    def decode(result: bytes) -> Any:
        try:
            return read(result)
        except ValueError as error:
            raise ValueError(f"not {what}") from error

    return decode


decode_put: Final[Callable[[bytes], int]] = _decoder(int, "the result of a put")  # the revision
decode_get: Final[Callable[[bytes], Entry | None]] = _decoder(Entry | None, "an entry")
decode_delete: Final[Callable[[bytes], DeleteResult]] = _decoder(DeleteResult, "the result of a delete")
decode_range: Final[Callable[[bytes], RangeResult]] = _decoder(RangeResult, "the result of a range")
decode_cas: Final[Callable[[bytes], CasResult]] = _decoder(CasResult, "the result of a compare-and-swap")
decode_status: Final[Callable[[bytes], StoreStatus]] = _decoder(StoreStatus, "the status of a key-value service")
decode_delete_range: Final[Callable[[bytes], DeleteRangeResult]] = _decoder(DeleteRangeResult, "a range's removal")
decode_lease_grant: Final[Callable[[bytes], LeaseResult]] = _decoder(LeaseResult, "a lease's ttl")
decode_lease_keep_alive: Final = decode_lease_grant
decode_lease_new: Final[Callable[[bytes], NewLease]] = _decoder(NewLease, "a new lease")
decode_lease_revoke: Final[Callable[[bytes], RevokeResult]] = _decoder(RevokeResult, "the result of a revocation")
decode_lease_status: Final[Callable[[bytes], LeaseStatus]] = _decoder(LeaseStatus, "the status of a lease")
decode_leases: Final[Callable[[bytes], Leases]] = _decoder(Leases, "a list of leases")
decode_compact: Final[Callable[[bytes], int]] = _decoder(int, "the result of a compaction")  # the store's revision
decode_alarm: Final[Callable[[bytes], bool]] = _decoder(bool, "the state of an alarm")  # whether the alarm was set
decode_import_begin: Final[Callable[[bytes], bool]] = _decoder(bool, "the beginning of an import")  # False: ask again

_decode_txn: Final = _decoder(tuple[bool, list[Raw], int], "the result of a transaction")
_decode_events: Final = _decoder(tuple[Annotated[tuple[Event, ...], Meta(max_length=_EVENTS_MAX)], int], "events")
_decode_oldest: Final = _decoder(tuple[int], "events")
_PARTS: Final[dict[type, Callable[[bytes], TxnPart]]] = {
    Put: decode_put,
    Get: decode_get,
    Delete: decode_delete,
    DeleteRange: decode_delete_range,
    Range: decode_range,
}


def decode_txn(result: bytes, then: Sequence[TxnOperation] = (), otherwise: Sequence[TxnOperation] = ()) -> TxnResult:
    """Return the result of a transaction with the given branches."""
    succeeded, parts, revision = _decode_txn(result)
    branch = then if succeeded else otherwise
    if len(parts) != len(branch):
        raise ValueError("not the result of this transaction")
    results = [
        decode_txn(part, asked.then, asked.otherwise) if isinstance(asked, Txn) else _PARTS[type(asked)](part)
        for asked, part in zip(branch, parts, strict=True)
    ]
    return TxnResult(succeeded, tuple(results), revision)


def decode_events(result: bytes) -> Events | int:
    """Return the events or, if some were removed, the first revision that is whole.

    A watch gets the result from a single replica, which may lie.  So more events than an answer can have are refused
    early.
    """
    if result[:1] == b"\x91":  # an array of one item
        oldest: int = _decode_oldest(result)[0]
        return oldest
    return Events(*_decode_events(result))
