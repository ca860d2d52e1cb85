"""Validates every field of a request before anything is executed, because a request can contain anything."""

from collections.abc import Iterable
from typing import Final

from bft.gateways.etcd.errors import (
    KEY_MISSING,
    KEY_NOT_FOUND,
    KEY_TWICE,
    LEASE_GIVEN,
    SORT_INVALID,
    TOO_MANY_OPERATIONS,
    VALUE_GIVEN,
    Refused,
)
from bft.gateways.etcd.messages import (
    Compare,
    CompareResult,
    CompareTarget,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    SortOrder,
    SortTarget,
    TxnRequest,
)
from bft.protocol.rules.limits import TXN_NESTED_MAX

OPERATIONS_MAX: Final = 128  # in a transaction, counting the enclosing transactions
_ALL_OPERATIONS_MAX: Final = 1024  # counting all nested operations, because every pair is compared
_ORDERS: Final = frozenset(SortOrder)
_TARGETS: Final = frozenset(SortTarget)
_RESULTS: Final = frozenset(CompareResult)
_COMPARED: Final = frozenset(CompareTarget)

type Keys = tuple[bytes, bytes | None]  # start <= key < end; an end of None means no upper bound


def keys_of(key: bytes, range_end: bytes) -> Keys:
    """Return the range of keys that a request refers to.

    An empty `range_end` selects the single key.  A `range_end` of one zero byte selects all keys from `key` on.
    """
    if not range_end:
        return key, key + b"\0"
    return key, None if range_end == b"\0" else range_end


def holds(keys: Keys, key: bytes) -> bool:
    """Return whether `key` is in the range."""
    start, end = keys
    return start <= key and (end is None or key < end)


def check_range(request: RangeRequest) -> None:
    """Raise Refused unless the range is valid."""
    _check_key(request.key)
    if request.sort_order not in _ORDERS or request.sort_target not in _TARGETS:
        raise SORT_INVALID


def check_put(request: PutRequest) -> None:
    """Raise Refused unless the put is valid."""
    _check_key(request.key)
    if request.ignore_value and request.value:
        raise VALUE_GIVEN
    if request.ignore_lease and request.lease:
        raise LEASE_GIVEN


def check_delete(request: DeleteRangeRequest) -> None:
    """Raise Refused unless the deletion is valid."""
    _check_key(request.key)


def check_transaction(request: TxnRequest) -> None:
    """Raise Refused unless the transaction and all nested transactions are valid."""
    _check_size(request)
    _check_parts(request)
    _check_overlaps(request.success)
    _check_overlaps(request.failure)


def _check_key(key: bytes) -> None:
    if not key:
        raise KEY_MISSING


def _check_size(request: TxnRequest) -> None:
    """Raise Refused if there are too many parts.  A list's items are visited only after its length has passed."""
    pending = [(request, OPERATIONS_MAX)]  # each with the length that the enclosing transactions leave for its lists
    operation_count = 0
    nested_count = 0
    while pending:
        txn, budget = pending.pop()
        most = max(len(txn.compare), len(txn.success), len(txn.failure))
        operation_count += len(txn.success) + len(txn.failure)
        if most > budget or operation_count > _ALL_OPERATIONS_MAX or nested_count > TXN_NESTED_MAX:
            raise TOO_MANY_OPERATIONS
        nested = [each.request_txn for each in (*txn.success, *txn.failure) if each.HasField("request_txn")]
        nested_count += len(nested)
        pending += [(each, budget - most) for each in nested]


def _check_parts(request: TxnRequest) -> None:
    for compare in request.compare:
        _check_compare(compare)
    for operation in (*request.success, *request.failure):
        match operation.WhichOneof("request"):
            case "request_range":
                check_range(operation.request_range)
            case "request_put":
                check_put(operation.request_put)
            case "request_delete_range":
                check_delete(operation.request_delete_range)
            case "request_txn":
                _check_parts(operation.request_txn)
            case _:
                raise KEY_NOT_FOUND


def _check_compare(compare: Compare) -> None:
    _check_key(compare.key)
    if compare.result not in _RESULTS or compare.target not in _COMPARED:
        raise Refused(KEY_MISSING.status, "etcdserver: a compare has an unknown result or target")  # frozen


def _check_overlaps(operations: Iterable[RequestOp]) -> tuple[set[bytes], list[Keys]]:
    """Raise Refused if a key may be written twice in one revision; return the keys put and the ranges deleted.

    As in etcd, a transaction may delete an open-ended range and put keys in that range.
    """
    puts: set[bytes] = set()
    deletes = [
        keys_of(operation.request_delete_range.key, operation.request_delete_range.range_end)
        for operation in operations
        if operation.HasField("request_delete_range") and operation.request_delete_range.range_end != b"\0"
    ]

    def add(keys: set[bytes]) -> None:
        if not puts.isdisjoint(keys) or any(holds(range_, key) for key in keys for range_ in deletes):
            raise KEY_TWICE
        puts.update(keys)

    for operation in operations:
        if operation.HasField("request_txn"):  # only one branch executes, so the branches may overlap
            branches = (operation.request_txn.success, operation.request_txn.failure)
            parts = [_check_overlaps(branch) for branch in branches]
            add(parts[0][0] | parts[1][0])
            deletes += parts[0][1] + parts[1][1]
    for operation in operations:
        if operation.HasField("request_put"):
            add({operation.request_put.key})
    return puts, deletes
