"""The built-in service: decodes and executes an operation, and keeps the events."""

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Annotated, Any, Final, TypeAlias

from msgspec import Meta

from bft.kv import history
from bft.kv.permissions import permit
from bft.kv.table import (
    CLOCK,
    EXPIRE_MAX,
    TABLE,
    Edit,
    Fields,
    LiveView,
    fields_of,
    leases_by_name,
    next_expiry_ns,
    numbers_of,
    put_permanent,
    value_offset,
)
from bft.kv.types import (
    KEY_BYTES_MAX,
    LEASE_MAX,
    OF_LEASE,
    RANGE_BYTES_MAX,
    RANGE_LIMIT_MAX,
    TTL_NS_MAX,
    TXN_COMPARES_MAX,
    TXN_OPERATIONS_MAX,
    TXN_RESULT_BYTES_MAX,
    VALUE_BYTES_MAX,
    EventKind,
    Opcode,
    Relation,
    Target,
)
from bft.messagepack import pack, pack_strict, typed_reader, unpack_bounded
from bft.service import Context, OperationRefused, Poll, ReadContext, ReadStore, StateMachine

HISTORY_REVISIONS: Final = 10_000
HISTORY_BYTES: Final = 32 << 20
LEASES_PER_NAME: Final = 20_000  # 25 MB
_ITEM_OVERHEAD_BYTES: Final = 64  # of an item in a range result, at most
_EXPIRED_SEEN_MAX: Final = 1000  # entries that have expired and that a range passes over
_FLAT_ARRAY_MAX: Final = 5
_ARRAYS_COUNTED_FROM: Final = 256  # bytes: a shorter operation has few anyway
_TXN_ARRAYS_MAX: Final = 4 + TXN_COMPARES_MAX + 2 * TXN_OPERATIONS_MAX
_PART_WORK: Final = 256  # for a compare or operation of a transaction, or an event of an answer
_TXN_HEAD: Final = bytes((0x90 | 4, Opcode.TXN))
_PLAIN_PUT_HEAD: Final = bytes((0x90 | 3, Opcode.PUT))  # without a ttl


