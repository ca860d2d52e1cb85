"""The history of the key-value service: complete since a revision, or said not to be."""

import msgpack
import pytest

from bft import kv
from bft.kv import EventKind, Put
from bft.kv.history import REVISION_EVENTS_MAX
from bft.kv.table import EXPIRE_MAX
from bft.service.results import Ok, decode_result
from tests.checkpoints import content_at
from tests.unit.kv.kv_client import Client


@pytest.fixture
def client() -> Client:
    return Client(history_revisions=200)


def test_every_change_is_an_event_in_its_order(client):
    first = client.put(b"a", b"1")
    second = client.put(b"a", b"2")
    third = client.delete(b"a").revision
    assert client.events() == [
        kv.Event(first, EventKind.PUT, b"a", kv.Entry(b"1", first, first, 1)),
        kv.Event(second, EventKind.PUT, b"a", kv.Entry(b"2", second, first, 2)),
        kv.Event(third, EventKind.DELETE, b"a", None),
    ]
    assert client.status() == kv.StoreStatus(revision=third, oldest=1, expiring=0)


def test_an_operation_that_changes_nothing_is_no_event(client):
    client.put(b"a")
    before = client.events()
    client.get(b"a")
    client.delete(b"b")
    client.cas(b"a", b"other", b"2")
    client.call(b"nonsense")
    assert client.events() == before


def test_events_can_be_had_of_a_range_and_since_a_revision(client):
    revisions = [client.put(key) for key in (b"a", b"b", b"c", b"b")]
    assert [event.key for event in client.events(1, b"b", b"c")] == [b"b", b"b"]
    assert [event.revision for event in client.events(revisions[1])] == revisions[1:]
    assert client.events(revisions[-1] + 1) == []
    assert client.events(10**18) == []


def test_the_history_of_many_writes_is_the_whole_of_them(client):
    everything = Client(history_revisions=10_000)
    revisions = [everything.put(b"%d" % (number % 7), bytes(number % 300)) for number in range(2000)]
    assert [event.revision for event in everything.events()] == revisions
    for since in (1, 2, 77, 1000, 1999):
        assert [event.revision for event in everything.events(since)] == revisions[since - 1 :]


def test_a_bounded_number_of_revisions_is_kept_and_what_is_older_is_said_to_be_gone(client):
    revisions = [client.put(b"k%d" % number) for number in range(2000)]
    status = client.status()
    kept = [event.revision for event in client.events(status.oldest)]
    assert kept == revisions[-len(kept) :]
    assert 200 <= len(kept) < 600
    answer = client.query(kv.encode_events(status.oldest - 1))
    assert isinstance(answer, Ok)
    assert kv.decode_events(answer.value) == status.oldest
    client.state.checkpoint(1)
    assert sum(key[1:2] == b"h" for key in content_at(client.state, 1)) < 20


def test_a_bounded_number_of_bytes_is_kept():
    client = Client(history_bytes=100_000)
    for _ in range(20):
        client.put(b"k", bytes(30_000))
    assert 0 < len(client.events(client.status().oldest)) <= 3


def test_the_events_of_one_operation_are_never_parted(client):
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


def test_the_largest_value_is_taken_while_long_keys_expire(client):
    keys = [b"%04d" % number + bytes(2044) for number in range(EXPIRE_MAX + 50)]
    for key in keys:
        client.put(key, ttl=1)
    client.pass_time(2)
    since = client.put(b"large", bytes(kv.VALUE_BYTES_MAX), ttl=9) - 1
    client.put(b"x")
    assert [event.key for event in client.events(since)] == [*keys[:EXPIRE_MAX], b"large", *keys[EXPIRE_MAX:], b"x"]


def test_the_largest_transaction_is_taken_and_its_events_are_never_parted(client):
    before = client.put(b"a", bytes(3000))
    then = [Put(b"%d" % number, bytes(8179)) for number in range(128)]
    written = client.txn([], then).revision
    answer = kv.decode_events(client.value(kv.encode_events(before)))
    assert isinstance(answer, kv.Events)
    assert [event.revision for event in answer.events] == [before, *[written] * 128]
    assert answer.next == written + 1


