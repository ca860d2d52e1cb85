"""Transactions: compare, then, else, over several keys in one step."""

import msgpack
import pytest

from bft import kv
from bft.kv import Compare, Delete, Get, Put, Range, Txn
from bft.kv.types import first_position
from bft.protocol.rules.limits import TXN_DEPTH_MAX, TXN_NESTED_MAX, TXN_RESULT_BYTES_MAX
from tests.unit.kv.kv_client import Client


@pytest.fixture
def client() -> Client:
    return Client()


def test_the_comparisons_select_the_branch_of_a_transaction(client):
    client.put(b"a", b"1")
    then, otherwise = [Put(b"b", b"then")], [Put(b"b", b"else")]
    for compare, branch in ((Compare.value(b"a", "==", b"1"), b"then"), (Compare.value(b"a", "==", b"2"), b"else")):
        result = client.txn([compare], then, otherwise)
        entry = client.get(b"b")
        assert entry is not None
        assert (entry.value, result.succeeded, result.revision) == (branch, branch == b"then", entry.mod_revision)


def test_operations_in_a_transaction_share_a_revision_and_see_earlier_writes(client):
    client.put(b"gone")
    then = [Put(b"a", b"1"), Get(b"a"), Put(b"a", b"2"), Delete(b"gone"), Delete(b"gone"), Range(b"", None, 10)]
    result = client.txn([], then)
    revision = result.revision
    held = kv.Entry(b"2", revision, revision, 2)
    assert result.results == (
        revision,
        kv.Entry(b"1", revision, revision, 1),
        revision,
        kv.DeleteResult(deleted=True, revision=revision),
        kv.DeleteResult(deleted=False, revision=revision),
        kv.RangeResult(((b"a", held),), None, revision, first_position(revision) + 2),
    )
    assert [event.revision for event in client.events(revision)] == [revision] * 3


@pytest.mark.parametrize(
    ("compare", "holds"),
    [
        (Compare.exists(b"k"), True), (Compare.exists(b"none"), False),
        (Compare.absent(b"k"), False), (Compare.absent(b"none"), True),
        (Compare.value(b"k", "==", b"m"), True), (Compare.value(b"k", "!=", b"m"), False),
        (Compare.value(b"k", "<", b"n"), True), (Compare.value(b"k", ">", b"l"), True),
        (Compare.value(b"k", "<", b"m"), False), (Compare.value(b"k", "==", None), False),
        (Compare.value(b"none", "==", None), True), (Compare.value(b"none", "!=", b"x"), True),
        (Compare.value(b"none", "<", b"x"), False), (Compare.value(b"none", ">", b""), False),
        (Compare.version(b"k", "==", 2), True), (Compare.version(b"none", "==", 0), True),
        (Compare.create_revision(b"k", "==", 2), True), (Compare.create_revision(b"k", ">", 2), False),
        (Compare.mod_revision(b"k", "==", 3), True), (Compare.mod_revision(b"k", "<", 4), True),
        (Compare.lease(b"k", "==", -7), True), (Compare.lease(b"l", "==", 0), True),
        (Compare.exists(b"a").up_to(None), True), (Compare.exists(b"a").up_to(b"k"), False),
        (Compare.absent(b"m").as_prefix(), True), (Compare.absent(b"").as_prefix(), False),
        (Compare.mod_revision(b"k", "<", 4).up_to(b"l"), True), (Compare.mod_revision(b"k", "<", 4).up_to(None), False),
        (Compare.value(b"k", ">", b"l").up_to(None), True), (Compare.value(b"k", "==", b"m").up_to(None), False),
        (Compare.value(b"m", "!=", b"x").as_prefix(), False), (Compare.value(b"m", "==", None).as_prefix(), False),
    ],
)  # fmt: skip
def test_each_kind_of_comparison_evaluates_correctly(client, compare, holds):
    client.grant(-7, 5)
    client.put(b"k", b"l")
    client.put(b"k", b"m", lease=-7)
    client.put(b"l", b"n")
    assert client.txn([compare]).succeeded == holds


def test_all_conditions_must_hold(client):
    assert client.txn([Compare.absent(b"a"), Compare.absent(b"b")]).succeeded
    assert not client.txn([Compare.absent(b"a"), Compare.exists(b"b")]).succeeded


def test_a_read_only_transaction_does_not_advance_the_revision(client):
    revision = client.put(b"k")
    assert client.txn([], [Get(b"k")]).revision == revision