class KeyValue(StateMachine):
    """The built-in service; all state is in the store.

    Watches can go back `history_revisions` revisions, or fewer if the events have more than `history_bytes`.  All
    clients of one certified name have at most `leases_per_name` leases.  Raises ValueError for invalid options.
    """

    uncounted = (*history.KEYS, CLOCK)
    quota_prefix = TABLE

    def __init__(
        self,
        *,
        history_revisions: int = HISTORY_REVISIONS,
        history_bytes: int = HISTORY_BYTES,
        leases_per_name: int = LEASES_PER_NAME,
    ) -> None:
        if min(history_revisions, history_bytes, leases_per_name) < 1:
            raise ValueError("history_revisions, history_bytes and leases_per_name must be positive")
        self._leases_max: Final = leases_per_name
        self._history: Final = history.EventHistory(history_revisions, history_bytes)
        self._applies_many: Final = type(self).apply is KeyValue.apply  # a subclass may override `apply`

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        opcode, *arguments = _decode(operation)
        edit = Edit(ctx, leases_max=self._leases_max)
        result: Any
        if (write := _WRITES.get(opcode)) is not None:
            result = write(edit, *_permitted(edit, opcode, arguments))
        else:
            result = _read(edit, opcode, arguments)
        self._finish(ctx, edit)
        return pack_strict(result)

    def _finish(self, ctx: Context, edit: Edit) -> None:
        """Close the edit and keep the events.  The work that counts does not depend on what other tenants wrote."""
        work, own = ctx.store.work, len(edit.events)
        edit.close()
        if edit.events:
            self._history.append(ctx.store, edit.events)
            work += sum([max(0, len(old or b"") - len(new)) >> 1 for *_, new, old in edit.events[:own]])
        ctx.store.work = work  # the write that made an event paid for the rest of the record, and for the removal

    def due_ns(self, store: ReadStore) -> int | None:
        """When the next entry expires."""
        return next_expiry_ns(store)

    def on_due(self, ctx: Context) -> None:
        """Remove entries that have expired, so that watches get the events."""
        edit = Edit(ctx, leases_max=self._leases_max)
        edit.expire(EXPIRE_MAX)
        self._finish(ctx, edit)

    def apply_many(self, ctx: Context, operations: Sequence[bytes], start: int) -> list[bytes]:
        """Execute plain puts, the most frequent operation, with one write to the history.

        Not where a key has a ttl or a lease.
        """
        if not self._applies_many or operations[start][:2] != _PLAIN_PUT_HEAD:
            return []
        events: list[history.Change] = []
        store, revision, grants = ctx.store, ctx.revision, ctx.grants
        begin: bytes = b""
        end: bytes | None = b""  # the keys that the client may write, around the last key that was looked up
        for operation in islice(operations, start, None):
            put = _plain_put(operation)
            if put is None:
                break
            _, key, value = put
            if grants is not None and not (begin <= key and (end is None or key < end)):
                granted = grants.around("write", key)
                if granted is None:
                    break
                begin, end = granted
            event = put_permanent(store, revision, key, value)
            if event is None:
                break
            events.append(event)
            revision += 1
        if events:
            work = ctx.store.work
            self._history.append(ctx.store, events)
            ctx.store.work = work  # as in `apply`
        return list(map(pack, range(ctx.revision, revision)))

    def query(self, ctx: ReadContext, operation: bytes) -> bytes:
        opcode, *arguments = _decode(operation)
        return pack_strict(_read(LiveView(ctx), opcode, arguments))

    def poll(self, ctx: ReadContext, operation: bytes) -> Poll:
        """As `query`.  If there are no events yet, the replica asks again when the state has changed."""
        opcode, *arguments = _decode(operation)
        view = LiveView(ctx)
        result = _read(view, opcode, arguments)
        later = None
        if opcode == Opcode.EVENTS and len(result) > 1:
            events, following, _ = result
            if not events and following > view.extent.last:
                later = pack_strict([Opcode.EVENTS, following, *arguments[1:]])
        return Poll(pack_strict(result), later)

    def nearly_full(self, store: ReadStore) -> Iterator[tuple[str, str, int, int]]:
        """The names that hold more than half of the allowed leases."""
        for name, held in leases_by_name(store):
            if 2 * held > self._leases_max:
                yield name, "leases", held, self._leases_max

    def provable(self, key: bytes) -> bool:
        """Entries are provable: a client that gets proofs may read all entries."""
        return key.startswith(TABLE)


# --- decoding ---------------------------------------------------------------------------------------------------------


def _decode(operation: bytes) -> tuple[Any, ...]:
    """Return the elements of an operation, at least one; the first is an int."""
    is_transaction = operation[:2] == _TXN_HEAD
    try:
        decoded = _unpack_txn(operation) if is_transaction else _unpack_flat(operation)
    except ValueError as error:
        raise OperationRefused("bad_operation", "not an operation of the key-value service") from error
    # How deep an array may be nested depends on whether msgpack has the C extension: so every nested array is refused
    # here, where both builds answer alike.  `True` and `1.0` equal the opcode 1.
    if (
        type(decoded) is not tuple
        or not decoded
        or type(decoded[0]) is not int
        or (tuple in map(type, decoded) and not is_transaction)
    ):
        raise OperationRefused("bad_operation", "not an operation of the key-value service")
    return decoded


_Key: TypeAlias = Annotated[bytes, Meta(min_length=1, max_length=KEY_BYTES_MAX)]
_Value: TypeAlias = Annotated[bytes, Meta(max_length=VALUE_BYTES_MAX)]
_unpack_put: Final = typed_reader(tuple[int, _Key, _Value])


def _plain_put(operation: bytes) -> tuple[int, bytes, bytes] | None:
    """Return opcode, key and value if the operation is a put without a ttl that cannot be refused."""
    try:
        put = _unpack_put(operation)
    except ValueError:
        return None
    return put if operation[1] == Opcode.PUT else None  # of three fields, only `_PLAIN_PUT_HEAD` has the opcode there


