"""Executes transactions in two steps, because only the cluster knows about concurrent writes.

A `TxnPlan` is evaluated on the mirror: the branches taken, the writes, and the conditions under which the plan is
right.  Once the cluster has executed the writes, the mirror knows the state just before the writes.  From that state a
`TxnResponseBuilder` reports the entries that the transaction read, replaced and removed.  So only a key that decides
needs a condition, and a key that is merely reported does not.
"""

from collections.abc import Callable
from operator import eq, gt, itemgetter, lt, ne
from typing import Any, Final

from bft import kv
from bft.etcd.checks import Keys, keys_of
from bft.etcd.descriptors import added
from bft.etcd.errors import COMPACTED, FUTURE, KEY_NOT_FOUND, LEASE_NOT_FOUND
from bft.etcd.messages import (
    Compare,
    CompareResult,
    CompareTarget,
    DeleteRangeRequest,
    DeleteRangeResponse,
    KeyValue,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    SortOrder,
    SortTarget,
    TxnRequest,
    TxnResponse,
)
from bft.etcd.mirror import Mirror, Pair, View
from bft.kv import Entry

_RELATIONS: Final = {
    CompareResult.EQUAL: eq,
    CompareResult.GREATER: gt,
    CompareResult.LESS: lt,
    CompareResult.NOT_EQUAL: ne,
}
_COMPARED: Final = {  # fields of an entry, and of the condition's operand
    CompareTarget.VERSION: "version",
    CompareTarget.CREATE: "create_revision",
    CompareTarget.MOD: "mod_revision",
    CompareTarget.VALUE: "value",
    CompareTarget.LEASE: "lease",
}
_SORTED: Final[dict[int, Callable[[Pair], Any]]] = {
    SortTarget.KEY: itemgetter(0),
    SortTarget.VERSION: lambda pair: pair[1].version,
    SortTarget.CREATE: lambda pair: pair[1].create_revision,
    SortTarget.MOD: lambda pair: pair[1].mod_revision,
    SortTarget.VALUE: lambda pair: pair[1].value,
}
_MISSING: Final = Entry(b"", 0, 0, 0)


class TxnPlan:
    """The effect of a transaction on the current mirror. Raises Refused if the transaction cannot execute."""

    def __init__(self, mirror: Mirror, request: TxnRequest) -> None:
        self._mirror = mirror
        self._view = mirror.view()
        self._seen: dict[bytes, int] = {}  # keys that decided something, each with the revision
        self._ranges: set[Keys] = set()  # ranges that decided something
        self.choices: list[bool] = []  # whether the conditions hold, for each transaction in pre-order
        self._old: list[RangeRequest] = []  # ranges at an old revision
        self.writes: list[kv.TxnOperation] = []
        self.changes = False  # whether the writes change anything
        self.reports_entries = False  # whether the response reports earlier entries
        self._take(request)
        if any(each.revision < 0 for each in self._old):  # outside a transaction, such a range reads the present
            raise COMPACTED
        self.old = [read(mirror, each) for each in self._old]  # last: as in etcd, puts are refused first

    @property
    def conditions(self) -> list[kv.Compare]:
        """The conditions that must still hold when the writes execute."""
        if len(self._seen) + len(self._ranges) > kv.TXN_COMPARES_MAX:
            ranges = [*self._ranges, *(keys_of(key, b"") for key in self._seen)]
            ends = [end for _, end in ranges]
            end = None if None in ends else max(end for end in ends if end is not None)
            return [kv.Compare.unchanged(min(start for start, _ in ranges), end, self._mirror.revision)]
        return [
            *(kv.Compare.mod_revision(key, "==", revision) for key, revision in self._seen.items()),
            *(kv.Compare.unchanged(start, end, self._mirror.revision) for start, end in self._ranges),
        ]

    def _take(self, request: TxnRequest) -> None:
        """Choose a branch. All conditions, nested conditions too, are about the time before the first write."""
        succeeded = all(self._holds(compare) for compare in request.compare)
        self.choices.append(succeeded)
        for operation in request.success if succeeded else request.failure:
            match operation.WhichOneof("request"):
                case "request_range":
                    self.reports_entries = True
                    if operation.request_range.revision:
                        self._old.append(operation.request_range)
                case "request_put":
                    self._put(operation.request_put)
                case "request_delete_range":
                    self.reports_entries = True
                    deletion = operation.request_delete_range
                    keys = keys_of(deletion.key, deletion.range_end)
                    self.writes.append(kv.DeleteRange(*keys) if deletion.range_end else kv.Delete(deletion.key))
                    self.changes = self.changes or bool(self._view.range(*keys))
                case _:
                    self._take(operation.request_txn)

    def _put(self, request: PutRequest) -> None:
        value, lease = request.value, request.lease
        if request.ignore_value or request.ignore_lease:
            held = self._decisive(request.key)
            if held is None:
                raise KEY_NOT_FOUND
            value = held.value if request.ignore_value else value
            lease = held.lease if request.ignore_lease else lease
        if lease < 0:  # the store's leases have IDs above 0
            raise LEASE_NOT_FOUND
        self.writes.append(kv.Put(request.key, value, lease=lease))
        self.changes = True
        self.reports_entries = self.reports_entries or request.prev_kv

    def _holds(self, compare: Compare) -> bool:
        if compare.range_end:
            keys = keys_of(compare.key, compare.range_end)
            self._ranges.add(keys)
            found = [entry for _, entry in self._view.range(*keys)]
        else:
            held = self._decisive(compare.key)
            found = [] if held is None else [held]
        if not found and compare.target == CompareTarget.VALUE:
            return False  # a missing key has no value, not even an empty value
        relation, field = _RELATIONS[compare.result], _COMPARED[compare.target]
        operand = getattr(compare, field)
        return all(relation(getattr(entry, field), operand) for entry in found or [_MISSING])

    def _decisive(self, key: bytes) -> Entry | None:
        """Read a key on which the plan depends."""
        held = self._view.get(key)
        self._seen[key] = held.mod_revision if held else 0
        return held


