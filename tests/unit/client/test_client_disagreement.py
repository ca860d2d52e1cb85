"""A client reports a disagreement as soon as no answer can be accepted, and never because of f liars."""

from itertools import product

import pytest

from bft.client import ReplicasDisagree
from bft.client.protocol.bundler import PendingCall
from bft.client.protocol.disagreement import cannot_agree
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