def _unpack_flat(operation: bytes) -> Any:
    arrays_max = 1 if len(operation) > _ARRAYS_COUNTED_FROM else None
    return unpack_bounded(operation, array_max=_FLAT_ARRAY_MAX, arrays_max=arrays_max, text_max=0, tuples=True)


def _unpack_txn(operation: bytes) -> Any:
    array_max = max(TXN_COMPARES_MAX, TXN_OPERATIONS_MAX)
    return unpack_bounded(operation, array_max=array_max, arrays_max=_TXN_ARRAYS_MAX, text_max=0, tuples=True)


_Types = frozenset[type]
_BYTES: Final[_Types] = frozenset({bytes})
_BYTES_OR_NIL: Final[_Types] = frozenset({bytes, type(None)})
_INT: Final[_Types] = frozenset({int})
_BOOL: Final[_Types] = frozenset({bool})
_ARRAY: Final[_Types] = frozenset({tuple})
_SIGNATURES: Final[dict[int, tuple[int, tuple[_Types, ...]]]] = {  # arguments: minimum number, types
    Opcode.PUT: (2, (_BYTES, _BYTES, _INT)),
    Opcode.GET: (1, (_BYTES,)),
    Opcode.DELETE: (1, (_BYTES,)),
    Opcode.RANGE: (3, (_BYTES, _BYTES_OR_NIL, _INT)),
    Opcode.CAS: (3, (_BYTES, _BYTES_OR_NIL, _BYTES_OR_NIL, _INT)),
    Opcode.TXN: (3, (_ARRAY, _ARRAY, _ARRAY)),
    Opcode.EVENTS: (3, (_INT, _BYTES, _BYTES_OR_NIL, _BOOL)),
    Opcode.STATUS: (0, ()),
    Opcode.LEASE_GRANT: (2, (_INT, _INT)),
    Opcode.LEASE_KEEP_ALIVE: (1, (_INT,)),
    Opcode.LEASE_REVOKE: (1, (_INT,)),
    Opcode.LEASE_STATUS: (3, (_INT, _BYTES, _INT)),
    Opcode.LEASES: (2, (_INT, _INT)),
    Opcode.DELETE_RANGE: (2, (_BYTES, _BYTES_OR_NIL)),
    Opcode.COMPACT: (1, (_INT,)),
}


def _permitted(view: LiveView, opcode: int, arguments: list[Any]) -> list[Any]:
    """As `_validated`, if the client has the rights.  Every operation and every part of a transaction passes here."""
    fitting = _validated(opcode, arguments)
    permit(view, opcode, fitting)
    return fitting


def _validated(opcode: int, arguments: list[Any]) -> list[Any]:
    """Return the arguments if their number and types fit the opcode."""
    least, types = _SIGNATURES[opcode]
    fit = (type(argument) in allowed for argument, allowed in zip(arguments, types, strict=False))
    if least <= len(arguments) <= len(types) and all(fit):
        return arguments
    raise OperationRefused("bad_operation", f"not what a {Opcode(opcode).name.lower()} of the key-value service takes")


# --- reads ------------------------------------------------------------------------------------------------------------


def _read(view: LiveView, opcode: int, arguments: list[Any]) -> Any:
    read = _READS.get(opcode)
    if read is None:
        raise OperationRefused("bad_operation", "not an operation of the key-value service, or not one for here")
    return read(view, *_permitted(view, opcode, arguments))


def _get(view: LiveView, key: bytes) -> Fields | None:
    stored = view.get(key)
    return None if stored is None else fields_of(stored)


def _range(view: LiveView, start: bytes, end: bytes | None, limit: int) -> tuple[Any, ...]:
    _check_limit(limit)
    items: list[tuple[Any, ...]] = []
    size = expired = 0
    following = None
    for key, stored in view.range(start, end):
        if stored is None:
            expired += 1
            if expired <= _EXPIRED_SEEN_MAX:
                continue
        else:
            size += len(key) + len(stored) + _ITEM_OVERHEAD_BYTES
        if stored is None or len(items) == limit or (items and size > RANGE_BYTES_MAX):
            following = key
            break
        items.append((key, *fields_of(stored)))
    return items, following, view.extent.last


