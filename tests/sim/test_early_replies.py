"""Early replies and late votes in whole clusters, with power losses or a replica that sends only early replies."""

import pytest

from bft.consensus.late_votes import LateVotes
from bft.sim.options import SimOptions
from bft.sim.scheduler import SECOND
from bft.sim.simulation import scenario
from bft.sim.violation import Violation

pytestmark = pytest.mark.sim

OUTAGES = {"power_losses": 4, "clients": 1, "in_flight": 1, "requests": 20, "think_ns": 200_000_000}


def test_accepted_results_and_progress_survive_power_losses():
    run = scenario(**OUTAGES)
    assert (run.accepted, run.accused) == (20, ())


@pytest.mark.parametrize("n", [1, 2, 3])
def test_clusters_of_fewer_than_four_replicas_change_views_after_a_power_loss(n):
    run = scenario(n=n, **OUTAGES)
    assert run.accepted == 20
    assert run.view > 0


@pytest.mark.usefixtures("without_rule_checks")
def test_simulated_power_losses_hit_votes_that_are_not_yet_on_disk(monkeypatch):
    monkeypatch.setattr(LateVotes, "end_replay", lambda _: None)
    with pytest.raises(Violation, match=r"detected amnesia, but has not lost|contradicted itself"):
        scenario(**OUTAGES)


def test_a_request_acknowledged_only_by_early_replies_is_eventually_executed_everywhere():
    """The primary hides the last batch from one backup, so none commits it, and the client does not retransmit."""
    liar = "after(1s, early_replies_alone + silent_to_f + stalled_transfer)"
    run = scenario(seed=1, clients=1, requests=2, in_flight=1, think_ns=2 * SECOND, byzantine=((0, liar),))
    assert (run.accepted, run.view) == (2, 1)


def test_some_seeds_include_power_losses():
    assert 25 < sum(SimOptions.draw(seed, 4).power_losses > 0 for seed in range(100)) < 55
