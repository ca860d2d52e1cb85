"""The built-in key-value service, through the encodings that clients use."""

from collections.abc import Iterator

import msgpack
import pytest

from bft import kv
from bft.kv.types import last_position
from bft.protocol.contract.results import NotOk
from bft.protocol.rules.limits import ALARMS_MAX, SHORT_VALUE_BYTES_MAX
from tests.unit.kv.kv_client import Client


@pytest.fixture
def client() -> Client:
    return Client()


def test_get_returns_the_value_that_was_put(client):
    revision = client.put(b"k", b"value")
    assert client.get(b"k") == kv.Entry(b"value", mod_revision=revision, create_revision=revision, version=1)


def test_the_revision_starts_at_1_and_only_key_changes_advance_it(client):
    assert client.status().revision == 1
    assert client.put(b"a") == 2
    client.get(b"a")
    client.grant(7, 5)
    client.call(b"nonsense")
    assert client.put(b"b") == 3


def test_a_key_that_was_never_put_is_absent(client):
    assert client.get(b"k") is None


def test_an_overwrite_keeps_the_create_revision_and_increments_the_version(client):
    first = client.put(b"k", b"1")
    second = client.put(b"k", b"2")
    assert second > first
    assert client.get(b"k") == kv.Entry(b"2", mod_revision=second, create_revision=first, version=2)


def test_a_recreated_key_starts_again_at_version_1(client):
    client.put(b"k")
    client.delete(b"k")
    revision = client.put(b"k")
    assert client.get(b"k") == kv.Entry(b"v", revision, revision, 1)


def test_a_delete_reports_whether_the_key_existed(client):
    revision = client.put(b"k")
    result = client.delete(b"k")
    assert result.deleted
    assert result.revision > revision
    assert client.delete(b"k") == kv.DeleteResult(deleted=False, revision=result.revision)
    assert client.get(b"k") is None


def test_an_empty_value_can_be_stored_and_read(client):
    client.put(b"k", b"")
    entry = client.get(b"k")
    assert entry is not None
    assert entry.value == b""


def keys_of(result: kv.RangeResult) -> list[bytes]:
    return [key for key, _ in result.items]


def test_a_range_is_ordered_and_half_open(client):
    for key in (b"b", b"a", b"d", b"c", b"\xff"):
        client.put(key)
    assert keys_of(client.range(b"a", b"c")) == [b"a", b"b"]
    assert keys_of(client.range(b"c", None)) == [b"c", b"d", b"\xff"]
    assert keys_of(client.range(b"c", b"c")) == []
    assert keys_of(client.range(b"d", b"a")) == []


def test_a_range_returns_entries_with_their_revisions(client):
    revision = client.put(b"k", b"value")
    items = ((b"k", kv.Entry(b"value", revision, revision, 1)),)
    assert client.range() == kv.RangeResult(items, next=None, revision=revision, position=last_position(revision))


def test_a_range_truncated_by_its_limit_sets_the_more_flag(client):
    for key in (b"a", b"b", b"c"):
        client.put(key)
    assert (keys_of(client.range(b"", None, 2)), client.range(b"", None, 2).more) == ([b"a", b"b"], True)
    assert (keys_of(client.range(b"", None, 3)), client.range(b"", None, 3).more) == ([b"a", b"b", b"c"], False)


def test_paging_through_a_range_returns_every_key(client):
    keys = [b"%d" % number for number in range(10)]
    for key in keys:
        client.put(key)
    page = client.range(b"", None, 3)
    found = keys_of(page)
    while page.next is not None:
        page = client.range(page.next, None, 3)
        found += keys_of(page)
    assert found == keys


def test_only_a_single_large_entry_can_exceed_the_range_size_limit(client):
    for key in (b"a", b"b", b"c", b"d"):
        client.put(key, bytes(400_000))
    client.put(b"e" * kv.KEY_BYTES_MAX, bytes(kv.VALUE_BYTES_MAX))
    operation = kv.encode_range()
    assert len(client.value(operation)) <= kv.RANGE_BYTES_MAX
    assert (keys_of(client.range()), client.range().more) == ([b"a", b"b"], True)
    last = client.value(kv.encode_range(b"e"))
    assert len(last) > kv.RANGE_BYTES_MAX
    assert len(kv.decode_range(last).items) == 1


@pytest.mark.parametrize("limit", [-1, 1001, 1 << 40, True])
def test_a_range_with_a_limit_out_of_bounds_is_refused(client, limit):
    assert client.code(msgpack.packb([4, b"", None, limit])) == "bad_operation"


