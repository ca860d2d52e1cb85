"""An overload queues up in the client, wastes little of the cluster's time, and ends when its cause ends."""

import pytest

from bft import kv
from bft.client.protocol.dispatcher import IDLE_S
from bft.errors import Timeout
from bft.protocol.contract.results import encode_ok
from bft.protocol.messages import URGENT_NO_OP
from bft.protocol.renewals import is_renewal
from tests.unit.client.queueing import Queueing
from tests.unit.client.world import ScriptedClient

RENEWAL = kv.encode_lease_keep_alive(7)


@pytest.mark.parametrize("callers", [{"timeout": 5}, {"timeout": 30, "cancel_after": 5}], ids=["time out", "cancel"])
@pytest.mark.parametrize("clients", [1, 20])
def test_three_times_the_capacity_keeps_the_goodput_and_leaves_no_backlog(clients: int, callers: dict[str, float]):
    cluster = Queueing(capacity=10, clients=clients)
    assert cluster.goodput(3, 60, **callers) > 0.8
    cluster.offer(0.5, 10, **callers)
    waiters = cluster.offer(0.5, 5, **callers)
    cluster.wait(5)
    assert all(waiter.result for waiter in waiters)


@pytest.mark.parametrize("clients", [1, 10])
def test_an_overload_of_five_minutes_keeps_the_goodput_and_does_not_lengthen_the_queue(clients: int):
    cluster = Queueing(capacity=5, clients=clients)
    cluster.offer(3, 240)
    assert cluster.goodput(3, 60) > 0.9
    assert cluster.busy_until - cluster.now < 3


@pytest.mark.parametrize(("clients", "path_s", "timeout"), [(1, 1.1, 4), (10, 2, 4), (1, 3, 30)])
def test_a_path_that_stays_slow_is_not_taken_for_an_overload(clients: int, path_s: float, timeout: float):
    cluster = Queueing(capacity=1000, clients=clients)
    cluster.offer(0.01, 2, timeout=timeout)
    cluster.path_s = path_s
    cluster.offer(0.01, 3 * timeout, timeout=timeout)
    assert cluster.goodput(0.01, 20, timeout=timeout) > 0.009


def test_a_path_that_becomes_slow_during_an_overload_is_noticed():
    cluster = Queueing(capacity=20)
    cluster.offer(3, 20)
    cluster.path_s = 1.5
    cluster.offer(3, 15)
    assert cluster.goodput(3, 20) > 0.6


def provoke_measurement(world: ScriptedClient) -> None:
    """Answer two calls late, while a third one waits."""
    world.submit(b"slow")
    world.pass_time(1)
    world.answer(world.take()[0], replicas=(1, 2))
    world.submit(b"slow too")
    world.submit(b"waiting", timeout=30)
    world.pass_time(4.5)
    world.answer(world.take()[0], replicas=(1, 2))


def interrupt_measurement(world: ScriptedClient) -> None:
    (probe,) = world.take()
    assert probe.message.operations == URGENT_NO_OP[1]
    world.dispatcher.on_disconnected(0, world.now)
    world.take()
    world.answer(probe, replicas=(1, 2))


def test_an_interrupted_measurement_of_the_path_does_not_hold_up_the_calls():
    world = ScriptedClient.registered(bundles_max=1)
    provoke_measurement(world)
    interrupt_measurement(world)
    assert [request.message.operations for request in world.take()] == [(b"waiting",)]


def test_an_interrupted_measurement_of_the_path_is_repeated_if_the_delay_lasts():
    """A lasting slowdown ends the primary's term early, just when the client measures the path."""
    world = ScriptedClient.registered(bundles_max=1)
    provoke_measurement(world)
    interrupt_measurement(world)
    sent = []
    for _ in range(5):
        world.submit(b"waiting", timeout=30)
        sent.append(world.take()[-1])
        world.pass_time(4.5)
        world.answer(sent[-1], replicas=(1, 2))
    assert URGENT_NO_OP[1] in [request.message.operations for request in sent]


def test_a_client_that_was_idle_measures_the_path_before_its_first_call():
    cluster = Queueing(capacity=1000)
    cluster.offer(0.01, 2)
    cluster.path_s = 1.5
    cluster.wait(2 * IDLE_S)
    waiters = cluster.offer(0.02, 10)
    cluster.wait(5)
    assert sum(bool(waiter.result) for waiter in waiters) > 0.9 * len(waiters)


def test_clients_pause_if_even_one_call_each_is_too_many():
    cluster = Queueing(capacity=3, clients=24)
    cluster.offer(3, 30)
    assert cluster.goodput(3, 60) > 0.8


def test_a_call_that_cannot_finish_in_time_fails_as_not_executed():
    cluster = Queueing(capacity=10)
    cluster.offer(3, 10)
    waiters = cluster.offer(3, 10)
    cluster.wait(5)
    errors = [waiter.error for waiter in waiters if waiter.error]
    assert errors
    assert all(isinstance(error, Timeout) and error.executed == "no" for error in errors)
    assert "calls arrive faster" in str(errors[0])


