"""The key-value history since a revision is either complete or reported as incomplete."""

import msgpack
import pytest
from msgspec import structs

from bft import kv
from bft.kv import EventKind, Put
from bft.kv.records import HEAD, TABLE
from bft.protocol.contract.results import Ok, decode_result
from bft.protocol.rules.limits import REVISION_EVENTS_MAX
from tests.unit.kv.kv_client import EXPIRED_A_BATCH, Client


@pytest.fixture
def client() -> Client:
    return Client()


def test_every_change_produces_an_event_in_revision_order(client):
    first = client.put(b"a", b"1")
    second = client.put(b"a", b"2")
    third = client.delete(b"a").revision
    assert client.events() == [
        kv.Event(first, EventKind.PUT, b"a", kv.Entry(b"1", first, first, 1)),
        kv.Event(second, EventKind.PUT, b"a", kv.Entry(b"2", second, first, 2)),
        kv.Event(third, EventKind.DELETE, b"a", None),
    ]
    assert (client.status().revision, client.status().oldest) == (third, 1)


def test_an_operation_that_changes_nothing_produces_no_event(client):
    client.put(b"a")
    before = client.events()
    client.get(b"a")
    client.delete(b"b")
    client.cas(b"a", b"other", b"2")
    client.call(b"nonsense")
    assert client.events() == before


def test_events_can_be_filtered_by_key_range_and_start_revision(client):
    revisions = [client.put(key) for key in (b"a", b"b", b"c", b"b")]
    assert [event.key for event in client.events(1, b"b", b"c")] == [b"b", b"b"]
    assert [event.revision for event in client.events(revisions[1])] == revisions[1:]
    assert client.events(revisions[-1] + 1) == []
    assert client.events(10**18) == []


def test_events_can_be_limited_to_an_end_revision(client):
    revisions = [client.put(b"k") for _ in range(4)]
    answer = kv.decode_events(client.answer(kv.encode_events(1, until=revisions[1])))
    assert isinstance(answer, kv.Events)
    assert ([event.revision for event in answer.events], answer.next) == (revisions[:2], revisions[2])


def test_the_history_is_complete_after_many_writes(client):
    for first in range(0, 2000, 100):
        client.work([kv.encode_put(b"%d" % (n % 7), bytes(n % 300)) for n in range(first, first + 100)])
    revisions = list(range(2, 2002))
    assert [event.revision for event in client.events()] == revisions
    for since in (2, 3, 77, 1000, 2001):
        assert [event.revision for event in client.events(since)] == revisions[since - 2 :]


def test_a_superseded_revision_stays_readable_for_the_retention_time():
    client = Client(history_seconds=100)
    old = client.put(b"k", bytes(1000))
    client.wait(98)
    client.put(b"k", b"new")
    client.wait(99.999)
    assert client.range(revision=old).items == ((b"k", kv.Entry(bytes(1000), old, old, 1)),)
    assert len(client.events(old + 1, previous=True)) == 1
    client.wait(10)
    assert client.code(kv.encode_range(revision=old)) == "compacted"


def test_the_current_revision_stays_readable_regardless_of_its_age(client):
    revision = client.put(b"k")
    client.wait(10_000)
    client.put(b"k", b"new")
    assert client.range(revision=revision).items == ((b"k", kv.Entry(b"v", revision, revision, 1)),)


def test_expired_events_are_deleted_and_reported_as_gone():
    client = Client(history_seconds=300)
    for number in range(200):
        client.put(b"%d" % (number % 7), bytes(number * 5))
    client.delete_range(b"1")
    last = client.put(b"0")
    client.wait(310)
    assert client.status().oldest == last + 1
    assert kv.decode_events(client.answer(kv.encode_events(last))) == last + 1
    assert list(client.records()) == [HEAD, TABLE + b"0"]
    assert client.state.timers.due_ns is None


def test_history_has_no_age_limit_by_default(client):
    client.put(b"k")
    assert client.state.timers.due_ns is None
    client.wait(10**8)
    assert len(client.events()) == 1


def test_a_batch_removes_a_bounded_part_of_the_old_history(client):
    for _ in range(20):
        client.work([kv.encode_put(b"k", bytes(400))] * 300)
    last = client.put(b"k")
    client.pass_time(20)
    client.compact(last)
    assert 10 < kv.decode_events(client.answer(kv.encode_events(1))) < last // 2  # type: ignore[operator]