def test_cas_swaps_only_if_the_expected_value_matches(client):
    first = client.put(b"k", b"1")
    held = kv.Entry(b"1", first, first, 1)
    assert client.cas(b"k", b"other", b"2") == kv.CasResult(swapped=False, revision=first, previous=held)
    result = client.cas(b"k", b"1", b"2")
    assert (result.swapped, result.previous) == (True, held)
    assert client.get(b"k") == kv.Entry(b"2", result.revision, first, 2)


def test_cas_distinguishes_an_empty_value_from_a_missing_key(client):
    assert not client.cas(b"k", b"", b"1").swapped
    client.put(b"k", b"")
    assert not client.cas(b"k", None, b"1").swapped


def test_cas_expecting_a_missing_key_succeeds_only_once(client):
    assert client.cas(b"k", None, b"1").swapped
    assert not client.cas(b"k", None, b"2").swapped


def test_cas_to_none_deletes_the_key(client):
    client.put(b"k", b"1")
    assert client.cas(b"k", b"1", None).swapped
    assert client.get(b"k") is None


def test_cas_from_none_to_none_writes_nothing(client):
    assert client.cas(b"k", None, None) == kv.CasResult(swapped=True, revision=1, previous=None)


def test_cas_matches_an_empty_value_only_against_an_empty_value(client):
    client.put(b"k", b"")
    assert not client.cas(b"k", None, b"1").swapped
    assert client.cas(b"k", b"", b"1").swapped


@pytest.mark.parametrize(
    "operation",
    [kv.encode_get(b"k"), kv.encode_range(), kv.encode_txn([], [kv.Txn([], [kv.Get(b"k")])])],
    ids=["get", "range", "transaction"],
)
def test_a_query_returns_the_same_result_as_an_ordered_read(client, operation):
    client.put(b"k")
    assert client.query(operation) == client.call(operation)


@pytest.mark.parametrize(
    "operation",
    [
        kv.encode_put(b"k", b"v"),
        kv.encode_delete(b"k"),
        kv.encode_cas(b"k", None, b""),
        kv.encode_txn([], [], [kv.Txn([], [], [kv.Put(b"k", b"v")])]),
        kv.encode_compact(1),
        kv.encode_alarm(1, is_set=True),
        kv.encode_import_begin(5),
    ],
)
def test_a_write_sent_as_a_query_is_rejected(client, operation):
    result = client.query(operation)
    assert isinstance(result, NotOk)
    assert result.code == "bad_operation"
    assert client.get(b"k") is None


@pytest.mark.parametrize(
    "operation",
    [
        b"",
        b"\xc1",
        b"\x00",
        b"\x90",
        b"\xc0",
        b"\xdd\xff\xff\xff\xff",
        b"\xc6\xff\xff\xff\xff",
        b"\x91" * 2000,
        b"\x94" + b"\x93" * 1000,
        msgpack.packb([1]),
        msgpack.packb([1, b"k"]),
        msgpack.packb([1, b"k", b"v", b"more"]),
        msgpack.packb([1, "k", "v"]),
        msgpack.packb([1, b"k", None]),
        msgpack.packb([1, b"k", 7]),
        msgpack.packb([True, b"k", b"v"]),
        msgpack.packb([1.0, b"k", b"v"]),
        msgpack.packb([0]),
        msgpack.packb([1, b"k", b"v", None, 0, False, False, 0]),
        msgpack.packb([2, b"k", b"more"]),
        b"\x93\x02\xc4\x01k" + b"\x91" * 100_000 + b"\x00",
        b"\x94\x06\x90\x91" * 100_000,
        msgpack.packb([6, b"k"]),
        msgpack.packb([-1, b"k"]),
        msgpack.packb([2, None]),
        msgpack.packb([3, [b"k"]]),
        msgpack.packb([4, None, None, 1]),
        msgpack.packb([4, b"", b"", 1.0]),
        msgpack.packb([4, b"", 5, 1]),
        msgpack.packb([5, b"k", 1, 2]),
        msgpack.packb([5, b"k", b"v"]),
        msgpack.packb({1: b"k"}),
        msgpack.packb([1, msgpack.ExtType(5, b"x"), b"v"]),
        msgpack.packb([1, msgpack.Timestamp(0), b"v"]),
        kv.encode_put(b"k", b"v") + b"\x00",
        kv.encode_put(b"k", b"v")[:-1],
    ],
    ids=lambda operation: operation[:24].hex(),
)
def test_hostile_operation_bytes_are_refused(client, operation):
    assert client.code(operation) == "bad_operation"


