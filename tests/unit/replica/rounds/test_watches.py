"""An idle watch costs nothing, a change wakes only the matching watches, and WATCH_PROGRESS is accurate."""

import tracemalloc

import pytest

from bft import kv
from bft.common.codec import Watch, WatchAnswer, WatchProgress
from bft.common.codec.sizes import WATCHES
from bft.consensus.replica import Replica
from bft.governance.policy import Policy
from bft.kv import encode_events, encode_put, reads
from bft.protocol.contract.results import has_code
from bft.protocol.parameters import SECOND
from bft.replica.rounds import watches
from bft.replica.rounds.accounts import TENANT_MAX, WAITING
from bft.replica.rounds.rounds import SWEEP_NS
from bft.service import DENIED
from tests.unit.replica.rounds.machine import Machine, Pipe
from tests.unit.replica.rounds.reading import NOBODY_MAY_READ, prepare_a_batch

TOLD_NS = watches.PROGRESS_NS + 2 * SWEEP_NS


@pytest.fixture
def machine() -> Machine:
    machine = Machine()
    machine.write(encode_put(b"key", b""))
    return machine


@pytest.fixture
def polls(machine, monkeypatch) -> list[int]:
    """Record the `since` argument of each poll."""
    polled, poll = [], machine.state.reads.poll

    def counted(operation, since, **client):
        polled.append(since)
        return poll(operation, since, **client)

    monkeypatch.setattr(machine.state.reads, "poll", counted)
    return polled


def revision(machine: Machine) -> int:
    return kv.decode_status(machine.state.reads.query(kv.encode_status(), client=b"", client_name="")[1:]).revision


def watch(machine: Machine, number: int = 1, prefix: bytes = b"", *, nonce: int | None = None) -> Watch:
    """Return a watch for all future changes under the prefix."""
    operation = encode_events(revision(machine) + 1, prefix, kv.prefix_end(prefix))
    return Watch(number, number if nonce is None else nonce, operation)


def keys_in(answer: WatchAnswer) -> list[bytes]:
    page = kv.decode_events(answer.result[1:])
    assert isinstance(page, kv.Events)
    return [event.key for event in page.events]


def quiet(machine: Machine, *prefixes: bytes) -> Pipe:
    """Return a connection with one idle watch per prefix, numbered from 0."""
    (ada := machine.client()).say(*[watch(machine, number, prefix) for number, prefix in enumerate(prefixes)])
    machine.run()
    return ada


def execute_unseen(machine: Machine, *operations: bytes) -> None:
    """Change the state between two rounds, as a state transfer does."""
    for operation in operations:
        machine.state.apply(operation, client=b"", client_name="other", seq=1, time_ns=machine.time_ns())


# --- answers


def test_a_watch_is_answered_as_soon_as_there_are_changes(machine):
    (ada := machine.client()).say(Watch(1, 1, encode_events(1)), watch(machine, 2))
    machine.run(60 * SECOND)
    assert ada.nonces == [1]
    machine.write(encode_put(b"key", b""))
    assert ada.nonces == [1, 2]
    assert machine.account("ada").used[WAITING] == 0


def test_a_new_watch_replaces_an_earlier_one_with_the_same_number(machine):
    (ada := machine.client()).say(watch(machine), watch(machine, nonce=2))
    machine.run()
    machine.write(encode_put(b"key", b""))
    assert ada.nonces == [2]


def test_a_watch_without_an_operation_cancels_the_earlier_one(machine):
    (ada := machine.client()).say(watch(machine), Watch(1, 2, b""))
    machine.run()
    machine.write(encode_put(b"key", b""))
    assert (ada.sent, machine.account("ada").used[WAITING]) == ([], 0)