def test_a_revision_in_several_segments_counts_once(client):
    for _ in range(3):
        client.txn([], [Put(b"%d" % number, bytes(8179)) for number in range(128)])
    for _ in range(197):
        client.put(b"a", bytes(5000))
    assert client.status().oldest == 1
    client.put(b"a", bytes(5000))
    assert client.status().oldest == 2


def test_a_question_to_be_asked_later_does_not_look_at_the_same_events_again(client):
    last = [client.put(b"a") for _ in range(50)][-1]
    answer, later = client.state.poll(kv.encode_events(1, b"b"), client=bytes(32), client_name="ada")
    assert later == kv.encode_events(last + 1, b"b")
    client.put(b"b")
    answer, nothing = client.state.poll(later, client=bytes(32), client_name="ada")
    assert nothing is None
    decoded = decode_result(answer)
    assert isinstance(decoded, Ok)
    events = kv.decode_events(decoded.value)
    assert isinstance(events, kv.Events)
    assert [event.key for event in events.events] == [b"b"]


def test_only_a_question_for_events_is_ever_asked_later(client):
    for operation in (kv.encode_get(b"k"), kv.encode_range(), kv.encode_status(), b"nonsense"):
        answer, later = client.state.poll(operation, client=bytes(32), client_name="ada")
        assert later is None
        assert decode_result(answer) == client.query(operation)


@pytest.mark.parametrize(
    "arguments",
    [[0, b"", None], [-1, b"", None], [1, b""], [1, None, None], [b"", b"", b""], [True, b"", None],
     [1, bytes(2049), None], [1, b"", bytes(2049)]],
)  # fmt: skip
def test_a_question_for_events_that_makes_no_sense_is_refused(client, arguments):
    assert client.code(msgpack.packb([7, *arguments])) == "bad_operation"


@pytest.mark.parametrize("event", [[1, EventKind.DELETE, b""], [], {}])
def test_an_answer_with_more_events_than_any_has_is_refused_early(event):
    """A liar's 4 MiB of them held up a client that watches for seconds, again and again."""
    with pytest.raises(ValueError, match="not a result") as refused:
        kv.decode_events(msgpack.packb([[event] * 100_000, 2, False]))
    assert "too many arrays" in str(refused.value.__cause__)


def test_the_longest_answers_are_taken():
    client = Client()
    keys = [b"%d" % number for number in range(128)]
    for _ in range(40):
        client.txn([], [Put(key, b"") for key in keys])
        client.txn([], [kv.Delete(key) for key in keys])
    answer = kv.decode_events(client.value(kv.encode_events(1)))
    assert isinstance(answer, kv.Events)
    assert len(answer.events) > 3000
    client.txn([], [kv.DeleteRange()])
    for number in range(3 * REVISION_EVENTS_MAX // 4):
        client.put(b"%d" % number, b"")
    removed = client.txn([], [kv.DeleteRange()]).revision
    for previous in (False, True):
        answer = kv.decode_events(client.value(kv.encode_events(removed - 2000, previous=previous)))
        assert isinstance(answer, kv.Events)
        assert answer.events[-1].revision == removed
        assert len(answer.events) == 2000 + 3 * REVISION_EVENTS_MAX // 4


# --- what was there before --------------------------------------------------------------------------------------------


def test_an_event_has_what_its_key_had_before_if_that_is_asked_for(client):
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


def test_every_event_can_be_undone_however_little_is_left_of_the_history(client):
    client.put(b"cold", b"long ago")
    for number in range(1000):
        client.put(b"hot", b"%d" % number)
    client.delete(b"cold")
    kv.decode_compact(client.value(kv.encode_compact(client.status().revision)))
    (event,) = client.events(client.status().oldest, previous=True)
    assert event.previous is not None
    assert event.previous.value == b"long ago"


def test_an_operation_that_replaces_more_than_an_answer_holds_says_that_it_does_not_know(client):
    """Its events must come all the same.  A version above 1 shows that something was there."""
    large = bytes(kv.VALUE_BYTES_MAX)
    client.put(b"a", large)
    client.put(b"a", large)
    client.put(b"b", large)
    client.txn([], [kv.DeleteRange()])
    events = client.events(previous=True)
    assert [event.previous for event in events] == [None] * 5
    assert events[1].entry is not None
    assert events[1].entry.version == 2
