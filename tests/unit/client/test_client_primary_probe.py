"""Which requests a client broadcasts to all replicas on the first attempt."""

import pytest

from bft.client.protocol.primary_probe import PrimaryProbe
from tests.unit.client.world import ScriptedClient


@pytest.fixture
def probe() -> PrimaryProbe:
    """The probe of a client whose requests have taken 5 ms so far."""
    probe = PrimaryProbe(lambda: 0.5)
    for to_all in (True, False) * 20:
        probe.observe(0.005, to_all=to_all, retried=False)
    return probe


def test_few_requests_are_broadcast_while_latency_is_normal(probe: PrimaryProbe) -> None:
    assert probe.fraction == 1 / 16
    assert not probe.chooses()


def test_a_quarter_of_requests_are_broadcast_when_latency_rises(probe: PrimaryProbe) -> None:
    """A slow cluster may be overloaded."""
    for _ in range(20):
        probe.observe(0.7, to_all=False, retried=False)
        probe.observe(0.7, to_all=True, retried=False)
    assert probe.fraction == 1 / 4


@pytest.mark.parametrize(("chance", "chosen"), [(1 / 101, True), (1 / 99, False)])
@pytest.mark.parametrize("latest_s", [0.005, 0.7])
def test_about_one_of_many_outstanding_requests_is_broadcast(chance: float, latest_s: float, *, chosen: bool) -> None:
    probe = PrimaryProbe(lambda: chance)
    probe.observe(0.005, to_all=False, retried=False)
    probe.observe(latest_s, to_all=False, retried=False)
    assert probe.chooses(outstanding=100) is chosen


def test_nearly_all_requests_are_broadcast_if_only_broadcast_requests_are_fast(probe: PrimaryProbe) -> None:
    for _ in range(20):
        probe.observe(0.7, to_all=False, retried=False)
        probe.observe(0.005, to_all=True, retried=False)
    assert probe.fraction == 15 / 16


def test_a_few_requests_are_broadcast_after_a_retransmission(probe: PrimaryProbe) -> None:
    probe.observe(0.005, to_all=False, retried=True)
    assert [probe.chooses() for _ in range(6)] == [True] * 4 + [False] * 2


def test_a_busy_client_does_not_broadcast_more_after_a_retransmission(probe: PrimaryProbe) -> None:
    """Otherwise an overloaded cluster gets four more broadcasts for each late request, and stays overloaded."""
    probe.observe(0.005, to_all=False, retried=True)
    assert not any(probe.chooses(outstanding=16) for _ in range(6))


def test_a_few_milliseconds_of_extra_latency_do_not_increase_broadcasts(probe: PrimaryProbe) -> None:
    probe.observe(0.04, to_all=False, retried=False)
    assert probe.fraction == 1 / 16


def test_the_client_adapts_to_a_permanently_slower_network(probe: PrimaryProbe) -> None:
    for _ in range(200):
        probe.observe(0.7, to_all=True, retried=False)
        probe.observe(0.7, to_all=False, retried=False)
    assert probe.fraction == 1 / 16


def test_a_request_chosen_as_a_probe_is_broadcast_on_its_first_attempt() -> None:
    world = ScriptedClient.registered(chance=lambda: 0.0)
    world.submit(b"a")
    assert sorted(world.receivers()) == [0, 1, 2, 3]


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