def test_nested_conditions_see_the_store_as_it_was_before_the_transaction(client):
    result = client.txn([], [Put(b"k", b"v"), Txn([Compare.exists(b"k")], [Delete(b"k")], [Get(b"k")])])
    assert result.results == (2, kv.TxnResult(succeeded=False, results=(kv.Entry(b"v", 2, 2, 1),), revision=2))


def test_a_put_can_keep_the_existing_value_or_lease(client):
    client.grant(7, 5)
    client.put(b"k", bytes(1000))
    client.txn([], [Put(b"k", b"", lease=7, keep_value=True)])
    assert client.get(b"k") == kv.Entry(bytes(1000), 3, 2, 2, None, 7)
    client.txn([], [Put(b"k", b"new", keep_lease=True)])
    assert client.get(b"k") == kv.Entry(b"new", 4, 2, 3, None, 7)
    assert client.code(kv.encode_txn([], [Put(b"none", b"", keep_lease=True)])) == "no_key"
    for both in (Put(b"k", b"v", keep_value=True), Put(b"k", b"v", lease=7, keep_lease=True)):
        assert client.code(kv.encode_txn([], [both])) == "bad_operation"


def test_transaction_nesting_is_limited(client):
    parts: list[kv.TxnOperation] = [Put(b"k", b"v")]
    for _ in range(TXN_DEPTH_MAX):
        parts = [Txn([], parts)]
    assert client.txn([], parts).revision == 2
    assert client.code(kv.encode_txn([], [], [Txn([], parts)])) == "bad_transaction"
    with pytest.raises(ValueError, match="at most 128 nested"):
        kv.encode_txn([], [Txn()] * (TXN_NESTED_MAX + 1))


@pytest.mark.parametrize(
    "hidden",
    [Txn([Compare.exists(b"b")]), Txn([Compare.exists(b"a").up_to(None)]), Txn([], [], [Get(b"b")]), Put(b"b", b"")],
)
def test_permissions_are_checked_even_in_the_branch_not_taken(client, hidden):
    client.admit(ada=b"a")
    assert client.txn([Compare.absent(b"a").as_prefix()], [Put(b"a", b"")]).succeeded
    assert client.code(kv.encode_txn([], [], [hidden])) == "permission_denied"


def test_one_refused_operation_rolls_back_the_whole_transaction(client):
    client.put(b"a", b"before")
    before = client.events()
    assert client.code(kv.encode_txn([], [Put(b"a", b"after"), Delete(b"a"), Put(b"", b"")])) == "bad_key"
    entry = client.get(b"a")
    assert entry is not None
    assert entry.value == b"before"
    assert client.events() == before


def test_keys_of_a_transaction_may_expire(client):
    client.txn([], [Put(b"k", b"v", ttl=1)])
    client.pass_time(2)
    assert client.txn([Compare.absent(b"k")]).succeeded


def test_a_transaction_that_reads_too_much_is_refused(client):
    client.put(b"k", bytes(800_000))
    assert len(client.txn([], [Get(b"k"), Get(b"k")]).results) == 2
    assert client.code(kv.encode_txn([], [Get(b"k")] * 3)) == "result_too_large"


def test_oversized_ranges_in_a_transaction_are_truncated_and_can_be_resumed(client):
    client.put(b"k", bytes(800_000))
    parts: list[kv.TxnOperation] = [Put(b"k", b"1" * 800_000), Range(), Range(), Range(), Delete(b"k")]
    result = client.value(kv.encode_txn([], parts))
    assert len(result) <= TXN_RESULT_BYTES_MAX
    whole, cut = kv.decode_txn(result, parts).results[2:4]
    assert isinstance(whole, kv.RangeResult)
    assert isinstance(cut, kv.RangeResult)
    assert (len(whole.items), cut.items, cut.next) == (1, (), b"k")
    assert client.range(cut.next, position=cut.position).items == whole.items


def whole(*steps: kv.TxnOperation) -> bytes:
    return kv.encode_txn([], steps, default_limit=None)


def fill(client: Client, count: int, value: bytes = b"") -> None:
    puts = [Put(b"k%05d" % number, value) for number in range(count)]
    for start in range(0, count, 250):
        client.txn([], puts[start : start + 250])


