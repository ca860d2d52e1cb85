"""Tenants cannot cost each other work, history or time. History and expired keys stay bounded under any load."""

from collections.abc import Callable

import pytest

from bft import kv
from bft.kv import history_writer
from bft.kv.records import FLOORS, UNCOUNTED
from bft.protocol.contract.results import Ok
from tests.unit.kv.kv_client import EXPIRED_A_BATCH, Client

BACKLOG = 3 * EXPIRED_A_BATCH
HISTORY_BYTES = 100_000
ADAS, MALLORYS = (b"a", b"b"), (b"m", b"n")


def expiring(client: Client) -> int:
    """Count the expiring keys with a query, because a batch would remove the expired ones."""
    return kv.decode_status(client.answer(kv.encode_status())).expiring


def with_ttl(count: int, value: bytes = b"", prefix: bytes = b"m") -> list[bytes]:
    return [kv.encode_put(prefix + b"%04d" % i, value, 1) for i in range(count)]


def with_lease(count: int, lease: int) -> list[bytes]:
    puts = [kv.encode_put(b"m%d.%d" % (lease, i), b"", lease=lease) for i in range(count - 1)]
    return [kv.encode_lease_grant(lease, 1), *puts]


def leases(count: int, first: int) -> list[bytes]:
    return [kv.encode_lease_grant(first + i, 1) for i in range(count)]


HOSTILE = {
    "lets keys expire": with_ttl(BACKLOG),
    "lets large values expire": with_ttl(EXPIRED_A_BATCH) + with_ttl(20, bytes(100_000), b"mn"),
    "lets leases expire": leases(BACKLOG, 100),
    "lets a lease with many keys expire": with_lease(BACKLOG, 100),
    "fills the history with large events": [kv.encode_put(b"m", bytes(4000))] * 200,
}
ORDINARY = {
    "plain puts": [kv.encode_put(b"a%d" % i, b"v") for i in range(200)],
    "puts with a ttl": with_ttl(20, prefix=b"a"),
    "a lock": [kv.encode_lease_grant(8, 5), kv.encode_txn([kv.Compare.absent(b"a")], [kv.Put(b"a", b"", lease=8)])],
    "a get, a range, a delete": [kv.encode_get(b"a0"), kv.encode_range(b"a", b"b"), kv.encode_delete(b"a0")],
    "a renewal": [kv.encode_lease_keep_alive(7)],
}


@pytest.mark.parametrize("hostile", HOSTILE)
def test_the_cost_of_a_request_is_independent_of_other_tenants(hostile):
    def works(before: list[bytes]) -> dict[str, int]:
        client = Client(history_bytes=HISTORY_BYTES)
        client.change_policy(("quota", b"", 1 << 30, None))
        client.grant(7, 60)
        client.put(b"a0", lease=7)
        client.work(before, "mallory")
        client.pass_time(2)
        with client.open_batch():  # one batch, so that each request meets the same backlog
            client.request([kv.encode_put(b"first", b"")])
            done = {name: client.request(operations) for name, operations in ORDINARY.items()}
        assert all(isinstance(result, Ok) for results, _ in done.values() for result in results)
        return {name: work for name, (_, work) in done.items()}

    # Larger revisions make the records that a write stores longer by a few bytes.
    assert works(HOSTILE[hostile]) == pytest.approx(works([]), rel=0.001)


def test_plain_puts_run_in_bulk_despite_an_expiry_backlog(monkeypatch):
    client = Client()
    client.work(with_ttl(BACKLOG), "mallory")
    client.pass_time(2)
    monkeypatch.setattr(kv.KeyValue, "apply", None)
    client.work(ORDINARY["plain puts"])


