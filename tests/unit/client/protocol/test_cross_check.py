"""A replica is reported if f + 1 others contradict its reply, and faulty replicas cannot frame a correct one."""

from itertools import permutations

from bft.client.protocol.disagreement import QUESTIONS_MAX, CrossCheck
from bft.protocol.messages import EarlyReply, ReplyStatus
from bft.protocol.quorum import Quorums
from tests.unit.client.world import ScriptedClient, outcome_of


def calling(n: int = 4):
    world = ScriptedClient.registered(n)
    world.submit(b"call")
    return world, world.take()[-1]


def test_a_false_reply_is_reported_whenever_it_arrives():
    for order in permutations(range(3)):
        world, request = calling()
        for replica in order:
            world.answer(request, replicas=[replica], results=(b"lie",) if replica == 2 else None)
        assert world.contradicted == {2}


def test_f_liars_cannot_frame_a_replica_by_repeating_themselves():
    world, request = calling(7)
    world.answer(request, replicas=[5, 6, 5, 6], results=(b"lie",))
    world.answer(request, replicas=[0, 1])
    assert not world.contradicted
    world.answer(request, replicas=[2])
    assert world.contradicted == {5, 6}


def test_a_discarded_result_and_an_early_reply_of_an_earlier_view_are_not_lies():
    world, request = calling()
    for replica, view, results in [(3, 0, (b"undone",)), (0, 1, None), (1, 1, None)]:
        early = EarlyReply(view=view, outcome=outcome_of(request, results=results, seq=5))
        world.dispatcher.on_early_reply(replica, early, world.now)
    world.answer(request, replicas=[0, 1], seq=5)
    world.answer(request, replicas=[2], seq=5, status=ReplyStatus.RESULT_DISCARDED, results=())
    assert not world.contradicted


def test_only_the_clients_own_questions_displace_earlier_ones():
    check = CrossCheck(Quorums.of(4))
    for number in range(QUESTIONS_MAX + 1):
        check.expect(number)
    for question, contradicted in [("unasked", set()), (0, set()), (1, {3})]:
        check.add(question, 3, 5, [b"lie"])
        check.add(question, 0, 5, [b"true"])
        assert check.add(question, 1, 5, [b"true"]) == contradicted