class TxnResponseBuilder:
    """Builds the response of a transaction that executed in `revision`, or that wrote nothing and read `before`."""

    def __init__(self, plan: TxnPlan, view: View, before: int, revision: int) -> None:
        """`view` is the store at `before`, the last revision before the transaction."""
        self._choices = iter(plan.choices)
        self._old = iter(plan.old)
        self._view = view
        self._now = before
        self._revision = revision

    def fill(self, request: TxnRequest, answer: TxnResponse) -> None:
        """Write the answer, but for the header."""
        answer.succeeded = next(self._choices)
        for operation in request.success if answer.succeeded else request.failure:
            response = added(answer.responses)
            match operation.WhichOneof("request"):
                case "request_range":
                    self._range(operation.request_range, response.response_range)
                case "request_put":
                    self._put(operation.request_put, response.response_put)
                case "request_delete_range":
                    self._delete_range(operation.request_delete_range, response.response_delete_range)
                case _:
                    response.response_txn.header.SetInParent()
                    self.fill(operation.request_txn, response.response_txn)

    def _range(self, request: RangeRequest, answer: RangeResponse) -> None:
        is_old = request.revision > 0
        found = next(self._old) if is_old else self._view.range(*keys_of(request.key, request.range_end))
        answer.header.revision = self._now
        fill_range(request, found, answer)

    def _put(self, request: PutRequest, answer: PutResponse) -> None:
        value, lease, held = request.value, request.lease, self._view.get(request.key)
        create_revision, version = self._revision, 1
        if held is not None:
            create_revision, version = held.create_revision, held.version + 1
            value = held.value if request.ignore_value else value
            lease = held.lease if request.ignore_lease else lease
            if request.prev_kv:
                fill(answer.prev_kv, request.key, held)
        self._view.set(request.key, Entry(value, self._revision, create_revision, version, lease=lease))
        answer.header.revision = self._now = self._revision

    def _delete_range(self, request: DeleteRangeRequest, answer: DeleteRangeResponse) -> None:
        found = self._view.range(*keys_of(request.key, request.range_end))
        if found:
            self._now = self._revision
        answer.header.revision = self._now
        answer.deleted = len(found)
        for key, entry in found:
            self._view.set(key, None)
            if request.prev_kv:
                fill(added(answer.prev_kvs), key, entry)


# --- ranges -----------------------------------------------------------------------------------------------------------


def view_at(mirror: Mirror, revision: int) -> View:
    """The store at a revision; 0 and below mean now. Raises Refused if the revision is not known."""
    if revision > max(mirror.revision, 1):
        raise FUTURE
    if 0 < revision < min(mirror.oldest, mirror.revision):
        raise COMPACTED
    return mirror.view_at(revision) if revision > 0 else mirror.view()


def read(mirror: Mirror, request: RangeRequest) -> list[Pair]:
    """The keys that a request names, at the requested revision. Raises Refused."""
    return view_at(mirror, request.revision).range(*keys_of(request.key, request.range_end))


def fill_range(request: RangeRequest, found: list[Pair], answer: RangeResponse) -> None:
    """Write the entries of a range into the response, filtered, sorted and limited as requested."""
    answer.count = len(found)
    if request.count_only:
        return
    found = _chosen(request, found)
    if 0 < request.limit < len(found):
        found = found[: request.limit]
        answer.more = True
    for key, entry in found:
        fill(added(answer.kvs), key, entry, with_value=not request.keys_only)


def _chosen(request: RangeRequest, found: list[Pair]) -> list[Pair]:
    """The pairs that pass the request's filters, in the requested order."""
    bounds = (
        ("mod_revision", request.min_mod_revision, request.max_mod_revision),
        ("create_revision", request.min_create_revision, request.max_create_revision),
    )
    if request.limit > 0 and not request.sort_order and not any(least or most for _, least, most in bounds):
        found = found[: request.limit + 1]  # as in etcd, a target without an order sorts only these pairs
    for field, least, most in bounds:
        if least:
            found = [pair for pair in found if getattr(pair[1], field) >= least]
        if most:
            found = [pair for pair in found if getattr(pair[1], field) <= most]
    if request.sort_order or request.sort_target:
        is_descending = request.sort_order == SortOrder.DESCEND
        found = sorted(found, key=_SORTED[request.sort_target], reverse=is_descending)
    return found


def fill(pair: KeyValue, key: bytes, entry: Entry, *, with_value: bool = True) -> None:
    """Write a key and an entry into a message."""
    pair.key = key
    pair.create_revision = entry.create_revision
    pair.mod_revision = entry.mod_revision
    pair.version = entry.version
    pair.lease = entry.lease
    if with_value:
        pair.value = entry.value
