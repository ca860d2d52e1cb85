"""Translates an etcd transaction into a single transaction of the store, and the store's result into the response.

A write that requests the previous entries becomes two operations: a range followed by the write.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any, Final

from bft import kv
from bft.gateways.etcd.checks import keys_of
from bft.gateways.etcd.descriptors import added
from bft.gateways.etcd.gateway import Gateway
from bft.gateways.etcd.messages import (
    Compare,
    CompareResult,
    CompareTarget,
    KeyValue,
    RequestOp,
    ResponseOp,
    TxnRequest,
    TxnResponse,
)
from bft.gateways.etcd.ranges import ALL, fill, fill_range, first_page, rest_of

_RELATIONS: Final = {
    CompareResult.EQUAL: kv.Relation.EQUAL,
    CompareResult.GREATER: kv.Relation.GREATER,
    CompareResult.LESS: kv.Relation.LESS,
    CompareResult.NOT_EQUAL: kv.Relation.NOT_EQUAL,
}
_TARGETS: Final = {  # each with the name of the field that contains the operand
    CompareTarget.VERSION: (kv.Target.VERSION, "version"),
    CompareTarget.CREATE: (kv.Target.CREATE_REVISION, "create_revision"),
    CompareTarget.MOD: (kv.Target.MOD_REVISION, "mod_revision"),
    CompareTarget.VALUE: (kv.Target.VALUE, "value"),
    CompareTarget.LEASE: (kv.Target.LEASE, "lease"),
}
_BEFORE_ALL_REVISIONS: Final = 1  # a position

type _Done = Iterator[tuple[Any, Any]]  # the store's operations of a branch, each with its result


def translate(request: TxnRequest) -> kv.Txn:
    """Convert a validated request to a transaction of the store."""
    return kv.Txn([_condition(each) for each in request.compare], _branch(request.success), _branch(request.failure))


def is_read_only(txn: kv.Txn) -> bool:
    """Return whether the transaction only reads, in all of its branches."""
    parts = (*txn.then, *txn.otherwise)
    return all(is_read_only(part) if isinstance(part, kv.Txn) else isinstance(part, kv.Range) for part in parts)


def _condition(compare: Compare) -> kv.Compare:
    """Convert a comparison.  It always uses a range, so that value comparisons on a missing key fail, as in etcd."""
    start, end = keys_of(compare.key, compare.range_end)
    target, field = _TARGETS[compare.target]
    return kv.Compare(start, target, _RELATIONS[compare.result], getattr(compare, field), end)


def _branch(operations: Iterable[RequestOp]) -> list[kv.TxnOperation]:
    parts: list[kv.TxnOperation] = []
    for operation in operations:
        match operation.WhichOneof("request"):
            case "request_range":
                asked = first_page(operation.request_range)
                # etcd 3.5 treats a negative revision as the current one, but only outside a transaction.
                is_negative = operation.request_range.revision < 0
                parts.append(replace(asked, position=_BEFORE_ALL_REVISIONS) if is_negative else asked)
            case "request_put":
                put = operation.request_put
                if put.prev_kv:
                    parts.append(kv.Range(*keys_of(put.key, b"")))
                parts.append(kv.Put(put.key, put.value, None, put.lease, put.ignore_value, put.ignore_lease))
            case "request_delete_range":
                deletion = operation.request_delete_range
                keys = keys_of(deletion.key, deletion.range_end)
                if deletion.prev_kv:
                    parts.append(kv.Range(*keys))
                parts.append(kv.DeleteRange(*keys))
            case _:
                parts.append(translate(operation.request_txn))
    return parts


async def fill_response(
    gateway: Gateway, request: TxnRequest, txn: kv.Txn, result: kv.TxnResult, answer: TxnResponse
) -> None:
    """Fill in the response except for its header, fetching the rest of any range that did not fit into the result."""
    answer.succeeded = result.succeeded
    branch = txn.then if result.succeeded else txn.otherwise
    operations = request.success if result.succeeded else request.failure
    done = zip(branch, result.results, strict=True)
    for operation in operations:
        await _fill_operation(gateway, operation, done, added(answer.responses))


async def _fill_operation(gateway: Gateway, operation: RequestOp, done: _Done, response: ResponseOp) -> None:
    match operation.WhichOneof("request"):
        case "request_range":
            asked, page = next(done)
            response.response_range.header.revision = page.revision
            await fill_range(gateway, operation.request_range, asked, page, response.response_range)
        case "request_put":
            if operation.request_put.prev_kv:
                for pair in await _previous(gateway, done):
                    response.response_put.prev_kv.CopyFrom(pair)
            response.response_put.header.revision = next(done)[1]
        case "request_delete_range":
            answer = response.response_delete_range
            if operation.request_delete_range.prev_kv:
                answer.prev_kvs.extend(await _previous(gateway, done))
            deletion = next(done)[1]
            answer.header.revision = deletion.revision
            answer.deleted = deletion.deleted
        case _:
            response.response_txn.header.SetInParent()
            nested, result = next(done)
            await fill_response(gateway, operation.request_txn, nested, result, response.response_txn)


async def _previous(gateway: Gateway, done: _Done) -> list[KeyValue]:
    asked, page = next(done)
    pairs = []
    for key, entry in await rest_of(gateway, asked, page, ALL):
        pair = KeyValue()
        fill(pair, key, entry)
        pairs.append(pair)
    return pairs
