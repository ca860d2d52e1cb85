"""Keys expire by the agreed clock, a bounded number with each batch, and also when nobody asks for anything."""

import pytest

from bft import kv
from bft.kv.table import EXPIRE_MAX
from bft.service import CLOCK_ERROR_NS
from tests.checkpoints import content_at
from tests.unit.kv.kv_client import SECOND, Client


@pytest.fixture
def client() -> Client:
    return Client()


def keys(client: Client) -> list[bytes]:
    return [key for key, _ in client.range().items]


def test_a_key_is_there_until_its_time_has_come(client):
    client.put(b"k", b"v", 5)
    expires_ns = client.time_ns + 5 * SECOND + CLOCK_ERROR_NS
    client.pass_time(4.9)
    entry = client.get(b"k")
    assert entry is not None
    assert entry.expires_ns == expires_ns
    client.pass_time(0.2)
    assert client.get(b"k") is None
    assert keys(client) == []


def test_a_query_sees_no_key_that_has_expired_by_the_last_agreed_time(client):
    client.put(b"k", b"v", 1)
    client.pass_time(1 - 1e-9)  # the next call comes at the very instant
    client.call(b"not an operation")
    assert client.query(kv.encode_get(b"k")) == client.query(kv.encode_get(b"none"))


def test_a_write_without_a_ttl_makes_a_key_last(client):
    client.put(b"k", b"1", 1)
    client.put(b"k", b"2")
    client.pass_time(5)
    entry = client.get(b"k")
    assert entry is not None
    assert (entry.value, entry.expires_ns, entry.version) == (b"2", None, 2)


def test_a_write_with_a_ttl_begins_it_anew(client):
    client.put(b"k", b"1", 3)
    client.pass_time(2)
    assert client.cas(b"k", b"1", b"1", 3).swapped
    client.pass_time(2)
    assert client.get(b"k") is not None
    client.pass_time(2)
    assert client.get(b"k") is None


def test_a_key_written_after_it_expired_starts_over(client):
    client.put(b"k", b"1", 1)
    client.pass_time(2)
    revision = client.put(b"k", b"2")
    assert client.get(b"k") == kv.Entry(b"2", revision, revision, 1)


def test_an_expired_key_can_be_neither_deleted_nor_swapped(client):
    client.put(b"a", b"1", 1)
    client.put(b"b", b"1", 1)
    client.pass_time(2)
    assert not client.delete(b"a").deleted
    assert client.cas(b"b", b"1", b"2") == kv.CasResult(swapped=False, revision=0, previous=None)


def test_keys_are_removed_when_they_expire_in_whatever_order_they_were_written(client):
    client.put(b"late", b"v", 5)
    client.put(b"soon", b"v", 1)
    client.pass_time(2)
    assert client.status().expiring == 1
    client.pass_time(4)
    assert client.status().expiring == 0


def test_reads_alone_let_the_clock_go_on(client):
    client.put(b"k", b"v", 40)
    for _ in range(3):
        client.pass_time(10)
        assert client.get(b"k") is not None
    client.pass_time(10)
    assert client.get(b"k") is None


def test_a_batch_removes_a_bounded_number_and_the_others_are_gone_for_every_reader(client):
    count = 3 * EXPIRE_MAX
    for number in range(count):
        client.put(b"%04d" % number, b"v", 1)
    client.put(b"x", b"lasts")
    client.pass_time(2)
    assert keys(client) == [b"x"]
    assert client.status().expiring == count - 2 * EXPIRE_MAX
    assert client.get(b"%04d" % (count - 1)) is None
    assert client.status().expiring == 0


def test_a_range_passes_over_a_bounded_number_of_expired_keys_and_says_where_to_go_on():
    client = Client()
    for number in range(1100 + EXPIRE_MAX):
        client.put(b"%04d" % number, b"v", 1)
    client.put(b"x", b"lasts")
    client.pass_time(2)
    page = client.range()
    assert (page.items, page.more) == ((), True)
    while page.next is not None:
        page = client.range(page.next)
    assert [key for key, _ in page.items] == [b"x"]


def test_the_removal_of_an_expired_key_is_an_event(client):
    put = client.put(b"k", b"v", 1)
    client.pass_time(2)
    client.get(b"other")
    first, second = client.events()
    assert (first.revision, first.kind) == (put, kv.EventKind.PUT)
    assert (second.kind, second.key, second.entry) == (kv.EventKind.EXPIRE, b"k", None)


def test_a_removal_that_a_write_comes_before_is_an_event_all_the_same(client):
    """The batch removes as many as a batch may; the delete finds the last key, and says that there was nothing."""
    for number in range(EXPIRE_MAX + 1):
        client.put(b"%04d" % number, b"v", 1)
    last = b"%04d" % EXPIRE_MAX
    client.pass_time(2)
    assert not client.delete(last).deleted
    assert [event.kind for event in client.events(start=last)] == [kv.EventKind.PUT, kv.EventKind.EXPIRE]


def test_a_transaction_that_only_reads_has_no_revision_though_keys_expired_in_its_batch(client):
    client.put(b"k", b"v", 1)
    client.pass_time(2)
    assert client.txn([], [kv.Get(b"k")]).revision == 0


def test_where_nothing_expires_any_more_no_clock_is_kept(client):
    client.put(b"a")
    client.state.checkpoint(1)
    client.put(b"k", b"v", 1)
    client.delete(b"k")
    client.state.checkpoint(2)
    kinds = [{key[1:2] for key in content_at(client.state, seq) if key[:1] == b"a"} for seq in (1, 2)]
    assert kinds[0] == kinds[1] == {b"k", b"t"}


@pytest.mark.parametrize("ttl", [0, -1, float("nan"), float("inf"), 4e9])
def test_a_ttl_that_makes_no_sense_is_refused_before_it_is_sent(ttl):
    with pytest.raises(ValueError, match="seconds"):
        kv.encode_put(b"k", b"v", ttl)


@pytest.mark.parametrize("ttl", [b"\x00", b"\xff", b"\xcf\x7f" + b"\xff" * 7])
def test_a_ttl_that_makes_no_sense_is_refused(client, ttl):
    assert client.code(b"\x94\x01\xc4\x01k\xc4\x01v" + ttl) == "bad_ttl"
    assert client.code(b"\x95\x05\xc4\x01k\xc0\xc4\x01v" + ttl) == "bad_ttl"


def test_a_batch_without_operations_removes_what_has_expired(client):
    client.put(b"lock", b"dead", 20)
    due_ns = client.state.due_ns
    assert due_ns is not None
    client.state.pass_time(seq=2, time_ns=due_ns - 1)
    assert client.query(kv.encode_get(b"lock")) != client.query(kv.encode_get(b"none"))
    client.state.pass_time(seq=3, time_ns=due_ns)
    assert client.query(kv.encode_get(b"lock")) == client.query(kv.encode_get(b"none"))
    assert client.state.due_ns is None
    assert [event.kind for event in client.events()] == [kv.EventKind.PUT, kv.EventKind.EXPIRE]