def _check_limit(limit: int) -> None:
    if not 1 <= limit <= RANGE_LIMIT_MAX:
        raise OperationRefused("bad_operation", f"a limit is 1..{RANGE_LIMIT_MAX}, not {limit}")


def _lease_status(view: LiveView, lease: int, start: bytes, limit: int) -> tuple[int, int, list[bytes], bytes | None]:
    _check_limit(limit)
    end = _end_of_lease(lease)
    expires_ns, ttl_ns = view.lease(end)
    keys: list[bytes] = []
    size = 0
    for key in view.keys_of(end, start):
        size += len(key) + _ITEM_OVERHEAD_BYTES
        if len(keys) == limit or size > RANGE_BYTES_MAX:
            return view.left_ns(expires_ns), ttl_ns, keys, key
        keys.append(key)
    return view.left_ns(expires_ns), ttl_ns, keys, None


def _leases(view: LiveView, first: int, limit: int) -> tuple[list[int], int | None]:
    _check_limit(limit)
    leases = [end - OF_LEASE for end in islice(view.leases(_end_of_lease(first)), limit + 1)]
    return leases[:limit], leases[limit] if len(leases) > limit else None


def _end_of_lease(lease: int) -> int:
    if not 1 <= lease <= LEASE_MAX:
        raise OperationRefused("bad_operation", f"a lease is a number of 1..{LEASE_MAX}, not {lease}")
    return OF_LEASE + lease


def _events(view: LiveView, since: int, start: bytes, end: bytes | None, *previous: bool) -> tuple[Any, ...]:
    if since < 1 or len(start) > KEY_BYTES_MAX or (end is not None and len(end) > KEY_BYTES_MAX):
        raise OperationRefused("bad_operation", "events are asked for since a revision above 0, of a range of keys")
    compacted = view.extent.compacted
    if since <= compacted:
        return (compacted + 1,)
    found = history.find(view.store, since, start, end, previous=any(previous))
    view.store.charge(_PART_WORK * len(found.events))
    events = [_event(*change) for change in found.events]
    return events, found.next, view.expiring > 0


def _event(revision: int, key: bytes, stored: bytes, previous: bytes | None) -> tuple[Any, ...]:
    before = () if previous is None else (fields_of(previous),)
    if stored == history.DELETED:
        return revision, EventKind.DELETE, key, *before
    if stored == history.EXPIRED:
        return revision, EventKind.EXPIRE, key, *before
    return revision, EventKind.PUT, key, *fields_of(stored), *before


def _status(view: LiveView) -> tuple[int, int, int]:
    last, compacted = view.extent
    return last, compacted + 1, view.expiring


# --- writes -----------------------------------------------------------------------------------------------------------


def _put(edit: Edit, key: bytes, value: bytes, end: int | None = None) -> int:
    edit.put(key, value, _end(edit, end))
    return edit.revision


def _delete(edit: Edit, key: bytes) -> tuple[bool, int]:
    deleted = edit.delete(key)
    return deleted, edit.revision if deleted else 0


def _delete_range(edit: Edit, start: bytes, end: bytes | None) -> tuple[int, int, bytes | None]:
    """Remove as many keys as one operation may."""
    deleted = 0
    following = None
    for key, _ in edit.range(start, end):
        if edit.is_half_spent:
            following = key
            break
        deleted += edit.delete(key)
    return deleted, edit.revision if deleted else 0, following


def _delete_whole_range(edit: Edit, start: bytes, end: bytes | None) -> tuple[int, int, None]:
    """Remove all keys, or let the store refuse the operation."""
    deleted = sum([edit.delete(key) for key, _ in edit.range(start, end)])
    return deleted, edit.revision if deleted else 0, None


