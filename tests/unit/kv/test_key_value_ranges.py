"""Ranges of keys that are removed in one operation, or that must not have changed, and the history given up."""

import pytest

from bft import kv
from bft.kv import Compare, DeleteRange, EventKind, Put
from bft.kv.table import EXPIRE_MAX
from bft.service.results import Ok
from tests.unit.kv.kv_client import Client


@pytest.fixture
def client() -> Client:
    client = Client()
    for key in (b"a", b"b", b"c", b"d"):
        client.put(key)
    return client


def keys(client: Client) -> list[bytes]:
    return [key for key, _ in client.range().items]


def unchanged(client: Client, start: bytes, end: bytes | None, revision: int) -> bool:
    return client.txn([Compare.unchanged(start, end, revision)]).succeeded


# --- removed ranges ---------------------------------------------------------------------------------------------------


def test_a_range_is_removed_in_one_revision(client):
    removed = client.delete_range(b"b", b"d")
    assert (removed.deleted, removed.next) == (2, None)
    assert keys(client) == [b"a", b"d"]
    assert [(event.key, event.kind) for event in client.events(removed.revision)] == [
        (b"b", EventKind.DELETE),
        (b"c", EventKind.DELETE),
    ]
    assert client.delete_range(b"b", b"d") == kv.DeleteRangeResult(0, 0, None)
    assert client.delete_range().deleted == 2


def test_a_range_that_is_too_large_for_one_operation_is_removed_in_several(client):
    for number in range(100):
        client.put(b"e%02d" % number, bytes(900_000))
    assert client.code(kv.encode_txn([], [DeleteRange(b"e")])) == "too_much_work"
    removed = client.delete_range(b"b")
    assert removed.next is not None
    while removed.next is not None:
        assert removed.deleted > 10
        removed = client.delete_range(removed.next)
    assert keys(client) == [b"a"]


def test_the_events_of_a_removed_range_fit_in_an_answer(client):
    for number in range(2000):
        client.put(b"e%04d" % number + bytes(2040), b"")
    assert client.code(kv.encode_txn([], [DeleteRange(b"e")])) == "too_much_work"
    assert client.delete_range(b"e").next is not None
    assert client.events()


def test_a_transaction_removes_a_range_as_it_stands_at_that_place(client):
    done = client.txn([Compare.exists(b"a")], [Put(b"bb", b""), DeleteRange(b"b", b"d"), Put(b"c", b"new")])
    assert done.results == (done.revision, kv.DeleteRangeResult(3, done.revision, None), done.revision)
    assert keys(client) == [b"a", b"c", b"d"]
    entry = client.get(b"c")
    assert entry is not None
    assert entry.version == 1


# --- unchanged ranges -------------------------------------------------------------------------------------------------


def test_a_range_is_unchanged_until_one_of_its_keys_is_written(client):
    seen = client.put(b"b")
    client.put(b"a")
    client.put(b"d")
    assert unchanged(client, b"b", b"d", seen)
    assert not unchanged(client, b"b", b"d", seen - 1)
    assert not unchanged(client, b"b", None, seen)
    client.put(b"c")
    assert not unchanged(client, b"b", b"d", seen)


def test_a_removed_key_changes_its_range_though_nothing_is_left_of_it(client):
    seen = client.status().revision
    removed = client.delete(b"b").revision
    assert not unchanged(client, b"b", b"c", seen)
    assert unchanged(client, b"b", b"c", removed)


@pytest.mark.parametrize("with_lease", [False, True])
def test_a_key_that_is_over_has_changed_its_range_also_before_it_is_removed(client, with_lease):
    client.grant(7, 1)
    for number in range(2 * EXPIRE_MAX):
        client.put(b"e%03d" % number, ttl=None if with_lease else 1, lease=7 * with_lease)
    seen = client.put(b"f", ttl=None if with_lease else 1, lease=7 * with_lease)
    assert unchanged(client, b"f", None, seen)
    client.pass_time(2)
    while client.status().expiring:
        assert not unchanged(client, b"f", None, seen)
    assert not unchanged(client, b"f", None, seen)
    assert unchanged(client, b"a", b"b", seen)


@pytest.mark.parametrize(("start", "end", "holds"), [(b"e", b"f", False), (b"d", b"e", True), (b"e\0", None, True)])
def test_a_key_that_expires_just_now_changes_a_range_that_begins_at_the_key_and_none_that_ends_there(start, end, holds):
    client = Client()
    seen = client.put(b"e", ttl=1)
    client.pass_time(2)
    assert unchanged(client, start, end, seen) == holds


def test_a_change_in_the_last_revision_counts_wherever_the_search_stops():
    for large_values in range(5):
        client = Client()
        seen = client.put(b"a")
        for _ in range(large_values):
            client.put(b"x", bytes(100_000))
        client.put(b"a")
        assert not unchanged(client, b"a", b"b", seen)


def test_a_range_whose_history_is_lost_is_never_called_unchanged():
    client = Client(history_revisions=50)
    first = client.put(b"a")
    client.delete(b"a")
    while client.status().oldest <= first + 2:
        client.put(b"b", bytes(500))
    assert not unchanged(client, b"a", b"b", first)
    oldest = client.status().oldest
    assert unchanged(client, b"a", b"b", oldest - 1)
    assert not unchanged(client, b"a", b"b", oldest - 2)


def test_a_range_is_not_called_unchanged_after_more_changes_than_are_searched(client):
    seen = client.status().revision
    for _ in range(5):
        client.put(b"x", bytes(100_000))
    assert not unchanged(client, b"a", b"b", seen)
    assert unchanged(client, b"a", b"b", client.status().revision)


# --- compaction -------------------------------------------------------------------------------------------------------


def compacted(client: Client, revision: int) -> int:
    return kv.decode_compact(client.value(kv.encode_compact(revision)))


def test_what_was_compacted_is_given_to_nobody_any_more(client):
    last = client.status().revision
    assert compacted(client, last - 1) == client.status().oldest == last - 1
    assert [event.key for event in client.events(last - 1)] == [b"c", b"d"]
    answer = client.query(kv.encode_events(last - 2))
    assert isinstance(answer, Ok)
    assert kv.decode_events(answer.value) == last - 1
    assert not unchanged(client, b"x", None, last - 3)
    assert unchanged(client, b"x", None, last - 2)


def test_a_compaction_is_never_taken_back():
    client = Client(history_revisions=100)
    for _ in range(150):
        client.put(b"a", bytes(1000))
    assert compacted(client, 140) == 140
    assert compacted(client, 100) == 140
    for _ in range(60):
        client.put(b"a", bytes(1000))
        assert client.status().oldest >= 140
    while client.status().oldest == 140:
        client.put(b"a", bytes(1000))


def test_a_revision_that_was_not_written_yet_cannot_be_compacted(client):
    for revision in (0, -1, client.status().revision + 1):
        assert client.code(kv.encode_compact(revision)) == "bad_operation"