def test_all_writes_in_a_batch_share_one_history_record(client):
    client.put(b"old")
    before = client.records()
    with client.open_batch():
        client.request([kv.encode_put(b"a", b"")], "ada")
        client.request([kv.encode_cas(b"a", b"", b"1")], "bob")
        client.request([kv.encode_txn([], [Put(b"b", b""), kv.Range(revision=1 << 40)])], "eve")  # rolled back
        client.request([kv.encode_delete(b"old")], "eve")
    assert sorted(key[:1] for key in client.records().keys() - before.keys()) == [b"d", b"h", b"k"]
    assert [(event.revision, event.key) for event in client.events(3)] == [(3, b"a"), (4, b"a"), (5, b"old")]


@pytest.mark.parametrize("prefix", [b"", bytes(100)], ids=["short keys", "long keys"])
def test_a_historical_read_skips_changes_to_unrelated_keys(prefix):
    client = Client()

    def work(own: bytes) -> int:
        question = kv.encode_txn([], [kv.Range(prefix + own, prefix + own + b"\xff", 0, revision=1, count=True)])
        return client.work([question])

    client.work([kv.encode_put(prefix + b"m", b"")])
    for _ in range(20):
        client.work([kv.encode_put(prefix + b"%c%d" % (b"az"[n % 2], n), bytes(100)) for n in range(500)])
    client.work([kv.encode_put(b"large", bytes(300_000))] * 2)  # ends the segment
    assert [event.key for event in client.events(1, prefix + b"m", prefix + b"n")] == [prefix + b"m"]
    assert 10 * work(b"m") < work(b"a")


def test_the_history_is_limited_in_bytes():
    client = Client(history_bytes=100_000)
    for _ in range(20):
        client.put(b"k", bytes(30_000))
    assert 0 < len(client.events(client.status().oldest)) <= 3


def test_the_events_of_one_operation_are_never_split_across_pages(client):
    parts = [Put(b"%d" % number, bytes(8000)) for number in range(100)]
    wide = Client()
    revisions = [wide.txn([], parts).revision for _ in range(3)]
    since = 1
    for revision in revisions:
        answer = wide.query(kv.encode_events(since))
        assert isinstance(answer, Ok)
        events = kv.decode_events(answer.value)
        assert isinstance(events, kv.Events)
        assert [event.revision for event in events.events] == [revision] * len(parts)
        since = events.next


def test_the_largest_value_is_accepted_while_long_keys_are_expiring(client):
    keys = [b"%04d" % number + bytes(3996) for number in range(EXPIRED_A_BATCH + 50)]
    client.work([kv.encode_put(key, b"", 1) for key in keys])
    client.pass_time(2)
    client.put(b"large", bytes(kv.VALUE_BYTES_MAX), ttl=9)
    client.wait(0)
    assert sorted(event.key for event in client.events(len(keys) + 2)) == [*keys, b"large"]


def test_the_events_of_the_largest_transaction_arrive_in_one_page(client):
    before = client.put(b"a", bytes(3000))
    then = [Put(b"%d" % number, bytes(8179)) for number in range(128)]
    written = client.txn([], then).revision
    answer = kv.decode_events(client.value(kv.encode_events(before)))
    assert isinstance(answer, kv.Events)
    assert [event.revision for event in answer.events] == [before, *[written] * 128]
    assert answer.next == written + 1


def test_a_partly_removed_revision_is_reported_as_gone():
    client = Client(history_bytes=20_000)
    revision = client.txn([], [Put(b"%d" % number, bytes(100)) for number in range(200)]).revision
    client.wait(0)
    assert len(client.records()) > 201  # some of the events are still there
    assert kv.decode_events(client.answer(kv.encode_events(revision))) == revision + 1


def test_a_waiting_watch_does_not_rescan_old_events(client):
    last = [client.put(b"a") for _ in range(50)][-1]
    answer, quiet = client.state.reads.poll(kv.encode_events(1, b"b"), client=bytes(32), client_name="ada")
    assert quiet == (b"b", None, last + 1)
    client.put(b"b")
    answer, nothing = client.state.reads.poll(kv.encode_events(1), last + 1, client=bytes(32), client_name="ada")
    assert nothing is None
    decoded = decode_result(answer)
    assert isinstance(decoded, Ok)
    events = kv.decode_events(decoded.value)
    assert isinstance(events, kv.Events)
    assert [event.key for event in events.events] == [b"b"]


def test_only_event_queries_can_be_long_polled(client):
    for operation in (kv.encode_get(b"k"), kv.encode_range(), kv.encode_status(), b"nonsense"):
        answer, later = client.state.reads.poll(operation, client=bytes(32), client_name="ada")
        assert later is None
        assert decode_result(answer) == client.query(operation)


@pytest.mark.parametrize(
    "arguments",
    [[0, b"", None], [-1, b"", None], [1, b""], [1, None, None], [b"", b"", b""], [True, b"", None],
     [1, bytes(4002), None], [1, b"", bytes(4002)]],
)  # fmt: skip
def test_a_malformed_event_query_is_rejected(client, arguments):
    assert client.code(msgpack.packb([7, *arguments])) == "bad_operation"