def _compare_and_swap(
    edit: Edit, key: bytes, expected: bytes | None, new: bytes | None, end: int | None = None
) -> tuple[bool, int, Fields | None]:
    stored = edit.get(key)
    held = None if stored is None else fields_of(stored)
    if expected != (None if held is None else held[3]):
        return False, 0, held
    if new is not None:
        edit.put(key, new, _end(edit, end))
    elif not edit.delete(key):
        return True, 0, None
    return True, edit.revision, held


def _end(edit: Edit, argument: int | None) -> int | None:
    """Return the end of a key that is written with the given ttl or lease."""
    if argument is None:
        return None
    if argument < OF_LEASE:
        return edit.after(_ttl(argument))
    edit.lease(argument)
    return argument


def _ttl(ttl_ns: int) -> int:
    if not 1 <= ttl_ns <= TTL_NS_MAX:
        raise OperationRefused("bad_ttl", f"a ttl is 1..{TTL_NS_MAX} ns")
    return ttl_ns


def _lease_grant(edit: Edit, lease: int, ttl_ns: int) -> int:
    edit.grant(_end_of_lease(lease), _ttl(ttl_ns))
    return ttl_ns


def _lease_keep_alive(edit: Edit, lease: int) -> int:
    return edit.keep_alive(_end_of_lease(lease))


def _lease_revoke(edit: Edit, lease: int) -> tuple[int, int, None]:
    removed = edit.revoke(_end_of_lease(lease))
    return removed, edit.revision if removed else 0, None


def _compact(edit: Edit, revision: int) -> int:
    if not 1 <= revision <= edit.extent.last:
        raise OperationRefused("bad_operation", f"the history can begin with revision 1 to {edit.extent.last}")
    edit.compact(revision)
    return edit.extent.compacted + 1


def _transaction(
    edit: Edit, compares: tuple[Any, ...], then: tuple[Any, ...], otherwise: tuple[Any, ...]
) -> tuple[bool, list[Any], int]:
    if len(compares) > TXN_COMPARES_MAX or max(len(then), len(otherwise)) > TXN_OPERATIONS_MAX:
        raise OperationRefused(
            "bad_transaction",
            f"a transaction has at most {TXN_COMPARES_MAX} compares and {TXN_OPERATIONS_MAX} operations a branch",
        )
    edit.store.charge(_PART_WORK * (len(compares) + len(then) + len(otherwise)))
    # Both branches are checked, so that a mistake, or a missing right, shows at once and not when the other is taken.
    conditions = [_condition(edit, compare) for compare in compares]
    branches = [[_part(edit, operation) for operation in branch] for branch in (then, otherwise)]
    succeeded = all(_holds(edit, *condition) for condition in conditions)
    results = []
    budget = TXN_RESULT_BYTES_MAX
    for opcode, arguments in branches[0 if succeeded else 1]:
        write = _TXN_WRITES.get(opcode)
        result = _TXN_READS[opcode](edit, *arguments) if write is None else write(edit, *arguments)
        budget -= _size_of(opcode, result)
        if budget < 0:
            raise OperationRefused("result_too_large", f"a transaction reads at most {TXN_RESULT_BYTES_MAX} bytes")
        results.append(result)
    return succeeded, results, edit.revision if edit.events else 0


def _condition(view: LiveView, compare: Any) -> tuple[Any, ...]:
    if type(compare) is tuple and tuple(map(type, compare)) in _UNCHANGED_TYPES and compare[0] == Target.CHANGES:
        _, start, end, revision = compare
        permit(view, Opcode.EVENTS, [revision, start, end])
        return compare
    if type(compare) is tuple and tuple(map(type, compare)) in _COMPARE_TYPES:
        target, relation, key, operand = compare
        operands = _BYTES_OR_NIL if target == Target.VALUE else _INT
        if target in _TARGETS and relation in _RELATIONS and type(operand) in operands:
            permit(view, Opcode.GET, [key])
            return compare
    raise OperationRefused("bad_transaction", "a compare is a target, a relation, a key and what to compare with")


