"""Twins: two instances of a replica share one key, and the network is partitioned in every possible way."""

import pytest

from bft.sim.options import Family, SimOptions
from bft.sim.scheduler import MS
from bft.sim.search.run_twins import main, options_of
from bft.sim.simulation import scenario, simulate
from bft.sim.twins import LONG_NS, SHORT_NS, enumerate_scenarios, partitions, sample
from tests.helpers.seeds import some_of

pytestmark = pytest.mark.sim

_ONE_ROUND = list(enumerate_scenarios(4, depth=1))


def run(chosen):
    """Check safety after every event, progress after healing, and that only the twins are ever accused."""
    return simulate(options_of(chosen, 4))


def test_all_partitions_of_the_instances_are_enumerated():
    assert len(partitions(5, 2)) == 16  # Stirling numbers of the second kind: 1 + 15
    assert len(partitions(5, 3)) == 41  # + 25
    assert len(set(partitions(5, 3))) == 41


def test_symmetric_partitions_are_enumerated_only_once():
    groups = [chosen.rounds[0][1] for chosen in _ONE_ROUND if chosen.twin == 3 and chosen.rounds[0][0] == SHORT_NS]
    assert ((0, 1, 2, 3), (4,)) in groups or ((0, 1, 2, 4), (3,)) in groups
    assert not {((0, 1, 2, 3), (4,)), ((0, 1, 2, 4), (3,))} <= set(groups)


def test_a_sample_covers_every_twin_and_every_round_length():
    chosen = sample(4, depth=2, budget=40)
    assert len(chosen) <= 40
    assert {one.twin for one in chosen} == {0, 1, 2, 3}
    assert {length for one in chosen for length, _ in one.rounds} == {SHORT_NS, LONG_NS}


@pytest.mark.parametrize("part", some_of(4))
def test_twins_partitioned_for_one_round_cannot_fork_or_stall_the_cluster(part):
    for chosen in _ONE_ROUND[part::12]:
        run(chosen)


@pytest.mark.parametrize("chosen", sample(4, depth=2, budget=12))
def test_twins_partitioned_for_two_rounds_cannot_fork_or_stall_the_cluster(chosen):
    run(chosen)


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_the_guarantees_hold_in_every_single_round_twins_scenario():
    for chosen in _ONE_ROUND:
        run(chosen)


def test_twin_primaries_in_separate_partitions_are_accused_of_equivocation():
    """No faulty code is needed: both instances of replica 0 are correct, but propose different first batches."""
    rounds = ((SHORT_NS, ((0, 1, 2), (3, 4))), (SHORT_NS, ((0, 1), (2, 3, 4))))  # 4 is the second instance of 0
    assert scenario(twins=(0,), rounds=rounds, requests=6, think_ns=30 * MS).accused == (0,)


def test_random_twin_partitions_last_for_the_whole_fault_phase():
    drawn = [options for seed in range(80) if (options := SimOptions.draw(seed, 4)).twins]
    assert drawn
    assert all(sum(length for length, _ in options.rounds) == options.fault_phase_ns for options in drawn)


@pytest.mark.slow
@pytest.mark.parametrize("number", range(3))
def test_random_twin_scenarios_cannot_stop_the_cluster(number):
    seeds = [seed for seed in range(80) if SimOptions.draw(seed, 4, tuple(Family)).twins]
    simulate(SimOptions.draw(seeds[number], 4))


def test_a_campaign_reports_how_many_of_the_possible_scenarios_it_runs(capsys):
    assert main(["--depth", "2", "--budget", "3"]) == 0
    assert "running 3 of 2560 scenarios" in capsys.readouterr().out
