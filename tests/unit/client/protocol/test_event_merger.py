"""A watch delivers the events that f+1 replicas confirm, in order and without gaps, despite f faulty replicas."""

import random

import pytest

from bft.client._feeds import Change, changes_of
from bft.client.protocol.event_merger import REMEMBERED_MAX, EventMerger
from bft.kv import Entry, Event, EventKind
from bft.protocol.quorum import Quorums


def put(revision: int, key: bytes = b"k", value: bytes = b"v") -> Event:
    return Event(revision, EventKind.PUT, key, Entry(value, revision, revision, 1))


def changes(*events: Event) -> list[Change]:
    """Wrap each event in a separate change."""
    return [Change(event.revision, (event,)) for event in events]


def answer(*events: Event, following: int) -> tuple[list[Change], int]:
    return changes_of(events), following


def merger(since: int = 1, n: int = 4) -> EventMerger[Change]:
    return EventMerger(Quorums.of(n), since)


def test_an_event_is_accepted_when_two_of_four_replicas_report_it_next():
    merging = merger()
    assert merging.add(0, 1, *answer(put(5), following=9)) == []
    assert merging.add(2, 1, *answer(put(5), put(7), following=8)) == changes(put(5))
    assert merging.add(1, 1, *answer(put(5), put(7), following=8)) == changes(put(7))
    assert merging.position == 8


def test_a_single_replica_cannot_inject_an_event():
    merging = merger()
    lie = put(3, value=b"lie")
    assert merging.add(0, 1, *answer(lie, following=9)) == []
    assert merging.add(1, 1, *answer(put(5), following=6)) == []
    assert merging.add(2, 1, *answer(put(5), following=6)) == changes(put(5))
    assert merging.wants(0)


def test_events_with_the_same_revision_but_different_values_do_not_match():
    merging = merger()
    merging.add(0, 1, *answer(put(5, value=b"lie"), following=6))
    assert merging.add(1, 1, *answer(put(5), following=6)) == []
    assert merging.add(2, 1, *answer(put(5), following=6)) == changes(put(5))


def test_a_single_replica_cannot_hide_an_event():
    merging = merger()
    assert merging.add(0, 1, *answer(following=1000)) == []
    assert merging.add(1, 1, *answer(put(5), following=6)) == []
    assert merging.add(2, 1, *answer(put(5), following=6)) == changes(put(5))


def test_an_incomplete_set_of_events_for_one_revision_is_not_accepted():
    merging = merger()
    merging.add(0, 1, *answer(put(5, b"a"), following=6))
    both = (put(5, b"a"), put(5, b"b"))
    merging.add(1, 1, *answer(*both, following=6))
    assert merging.add(2, 1, *answer(*both, following=6)) == [Change(5, both)]


def test_an_idle_watch_advances_to_the_position_that_two_replicas_confirm():
    merging = merger()
    merging.add(0, 1, *answer(following=10**18))
    assert merging.position == 1
    merging.add(1, 1, *answer(following=40))
    assert merging.position == 40
    merging.add(2, 1, *answer(put(50), following=60))
    assert merging.position == 50
    assert merging.ask(1) == 50


def test_at_most_one_answer_per_replica_is_buffered():
    merging = merger()
    merging.add(0, 1, *answer(put(5), following=6))
    assert not merging.wants(0)
    assert merging.wants(1)


def test_a_late_answer_does_not_repeat_delivered_events():
    merging = merger()
    for replica in (0, 1):
        merging.add(replica, 1, *answer(put(5), following=6))
    assert merging.add(2, 1, *answer(put(5), following=6)) == []
    assert merging.wants(2)


@pytest.mark.parametrize(
    "wrong",
    [answer(put(5), put(4), following=6), answer(put(5), put(6), put(5), following=7), answer(put(6), following=6),
     answer(put(2), following=6), answer(following=2)],
)  # fmt: skip
def test_an_answer_with_misordered_or_out_of_range_revisions_is_rejected(wrong):
    merging = merger(3)
    with pytest.raises(ValueError, match=r"out of order|ends before"):
        merging.add(0, 3, *wrong)
    assert merging.wants(0)