def _part(view: LiveView, operation: object) -> tuple[int, list[Any]]:
    if type(operation) is tuple and operation and type(operation[0]) is int:
        opcode, *arguments = operation
        if opcode in _TXN_WRITES or opcode in _TXN_READS:
            return opcode, _permitted(view, opcode, arguments)
    raise OperationRefused("bad_transaction", "a transaction is made of puts, gets, deletes and ranges")


def _is_unchanged(edit: Edit, start: bytes, end: bytes | None, revision: int) -> bool:
    """Whether no key of the range changed after `revision`; False if that is not known.

    An expired key that was not removed yet has changed, and may be in any range.
    """
    if not edit.is_settled or revision < edit.extent.compacted:
        return False
    return history.is_unchanged(edit.store, start, end, revision)


def _holds(edit: Edit, target: int, *condition: Any) -> bool:
    return _is_unchanged(edit, *condition) if target == Target.CHANGES else _compares(edit, target, *condition)


def _compares(view: LiveView, target: int, relation: int, key: bytes, operand: Any) -> bool:
    stored = view.peek(key)
    held: Any
    if target != Target.VALUE:
        if operand in view.lost_revisions and target != Target.VERSION and relation in _ORDERING_RELATIONS:
            raise OperationRefused(
                "restored", f"revision {operand} is from before the cluster was restored from a backup: read anew"
            )
        held = 0 if stored is None else numbers_of(stored)[_NUMBERS[target]]
    elif stored is None:
        held = None
    else:
        # One byte more than the operand has decides every relation: a hostile client compares large values often.
        begin = value_offset(stored)
        held = stored[begin : begin + len(operand or b"") + 1]
    if relation == Relation.EQUAL:
        return bool(held == operand)
    if relation == Relation.NOT_EQUAL:
        return bool(held != operand)
    if held is None or operand is None:
        return False  # a key that is not there has no order
    return bool(held < operand if relation == Relation.LESS else held > operand)


def _size_of(opcode: int, result: Any) -> int:
    """Return about how many bytes a read's result has."""
    if opcode == Opcode.GET:
        return 0 if result is None else len(result[3])
    if opcode == Opcode.RANGE:
        return sum(len(item[0]) + len(item[4]) + _ITEM_OVERHEAD_BYTES for item in result[0])
    return 0


_COMPARE_TYPES: Final = frozenset((int, int, bytes, operand) for operand in (int, bytes, type(None)))
_UNCHANGED_TYPES: Final = frozenset((int, bytes, end, int) for end in (bytes, type(None)))
_TARGETS: Final = frozenset(map(int, Target)) - {int(Target.CHANGES)}
_RELATIONS: Final = frozenset(map(int, Relation))
_ORDERING_RELATIONS: Final = frozenset({int(Relation.LESS), int(Relation.GREATER)})
# Places in `numbers_of`.
_NUMBERS: Final[dict[int, int]] = {Target.MOD_REVISION: 0, Target.CREATE_REVISION: 1, Target.VERSION: 2}
_TXN_READS: Final[dict[int, Callable[..., Any]]] = {Opcode.GET: _get, Opcode.RANGE: _range}
_TXN_WRITES: Final[dict[int, Callable[..., Any]]] = {
    Opcode.PUT: _put,
    Opcode.DELETE: _delete,
    Opcode.DELETE_RANGE: _delete_whole_range,
}
_READS: Final[dict[int, Callable[..., Any]]] = {
    **_TXN_READS,
    Opcode.EVENTS: _events,
    Opcode.STATUS: _status,
    Opcode.LEASE_STATUS: _lease_status,
    Opcode.LEASES: _leases,
}
_WRITES: Final[dict[int, Callable[..., Any]]] = {
    **_TXN_WRITES,
    Opcode.CAS: _compare_and_swap,
    Opcode.TXN: _transaction,
    Opcode.DELETE_RANGE: _delete_range,
    Opcode.LEASE_GRANT: _lease_grant,
    Opcode.LEASE_KEEP_ALIVE: _lease_keep_alive,
    Opcode.LEASE_REVOKE: _lease_revoke,
    Opcode.COMPACT: _compact,
}
