"""However many clients are Byzantine, correct clients are served and a correct primary does not time out."""

import pytest

from bft.consensus.effects import ViewChangeCause
from bft.sim.byzantine_clients import NAMES, SWARM, parse
from bft.sim.options import LONG_TERMS, Family, SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.simulation import scenario, simulate

pytestmark = pytest.mark.sim


def latency_ns(run):
    """Return the mean latency of requests from correct clients, in virtual time."""
    return sum(run.latencies_ns) / len(run.latencies_ns)


@pytest.fixture(scope="module")
def fault_free():
    return scenario(fault_phase_ns=SECOND)


@pytest.mark.slow
@pytest.mark.parametrize("behaviour", NAMES)
def test_three_byzantine_clients_at_most_double_latency_and_cause_no_view_change(behaviour, fault_free):
    """The checker also verifies that every table stays within its size limit."""
    run = scenario(fault_phase_ns=SECOND, limits=LONG_TERMS, byzantine_clients=(behaviour,) * 3)
    assert run.view_changes == 0
    assert run.accepted == fault_free.accepted
    assert latency_ns(run) <= 2 * latency_ns(fault_free)


@pytest.mark.slow
@pytest.mark.parametrize("behaviour", ["flood", "flood_backups"])
def test_a_request_flood_delays_correct_clients_only_by_a_bounded_time(behaviour):
    """Twelve clients send about five times what the cluster can order with one single-request batch at a time.

    This test found that four clients could fill the request table, which was served in arrival order. Correct clients
    waited for seconds or were rejected, and a correct primary timed out. The flood may end its term early, because the
    clients really wait longer than before, but the checker holds that to the ration.
    """
    flooded = scenario(
        fault_phase_ns=SECOND, requests=4, batch_requests_max=1, pipeline_depth=1, byzantine_clients=(behaviour,) * 12
    )
    for timeout in (ViewChangeCause.REQUEST_TIMEOUT, ViewChangeCause.NEW_VIEW_TIMEOUT):
        assert f"view change: {timeout}" not in flooded.coverage
    assert flooded.accepted == 12
    # Each client has a turn every 18 batches of about 6 ms: 12 hostile clients, 3 correct ones, 3 relaying backups.
    assert max(flooded.latencies_ns) < 3 * 18 * 6_000_000


@pytest.mark.slow
@pytest.mark.parametrize("behaviour", NAMES)
def test_the_guarantees_hold_with_byzantine_clients_and_a_byzantine_primary_together(behaviour):
    scenario(fault_phase_ns=SECOND, byzantine_clients=(behaviour,), byzantine=((0, "equivocate_one"),), loss=0.02)


def hostile_seeds():
    return [seed for seed in range(100) if SimOptions.draw(seed, 4).byzantine_clients]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_random_byzantine_clients_cannot_stop_the_cluster(seed):
    simulate(SimOptions.draw(hostile_seeds()[seed], 4))


def test_some_seeds_include_byzantine_clients():
    drawn = [SimOptions.draw(seed, 4).byzantine_clients for seed in range(40)]
    assert any(drawn)
    assert not all(drawn)


def test_disabling_byzantine_clients_leaves_the_other_faults_of_a_seed_unchanged():
    for seed in range(20):
        all_on = SimOptions.draw(seed, 4)
        without = SimOptions.draw(seed, 4, tuple(f for f in Family if f is not Family.BYZANTINE_CLIENT))
        assert (all_on.byzantine, all_on.requests, all_on.loss) == (without.byzantine, without.requests, without.loss)


@pytest.mark.parametrize("text", ["nonsense", "flood:count", "flood:hours=3", "flood+", ""])
def test_an_invalid_client_behaviour_is_rejected(text):
    with pytest.raises(ValueError, match=r"behaviour|key=integer"):
        parse(text)


def test_every_client_behaviour_of_the_swarm_can_be_parsed():
    assert all(parse(text) for text in SWARM)


@pytest.mark.parametrize("seed", range(3))
def test_requests_received_before_their_session_is_known_do_not_depose_the_primary(seed):
    """Replica 3 is partitioned when the session opens, and is the only one to receive requests outside its window."""
    run = scenario(
        seed,
        byzantine=((0, "after(1500ms, silent)"),),
        byzantine_clients=("few_backups:reach=1",),
        rounds=((1500 * MS, ((0, 1, 2), (3,))),),
        fault_phase_ns=3 * SECOND,
        requests=40,
        think_ns=40 * MS,
    )
    assert run.view == 1


@pytest.mark.slow
def test_a_replayed_registration_may_open_a_new_session_after_an_eviction():
    """This is harmless, because only the client that registered can use either session."""
    simulate(SimOptions.draw(400143, 4))
