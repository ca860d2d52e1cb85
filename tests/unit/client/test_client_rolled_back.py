"""A client rejects a quorum that is behind a batch it has seen, but tolerates one lagging or lying replica."""

from bft.client.protocol.latest_seen import LatestSeen
from bft.core.quorum import Quorums
from bft.errors import ExitCode, RolledBack
from tests.unit.client.world import World


def at_batch(seq: int) -> World:
    world = World.registered()
    world.submit(b"first")
    world.answer(world.take()[-1], replicas=(0, 1), seq=seq)
    return world


def test_a_result_from_a_batch_that_the_client_has_seen_fails_this_call_and_all_later_ones():
    world = at_batch(20)
    (call,) = world.submit(b"second")
    world.answer(world.take()[-1], replicas=(0, 1), seq=20)
    (later,) = world.submit(b"third")
    for waiter in (call, later):
        assert isinstance(waiter.error, RolledBack)
        assert waiter.error.exit_code == ExitCode.VERIFICATION
        assert "had reached batch 20 but is now at batch 19" in str(waiter.error)


def test_one_replica_that_names_an_old_batch_changes_nothing():
    world = at_batch(20)
    (call,) = world.submit(b"second")
    request = world.take()[-1]
    world.answer(request, replicas=(3,), seq=7)
    world.answer(request, replicas=(0, 1), seq=21)
    assert call.answer.seq == 21


def test_requests_that_were_in_flight_together_may_be_answered_in_any_order():
    world = at_batch(20)
    (one,), (other,) = world.submit(b"one"), world.submit(b"other")
    first, second = world.take()
    world.answer(second, replicas=(0, 1), seq=22)
    world.answer(first, replicas=(0, 1), seq=21)
    assert (one.answer.seq, other.answer.seq) == (21, 22)


def test_a_liar_cannot_raise_what_the_client_has_seen():
    seen = LatestSeen(Quorums.of(4))
    seen.on_report(3, 1 << 60)
    assert seen.seq == 0
    seen.on_report(0, 9)
    assert seen.seq == 9
