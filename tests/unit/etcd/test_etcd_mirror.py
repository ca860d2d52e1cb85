"""The mirror holds every revision since the last compaction."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft.errors import ApplicationError, EnvironmentFailure
from bft.etcd.follower import Follower
from bft.etcd.mirror import Mirror
from bft.kv import Entry, Event, EventKind
from tests.unit.etcd.cluster import HarnessCluster

KEYS = st.sampled_from([b"a", b"aa", b"b", b"c"])
EVENTS = st.lists(st.tuples(KEYS, st.none() | st.binary(max_size=2)), min_size=1, max_size=4)


def events_of(revision, entries):
    return [Event(revision, EventKind.PUT if entry else EventKind.DELETE, key, entry) for key, entry in entries]


@given(st.lists(EVENTS, max_size=12), KEYS, st.none() | KEYS)
def test_each_revision_can_be_read_as_it_was(changes, start, end):
    mirror = Mirror()
    held: dict[bytes, Entry | None] = {}
    moments: list[dict[bytes, Entry]] = [{}]
    for revision, change in enumerate(changes, 1):
        entries = [(key, None if value is None else Entry(value, revision, revision, 1)) for key, value in change]
        mirror.apply(revision, events_of(revision, entries))
        held |= entries
        moments.append({key: entry for key, entry in held.items() if entry is not None})

    for revision, moment in enumerate(moments):
        view = mirror.view_at(revision)
        wanted = {key: entry for key, entry in moment.items() if start <= key and (end is None or key < end)}
        assert view.range(start, end) == sorted(wanted.items())
        assert view.get(start) == moment.get(start)


def test_a_compaction_forgets_changes_but_the_newest_ones():
    mirror = Mirror()
    for revision in range(1, 3001):
        mirror.apply(revision, events_of(revision, [(b"a", Entry(b"", revision, 1, revision))]))
    mirror.compact(2900)
    assert mirror.oldest == 2900
    assert not mirror.keeps(1500)
    assert mirror.keeps(2100), "a watch that is a little late goes on"
    assert [change.revision for change in mirror.changes(2998)] == [2998, 2999, 3000]


def test_a_compaction_keeps_few_changes_of_large_values():
    """A client that wrote 1.5 MiB a thousand times made the gateway hold 1.5 GB for as long as it ran."""
    mirror = Mirror()
    large = bytes(1 << 20)
    for revision in range(1, 101):
        mirror.apply(revision, events_of(revision, [(b"a", Entry(large, revision, 1, revision))]))
    mirror.compact(50)
    assert mirror.keeps(50), "the store knows these changes still"
    mirror.compact(100)
    assert not mirror.keeps(60)
    assert mirror.keeps(70)


class OldCluster(HarnessCluster):
    """A cluster of replicas that know fewer operations."""

    async def call(self, operation, *, timeout=None):
        raise ApplicationError("bad_operation", "not an operation of the key-value service")


async def test_a_gateway_says_what_to_do_if_the_replicas_do_not_know_its_questions():
    with pytest.raises(EnvironmentFailure, match="install this version of bft there too"):
        await Follower(OldCluster(), Mirror()).run()
