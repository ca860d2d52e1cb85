"""Ranges of keys that are removed in one operation, counted, or read as they were at an old revision."""

import pytest

from bft import kv
from bft.kv import Compare, DeleteRange, EventKind, Put, Range
from bft.protocol.rules.limits import REVISION_EVENTS_MAX
from tests.unit.kv.kv_client import Client


@pytest.fixture
def client() -> Client:
    client = Client()
    for key in (b"a", b"b", b"c", b"d"):
        client.put(key)
    return client


def keys(client: Client) -> list[bytes]:
    return [key for key, _ in client.range().items]


# --- removed ranges ---------------------------------------------------------------------------------------------------


def test_a_range_is_removed_in_one_revision(client):
    removed = client.delete_range(b"b", b"d")
    assert (removed.deleted, removed.next) == (2, None)
    assert keys(client) == [b"a", b"d"]
    assert [(event.key, event.kind) for event in client.events(removed.revision)] == [
        (b"b", EventKind.DELETE),
        (b"c", EventKind.DELETE),
    ]
    assert client.delete_range(b"b", b"d") == kv.DeleteRangeResult(0, removed.revision, None)
    assert client.delete_range().deleted == 2


def test_a_very_large_range_is_deleted_in_several_operations(client):
    client.work([kv.encode_put(b"e%04d" % number, b"") for number in range(REVISION_EVENTS_MAX * 7 // 8)])
    assert client.code(kv.encode_txn([], [DeleteRange(b"e")])) == "too_much_work"
    removed = client.delete_range(b"b")
    assert removed.next is not None
    assert removed.deleted > 1000
    while removed.next is not None:
        removed = client.delete_range(removed.next)
    assert keys(client) == [b"a"]


def test_a_range_of_long_values_is_removed_in_one_operation(client):
    client.work([kv.encode_put(b"e%02d" % number, bytes(100_000)) for number in range(30)])
    assert client.work([kv.encode_txn([], [DeleteRange(b"e")])]) < 30 * 10_000


def test_the_events_of_a_removed_range_fit_in_an_answer(client):
    client.work([kv.encode_put(b"e%04d" % number + bytes(3990), b"") for number in range(500)])
    assert client.code(kv.encode_txn([], [DeleteRange(b"e")])) == "too_much_work"
    assert client.delete_range(b"e").next is not None
    assert client.events()


def test_a_range_delete_in_a_transaction_applies_only_to_earlier_writes(client):
    done = client.txn([Compare.exists(b"a")], [Put(b"bb", b""), DeleteRange(b"b", b"d"), Put(b"c", b"new")])
    assert done.results == (done.revision, kv.DeleteRangeResult(3, done.revision, None), done.revision)
    assert keys(client) == [b"a", b"c", b"d"]
    entry = client.get(b"c")
    assert entry is not None
    assert entry.version == 1


# --- old revisions ----------------------------------------------------------------------------------------------------


def test_a_range_at_an_old_revision_returns_the_historical_entries(client):
    then = client.range()
    client.put(b"a", b"new")
    client.delete(b"b")
    client.put(b"bb")
    client.delete(b"c")
    last = client.put(b"c", b"again")
    assert client.range(revision=then.revision) == kv.RangeResult(then.items, None, last, then.position)
    assert client.range(revision=1).items == ()


def test_a_revision_that_was_not_written_yet_cannot_be_read(client):
    following = client.status().revision + 1
    assert client.code(kv.encode_range(revision=following)) == "future_revision"
    assert client.code(kv.encode_txn([], [Put(b"a", b""), Range(revision=following)])) == "future_revision"


def test_reading_an_old_revision_of_a_hot_key_takes_bounded_work():
    client, count = Client(), 9000
    for first in range(0, count, 1000):
        client.work([kv.encode_put(b"k", b"%d" % number) for number in range(first, first + 1000)])
    one_step = client.work([kv.encode_range(revision=count)])
    for number in (0, 1, 15, 16, 255, 256, 4095, 4096, 4097, 5000, 8191, 8192, count - 1):
        ((_, entry),) = client.range(revision=number + 2).items
        assert (entry.value, entry.version) == (b"%d" % number, number + 1)
        assert client.work([kv.encode_range(revision=number + 2)]) < 50 * one_step  # the log has 144 records


def test_a_historical_range_is_paginated_when_it_skips_many_newer_keys(client):
    then = client.range()
    for first in range(0, 8000, 1000):
        client.work([kv.encode_put(b"b%04d" % number, bytes(100)) for number in range(first, first + 1000)])
    page = client.range(position=then.position)
    assert page.next is not None
    items = page.items
    while page.next is not None:
        page = client.range(page.next, position=page.position)
        items += page.items
    assert items == then.items


# --- counts -----------------------------------------------------------------------------------------------------------


def test_a_count_covers_the_whole_range_regardless_of_the_limit(client):
    assert [client.range(b"b", None, limit, count=True).count for limit in (0, 1, 3, 9)] == [3] * 4
    assert client.range(b"b", None, 1).count is None


@pytest.mark.parametrize("is_old", [False, True])
def test_the_cost_of_a_count_is_independent_of_the_range_size(is_old):
    def work(count: int) -> int:
        client = Client()
        client.work([kv.encode_put(b"%04d" % number, b"v") for number in range(count)])
        revision = is_old * client.status().revision
        client.txn([], [kv.Delete(b"0001"), kv.Delete(b"0030"), Put(b"0002", b"new"), Put(b"x", b"")])
        assert client.range(limit=10, revision=revision, count=True).count == count - (not is_old)
        return client.work([kv.encode_range(limit=10, revision=revision, count=True)])

    assert work(2000) == pytest.approx(work(50), abs=10)  # larger numbers take more bytes


def test_an_expensive_historical_count_is_split_over_several_operations(client):
    then = client.range()
    filler = [kv.encode_put(b"a" * kv.KEY_BYTES_MAX, bytes(400))] * 700
    for number in range(10):
        client.work([*filler, kv.encode_put(b"b%d" % number, b"")])
    client.delete(b"a")
    page = client.range(b"", b"z", 0, position=then.position, count=True)
    assert page.uncounted
    rest = client.range(b"", b"z", 0, position=page.uncounted, count=True)
    assert page.count is not None
    assert (rest.count, rest.uncounted) == (len(then.items) - page.count, 0)
