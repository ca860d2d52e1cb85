"""A primary that wastes time is replaced, and a cluster with correct primaries loses little by looking for one."""

from dataclasses import replace

import pytest

from bft.consensus.effects import ViewChangeCause
from bft.consensus.liveness import terms
from bft.protocol.parameters import Thresholds
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.search.screening import Attack, measure
from bft.sim.simulation import Simulation
from bft.sim.violation import Violation
from tests.helpers.seeds import some_of

pytestmark = pytest.mark.sim


def world(seed: int = 1, n: int = 4, requests: int = 60, **settings) -> Simulation:
    ran = Simulation(SimOptions(seed=seed, n=n, requests=requests, **settings))
    ran.run()
    return ran


def middle(latencies_ns: list[int]) -> int:
    return sorted(latencies_ns)[len(latencies_ns) // 2]


@pytest.mark.parametrize("n", [4, pytest.param(7, marks=pytest.mark.slow)])
@pytest.mark.parametrize("seed", some_of(2))
def test_a_primary_that_delays_just_under_the_timeout_is_rotated_out(n, seed):
    """Latency returns to normal although no request times out, not even one that waits for the previous batch."""
    # Clients send only a random sample to the backups, which may need almost sixty requests to detect the delay.
    ran = world(seed, n, 80, byzantine=((0, "delay(ms=400)"),), request_timeout_ns=SECOND)
    causes = ran.checker.causes
    assert causes[ViewChangeCause.SLOW_PRIMARY] + causes[ViewChangeCause.TERM_OVER] > 0
    assert causes[ViewChangeCause.REQUEST_TIMEOUT] == 0
    recovered = [latency for client in ran.clients for latency in client.latencies_ns[-20:]]
    assert middle(recovered) < 40 * MS


@pytest.mark.slow
@pytest.mark.parametrize("n", [4, 7])
@pytest.mark.parametrize(
    "trouble",
    [
        {"delay_ns": 50 * MS, "loss": 0.2},
        {"pauses": 4},
        {"sync_ns": 100 * MS},
        {"reorder": 0.3},
        {"loss": 0.25},
        {"byzantine_clients": ("flood_backups", "two_faced")},
    ],
    ids=str,
)
def test_noise_that_is_small_beside_the_timeout_is_not_blamed_on_the_primary(n, trouble):
    ran = world(1, n, request_timeout_ns=20 * SECOND, **trouble)
    assert ran.checker.causes[ViewChangeCause.SLOW_PRIMARY] == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("n", "timeout_s", "changes_max"),
    [(4, 2, 3), pytest.param(7, 8, 2, marks=pytest.mark.slow), pytest.param(7, 2, 7, marks=pytest.mark.slow)],
)
def test_jitter_ends_terms_early_only_if_it_is_large_beside_the_timeout(n, timeout_s, changes_max):
    """Calls take 0.4 s, give or take as much.  The lowest of three short terms' means is then too low a par."""
    ran = world(1, n, 100, delay_ns=100 * MS, request_timeout_ns=timeout_s * SECOND)
    assert 0 < max(host.core.view for host in ran.hosts if host.core) <= changes_max
    assert not ran.checker.causes[ViewChangeCause.REQUEST_TIMEOUT]


@pytest.mark.slow
@pytest.mark.parametrize(("n", "liars"), [(4, (3,)), (7, (5, 6))])
def test_f_faulty_backups_cannot_get_the_primary_deposed_as_slow(n, liars):
    for behaviour in ("delay(ms=700)", "early_commits", "view_change_spam(jump=1)"):
        ran = world(1, n, byzantine=tuple((liar, behaviour) for liar in liars), request_timeout_ns=SECOND)
        assert ran.checker.causes[ViewChangeCause.SLOW_PRIMARY] == 0