LOADS: dict[str, Callable[[int], list[bytes]]] = {
    "keys with a ttl": lambda turn: with_ttl(BACKLOG, prefix=b"%d" % turn),
    "leases": lambda turn: leases(BACKLOG, 1 + turn * BACKLOG),
    "keys of a lease": lambda turn: with_lease(BACKLOG, 1 + turn),
    "transactions": lambda turn: [
        kv.encode_txn([], [kv.Put(b"%d.%d.%d" % (turn, n, i), b"", 1) for i in range(64)]) for n in range(BACKLOG // 64)
    ],
}


@pytest.mark.parametrize("load", LOADS)
def test_expiry_keeps_up_with_a_high_rate_of_expiring_writes(load):
    client = Client()
    sizes = set()
    for turn in range(3):
        client.work(LOADS[load](turn))
        sizes.add(client.state.reads.store_bytes)
        client.pass_time(2)
    assert len(sizes) == 1


@pytest.mark.parametrize(("name", "left"), [("mallory", 0), ("ada", 3)])
def test_each_new_expiring_key_removes_one_expired_key_of_the_same_tenant(name, left):
    client = Client()
    client.work(with_ttl(BACKLOG), "mallory")
    client.pass_time(2)
    client.work([*with_ttl(3, prefix=b"a") * 2, kv.encode_put(b"b", b""), kv.encode_get(b"b")], name)
    assert expiring(client) == BACKLOG - EXPIRED_A_BATCH + left


@pytest.mark.parametrize(
    ("backlog", "batches"),
    [(with_ttl(BACKLOG), 0), (leases(BACKLOG, 100), 0), (with_lease(BACKLOG, 100), 1)],
    ids=["keys", "leases", "keys of a lease"],
)
def test_an_expiry_backlog_delays_other_tenants_by_at_most_one_batch(backlog, batches):
    """The turn of a lease with many keys takes a whole batch."""
    client = Client()
    client.work(backlog, "mallory")
    client.grant(7, 2)
    client.put(b"a", lease=7)
    client.pass_time(3)
    for _ in range(batches):
        client.batch([])
    assert client.get(b"a") is None
    assert expiring(client)


def test_expiry_serves_every_tenant_even_if_many_have_a_backlog():
    client = Client()
    for number in range(20):
        client.work(with_ttl(60, prefix=b"m%d." % number), f"mallory{number}")
    client.put(b"a", ttl=2)
    client.pass_time(3)
    client.batch([])
    assert client.get(b"a") is None
    assert expiring(client) > 2 * EXPIRED_A_BATCH


def test_a_tenant_at_its_lease_limit_can_replace_expired_leases_immediately():
    client = Client(leases_per_tenant=2)
    client.work(leases(2, 1))
    client.pass_time(2)
    client.work(leases(2, 3))


# --- history ----------------------------------------------------------------------------------------------------------


@pytest.fixture
def tenants() -> Client:
    client = Client(history_bytes=HISTORY_BYTES)
    client.admit(ada=b"a", mallory=b"m")
    return client


def overflow(client: Client, name: str, key: bytes) -> None:
    client.work([kv.encode_put(key, bytes(4000))] * 100, name)
    client.wait(0)


def oldest(client: Client, keys: tuple[bytes, bytes | None]) -> int:
    name, client.name = client.name, "admin"
    status = client.status(keys)
    client.name = name
    return status.oldest


@pytest.mark.parametrize("harm", ["overflow", "compaction"])
def test_a_tenant_shortens_only_its_own_history(tenants, harm):
    first = tenants.put(b"a", bytes(1000))
    tenants.work([kv.encode_put(b"m", b"")], "mallory")
    tenants.delete(b"a")
    events = tenants.events(1, *ADAS, previous=True)
    if harm == "overflow":
        overflow(tenants, "mallory", b"m")
    else:
        tenants.work([kv.encode_compact(tenants.status().revision)], "mallory")
    tenants.wait(290)
    assert tenants.events(1, *ADAS, previous=True) == events
    assert tenants.range(*ADAS, revision=first).items == ((b"a", events[0].entry),)
    assert oldest(tenants, ADAS) == 1
    tenants.name = "mallory"
    assert tenants.status(MALLORYS).oldest > first + 1
    assert tenants.code(kv.encode_range(*MALLORYS, revision=first + 1)) == "compacted"


def test_a_former_writer_cannot_shorten_the_later_history_of_a_key(tenants):
    tenants.change_policy(("grant", "mallory", "ada"))
    tenants.work([kv.encode_put(b"a", bytes(1000))] * 2, "mallory")
    tenants.change_policy(without=("grant", "mallory", "ada"))
    own = tenants.put(b"a")
    overflow(tenants, "mallory", b"m")
    assert [event.revision for event in tenants.events(own, *ADAS, previous=True)] == [own]


def test_a_tenant_cannot_shorten_the_history_of_keys_between_its_ranges(tenants):
    tenants.admit(zoe=b"z")
    tenants.change_policy(("grant", "ada", "zoe"))
    tenants.work([kv.encode_put(b"m", b"")], "mallory")
    overflow(tenants, "ada", b"a")
    overflow(tenants, "ada", b"z")
    assert oldest(tenants, MALLORYS) == 1 < oldest(tenants, ADAS)


def test_compaction_by_a_tenant_frees_its_deleted_values(tenants):
    tenants.put(b"a", bytes(20_000))
    tenants.delete(b"a")
    tenants.compact(tenants.put(b"a"))
    tenants.wait(20)
    assert sum(map(len, tenants.records().values())) < 1000


@pytest.mark.parametrize("count", [3, 300])
def test_the_history_of_all_tenants_together_is_bounded(count):
    client = Client(history_bytes=1 << 20)
    for turn in range(900):
        client.work([kv.encode_put(b"%d" % (turn % count), bytes(400))] * 8, f"name-{turn % count}")
    assert sum(len(value) for key, value in client.records().items() if key.startswith(UNCOUNTED)) < 1.1 * (1 << 20)


def test_compaction_by_a_tenant_does_not_break_store_wide_historical_reads(tenants):
    first = tenants.put(b"a")
    tenants.work([kv.encode_put(b"m", b"")] * 2, "mallory")
    tenants.work([kv.encode_compact(tenants.status().revision)], "mallory")
    tenants.name = "admin"
    assert tenants.range(revision=first).items[0][0] == b"a"


def test_a_history_overflow_by_root_affects_only_the_keys_it_wrote(tenants):
    first = tenants.put(b"a")
    overflow(tenants, "admin", b"m")
    assert oldest(tenants, ADAS) == 1 < first < oldest(tenants, MALLORYS)


def test_a_tenant_far_over_its_history_limit_may_delete_but_not_put(tenants, monkeypatch):
    monkeypatch.setattr(history_writer, "HISTORY_OVERSHOOT_BYTES_MAX", HISTORY_BYTES)
    with monkeypatch.context() as slow:
        slow.setattr(history_writer, "HISTORY_EXCESS_WORK", -1)  # removal does not keep up
        tenants.work([kv.encode_put(b"m", bytes(HISTORY_BYTES))] * 4, "mallory")
    results, _ = tenants.batch([kv.encode_put(b"m", b""), kv.encode_delete(b"m")], "mallory")
    assert [getattr(result, "code", "") for result in results] == ["history_full", ""]
    tenants.name = "mallory"
    assert tenants.put(b"m")


def test_worst_case_expiry_and_history_trimming_fit_in_one_batch():
    client = Client(history_bytes=1 << 20)
    for lease in (1, 2):
        client.grant(lease, 5)
        for first in range(0, 256, 64):
            keys = [b"%d %03d" % (lease, first + i) + bytes(kv.KEY_BYTES_MAX - 5) for i in range(64)]
            client.txn([], [kv.Put(key, b"", lease=lease) for key in keys])
    client.batch([kv.encode_txn([], [kv.Put(b"k", b"")])] * 2500)
    client.wait(6)
    client.wait(1)
    assert expiring(client) == 0


def test_historical_counts_are_charged_for_writes_in_the_same_transaction():
    def work(counts: int) -> int:
        client = Client()
        client.batch([kv.encode_put(b"%04d" % i, b"") for i in range(1000)])
        count = kv.Range(limit=0, count=True, revision=client.status().revision)
        return client.work([kv.encode_txn([], [kv.DeleteRange(), *[count] * counts])])

    assert work(5) - work(0) > 5 * 1000 * 100


def test_a_range_with_expiring_keys_of_many_clients_can_be_deleted():
    client = Client()
    for name in range(1500):
        client.batch([kv.encode_put(b"a%04d" % name, b"", 1000)], f"name-{name}")
    client.batch([kv.encode_put(b"b%04d" % i, b"") for i in range(4000)])
    assert client.delete_range().deleted > 0


def test_a_compaction_does_not_interrupt_a_paginated_read():
    client = Client()
    client.batch([kv.encode_put(key, b"") for key in (b"a", b"b")])
    page = client.range(limit=1)
    client.compact(client.delete(b"b").revision)
    assert [key for key, _ in client.range(page.next, position=page.position).items] == [b"b"]


def test_compaction_requires_a_write_permission(tenants):
    revision = tenants.put(b"a")
    tenants.name = "nobody"
    assert tenants.code(kv.encode_compact(revision)) == "permission_denied"


def puts(count: int, size: int, prefix: bytes = b"m") -> list[bytes]:
    return [kv.encode_put(prefix + b"%d" % number, bytes(size)) for number in range(count)]


REMOVE_ALL = kv.encode_delete_range(*MALLORYS)
HISTORY_LOADS: dict[str, Callable[[int], list[tuple[str, list[bytes]]]]] = {
    "short values": lambda _: [("mallory", puts(200, 400))],
    "long values": lambda _: [("mallory", puts(10, 20_000))],
    "new long keys": lambda turn: [("mallory", [*puts(15, 0, b"m%d" % turn + bytes(3900)), REMOVE_ALL])],
    "values that expire": lambda turn: [("mallory", with_ttl(10, bytes(20_000), b"m%d" % turn))],
    "deletes of another name's values": lambda _: [("admin", puts(10, 20_000)), ("mallory", [REMOVE_ALL])],
    "overwrites of another name's values": lambda _: [("admin", puts(10, 20_000)), ("mallory", puts(10, 0))],
}


@pytest.mark.parametrize("load", HISTORY_LOADS)
def test_the_history_of_a_tenant_stays_bounded_under_any_load(tenants, load):
    for turn in range(8):
        for name, operations in HISTORY_LOADS[load](turn):
            tenants.work(operations, name)
        tenants.pass_time(2)
    tenants.work([REMOVE_ALL], "mallory")
    tenants.batch([])
    history = [len(key) + len(value) for key, value in tenants.records().items() if key.startswith(UNCOUNTED)]
    assert sum(history) <= HISTORY_BYTES
    assert oldest(tenants, ADAS) == 1


def test_deletes_work_when_both_the_store_and_the_history_are_full(tenants):
    tenants.work(puts(20, 50_000, b"a"))
    overflow(tenants, "ada", b"a")
    tenants.limit_store(1)
    tenants.change_policy(("quota", b"a", 1, 1))
    assert tenants.code(kv.encode_put(b"a-new", b"")) == "no_space"
    tenants.work([kv.encode_delete(b"a%d" % number) for number in range(10)])
    assert tenants.delete_range(*ADAS).deleted == 11
    assert tenants.state.reads.store_bytes == 0


def test_merging_history_floors_still_reports_removed_revisions_as_compacted(monkeypatch):
    monkeypatch.setattr(history_writer, "HISTORY_FLOORS_MAX", 2)
    client = Client(history_bytes=1 << 20)
    first = client.put(b"0")
    for turn in range(400):
        client.work([kv.encode_put(b"%d" % (turn % 8), bytes(400))] * 8, f"name-{turn % 8}")
    assert len([key for key in client.records() if key.startswith(FLOORS)]) <= 2
    for key in range(8):
        assert client.code(kv.encode_range(b"%d" % key, b"%d" % (key + 1), revision=first + 64)) == "compacted"
