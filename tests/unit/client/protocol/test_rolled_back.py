"""A client rejects a quorum that is behind a batch it has seen, but tolerates one lagging or lying replica."""

from bft.client.protocol.latest_seen import LatestSeen
from bft.errors import ExitCode, RolledBack
from bft.protocol.quorum import Quorums
from tests.unit.client.world import ScriptedClient


def at_batch(seq: int) -> ScriptedClient:
    world = ScriptedClient.registered()
    world.submit(b"first")
    world.answer(world.take()[-1], replicas=(0, 1), seq=seq)
    return world


def test_a_detected_rollback_fails_the_current_call_and_all_later_calls():
    world = at_batch(20)
    (call,) = world.submit(b"second")
    world.answer(world.take()[-1], replicas=(0, 1), seq=20)
    (later,) = world.submit(b"third")
    for waiter in (call, later):
        assert isinstance(waiter.error, RolledBack)
        assert waiter.error.exit_code == ExitCode.VERIFICATION
        assert "had reached batch 20 but is now at batch 19" in str(waiter.error)


def test_one_replica_reporting_an_old_batch_does_not_trigger_a_rollback_error():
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


def test_one_faulty_replica_cannot_inflate_the_latest_seen_sequence_number():
    seen = LatestSeen(Quorums.of(4))
    seen.on_report(3, 1 << 60)
    assert seen.seq == 0
    seen.on_report(0, 9)
    assert seen.seq == 9