def test_a_watch_on_an_unreadable_state_is_answered_once_the_state_is_readable(machine, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(Replica, "readable", False)
        (ada := machine.client()).say(Watch(1, 1, encode_events(1)))
        machine.run(TOLD_NS)
        assert not ada.sent
    machine.run()
    assert ada.nonces == [1]


def test_a_watch_is_denied_only_after_the_prepared_batches_are_executed(machine):
    proposal = prepare_a_batch(machine)
    (ada := machine.client()).say(watch(machine))
    machine.state.set_policy(NOBODY_MAY_READ)
    machine.run(TOLD_NS)
    assert [message for message in ada.sent if message != WatchProgress((), 0, 0)] == []
    machine.finish(proposal)
    machine.run()
    assert has_code(ada.heard(WatchAnswer)[0].result, DENIED)


@pytest.mark.parametrize(("policy", "left"), [(NOBODY_MAY_READ, 0), (Policy(), 1)])
def test_a_new_policy_cancels_an_idle_watch_that_it_forbids(machine, policy, left):
    ada = quiet(machine, b"a")
    machine.state.set_policy(policy)
    machine.order()
    assert len(machine.rounds.answers.watches) == left
    assert [has_code(answer.result, DENIED) for answer in ada.heard(WatchAnswer)] == [True] * (1 - left)


def test_pending_watch_answers_do_not_delay_the_next_frame_on_a_connection(machine):
    ada = quiet(machine, *[b""] * 100)
    machine.prepare(
        proposal := machine.propose(machine.request(machine._writer, encode_put(b"k", b""), session=1 << 16))
    )
    machine.finish(proposal)
    machine.rounds.run()
    ada.say(Watch(100, 100, encode_events(1)))
    machine.run()
    assert ada.nonces.index(100) <= 1
    assert len(ada.nonces) == 101


# --- matching


def test_a_change_wakes_only_the_watches_that_cover_its_key(machine, polls):
    ada = quiet(machine, b"a", b"b", b"b/1", b"b/2", b"c")
    polls.clear()
    machine.write(*[encode_put(b"other", b"")] * 20)
    machine.run(10 * SECOND)
    assert not polls
    machine.write(encode_put(b"other", b""), encode_put(b"b/1", b""))
    assert (ada.nonces, polls) == ([1, 2], [revision(machine)] * 2)


def test_changes_are_not_scanned_while_no_watch_is_waiting(machine, monkeypatch):
    quiet(machine, b"a").say(Watch(0, 0, b""))
    machine.run()
    monkeypatch.setattr(machine.state.reads, "changes", None)
    machine.write(encode_put(b"a", b""))


def test_a_watch_on_a_future_revision_does_not_hide_changes_from_others(machine):
    (ada := machine.client()).say(Watch(1, 1, encode_events(10**6)), watch(machine, 2))
    machine.write(encode_put(b"a", b""))
    assert ada.nonces == [2]


def test_a_burst_of_changes_is_matched_over_several_rounds(machine, monkeypatch, polls):
    monkeypatch.setattr(reads, "PAGE_WORK_MAX", 0)
    ada = quiet(machine, b"a", b"b")
    execute_unseen(machine, *[encode_put(b"other", b"")] * 5, encode_put(b"b", b""))
    machine.order()
    assert ([keys_in(answer) for answer in ada.heard(WatchAnswer)], len(polls)) == ([[b"b"]], 3)


def test_a_watch_is_notified_when_unmatched_changes_are_compacted_away():
    machine = Machine(service=kv.KeyValue(history_bytes=5000))
    ada = quiet(machine, b"a")
    execute_unseen(machine, encode_put(b"a", b""), *[encode_put(b"other", b"")] * 20)
    machine.order()
    assert isinstance(kv.decode_events(ada.heard(WatchAnswer)[0].result[1:]), int)


# --- progress


def test_progress_messages_list_the_waiting_watches_only_once(machine):
    ada, first = quiet(machine, b"a", b"b"), revision(machine) + 1
    machine.run(10 * TOLD_NS)
    machine.write(encode_put(b"other", b""))
    machine.run(10 * TOLD_NS)
    assert ada.sent == [WatchProgress((0, 1), first, 0), WatchProgress((), first + 1, 0)]


def test_progress_is_reported_only_after_pending_watch_answers_are_sent(machine):
    ada = quiet(machine, *[b"a"] * 5, b"b")
    machine.run(TOLD_NS)
    ada.sent.clear()
    machine.now_ns += TOLD_NS  # the round that executes the write also schedules the progress message
    machine.write(encode_put(b"a", b""))
    assert [type(message) for message in ada.sent] == [*[WatchAnswer] * 5, WatchProgress]
    assert ada.sent[-1].keys == revision(machine) + 1


# --- memory


def test_all_clients_of_a_member_share_one_limit_on_watches(machine):
    pipes, operation = [machine.client(f"north/{name}") for name in range(20)], watch(machine, 0, bytes(100)).operation
    for pipe in pipes:
        pipe.say(*[Watch(number, number, operation) for number in range(600)])
    machine.run(SECOND // 2)
    refused = [answer for pipe in pipes for answer in pipe.heard(WatchAnswer)]
    assert 10_000 < len(machine.rounds.answers.watches) == 12_000 - len(refused) < 12_000
    assert all(has_code(answer.result, "too_many_watches") for answer in refused)


def test_one_message_can_list_all_watches_of_a_connection():
    assert TENANT_MAX[WAITING] // watches._WATCH_BYTES <= WATCHES


def test_a_watch_uses_no_more_memory_than_it_is_charged_for(machine):
    ada, since = machine.client(), revision(machine) + 1
    tracemalloc.start()
    try:
        for number in range(1 << 40, (1 << 40) + 1400):
            ada.say(Watch(number, number + 1, encode_events(since, b"%d" % number, b"%d0" % number)))
        machine.run()
        used = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert used <= machine.account("ada").used[WAITING]


def test_the_watches_of_a_closed_connection_are_forgotten(machine):
    machine.rounds.connections.on_closed(quiet(machine, b"a"))
    machine.run(2 * SWEEP_NS)
    assert not machine.rounds.answers.watches.watchers
    assert not any(source.quiet for source in machine.rounds.answers.watches._sources)
