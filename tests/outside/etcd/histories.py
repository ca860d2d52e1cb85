"""Is a history of etcd's calls linearizable?  The revisions in the answers claim an order, and a model replays it.

Every call but a revocation is written as a transaction.  No lease expires, so each revision is that of one call.
"""

from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import attrgetter, eq, gt, lt, ne
from typing import Any, NamedTuple

from bft.gateways.etcd import messages as m

_RELATIONS = {
    m.CompareResult.EQUAL: eq,
    m.CompareResult.GREATER: gt,
    m.CompareResult.LESS: lt,
    m.CompareResult.NOT_EQUAL: ne,
}
_FIELDS = {
    m.CompareTarget.VERSION: "version",
    m.CompareTarget.CREATE: "create_revision",
    m.CompareTarget.MOD: "mod_revision",
    m.CompareTarget.VALUE: "value",
    m.CompareTarget.LEASE: "lease",
}

Store = dict[bytes, m.KeyValue]


class Call(NamedTuple):
    """A call with its answer."""

    invoked_ns: int
    returned_ns: int
    request: m.TxnRequest | m.LeaseRequest
    revision: int
    outcome: list[Any]  # see `outcome_of`; empty for a revocation


def outcome_of(succeeded: bool, responses: Iterable[m.ResponseOp]) -> list[Any]:
    """Whether the compares held; then the entries of each range, and the number of keys of each deletion."""
    outcome: list[Any] = [succeeded]
    for response in responses:
        if response.HasField("response_range"):
            outcome.append(list(response.response_range.kvs))
        elif response.HasField("response_delete_range"):
            outcome.append(response.response_delete_range.deleted)
    return outcome


def violations(history: list[Call]) -> Iterator[str]:
    """Yield the violations in a history that began with an empty store."""
    store: Store = {}
    order: list[Call] = []
    reached = 1
    for revision, group in groupby(sorted(history, key=attrgetter("revision", "invoked_ns")), attrgetter("revision")):
        calls = list(group)
        if revision > reached:
            # An answer does not say whether a revocation wrote, so every call that can have written is tried.
            tried = [(call, *_executed(call.request, store, revision)) for call in calls]
            writers = [(call, after) for call, after, outcome in tried if after != store and outcome == call.outcome]
            if revision > reached + 1 or not writers:
                yield f"no call explains revision {reached + 1}"
                return
            writer, store = min(writers, key=lambda each: len(_not_reads(calls, each[0], each[1], revision)))
            order.append(writer)
            calls, reached = [call for call in calls if call is not writer], revision
        for call in _not_reads(calls, None, store, revision):
            yield f"the store at revision {revision} does not explain {call}"
        order += calls
    invoked_ns = 0
    for call in order:
        if call.returned_ns < invoked_ns:
            yield f"a call is ordered after a call that began later than it ended: {call}"
        invoked_ns = max(invoked_ns, call.invoked_ns)


def _not_reads(calls: list[Call], writer: Call | None, store: Store, revision: int) -> list[Call]:
    """The calls, other than the writer, that would have changed the store or had a different outcome."""
    return [
        call
        for call in calls
        if call is not writer and _executed(call.request, store, revision + 1) != (store, call.outcome)
    ]


def _executed(request: m.TxnRequest | m.LeaseRequest, store: Store, revision: int) -> tuple[Store, list[Any]]:
    """The store after a call that writes at `revision`, if at all, and the call's outcome."""
    if isinstance(request, m.LeaseRequest):
        return {key: pair for key, pair in store.items() if pair.lease != request.ID}, []
    succeeded = all(_holds(compare, store) for compare in request.compare)
    store = dict(store)
    outcome: list[Any] = [succeeded]
    for operation in request.success if succeeded else request.failure:
        if operation.HasField("request_range"):
            outcome.append(_within(operation.request_range, store))
        elif operation.HasField("request_delete_range"):
            outcome.append(len([store.pop(pair.key) for pair in _within(operation.request_delete_range, store)]))
        else:
            put = operation.request_put
            old = store.get(put.key, m.KeyValue(create_revision=revision))
            revisions = {"create_revision": old.create_revision, "mod_revision": revision, "version": old.version + 1}
            store[put.key] = m.KeyValue(key=put.key, value=put.value, lease=put.lease, **revisions)
    return store, outcome


def _holds(compare: m.Compare, store: Store) -> bool:
    field, pairs = _FIELDS[compare.target], _within(compare, store)
    if not pairs and field == "value":
        return False
    relation = _RELATIONS[compare.result]
    return all(relation(getattr(pair, field), getattr(compare, field)) for pair in pairs or [m.KeyValue()])


def _within(keys: m.RangeRequest | m.DeleteRangeRequest | m.Compare, store: Store) -> list[m.KeyValue]:
    return [store[key] for key in sorted(store) if keys.key <= key < (keys.range_end or keys.key + b"\0")]