PARTS: list[kv.TxnOperation] = [
    kv.Put(b"k", b"", keep_value=True, keep_lease=True),
    kv.Txn([kv.Compare.value(b"k", "<", b"v").as_prefix()], [], [kv.Range(revision=2, count=True), kv.Delete(b"j")]),
]
IMPORT = kv.encode_import(9, [(b"j", kv.Entry(bytes(500), 3, 2, 2, None, 8))], [(8, 5)], holder="ada")
VALID = [
    kv.encode_put(b"k", b"v", 5),
    kv.encode_put(b"k", b"v", lease=7),
    kv.encode_get(b"k"),
    kv.encode_delete(b"j"),
    kv.encode_range(limit=0, revision=2, count=True),
    kv.encode_cas(b"j", None, None, 5),
    kv.encode_txn([kv.Compare.mod_revision(b"k", ">", 0)], PARTS),
    kv.encode_events(1, previous=True, until=3),
    kv.encode_status((b"a", b"z")),
    kv.encode_lease_grant(8, 5),
    kv.encode_lease_new(5),
    kv.encode_lease_keep_alive(7),
    kv.encode_lease_revoke(7),
    kv.encode_lease_status(7),
    kv.encode_leases(),
    kv.encode_delete_range(b"a", b"b"),
    kv.encode_compact(2),
    kv.encode_alarm(1, is_set=True),
    kv.encode_import_begin(9),
    IMPORT,
    kv.encode_import_end(9),
]
NUMBERS = [0, 1, -1, 1 << 16, 1 << 47, (1 << 63) - 1, 1 << 63, (1 << 64) - 1, -(1 << 63)]
HOSTILE: list[object] = [*NUMBERS, None, True, 0.5, "text", b"", b"\xff" * (kv.KEY_BYTES_MAX + 1), [], [[[]]], {0: 0}]


def spoiled(fields: list[object]) -> Iterator[list[object]]:
    """Yield the fields with one added, with one removed, and with each hostile value in each position."""
    yield from ([*fields, 0], fields[:-1])
    for at, field in enumerate(fields):
        for other in [*HOSTILE, *(spoiled(field) if isinstance(field, list) else ())]:
            yield [*fields[:at], other, *fields[at + 1 :]]


@pytest.mark.parametrize("valid", VALID, ids=lambda valid: kv.Opcode(valid[1]).name)
def test_no_hostile_value_in_any_field_makes_the_service_fail(valid):
    bugs: list[BaseException] = []
    client = None
    for fields in spoiled(msgpack.unpackb(valid)):
        if client is None:
            client = Client()
            client.state.calls.on_bug = bugs.append
            if kv.Opcode(valid[1]).name.startswith("IMPORT"):
                client.value(kv.encode_import_begin(9))
            else:
                client.work([kv.encode_lease_grant(7, 5), *[kv.encode_put(b"k", bytes(500), lease=7)] * 2])
        client.query(msgpack.packb(fields))
        if not isinstance(client.call(msgpack.packb(fields)), NotOk):
            client.wait(400)  # accepted data must also expire and age without a failure
            client = None
        assert bugs == [], fields


@pytest.mark.parametrize(
    "encode",
    [
        lambda text: kv.encode_put(text, text),
        lambda text: kv.encode_cas(text, text, text),
        lambda text: kv.encode_range(text * 3000, text * 3000),  # bounds are truncated by bytes, not characters
        lambda text: kv.encode_txn([kv.Compare.value(text, "==", text), kv.Compare.exists(text).as_prefix()]),
        lambda text: kv.encode_txn([], [kv.Put(text, text), kv.Get(text)], [kv.Txn(then=[kv.DeleteRange(text, text)])]),
    ],
)
def test_strings_are_encoded_as_utf8(encode):
    assert encode("é") == encode("é".encode())


@pytest.mark.parametrize("key", [b"", bytes(kv.KEY_BYTES_MAX + 1)])
def test_a_key_outside_the_limits_is_refused(client, key):
    assert client.code(kv.encode_put(key, b"v")) == "bad_key"
    assert client.code(kv.encode_cas(key, None, b"v")) == "bad_key"


def test_a_value_over_the_limit_is_refused(client):
    assert client.code(kv.encode_put(b"k", bytes(kv.VALUE_BYTES_MAX + 1))) == "bad_value"
    assert client.put(b"k", bytes(kv.VALUE_BYTES_MAX))


def test_ttls_and_leases_work_with_the_longest_key_and_client_name(client):
    client.name, key = "n" * 64, bytes(kv.KEY_BYTES_MAX)
    client.grant(7, 5)
    client.put(key, lease=7)
    client.put(key, ttl=5)
    assert client.delete(key).deleted