def test_a_compaction_is_accepted_once_three_of_four_replicas_report_it():
    merging = merger()
    for replica, oldest in ((0, 10**9), (1, 40)):
        merging.on_compacted(replica, 1, oldest)
        assert merging.compacted is None
    merging.on_compacted(2, 1, 41)
    assert merging.compacted == 41


def test_compaction_reports_for_an_earlier_position_are_ignored():
    merging = merger()
    merging.on_compacted(0, 1, 40)
    merging.on_compacted(1, 1, 40)
    for replica in (2, 3):
        merging.add(replica, 1, *answer(put(5), following=6))
    merging.on_compacted(2, 6, 40)
    for replica in (1, 3):
        merging.on_compacted(replica, 1, 40)
    assert merging.compacted is None


@pytest.mark.parametrize("early", [answer(put(5), following=9), answer(following=9)])
def test_a_replica_that_answered_before_a_compaction_is_asked_again(early):
    """Otherwise a watch waits for ever when one replica is down, one answered early and two have compacted since."""
    merging = merger()
    merging.add(0, 1, *early)
    for replica in (1, 2):
        merging.on_compacted(replica, 1, 40)
    assert merging.compacted is None
    assert merging.wants(0)
    merging.on_compacted(0, merging.ask(0), 41)
    assert merging.compacted == 40


def test_events_compacted_by_some_replicas_are_still_delivered_by_the_others():
    merging = merger()
    merging.add(0, 1, *answer(put(5), following=9))
    for replica in (1, 2):
        merging.on_compacted(replica, 1, 40)
    believed = merging.add(3, merging.ask(3), *answer(put(5), following=6))
    believed += merging.add(0, merging.ask(0), *answer(put(5), following=9))
    assert believed == changes(put(5))


@pytest.mark.parametrize("seed", range(40))
@pytest.mark.parametrize("n", [4, 6, 7])
def test_the_merged_history_is_complete_and_correct_despite_f_faulty_replicas(seed, n):
    rng = random.Random(seed)
    revisions = sorted(rng.sample(range(1, 400), 60))
    history = [put(revision, b"%d" % part) for revision in revisions for part in range(rng.choice((1, 1, 2)))]
    end = 400
    quorums = Quorums.of(n)
    liars = set(rng.sample(range(n), quorums.f))
    merging = merger(n=n)
    believed: list[Change] = []
    for _ in range(1000):
        replica = rng.randrange(n)
        if not merging.wants(replica):
            continue
        since = merging.ask(replica)
        following = max(since, min(end, since + rng.randrange(1, 60)))
        events = [event for event in history if since <= event.revision < following]
        if replica in liars and events:
            match rng.randrange(4):
                case 0:
                    events = events[1:]
                case 1:
                    events = [put(event.revision, event.key, b"lie") for event in events]
                case 2:
                    following = 10**6
                case _:
                    events = [put(since, b"lie"), *(event for event in events if event.revision > since)]
        believed += merging.add(replica, since, *answer(*events, following=following))
    assert [event for change in believed for event in change.events] == history


@pytest.mark.parametrize("order", [(3, 0, 1), (0, 1, 3)], ids=["early", "late"])
@pytest.mark.parametrize("lie", [put(3), put(5, value=b"lie")], ids=["invented", "changed"])
def test_the_sender_of_a_false_event_is_reported(order, lie):
    reported: list[int] = []
    merging = EventMerger[Change](Quorums.of(4), 1, reported.append)
    for replica in order:
        merging.add(replica, 1, *answer(lie if replica == 3 else put(5), following=6))
    assert reported == [3]


def test_a_malformed_answer_is_reported_but_a_replica_that_is_far_behind_is_not():
    reported: list[int] = []
    merging = EventMerger[Change](Quorums.of(4), 1, reported.append)
    merging.on_malformed(3)
    assert not reported
    for replica in range(3):
        merging.add(replica, 1, *answer(*map(put, range(1, 2 * REMEMBERED_MAX)), following=2 * REMEMBERED_MAX))
    assert reported == [3]