@pytest.mark.slow
def test_floods_cause_no_timeout_with_two_replicas_down():
    """The flooding clients make the primaries look slow, so the lead keeps passing the replicas that are down."""
    drawn = replace(SimOptions.draw(208, 7), asymmetric_cuts=0, restarts=0, planned_stops=0)
    assert (drawn.crash_stop, drawn.byzantine) == ((1, 6), ())
    ran = Simulation(drawn)
    ran.watch(10 * SECOND)
    assert ran.checker.causes[ViewChangeCause.ABSENT_PRIMARY]
    assert not ran.checker.causes[ViewChangeCause.REQUEST_TIMEOUT]
    assert not ran.checker.causes[ViewChangeCause.NEW_VIEW_TIMEOUT]
    assert all(client.done for client in ran.clients[: drawn.clients])


@pytest.mark.slow
def test_the_agreed_clock_stays_within_its_bounds_although_terms_are_too_short_to_find_it_held_back():
    """The simulator's checks of the clock are the assertion."""
    short = (("thresholds", Thresholds(term_timeouts=1)),)
    ran = world(byzantine=((0, "clock_behind(s=29)"),), leases=0.3, limits=short, think_ns=300 * MS)
    assert ran.checker.causes[ViewChangeCause.TERM_OVER]


def test_the_first_primary_has_a_par_in_the_second_term():
    """Otherwise it would complain alone, and one liar could complete a weak quorum."""
    ran = world(delay_ns=20 * MS, think_ns=20 * MS, requests=100, request_timeout_ns=2 * SECOND)
    assert {(host.core.view, host.core.complaint) for host in ran.hosts if host.core} == {(1, None)}


# --- the checker


def under_load() -> Simulation:
    return world(requests=80, delay_ns=40 * MS, think_ns=MS, in_flight=1, request_timeout_ns=SECOND)


def test_the_checker_lets_lost_time_end_a_term_as_planned_only_in_a_trial(monkeypatch):
    monkeypatch.setattr(terms.Terms, "_choose_predecessors", lambda _: [])
    with pytest.raises(Violation, match="complain"):
        under_load()


def test_the_checker_notices_a_term_that_ends_at_the_cost_of_the_restored_reserve(monkeypatch):
    monkeypatch.setattr(terms, "_TOLERATED", 0)  # so that every primary is slow
    assert under_load().checker.causes[ViewChangeCause.SLOW_PRIMARY]
    monkeypatch.setattr(terms.Terms, "_allowed_from_ns", property(lambda self: self._excused_ns + SECOND))
    with pytest.raises(Violation, match="complain"):
        under_load()


# --- at production settings


@pytest.mark.parametrize(
    "behaviour",
    [
        "strategy(ms=280,padding=250)",
        pytest.param("slow_primary(percent=20)", marks=pytest.mark.slow),
        pytest.param("strategy(ms=100,batch=1)", marks=pytest.mark.slow),
        pytest.param("strategy(ms=100,unseen_ms=900)", marks=pytest.mark.slow),
        pytest.param("strategy(ms=200,starved=1,rotate=1,mute=1)", marks=pytest.mark.slow),
    ],
)
def test_a_primary_that_wastes_most_of_the_time_is_replaced_within_seconds_in_a_new_cluster(behaviour):
    assert measure(Attack(4, ((0, behaviour),), after_trials=True), "wan", seconds=5).replaced_s is not None


@pytest.mark.slow
def test_good_behaviour_does_not_excuse_a_stall():
    row = measure(Attack(4, ((1, "strategy(honest_ms=10000,ms=1200)"),)), "wan", seconds=18)
    assert row.replaced_s is not None
    assert row.replaced_s > 12


@pytest.mark.slow
def test_forced_view_changes_leave_half_of_the_throughput():
    attack = Attack(7, ((1, "strategy(ms=900)"),), accomplices=((6, "strategy(usurp=1,complain=1)"),))
    assert measure(attack, "wan").share > 0.5


@pytest.mark.slow
def test_tenants_that_empty_the_ration_get_a_faulty_primary_only_its_turn():
    assert measure(Attack(4, ((1, "strategy(ms=1200)"),), tenants="look slow"), "wan", seconds=60).share > 0.6