@pytest.mark.parametrize("event", [[1, EventKind.DELETE, b"", None], [], {}])
def test_a_reply_with_too_many_events_is_rejected_early(event):
    """4 MiB of events from a faulty replica used to stall a watching client for seconds at a time."""
    with pytest.raises(ValueError, match="not events") as refused:
        kv.decode_events(msgpack.packb([[event] * 100_000, 2]))
    assert "length <=" in str(refused.value.__cause__)


def test_the_largest_valid_event_replies_can_be_decoded(client):
    """Only the low prices of version 1 of execution allowed such a revision, but a history may still contain one."""
    keys = client.state._store.application
    free = (
        "kept_write",
        "kept_delete",
        "listed_revision",
        "history_record",
        "previous_entry",
        "merged_key",
        "sorted_key",
    )
    prices = structs.replace(keys.rules.prices, item=256, logged_event=256, **dict.fromkeys(free, 0))
    keys.rules = structs.replace(keys.rules, prices=prices)
    count = 3 * REVISION_EVENTS_MAX // 4
    for first in range(3):
        client.work([kv.encode_put(b"%d.%d" % (first, number), b"") for number in range(count // 3)])
    answer = kv.decode_events(client.value(kv.encode_events(1)))
    assert isinstance(answer, kv.Events)
    assert 1000 < len(answer.events) < count
    removed = client.txn([], [kv.DeleteRange()]).revision
    for previous in (False, True):
        answer = kv.decode_events(client.value(kv.encode_events(removed - 1000, previous=previous)))
        assert isinstance(answer, kv.Events)
        assert answer.events[-1].revision == removed
        assert len(answer.events) == 1000 + count


# --- what was there before --------------------------------------------------------------------------------------------


def test_an_event_includes_the_previous_entry_on_request(client):
    client.put(b"a", b"1")
    first = client.get(b"a")
    client.put(b"a", b"2", ttl=1)
    second = client.get(b"a")
    client.pass_time(2)
    client.put(b"a", b"3")
    third = client.get(b"a")
    client.delete(b"a")
    assert [event.previous for event in client.events(previous=True)] == [None, first, second, None, third]
    assert {event.previous for event in client.events()} == {None}


def test_an_event_keeps_its_previous_entry_after_a_compaction(client):
    client.put(b"cold", b"long ago")
    for number in range(100):
        client.put(b"hot", b"%d" % number)
    client.delete(b"cold")
    client.compact(client.status().revision)
    client.wait(20)
    (event,) = client.events(client.status().oldest, previous=True)
    assert event.previous is not None
    assert event.previous.value == b"long ago"


def test_previous_entries_are_omitted_if_they_do_not_fit_in_the_reply(client):
    """The events must still arrive. A version above 1 shows that the key existed before."""
    large = bytes(kv.VALUE_BYTES_MAX)
    client.put(b"a", large)
    client.put(b"a", large)
    client.put(b"b", large)
    client.txn([], [kv.DeleteRange()])
    events = client.events(previous=True)
    assert [event.previous for event in events] == [None] * 5
    assert events[1].entry is not None
    assert events[1].entry.version == 2


# --- compaction -------------------------------------------------------------------------------------------------------


def test_compacted_revisions_become_unreadable_immediately(client):
    *_, before, kept, last = [client.put(b"k") for _ in range(4)]
    assert client.compact(kept) == last
    assert (client.status().oldest, client.status().compacted) == (kept, kept)
    assert client.code(kv.encode_range(revision=before)) == "compacted"
    assert client.range(revision=kept).items == ((b"k", kv.Entry(b"v", kept, 2, 3)),)


def test_watches_can_read_compacted_events_for_a_short_grace_period(client):
    revisions = [client.put(b"k") for _ in range(4)]
    client.compact(revisions[2])
    client.wait(9)
    assert [event.revision for event in client.events()] == revisions
    client.wait(9)
    assert kv.decode_events(client.answer(kv.encode_events(revisions[1]))) == revisions[2]
    assert [event.revision for event in client.events(revisions[2])] == revisions[2:]


def test_the_compaction_revision_cannot_move_backwards(client):
    last = [client.put(b"k") for _ in range(4)][-1]
    client.compact(last)
    assert {client.code(kv.encode_compact(revision)) for revision in (last, last - 1, 0, -1)} == {"compacted"}
    assert client.status().oldest == last


def test_a_revision_that_was_not_written_yet_cannot_be_compacted(client):
    assert client.code(kv.encode_compact(client.put(b"k") + 1)) == "future_revision"
