"""The events of a service: part of the operation, part of the state, and bounded for each tenant."""

from collections.abc import Sequence

import pytest

import bft
from bft.execution.operations import Operations
from bft.execution.position import restored_state
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.events import EventPage, Subscription, decode_answer
from bft.protocol.contract.results import NotOk, Ok, decode_result
from bft.protocol.rules.limits import EVENT_DATA_BYTES_MAX, TOPIC_BYTES_MAX
from bft.service import ApplicationError, Context
from bft.testing import ServiceHarness
from bft.testing.harness import SECOND, grant
from tests.helpers.services.emitter import KEPT_S, Emitter

TWO_EVENTS = 1100  # enough bytes for two small events, but not for three


def run(state: ReplicatedState | Operations, *operations: bytes) -> list[bytes]:
    return state.apply_all(operations, client=b"", client_name="ada", seq=1, time_ns=1, budget=1 << 20)[0]


def ask(state: ReplicatedState, since: int = 1, *, first: int | None = None) -> EventPage | int:
    question = Subscription(first or since, since, b"").encode()
    result = decode_result(state.reads.poll_events(question, client=b"", client_name="ada").answer)
    assert isinstance(result, Ok)
    return decode_answer(result.value)


def data(harness: ServiceHarness, since: int = 1) -> list[bytes]:
    return [event.data for event in harness.subscribe(offset=since)]


def checkpoint(state: ReplicatedState):
    state.checkpoints.take(1)
    return state.checkpoints.snapshot_at(1)


def test_every_event_has_a_unique_offset():
    harness = ServiceHarness(Emitter())
    assert [harness.call(each) for each in (b"emit a=1 b=2 a=3", b"emit", b"emit a=4")] == [b"1", b"4", b"5"]
    assert harness.subscribe(b"a") == [(1, b"a", b"1"), (3, b"a", b"3"), (5, b"a", b"4")]
    assert data(harness, since=2) == [b"2", b"3", b"4"]


@pytest.mark.parametrize(
    "operation",
    [
        b"refuse a=1",
        b"fail a=1",
        b"emit a=1 " + b"t" * (TOPIC_BYTES_MAX + 1),
        b"emit a=1 a=" + b"d" * (EVENT_DATA_BYTES_MAX + 1),
        b"emit" + b" a" * 6000,
    ],
    ids=["refused", "bug", "long topic", "long data", "too much work"],
)
def test_the_events_of_an_operation_that_fails_are_rolled_back(operation):
    harness = ServiceHarness(Emitter())
    with pytest.raises(ApplicationError):
        harness.call(operation)
    harness.call(b"emit a=next")
    assert harness.subscribe() == [(2, b"a", b"next")]


def test_an_operation_deferred_to_a_later_batch_emits_no_events():
    state = ReplicatedState(Emitter())
    undone = state.apply_all([b"emit a"], client=b"", client_name="ada", seq=1, time_ns=1, budget=1, work_max=1)
    assert (undone[0], ask(state)) == ([], ((), 1))


def test_bulk_operations_that_emit_events_are_executed_one_by_one():
    class Hasty(Emitter):
        def apply_many(self, ctx: Context, operations: Sequence[bytes], start: int) -> list[bytes]:
            return [self.apply(ctx, operation) for operation in operations[start:]]

    state = ReplicatedState(Hasty())
    run(state, b"emit a=1 a=2", b"emit a=3")
    assert ask(state) == (((1, b"a", b"1"), (2, b"a", b"2"), (3, b"a", b"3")), 4)


def test_a_dry_run_predicts_the_results_without_storing_events():
    state = ReplicatedState(Emitter(TWO_EVENTS))
    root, operations = state.root(), (b"emit a b", b"emit", b"emit c")
    early = run(state.operations.scratch(), *operations)
    assert (state.root(), state.timers.due_ns, ask(state)) == (root, None, ((), 1))
    assert early == run(state, *operations)
    assert b"events_full" in early[2]


def test_events_are_covered_by_the_state_root():
    states = [ReplicatedState(Emitter()) for _ in range(2)]
    run(states[0], b"emit a=1")
    run(states[1], b"emit a=2")
    assert states[0].checkpoints.take(1) != states[1].checkpoints.take(1)


