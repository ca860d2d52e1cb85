"""Keys expire by the agreed clock, a limited number per batch, even when the cluster is idle."""

import pytest

from bft import kv
from bft.kv.records import HEAD, TABLE
from bft.service import CLOCK_ERROR_NS
from tests.unit.kv.kv_client import EXPIRED_A_BATCH, SECOND, Client


@pytest.fixture
def client() -> Client:
    return Client()


def keys(client: Client) -> list[bytes]:
    return [key for key, _ in client.range().items]


def test_a_key_exists_until_its_ttl_expires(client):
    client.put(b"k", b"v", 5)
    expires_ns = client.time_ns + 5 * SECOND + CLOCK_ERROR_NS
    client.pass_time(4.9)
    entry = client.get(b"k")
    assert entry is not None
    assert entry.expires_ns == expires_ns
    client.pass_time(0.2)
    assert client.get(b"k") is None
    assert keys(client) == []


@pytest.mark.parametrize("with_lease", [False, True])
def test_nothing_expires_before_the_ttl_plus_the_clock_error(client, with_lease):
    client.work([kv.encode_lease_grant(7, 5), kv.encode_put(b"k", b"", *([None, 7] if with_lease else [5]))])
    end_ns = client.time_ns + 5 * SECOND + CLOCK_ERROR_NS
    client.time_ns = end_ns - 2
    client.put(b"other", ttl=9)  # such a write removes expired keys too
    assert (client.time_ns, client.events(1, b"k", b"l")[-1].kind) == (end_ns - 1, kv.EventKind.PUT)
    assert client.get(b"k") is None


def test_a_query_does_not_see_an_expired_key(client):
    client.put(b"k", b"v", 1)
    client.pass_time(1 - 1e-9)  # the next call comes exactly at the expiry time
    client.call(b"not an operation")
    assert client.query(kv.encode_get(b"k")) == client.query(kv.encode_get(b"none"))


def test_a_write_without_a_ttl_clears_the_previous_ttl(client):
    client.put(b"k", b"1", 1)
    client.put(b"k", b"2")
    client.pass_time(5)
    entry = client.get(b"k")
    assert entry is not None
    assert (entry.value, entry.expires_ns, entry.version) == (b"2", None, 2)


def test_a_write_with_a_ttl_restarts_the_expiry_timer(client):
    client.put(b"k", b"1", 3)
    client.pass_time(2)
    assert client.cas(b"k", b"1", b"1", 3).swapped
    client.pass_time(2)
    assert client.get(b"k") is not None
    client.pass_time(2)
    assert client.get(b"k") is None


def test_a_key_rewritten_after_expiry_starts_again_at_version_1(client):
    client.put(b"k", b"1", 1)
    client.pass_time(2)
    revision = client.put(b"k", b"2")
    assert client.get(b"k") == kv.Entry(b"2", revision, revision, 1)


def test_an_expired_key_can_be_neither_deleted_nor_swapped(client):
    client.put(b"a", b"1", 1)
    client.put(b"b", b"1", 1)
    client.pass_time(2)
    assert not client.delete(b"a").deleted
    assert client.cas(b"b", b"1", b"2") == kv.CasResult(swapped=False, revision=4, previous=None)


def test_keys_expire_in_deadline_order_regardless_of_write_order(client):
    client.put(b"late", b"v", 5)
    client.put(b"soon", b"v", 1)
    client.pass_time(2)
    assert client.status().expiring == 1
    client.pass_time(4)
    assert client.status().expiring == 0


def test_ordered_reads_alone_advance_the_expiry_clock(client):
    client.put(b"k", b"v", 40)
    for _ in range(3):
        client.pass_time(10)
        assert client.get(b"k") is not None
    client.pass_time(10)
    assert client.get(b"k") is None


def test_each_batch_removes_a_limited_number_of_expired_keys(client):
    count = 3 * EXPIRED_A_BATCH
    client.work([kv.encode_put(b"%04d" % number, b"v", 1) for number in range(count)])
    client.pass_time(2)
    pages = [client.range() for _ in range(3)]
    assert [len(page.items) for page in pages] == [2 * EXPIRED_A_BATCH, EXPIRED_A_BATCH, 0]
    for page in pages:
        assert client.range(revision=page.revision).items == page.items
        assert [event.key for event in client.events(page.revision + 1)] == [key for key, _ in page.items]


def test_removing_an_expired_key_produces_an_expire_event(client):
    put = client.put(b"k", b"v", 1)
    client.pass_time(2)
    client.get(b"other")
    first, second = client.events()
    assert (first.revision, first.kind) == (put, kv.EventKind.PUT)
    assert (second.kind, second.key, second.entry) == (kv.EventKind.EXPIRE, b"k", None)


def test_an_expired_key_survives_if_it_is_rewritten_before_removal(client):
    client.work([kv.encode_put(b"%04d" % number, b"v", 1) for number in range(EXPIRED_A_BATCH + 1)])
    last = b"%04d" % EXPIRED_A_BATCH
    client.pass_time(2)
    client.put(last)
    client.wait(1)
    assert keys(client) == [last]


def test_an_expiry_and_a_write_in_one_batch_have_separate_revisions(client):
    first = client.put(b"k", b"v", 1)
    client.pass_time(2)
    client.put(b"other")
    assert [(event.revision, event.key) for event in client.events(first + 1)] == [
        (first + 1, b"k"),
        (first + 2, b"other"),
    ]


def test_deleting_the_last_expiring_key_leaves_no_timer_or_expiry_record():
    client = Client(history_seconds=300)
    client.put(b"a")
    client.put(b"k", b"v", 1000)
    client.delete(b"k")
    client.wait(400)
    assert client.state.timers.due_ns is None
    assert list(client.records()) == [HEAD, TABLE + b"a"]


@pytest.mark.parametrize("ttl", [0, -1, float("nan"), float("inf"), 1e10])
def test_an_invalid_ttl_is_rejected_by_the_client(ttl):
    with pytest.raises(ValueError, match="seconds"):
        kv.encode_put(b"k", b"v", ttl)


@pytest.mark.parametrize("ttl", [b"\x00", b"\xff", b"\xcf\x7f" + b"\xff" * 7])
def test_an_invalid_ttl_is_rejected_by_the_service(client, ttl):
    assert client.code(b"\x94\x01\xc4\x01k\xc4\x01v" + ttl) == "bad_ttl"
    assert client.code(b"\x95\x05\xc4\x01k\xc0\xc4\x01v" + ttl) == "bad_ttl"


def test_an_empty_batch_removes_expired_keys(client):
    client.put(b"lock", b"dead", 20)
    due_ns = client.state.timers.due_ns
    assert due_ns is not None
    client.state.pass_time(seq=2, time_ns=due_ns - 1)
    assert client.query(kv.encode_get(b"lock")) != client.query(kv.encode_get(b"none"))
    client.state.pass_time(seq=3, time_ns=due_ns)
    assert client.query(kv.encode_get(b"lock")) == client.query(kv.encode_get(b"none"))
    assert [event.kind for event in client.events()] == [kv.EventKind.PUT, kv.EventKind.EXPIRE]