def test_a_range_without_a_limit_is_read_whole_and_one_with_a_limit_is_a_page(client):
    fill(client, 2500, bytes(500))
    steps: list[kv.TxnOperation] = [Delete(b"k00000"), Range(limit=2), Range(count=True)]
    _, page, everything = kv.decode_txn(client.value(whole(*steps)), steps).results
    assert isinstance(everything, kv.RangeResult)
    assert isinstance(page, kv.RangeResult)
    assert (len(everything.items), everything.count, everything.next) == (2499, 2499, None)
    assert (page.items, page.next) == (everything.items[:2], b"k00003")


@pytest.mark.parametrize(("count", "size", "code"), [(500, 4000, "result_too_large"), (17_000, 0, "too_much_work")])
def test_a_transaction_that_cannot_read_a_whole_range_writes_nothing(client, count, size, code):
    fill(client, count, bytes(size))
    assert client.code(whole(Put(b"a", b""), Txn(then=[Range()]))) == code
    assert client.get(b"a") is None


def test_a_range_without_a_limit_is_malformed_outside_a_transaction(client):
    assert client.code(msgpack.packb([kv.Opcode.RANGE, b"", None, None])) == "bad_operation"


def test_a_transaction_that_is_too_long_is_refused(client):
    most = [Delete(b"%d" % number) for number in range(kv.TXN_OPERATIONS_MAX)]
    assert client.txn([Compare.absent(b"k")] * kv.TXN_COMPARES_MAX, most, most).succeeded
    one_more = msgpack.packb([kv.Opcode.TXN, [], [[kv.Opcode.DELETE, b"k"]] * (len(most) + 1), []])
    assert client.code(one_more) == "bad_operation"
    too_many = [Compare.exists(b"k")] * (kv.TXN_COMPARES_MAX + 1)
    for compares, then, otherwise in (
        ([], [*most, Delete(b"k")], []),
        ([], [], [*most, Delete(b"k")]),
        (too_many, [], []),
    ):
        with pytest.raises(ValueError, match="at most 128 compares and 256 operations"):
            kv.encode_txn(compares, then, otherwise)


def test_encoding_a_number_over_64_bits_raises_value_error():
    with pytest.raises(ValueError, match="64 bits"):
        kv.encode_txn([Compare.version(b"k", "==", 1 << 64)], [Get(b"k")])


PUT = [1, b"k", b"v"]


@pytest.mark.parametrize(
    "operation",
    [
        [6, [], []],
        [6, [], [], [], [], []],
        [6, [], [PUT, [6]], []],
        [6, [], [PUT], [], [[[], [], []]]],
        [6, [], [PUT, [6]], [], [[[], [[6]], []]]],
        [6, [], [PUT, [6]], [], [[[], [], [], []]]],
        [6, [], [PUT, *[[6]] * 129], [], [[[], [], []]] * 129],
        [6, [[0, 0, b"k"]], [], []],
        [6, [[5, 0, b"k", 1]], [], []],
        [6, [[0, 4, b"k", b"v"]], [], []],
        [6, [[True, 0, b"k", b"v"]], [], []],
        [6, [[0, 0, b"k", 1]], [], []],
        [6, [[1, 0, b"k", b"v"]], [], []],
        [6, [[1, 0, b"k", None]], [], []],
        [6, [[1, 0, b"k", True]], [], []],
        [6, [b"k"], [], []],
        [6, [], [b"k"], []],
        [6, [], [[]], []],
        [6, [], [[True, b"k", b"v"]], []],
        [6, [], [], [[1, b"k"]]],
        [6, [], [PUT], [[1, b"k", [b"v"]]]],
        [6, [], [[5, b"k", None, b"v"]], []],
        [6, [], [[6, [], [], []]], []],
        [6, [], [[7, 1, b"", None]], []],
        [6, [], [[8]], []],
        [6, [], [[9, b"k"]], []],
        [6, [[[[]]] * 100], [], []],
        [6, [[[]] * 128] * 128, [], []],
        [6, b"k", b"v", b"w"],
    ],
)
def test_a_hostile_transaction_is_refused_and_changes_nothing(client, operation):
    assert client.code(msgpack.packb(operation)) in ("bad_operation", "bad_transaction")
    assert client.get(b"k") is None


def test_an_unknown_comparison_operator_is_rejected():
    with pytest.raises(ValueError, match="<="):
        Compare.version(b"k", "<=", 1)