def test_events_and_their_expiry_survive_a_state_transfer():
    state, other = ReplicatedState(Emitter()), ReplicatedState(Emitter())
    run(state, b"emit a=1 b=2")
    other.checkpoints.restore(1, checkpoint(state).export())
    assert (ask(other), other.timers.due_ns) == (ask(state), state.timers.due_ns)
    for each in (state, other):
        each.pass_time(seq=2, time_ns=2 * KEPT_S * SECOND)
    assert (ask(other), other.checkpoints.take(2)) == (3, state.checkpoints.take(2))


def test_a_restore_keeps_events_and_notifies_subscribers_ahead_of_the_backup():
    state, restored = ReplicatedState(Emitter()), ReplicatedState(Emitter())
    run(state, b"emit a=1 b=2")
    restored.checkpoints.restore(0, restored_state(checkpoint(state), now_ns=1_800_000_000 * SECOND).export())
    first = restored.position.next_offset
    run(restored, b"emit c=3")
    assert ask(restored, 2) == (((2, b"b", b"2"), (first, b"c", b"3")), first + 1)
    assert ask(restored, 3) == ask(restored, 4, first=3) == (((first, b"c", b"3"),), first + 1)
    assert ask(restored, 4) == first


def test_events_expire_and_a_late_subscriber_learns_where_to_resume():
    harness = ServiceHarness(Emitter())
    harness.call(b"emit a=old")
    harness.wait(KEPT_S - 1)
    harness.call(b"emit a=new")
    assert data(harness) == [b"old", b"new"]
    harness.wait(10)
    with pytest.raises(bft.EventsGone) as late:
        harness.subscribe()
    assert (late.value.offset, data(harness, since=2)) == (2, [b"new"])


def test_a_tenant_over_its_event_limit_is_refused_without_evicting_events():
    harness = ServiceHarness(Emitter(TWO_EVENTS))
    harness.call(b"emit a=1", client="south/bob")
    harness.call(b"emit a=2 a=3", client="north/alice")
    with pytest.raises(ApplicationError, match=r"north/ has reached its limit of 1100 bytes.*\ncode: events_full"):
        harness.call(b"emit a", client="north/another")
    harness.call(b"emit a=4", client="south/bob")
    assert data(harness) == [b"1", b"2", b"3", b"4"]
    harness.wait(KEPT_S + 10)
    harness.call(b"emit a a", client="north/alice")


def test_a_tenant_above_half_of_its_event_limit_is_reported():
    state = ReplicatedState(Emitter(TWO_EVENTS))
    run(state, b"emit a")
    assert state.reads.nearly_full == []
    run(state, b"emit a")
    assert [entry[:2] for entry in state.reads.nearly_full] == [("ada", "bytes of events")]


def test_many_events_are_read_and_removed_in_steps_until_nothing_is_left():
    harness = ServiceHarness(Emitter())
    harness.call(b"emit" + b" a" * 2500 + b" b=last")
    state = harness._state
    page = ask(state)
    assert isinstance(page, EventPage)
    assert len(page.events) == page.next - 1 < 600
    assert (len(harness.subscribe()), harness.subscribe(b"b")) == (2501, [(2501, b"b", b"last")])
    harness.wait(KEPT_S + 10)
    assert [key for key, _ in checkpoint(state).items() if key.startswith(b"e")] == [b"ef"]
    assert state.timers.due_ns is None


def test_events_from_a_timer_are_charged_to_the_specified_tenant():
    harness = ServiceHarness(Emitter(TWO_EVENTS))
    harness.call(b"remind 5")
    due_ns = harness.time_ns + 5 * SECOND
    harness.wait(4)
    assert data(harness) == []
    harness.wait(20)
    assert data(harness) == [b"%d" % due_ns]
    with pytest.raises(ApplicationError, match="events_full"):
        harness.call(b"emit a a")


def test_by_default_not_even_root_may_subscribe_under_a_policy_without_use_service():
    harness = ServiceHarness(Emitter())
    grant(harness._state, "alice", "root")  # as in a cluster of 0.5
    with pytest.raises(ApplicationError, match=r"alice to subscribe.*\ncode: permission_denied"):
        harness.subscribe()


@pytest.mark.parametrize("question", [b"", bytes(15), bytes(17 + TOPIC_BYTES_MAX)])
def test_a_malformed_subscription_is_rejected(question):
    result = decode_result(ReplicatedState(Emitter()).reads.poll_events(question, client=b"", client_name="ada").answer)
    assert isinstance(result, NotOk)
    assert result.code == "bad_subscription"
