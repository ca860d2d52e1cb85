"""A client accepts early replies only if a quorum sends matching ones in the same view."""

import pytest
from msgspec.structs import replace

from bft.client.protocol.bundler import PendingCall
from bft.client.protocol.collector import ReplyCollector
from bft.client.protocol.vouchers import Vouchers
from bft.protocol.contract.results import encode_ok
from bft.protocol.messages import EarlyReply
from bft.protocol.quorum import Quorums
from tests.unit.client.world import SESSION, ScriptedClient, Waiter, outcome_of, reply_of, signed_request

REQUEST = signed_request(b"op")
TRUE = outcome_of(REQUEST)
EARLY = EarlyReply(0, TRUE)


def after_two() -> ReplyCollector:
    """A collector for four replicas that has received `EARLY` from replicas 0 and 1."""
    collector = ReplyCollector(REQUEST, Quorums.of(4))
    assert [collector.add_early(replica, EARLY) for replica in (0, 1)] == [None, None]
    return collector


@pytest.mark.parametrize(("n", "quorum"), [(1, 1), (4, 3), (5, 4), (6, 4), (7, 5), (10, 7)])
def test_an_outcome_is_accepted_after_exactly_a_quorum_of_early_replies(n, quorum):
    collector = ReplyCollector(REQUEST, Quorums.of(n))
    *before, accepted = [collector.add_early(replica, EARLY) for replica in range(quorum)]
    assert not any(before)
    assert accepted is not None
    assert (accepted.outcome, accepted.replies) == (TRUE, ())


@pytest.mark.parametrize(
    ("sender", "third"),
    [
        pytest.param(2, EarlyReply(1, TRUE), id="another view"),
        pytest.param(2, EarlyReply(0, replace(TRUE, seq=TRUE.seq + 1)), id="another sequence number"),
        pytest.param(2, EarlyReply(0, replace(TRUE, results=(encode_ok(b"lie"),))), id="another result"),
        pytest.param(1, EARLY, id="the same replica"),
        pytest.param(4, EARLY, id="no replica"),
    ],
)
def test_only_matching_early_replies_from_distinct_replicas_form_a_quorum(sender, third):
    assert after_two().add_early(sender, third) is None


def test_early_replies_for_another_request_are_ignored():
    collector, other = ReplyCollector(REQUEST, Quorums.of(4)), EarlyReply(0, replace(TRUE, request_digest=bytes(32)))
    assert not any(collector.add_early(replica, other) for replica in range(4))


def test_the_latest_early_reply_of_a_replica_counts():
    collector = after_two()
    votes = [collector.add_early(replica, EarlyReply(1, TRUE)) for replica in range(3)]
    assert [vote is not None for vote in votes] == [False, False, True]


def test_early_and_regular_replies_are_counted_separately():
    assert after_two().add(2, reply_of(TRUE, 2)) is None
    collector = ReplyCollector(REQUEST, Quorums.of(4))
    collector.add(2, reply_of(TRUE, 2))
    assert [collector.add_early(replica, EARLY) for replica in (0, 1)] == [None, None]


def answer_early(world: ScriptedClient, *, view: int = 0) -> None:
    (request,) = world.take()
    for replica in range(world.n):
        world.dispatcher.on_early_reply(replica, EarlyReply(view, outcome_of(request)), world.now)


def test_early_replies_are_enough_to_complete_a_call():
    world = ScriptedClient.registered()
    (waiter,) = world.submit(b"a")
    answer_early(world)
    assert waiter.answer.value == b"result of a"


def test_early_replies_do_not_complete_a_call_that_needs_a_receipt():
    world, waiter = ScriptedClient.registered(), Waiter()
    world.dispatcher.submit(PendingCall(b"a", world.now + 10, waiter, vouchers=Vouchers()))
    world.dispatcher.flush(world.now)
    answer_early(world)
    assert not waiter.done()


def test_early_replies_cannot_open_a_session():
    world = ScriptedClient()
    world.submit(b"a")
    (request,) = world.take()
    early = EarlyReply(0, outcome_of(request, results=(SESSION.to_bytes(8, "big"),)))
    for replica in range(4):
        world.dispatcher.on_early_reply(replica, early, world.now)
    assert world.take() == []
