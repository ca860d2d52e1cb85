"""Which requests a client broadcasts to all replicas on the first attempt."""

from itertools import chain, repeat
from random import Random

import pytest
from msgspec.structs import replace

from bft.client.protocol.collector import AcceptedOutcome
from bft.client.protocol.primary_probe import PrimaryProbe
from tests.unit.client.world import ScriptedClient, outcome_of, reply_of, signed_request


class Caller:
    """Waits for each reply, and measures which part of its requests the probe sends to all."""

    def __init__(self, idle_s: float = 0.0) -> None:
        self.idle_s = idle_s  # after each reply
        self.probe = PrimaryProbe(Random(1).random)
        self.now = 0.0
        self.hedged = 0

    def call(self, count: int, *, seen_s: float, unseen_s: float | None = None, outstanding: int = 1) -> float:
        chosen = 0
        for _ in range(count):
            to_all = self.probe.chooses(self.now, outstanding=outstanding)
            took = seen_s if to_all else unseen_s or seen_s
            self.hedged += not to_all and took > self.probe.hedge_s
            self.now += took / outstanding
            self.probe.observe(took, self.now, to_all=to_all, outstanding=outstanding)
            self.now += self.idle_s
            chosen += to_all
        return chosen / count


@pytest.mark.parametrize(("latency_s", "fraction"), [(0.003, 1 / 16), (0.025, 1 / 8), (0.7, 1 / 4)])
def test_the_sample_grows_with_the_latency(latency_s, fraction) -> None:
    assert Caller().call(4000, seen_s=latency_s) == pytest.approx(fraction, rel=0.15)


def test_a_busy_client_samples_about_one_of_its_outstanding_requests() -> None:
    assert Caller().call(8000, seen_s=0.7, outstanding=50) == pytest.approx(1 / 50, rel=0.2)


@pytest.mark.parametrize(("batch_requests", "fraction"), [(0, 1 / 4), (8, 1 / 8), (10**9, 1 / 16)])
def test_the_sample_shrinks_to_its_minimum_when_many_clients_share_a_batch(batch_requests, fraction) -> None:
    caller = Caller()
    caller.probe.note_batch(batch_requests)
    assert caller.call(4000, seen_s=0.7) == pytest.approx(fraction, rel=0.15)


def test_one_replica_cannot_make_a_batch_look_larger() -> None:
    outcome = outcome_of(signed_request(b"a"))
    replies = replace(reply_of(outcome, 0), count=500), replace(reply_of(outcome, 1), count=3)
    assert AcceptedOutcome(outcome, replies).batch_requests == 3


@pytest.mark.parametrize("unseen_s", [0.006, 0.008, 0.02, 0.25, 0.5])
def test_a_primary_that_is_prompt_only_for_the_sample_wastes_little_time(unseen_s) -> None:
    caller = Caller()
    caller.call(8000, seen_s=0.005, unseen_s=unseen_s)
    assert caller.now < 1.3 * 8000 * 0.005


@pytest.mark.parametrize("unseen_s", [0.008, 0.015])  # a hedge ends longer waits
def test_it_wastes_as_little_of_a_mostly_idle_client(unseen_s) -> None:
    caller = Caller(idle_s=0.2)
    caller.call(8000, seen_s=0.005, unseen_s=unseen_s)
    assert caller.now - 8000 * caller.idle_s < 1.4 * 8000 * 0.005


def test_an_idle_client_stops_watching_after_a_minute() -> None:
    caller = Caller(idle_s=1)
    caller.call(100, seen_s=0.005)
    caller.call(3, seen_s=0.005, unseen_s=2)
    assert caller.call(50, seen_s=0.005) == 1
    caller.call(20, seen_s=0.005)
    assert caller.call(200, seen_s=0.005) < 0.15


def test_the_sample_shrinks_again_when_the_primary_stops_delaying() -> None:
    caller = Caller()
    assert caller.call(1000, seen_s=0.005, unseen_s=0.5) > 0.9
    caller.call(2000, seen_s=0.005)
    assert caller.call(1000, seen_s=0.005) < 0.1


def test_the_client_adapts_to_a_permanently_slower_network() -> None:
    caller = Caller()
    caller.call(100, seen_s=0.003)
    caller.call(100, seen_s=0.7)
    assert caller.call(1000, seen_s=0.7) < 0.3


@pytest.mark.parametrize("slower", [4, 10, 100])
def test_a_cluster_that_becomes_slow_for_all_requests_gets_only_a_few_hedges(slower) -> None:
    """More copies would feed an overload."""
    caller = Caller()
    caller.call(1000, seen_s=0.005)
    caller.call(1000, seen_s=0.005 * slower)
    assert 0 < caller.hedged <= 10


def test_a_large_request_is_not_sampled_because_no_backup_would_measure_it() -> None:
    world = ScriptedClient.registered(chance=lambda: 0.0)
    world.submit(bytes(100_000))
    assert world.receivers() == [0]


def test_a_request_chosen_as_a_probe_is_broadcast_on_its_first_attempt() -> None:
    world = ScriptedClient.registered(chance=lambda: 0.0)
    world.submit(b"a")
    assert sorted(world.receivers()) == [0, 1, 2, 3]


def after_a_sample_of_10_ms(**settings) -> ScriptedClient:
    chances = chain([1.0, 0.0], repeat(1.0))  # the registration comes first
    world = ScriptedClient.registered(chance=lambda: next(chances), **settings)
    world.submit(b"sampled")
    world.pass_time(0.01)
    world.answer(world.take()[0], replicas=range(world.weak))
    return world


def test_a_request_is_hedged_once_it_has_waited_three_times_as_long_as_the_sample() -> None:
    world = after_a_sample_of_10_ms()
    world.submit(b"ignored")
    world.pass_time(0.029)
    assert world.receivers() == [0]
    world.pass_time(0.002)
    assert {1, 2, 3} <= set(world.receivers())


def test_a_large_request_is_not_hedged() -> None:
    world = after_a_sample_of_10_ms()
    world.submit(bytes(100_000))
    world.pass_time(0.1)
    assert world.receivers() == [0]


def test_a_client_with_many_requests_in_flight_hedges_only_the_first_ones() -> None:
    world = after_a_sample_of_10_ms(bundle_operations_max=1, bundles_max=128)
    world.submit(*[bytes(20_000)] * 20)
    world.pass_time(0.1)
    assert 0 < world.receivers().count(3) <= 3


@pytest.mark.parametrize(("chance", "to_all"), [(1 / 101, 100), (1 / 99, 0)])
def test_requests_sent_together_are_equally_likely_to_be_broadcast(chance, to_all) -> None:
    world = ScriptedClient.registered(chance=lambda: chance, bundle_operations_max=1, bundles_max=128)
    world.submit(*[b"operation"] * 100)
    assert world.receivers().count(3) == to_all


def test_queued_calls_do_not_lower_the_broadcast_probability() -> None:
    world = ScriptedClient.registered(
        chance=lambda: 1 / 17, session_window=16, bundle_operations_max=1, bundles_max=128
    )
    world.submit(*[b"operation"] * 200)
    assert world.receivers().count(3) == 16
