"""A client reports a disagreement as soon as no answer can be accepted, and never because of f liars."""

from itertools import product

import pytest

from bft.client import ReplicasDisagree
from bft.client.protocol.bundler import PendingCall
from bft.client.protocol.disagreement import cannot_agree
from bft.client.protocol.event_merger import EventMerger
from bft.errors import Timeout
from bft.protocol.contract.events import Offset, ServiceEvent
from bft.protocol.contract.results import encode_ok
from bft.protocol.messages import RequestKind
from bft.protocol.quorum import Quorums
from tests.unit.client.world import ScriptedClient, Waiter


def answer_differently(world: ScriptedClient, request, replicas) -> None:
    for replica in replicas:
        results = (encode_ok(bytes([replica])),) * len(request.message.operations)
        world.answer(request, replicas=[replica], results=results)


@pytest.mark.parametrize("n", [1, 4, 5, 7, 10])
def test_liars_cannot_cause_a_disagreement_whichever_correct_replicas_are_unreachable(n):
    quorums = Quorums.of(n)
    for reachable, lies in product(range(n - quorums.f + 1), product("tabc", repeat=quorums.f)):
        assert not cannot_agree(dict(enumerate([*lies, *"t" * reachable])), quorums, lambda _: False)


@pytest.mark.parametrize("down", [set(), {3}])
def test_a_write_fails_with_the_last_different_result_that_can_arrive(down):
    world = ScriptedClient.registered()
    world.connections.down = down
    (call,) = world.submit(b"write")
    (request,) = world.take()
    *earlier, last = range(4 - len(down))
    answer_differently(world, request, earlier)
    assert not call.done()
    answer_differently(world, request, [last])
    assert isinstance(call.error, ReplicasDisagree)
    assert (call.error.executed, world.dispatcher.in_flight) == ("maybe", 0)


@pytest.mark.parametrize("timeout", [0.1, 10])
@pytest.mark.parametrize("n", [4, 7])
def test_a_proven_disagreement_is_reported_although_the_other_replicas_stay_silent(n, timeout):
    world = ScriptedClient.registered(n)
    (call,) = world.submit(b"write", timeout=timeout)
    answer_differently(world, world.take()[0], range(Quorums.of(n).quorum))
    world.pass_time(1)
    assert isinstance(call.error, ReplicasDisagree)
    assert world.dispatcher.in_flight == 0


def test_one_liar_and_two_silent_replicas_are_no_disagreement():
    world = ScriptedClient.registered()
    (call,) = world.submit(b"write")
    answer_differently(world, world.take()[0], range(2))
    world.pass_time(11)
    assert isinstance(call.error, Timeout)


def test_a_watch_reports_three_different_changes_without_waiting_for_the_fourth_replica():
    merger: EventMerger[ServiceEvent] = EventMerger(Quorums.of(4), 1)
    for replica in range(3):
        assert not merger.is_disputed
        merger.add(replica, 1, [ServiceEvent(Offset(1), b"topic", bytes([replica]))], 2)
    assert merger.is_disputed


def test_answers_from_different_batches_are_no_disagreement():
    world = ScriptedClient.registered()
    (call,) = world.submit(b"query")
    (request,) = world.take()
    for replica in range(4):
        world.answer(request, replicas=[replica], results=(encode_ok(bytes([replica])),), seq=10 + replica)
    assert not call.done()


def test_answers_that_stop_at_different_operations_are_no_disagreement():
    world = ScriptedClient.registered()
    calls = world.submit(b"a", b"b", b"c", b"d")
    (request,) = world.take()
    for replica in range(4):
        world.answer(request, replicas=[replica], results=(encode_ok(b"same"),) * (replica + 1))
    assert not any(call.done() for call in calls)


def test_a_query_survives_being_bundled_with_a_disputed_one():
    world = ScriptedClient.registered()
    good = Waiter()
    bad = Waiter()
    for operation, waiter in [(b"a", good), (b"b", bad)]:
        world.dispatcher.submit(PendingCall(operation, world.now + 10, waiter, RequestKind.QUERY))
    world.dispatcher.flush(world.now)
    answer_differently(world, world.take()[0], range(4))
    first, second = world.take()
    world.answer(first, replicas=(0, 1))
    answer_differently(world, second, range(4))
    assert good.answer.value == b"result of a"
    assert isinstance(bad.error, ReplicasDisagree)
