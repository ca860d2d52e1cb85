"""Reconfiguration during requests and faults keeps a single history across epochs, and loses no accepted result."""

from dataclasses import replace

import pytest

from bft.execution.convictions import Convictions
from bft.sim import simulation
from bft.sim.options import SimOptions
from bft.sim.simulation import scenario, simulate
from bft.sim.violation import Violation

pytestmark = pytest.mark.sim


@pytest.mark.parametrize("n", [4, 5, 6, 7])
def test_clusters_of_four_to_seven_keep_working_through_reconfigurations(n):
    assert scenario(n, n=n, changes=3).accepted == 36


@pytest.mark.parametrize("behaviour", ["equivocate_votes", "silent", "replay"])
def test_a_faulty_replica_cannot_block_an_epoch_change(behaviour):
    assert scenario(1, byzantine=((0, behaviour),), changes=2).accepted == 36


def test_replicas_that_crash_during_an_epoch_change_join_the_next_epoch():
    assert scenario(2, n=7, crashes=10, planned_stops=4, changes=3).accepted == 36


def test_a_conviction_follows_a_replica_when_it_is_renumbered(monkeypatch):
    monkeypatch.setattr(simulation, "draw_previous", lambda *_: (1, 0, 2, 3))
    settings = {"byzantine": ((0, "equivocate_split"),), "changes": 1, "requests": 4}
    assert scenario(1, **settings).convicted == (1,)
    monkeypatch.setattr(Convictions, "renumber", lambda *_: None)
    with pytest.raises(Violation, match="convictions carried over"):
        scenario(1, **settings)


def test_about_one_seed_in_ten_includes_reconfigurations():
    drawn = [seed for seed in range(100) if SimOptions.draw(seed, 4).changes]
    assert 5 <= len(drawn) <= 25
    simulate(replace(SimOptions.draw(drawn[0], 4), requests=10))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [200050, 200127])
def test_a_damaged_state_is_repaired_before_or_after_a_reconfiguration(seed):
    simulate(SimOptions.draw(seed, 4))


@pytest.mark.slow
def test_replicas_fetch_the_state_from_a_single_source_over_slow_links():
    simulate(SimOptions.draw(200645, 4))
