"""A primary that delays requests by just under the timeout is replaced, but a correct primary is not."""

from dataclasses import replace

import pytest

from bft.consensus.effects import ViewChangeCause
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.simulation import Simulation

pytestmark = pytest.mark.sim


def world(seed: int = 1, n: int = 4, requests: int = 60, **settings) -> Simulation:
    ran = Simulation(SimOptions(seed=seed, n=n, requests=requests, **settings))
    ran.run()
    return ran


def middle(latencies_ns: list[int]) -> int:
    return sorted(latencies_ns)[len(latencies_ns) // 2]


@pytest.mark.parametrize("n", [4, pytest.param(7, marks=pytest.mark.slow)])
@pytest.mark.parametrize("seed", range(2))
def test_a_primary_that_delays_just_under_the_timeout_is_rotated_out(n, seed):
    """Latency returns to normal although no request times out, not even one that waits for the previous batch."""
    # Clients send only a random sample to the backups, which may need almost sixty requests to detect the delay.
    ran = world(seed, n, 80, byzantine=((0, "delay(ms=400)"),), request_timeout_ns=SECOND)
    causes = ran.checker.causes
    assert causes[ViewChangeCause.SLOW_PRIMARY] > 0
    assert causes[ViewChangeCause.REQUEST_TIMEOUT] == 0
    attacked = [latency for client in ran.clients for latency in client.latencies_ns[:5]]
    recovered = [latency for client in ran.clients for latency in client.latencies_ns[-20:]]
    assert middle(recovered) * 10 < middle(attacked)
    assert {host.core.view for host in ran.hosts[1:] if host.core is not None} == {1}


@pytest.mark.slow
@pytest.mark.parametrize("n", [4, 7])
@pytest.mark.parametrize(
    "trouble",
    [
        {"delay_ns": 300 * MS},
        {"delay_ns": 50 * MS, "loss": 0.2},
        {"pauses": 4},
        {"sync_ns": 100 * MS},
        {"reorder": 0.3},
        {"loss": 0.25},
        {"byzantine_clients": ("flood_backups", "two_faced")},
    ],
    ids=str,
)
def test_cluster_wide_slowness_is_not_blamed_on_the_primary(n, trouble):
    """Such conditions may cause timeouts, but they must not trigger the slow-primary detector."""
    ran = world(1, n, request_timeout_ns=20 * SECOND, **trouble)
    assert ran.checker.causes[ViewChangeCause.SLOW_PRIMARY] == 0


@pytest.mark.parametrize(("n", "liars"), [(4, (3,)), pytest.param(7, (5, 6), marks=pytest.mark.slow)])
def test_f_faulty_backups_cannot_get_the_primary_deposed_as_slow(n, liars):
    for behaviour in ("delay(ms=700)", "early_commits", "view_change_spam(jump=1)"):
        ran = world(1, n, byzantine=tuple((liar, behaviour) for liar in liars), request_timeout_ns=SECOND)
        assert ran.checker.causes[ViewChangeCause.SLOW_PRIMARY] == 0


def test_a_flooded_primary_is_not_deposed_as_slow_with_two_replicas_down():
    options = SimOptions.draw(208, 7)
    assert (options.crash_stop, options.byzantine, options.batch_requests_max) == ((1, 6), (), 8)
    ran = Simulation(options)
    ran.watch(10 * SECOND)
    assert ran.checker.causes[ViewChangeCause.SLOW_PRIMARY] == 0


def test_floods_without_link_cuts_or_restarts_cause_no_view_change():
    """The seed's link cuts and restarts briefly take out more than f replicas, which would double the timeouts."""
    drawn = replace(SimOptions.draw(208, 7), asymmetric_cuts=0, restarts=0, planned_stops=0)
    ran = Simulation(drawn)
    ran.watch(10 * SECOND)
    assert not any(ran.checker.causes.values())
    assert all(client.done for client in ran.clients[: drawn.clients])
