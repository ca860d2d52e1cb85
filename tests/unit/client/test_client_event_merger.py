"""A watch delivers the events that f+1 replicas confirm, in order and without gaps, despite f faulty replicas."""

import random

import pytest

from bft.client._event_merger import EventMerger
from bft.client._feeds import Change, changes_of
from bft.core.quorum import Quorums
from bft.kv import Entry, Event, EventKind


def put(revision: int, key: bytes = b"k", value: bytes = b"v") -> Event:
    return Event(revision, EventKind.PUT, key, Entry(value, revision, revision, 1))


def changes(*events: Event) -> list[Change]:
    """Wrap each event in a separate change."""
    return [Change(event.revision, (event,)) for event in events]


def answer(*events: Event, following: int) -> tuple[list[Change], int]:
    return changes_of(events), following


def merger(since: int = 1, n: int = 4) -> EventMerger[Change]:
    return EventMerger(Quorums.of(n), since)


def test_an_event_is_believed_when_two_of_four_replicas_say_that_it_comes_next():
    merging = merger()
    assert merging.add(0, 1, *answer(put(5), following=9)) == []
    assert merging.add(2, 1, *answer(put(5), put(7), following=8)) == changes(put(5))
    assert merging.add(1, 1, *answer(put(5), put(7), following=8)) == changes(put(7))
    assert merging.position == 8


def test_a_replica_alone_injects_nothing():
    merging = merger()
    lie = put(3, value=b"lie")
    assert merging.add(0, 1, *answer(lie, following=9)) == []
    assert merging.add(1, 1, *answer(put(5), following=6)) == []
    assert merging.add(2, 1, *answer(put(5), following=6)) == changes(put(5))
    assert merging.wants(0)


def test_an_event_with_another_content_is_another_event():
    merging = merger()
    merging.add(0, 1, *answer(put(5, value=b"lie"), following=6))
    assert merging.add(1, 1, *answer(put(5), following=6)) == []
    assert merging.add(2, 1, *answer(put(5), following=6)) == changes(put(5))


def test_a_replica_alone_hides_nothing():
    merging = merger()
    assert merging.add(0, 1, *answer(following=1000)) == []
    assert merging.add(1, 1, *answer(put(5), following=6)) == []
    assert merging.add(2, 1, *answer(put(5), following=6)) == changes(put(5))


def test_part_of_what_one_operation_changed_is_not_believed():
    merging = merger()
    merging.add(0, 1, *answer(put(5, b"a"), following=6))
    both = (put(5, b"a"), put(5, b"b"))
    merging.add(1, 1, *answer(*both, following=6))
    assert merging.add(2, 1, *answer(*both, following=6)) == [Change(5, both)]


def test_where_nothing_happens_the_position_follows_what_two_replicas_say():
    merging = merger()
    merging.add(0, 1, *answer(following=10**18))
    assert merging.position == 1
    merging.add(1, 1, *answer(following=40))
    assert merging.position == 40
    merging.add(2, 1, *answer(put(50), following=60))
    assert merging.position == 50
    assert merging.ask(1) == 50


def test_no_more_than_one_answer_of_a_replica_is_held():
    merging = merger()
    merging.add(0, 1, *answer(put(5), following=6))
    assert not merging.wants(0)
    assert merging.wants(1)


def test_an_old_answer_adds_nothing():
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
def test_an_answer_that_no_correct_replica_gives_is_refused(wrong):
    merging = merger(3)
    with pytest.raises(ValueError, match=r"out of order|ends before"):
        merging.add(0, 3, *wrong)
    assert merging.wants(0)


def test_that_events_are_gone_is_believed_of_three_of_four():
    merging = merger()
    for replica, oldest in ((0, 10**9), (1, 40)):
        merging.on_compacted(replica, 1, oldest)
        assert merging.compacted is None
    merging.on_compacted(2, 1, 41)
    assert merging.compacted == 41


def test_votes_for_an_earlier_position_do_not_count_for_this_one():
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
def test_a_replica_that_answered_before_the_events_were_gone_is_asked_again(early):
    """Otherwise a watch waits for ever when one replica is down, one answered early and two have compacted since."""
    merging = merger()
    merging.add(0, 1, *early)
    for replica in (1, 2):
        merging.on_compacted(replica, 1, 40)
    assert merging.compacted is None
    assert merging.wants(0)
    merging.on_compacted(0, merging.ask(0), 41)
    assert merging.compacted == 40


def test_events_that_only_some_have_forgotten_still_come_from_the_others():
    merging = merger()
    merging.add(0, 1, *answer(put(5), following=9))
    for replica in (1, 2):
        merging.on_compacted(replica, 1, 40)
    believed = merging.add(3, merging.ask(3), *answer(put(5), following=6))
    believed += merging.add(0, merging.ask(0), *answer(put(5), following=9))
    assert believed == changes(put(5))


@pytest.mark.parametrize("seed", range(40))
@pytest.mark.parametrize("n", [4, 6, 7])
def test_the_merged_changes_are_the_whole_history_whatever_f_replicas_say(seed, n):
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