def test_a_stored_entry_can_be_read_from_a_proven_value(client):
    revision = client.put(b"k", b"value")
    assert kv.decode_entry(client.records()[kv.stored_key(b"k")]) == kv.Entry(b"value", revision, revision, 1)


def test_decoding_an_entry_with_a_long_value_requires_the_matching_value_record(client):
    old, new = (letter * (SHORT_VALUE_BYTES_MAX + 1) for letter in (b"o", b"n"))
    client.put(b"k", old)
    client.put(b"k", new)
    records = client.records()
    places = {value: key for key, value in records.items()}
    stored = records[kv.stored_key(b"k")]
    assert kv.KeyValue().referred_key(kv.stored_key(b"k"), stored) == places[new]
    assert kv.decode_entry(stored, (places[new], new)) == client.get(b"k")
    for referred in (None, (places[old], old)):
        with pytest.raises(ValueError, match="does not show the entry's value"):
            kv.decode_entry(stored, referred)


@pytest.mark.parametrize(
    "operation",
    [kv.encode_put(b"k", b"v"), kv.encode_delete(b"k"), kv.encode_range(keys_only=True)],
    ids=["put", "delete", "keys only"],
)
def test_long_values_are_not_read_or_copied_unnecessarily(operation):
    def cost(size: int) -> tuple[int, int]:
        client = Client()
        client.put(b"k", bytes(size))
        work = client.work([kv.encode_txn([kv.Compare.value(b"k", "==", b"v")] * 9), operation])
        return work, sum(map(len, client.records().values())) - size

    assert cost(1_000_000) == pytest.approx(cost(1000), abs=200)  # a large value begins a segment of the history


@pytest.mark.parametrize("stored", [b"", b"\x01" * 24, b"\x02" + bytes(31), b"\x03" + bytes(40), bytes(64)])
def test_decoding_a_malformed_stored_entry_raises_value_error(stored):
    with pytest.raises(ValueError, match="not a stored entry"):
        kv.decode_entry(stored)


@pytest.mark.parametrize("decode", [kv.decode_put, kv.decode_get, kv.decode_delete, kv.decode_range, kv.decode_cas])
@pytest.mark.parametrize("result", [b"", b"\xc3", b"\x91\x01", b"\x92\x91\x01\xc2", b"\xc1", b"\x92\x01"])
def test_decoding_a_result_of_the_wrong_shape_raises_value_error(decode, result):
    with pytest.raises(ValueError, match=r"^not "):
        decode(result)


# --- alarms -----------------------------------------------------------------------------------------------------------


def alarm(client: Client, number: int, *, is_set: bool) -> bool:
    return kv.decode_alarm(client.value(kv.encode_alarm(number, is_set=is_set)))


def test_puts_and_lease_grants_are_refused_until_all_alarms_are_cleared(client):
    growing = [
        kv.encode_put(b"k", b"v"),
        kv.encode_put(b"k", b"v", 5),
        kv.encode_cas(b"j", None, b"v"),
        kv.encode_txn([], [kv.Txn([], [kv.Put(b"k", b"v")])]),
        kv.encode_lease_grant(7, 5),
    ]
    assert [alarm(client, number, is_set=True) for number in (2, 1, 2)] == [False, False, True]
    assert client.status().alarms == (1, 2)
    assert alarm(client, 2, is_set=False)
    assert {client.code(operation) for operation in growing} == {"no_space"}
    assert alarm(client, 1, is_set=False)
    client.work(growing)


def test_an_alarm_does_not_block_reads_deletes_or_renewals(client):
    client.grant(7, 5)
    client.put(b"k")
    alarm(client, 1, is_set=True)
    client.work([kv.encode_get(b"k"), kv.encode_lease_keep_alive(7), kv.encode_compact(2), kv.encode_lease_revoke(7)])
    assert client.delete(b"k").deleted


def test_the_number_of_alarms_is_bounded(client):
    for number in range(ALARMS_MAX):
        alarm(client, number, is_set=True)
    assert client.code(kv.encode_alarm(ALARMS_MAX, is_set=True)) == "bad_operation"


@pytest.mark.parametrize("is_set", [True, False])
def test_only_root_sets_or_clears_an_alarm(client, is_set):
    client.admit(ada=b"")
    assert client.code(kv.encode_alarm(1, is_set=is_set)) == "permission_denied"
    client.work([kv.encode_alarm(1, is_set=is_set)], "admin")


def test_status_reports_a_full_store_until_space_is_freed(client):
    client.put(b"k")
    client.limit_store(client.state.reads.store_bytes)
    assert not client.status().is_full
    assert client.code(kv.encode_put(b"j", b"v")) == "no_space"
    assert client.status().is_full
    client.delete(b"k")
    assert not client.status().is_full