def test_a_call_that_is_not_sent_fails_before_its_deadline():
    """The caller of a gateway has the same deadline, and would otherwise never see the answer."""
    cluster = Queueing(capacity=10)
    cluster.offer(3, 10)
    waiters = [cluster.call(timeout=5) for _ in range(50)]
    cluster.offer(3, 4.9)
    assert all(waiter.done() for waiter in waiters)


@pytest.mark.parametrize("view", [0, 1], ids=["a pause", "a view change"])
def test_a_pause_of_most_of_the_timeout_fails_no_call(view: int):
    cluster = Queueing(capacity=1000)
    cluster.offer(0.02, 1)
    cluster.wait(1)
    cluster.busy_until = cluster.now + 4
    cluster.view = view
    waiters = cluster.offer(0.05, 3)
    cluster.wait(5)
    assert all(waiter.result for waiter in waiters)


def test_after_an_outage_every_call_that_has_time_left_succeeds():
    cluster = Queueing(capacity=1000)
    cluster.busy_until = cluster.now + 60
    cluster.call(timeout=30)
    cluster.wait(35)
    waiters = cluster.offer(0.001, 50, timeout=30)
    cluster.wait(1)
    assert all(waiter.result for waiter in waiters)


def test_slow_calls_in_the_past_do_not_hold_back_a_burst_of_quick_ones():
    cluster = Queueing(capacity=1 / 3)
    for _ in range(2):
        cluster.call()
        cluster.wait(20)
    cluster.capacity = 1000
    waiters = [cluster.call(timeout=2) for _ in range(1000)]
    cluster.wait(2)
    assert all(waiter.result for waiter in waiters)


def test_a_caller_whose_every_call_takes_most_of_its_timeout_is_not_held_back():
    cluster = Queueing(capacity=1 / 4.5)
    for _ in range(5):
        waiter = cluster.call(timeout=5)
        cluster.wait(4.6)
        assert waiter.result


def test_a_patient_caller_is_served_although_the_others_cancel():
    cluster = Queueing(capacity=10)
    cluster.offer(3, 10, timeout=30, cancel_after=2)
    patient = cluster.call(timeout=30)
    cluster.offer(3, 5, timeout=30, cancel_after=2)
    cluster.wait(10)
    assert patient.result


def test_the_primary_gets_no_second_copy_of_a_request_that_is_no_slower_than_the_last():
    world = ScriptedClient.registered()
    world.submit(b"first")
    world.pass_time(1)
    world.answer(world.take()[0], replicas=(1, 2))
    world.submit(b"second")
    world.pass_time(1.9)
    assert world.receivers() == [0, 1, 2, 3]
    world.pass_time(2)
    assert world.receivers() == [0, 1, 2, 3]


# --- renewals


@pytest.mark.parametrize("lease", [1, 300, 2**63 - 1])
def test_a_renewal_is_recognised(lease: int):
    assert is_renewal(kv.encode_lease_keep_alive(lease))
    assert not is_renewal(kv.encode_lease_revoke(lease))


@pytest.mark.parametrize("limit", [{"bundles_max": 1}, {"calls_max": 1}, {"bundles_max": 1000}], ids=str)
def test_a_renewal_goes_to_all_replicas_at_once_whichever_limit_other_calls_have_reached(limit: dict[str, int]):
    world = ScriptedClient.registered(4, bundle_operations_max=1, **limit)
    world.submit(*[b"put"] * 200)
    world.take()
    world.submit(RENEWAL)
    assert [request.message.operations for _, request in world.connections.sent] == [(RENEWAL,)] * 4


def test_a_renewal_does_not_wait_for_the_calls_that_delay_a_change_of_certificate():
    world = ScriptedClient.registered()
    world.submit(b"slow")
    world.take()
    world.dispatcher.drain()
    world.submit(b"put", RENEWAL)
    assert [request.message.operations for request in world.take()] == [(RENEWAL,)]


def test_a_flood_of_renewals_is_limited_and_leaves_room_for_other_calls():
    world = ScriptedClient.registered(bundles_max=2, bundle_operations_max=1)
    world.submit(*[RENEWAL] * 10, b"put")
    assert [request.message.operations[0] for request in world.take()] == [RENEWAL, RENEWAL, b"put"]


# --- bulk loads


@pytest.mark.parametrize(("bundles_max", "result_bytes", "in_flight"), [(4, 1, 16), (4, 4000, 4), (1, 1, 1)])
def test_more_full_bundles_are_in_flight_if_their_results_are_short(
    bundles_max: int, result_bytes: int, in_flight: int
):
    world = ScriptedClient.registered(bundles_max=bundles_max)
    world.submit(*[b"put"] * 5000)
    world.answer(world.take()[0], replicas=(1, 2), results=(encode_ok(bytes(result_bytes)),) * 256)
    assert world.dispatcher.in_flight == in_flight
