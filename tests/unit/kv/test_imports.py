"""An import preserves another store's revisions, versions and leases, and clients never see a partial import."""

import pytest

from bft import kv
from bft.kv.records import HEAD
from bft.protocol.contract.results import NotOk
from bft.testing import ServiceHarness
from tests.unit.kv.kv_client import Client

REVISION = 900
ITEMS = (
    (b"a", kv.Entry(b"short", 800, 5, 17)),
    (b"b", kv.Entry(b"b" * 1000, REVISION, 6, 2)),
    (b"c", kv.Entry(b"c" * 1000, REVISION, REVISION, 1)),
    (b"lock", kv.Entry(b"holder", 70, 70, 1, None, -7)),
)
BEGIN, END = kv.encode_import_begin(REVISION), kv.encode_import_end(REVISION)
KEYS = kv.encode_import(REVISION, ITEMS, [], holder="ada")
LEASES = kv.encode_import(REVISION, [], [(-7, 10)], holder="ada")


@pytest.fixture
def client() -> Client:
    return Client()


@pytest.fixture
def imported(client: Client) -> Client:
    client.work([BEGIN, KEYS, LEASES, END], "admin")
    return client


def test_imported_keys_keep_their_revisions_versions_and_leases(imported):
    page = imported.range()
    assert (page.items, page.revision) == (ITEMS, REVISION)
    assert imported.put(b"a", b"new") == REVISION + 1
    assert imported.get(b"a") == kv.Entry(b"new", REVISION + 1, 5, 18)


def test_the_history_begins_with_the_imported_revision(imported):
    imported.delete_range()
    assert imported.range(revision=REVISION).items == ITEMS
    assert [(event.key, event.previous) for event in imported.events(REVISION + 1, previous=True)] == list(ITEMS)
    assert imported.code(kv.encode_range(revision=REVISION - 1)) == "compacted"
    assert kv.decode_events(imported.answer(kv.encode_events(REVISION))) == REVISION + 1


def test_imported_keys_have_the_usual_size_and_leave_nothing_when_deleted(imported):
    written = Client()
    written.work([kv.encode_put(key, entry.value) for key, entry in ITEMS])
    assert imported.status().size == written.status().size
    imported.delete_range()
    imported.compact(imported.put(b"later"))
    imported.wait(20)
    assert [key[:1] for key in imported.records() if key[:1] not in b"hisu"] == [HEAD, b"k"]  # and the last event


def test_an_imported_lease_belongs_to_the_named_holder_and_expires(imported):
    imported.admit(ada=b"lock", mallory=b"lock")
    imported.name = "mallory"
    assert imported.code(kv.encode_lease_keep_alive(-7)) == "permission_denied"
    imported.work([kv.encode_lease_keep_alive(-7)], "ada")
    imported.wait(10)
    assert imported.get(b"lock") is not None
    imported.wait(2)
    assert imported.get(b"lock") is None


@pytest.mark.parametrize(
    "operation",
    [
        kv.encode_put(b"k", b"v"),
        kv.encode_get(b"a"),
        kv.encode_range(),
        kv.encode_events(1),
        kv.encode_status(),
        kv.encode_txn([], [kv.Get(b"a")]),
        kv.encode_delete(b"a"),
        kv.encode_lease_grant(8, 5),
        kv.encode_compact(5),
    ],
    ids=lambda operation: kv.Opcode(operation[1]).name,
)
def test_nothing_else_is_served_during_an_import(client, operation):
    client.work([BEGIN, KEYS])
    assert client.code(operation) == "importing"
    assert isinstance(client.query(operation), NotOk)


def test_nothing_expires_during_an_import(client):
    client.work([BEGIN, KEYS, LEASES])
    client.wait(60)
    client.work([kv.encode_import(REVISION, [], [(8, 10)], holder="ada"), END])
    assert kv.decode_range(client.answer(kv.encode_range())).items == ITEMS


def test_an_operation_imports_a_thousand_long_values_of_one_revision(client):
    items = [(b"%04d" % number, kv.Entry(b"%04d" % number * 120, 5, 5, 1)) for number in range(1002)]
    parts = [kv.encode_import(REVISION, part, [], holder="ada") for part in (items[:2], items[2:])]
    client.work([BEGIN, *parts, END])
    assert list(client.range().items) == items[:1000]


def test_a_new_import_clears_the_remains_of_an_interrupted_import(imported):
    again = Client()
    many = [(b"%04d" % number + bytes(3990), kv.Entry(bytes(500), 5, 5, 1, None, 8)) for number in range(1600)]
    parts = [kv.encode_import(1000, many[first : first + 400], [], holder="bob") for first in range(0, 1600, 400)]
    again.work([kv.encode_import_begin(1000), *parts, kv.encode_import(1000, [], [(8, 5)], holder="bob")])
    assert not kv.decode_import_begin(again.value(BEGIN))  # one operation cannot delete so many keys
    assert any(kv.decode_import_begin(again.value(BEGIN)) for _ in range(10))
    again.work([KEYS, LEASES, END])
    assert again.range() == imported.range()
    assert (len(again.records()), again.state.reads.store_bytes) == (
        len(imported.records()),
        imported.state.reads.store_bytes,
    )


@pytest.mark.parametrize(
    "before",
    [[kv.encode_put(b"k", b""), kv.encode_delete(b"k")], [kv.encode_lease_grant(8, 5)], [BEGIN, END]],
    ids=["a write", "a lease", "an import"],
)
def test_an_import_into_a_used_store_is_refused(client, before):
    client.work(before)
    assert [client.code(operation) for operation in (BEGIN, KEYS, END)] == ["not_empty", *["bad_operation"] * 2]


def test_import_data_for_a_different_revision_is_refused(client):
    client.value(kv.encode_import_begin(REVISION + 1))
    assert {client.code(operation) for operation in (KEYS, END)} == {"bad_operation"}


@pytest.mark.parametrize(
    "item",
    [ITEMS[0], (b"k", kv.Entry(b"", REVISION + 1, 5, 1)), (b"k", kv.Entry(b"", 5, 6, 1)), (b"", ITEMS[0][1])],
    ids=["twice", "from the future", "created after its write", "no key"],
)
def test_an_invalid_entry_is_not_imported(client, item):
    client.work([BEGIN, KEYS])
    assert client.code(kv.encode_import(REVISION, [item], [], holder="ada")) == "bad_operation"


def test_an_import_cannot_finish_while_a_referenced_lease_is_missing(client):
    client.work([BEGIN, KEYS])
    assert client.code(END) == "no_lease"
    client.work([LEASES, END])


def test_an_import_requires_the_root_role(client):
    client.admit(ada=b"")
    for operation in (BEGIN, KEYS, LEASES, END):
        assert client.code(operation) == "permission_denied"
        client.work([operation], "admin")


def test_the_cost_of_finishing_an_import_is_independent_of_the_lease_count():
    class Counting(kv.KeyValue):
        work = 0

        def apply(self, ctx, operation):
            result = super().apply(ctx, operation)
            self.work = ctx.store.work
            return result

    def work_of_end(count: int) -> int:
        service, leases = Counting(), range(1, count + 1)
        harness = ServiceHarness(service, checks_determinism=False)
        items = [(b"%d" % lease, kv.Entry(b"", 2, 2, 1, lease=lease)) for lease in leases]
        harness.call(kv.encode_import_begin(2))
        harness.call(kv.encode_import(2, items, [(lease, 60) for lease in leases], holder="gateway"))
        harness.call(kv.encode_import_end(2))
        return service.work

    assert work_of_end(100) == work_of_end(1)
