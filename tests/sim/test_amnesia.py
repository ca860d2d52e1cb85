"""Replicas whose disks are lost or rolled back to an older copy rejoin without contradicting themselves."""

from dataclasses import replace

import pytest

from bft.sim.options import Family, SimOptions
from bft.sim.simulation import Simulation, scenario

pytestmark = pytest.mark.sim


def test_a_rollback_that_loses_only_the_newest_snapshot_causes_no_amnesia():
    """Found by seed 210039: the copy held the certificate of a transferred state, but not yet the snapshot."""
    options = replace(
        SimOptions.draw(210039, 4), new_settings=0, byzantine=(), crash_stop=(), byzantine_clients=(), crashes=6
    )
    Simulation(replace(options, rollbacks=4, requests=30)).run()


def test_a_recovering_primary_of_an_idle_cluster_rejoins():
    """Found by seed 25: the primary lost its disk after the last request, and nobody filled the log up to H."""
    families = (Family.DUPLICATE, Family.PARTITION, Family.CRASH)
    drawn = replace(SimOptions.draw(25, 4, families), batch_requests_max=2, in_flight=1)  # the original values
    Simulation(replace(drawn, lost_disks=2, byzantine=(), requests=15)).run()


def test_an_amnesiac_rejoins_an_idle_cluster_whose_primary_is_dead():
    """Found by seed 1801: no pending request made the primary time out, and nobody filled the log up to H."""
    scenario(0, n=7, crash_stop=(0,), lost_disks=1, clients=1, requests=1, checkpoint_interval=2, window=6)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "families"),
    [(703293, (Family.PARTITION, Family.PAUSE, Family.ROLLBACK)), (706450, (Family.DUPLICATE, Family.ROLLBACK))],
)
def test_a_recovering_primary_rejoins_while_another_replica_is_stuck_in_a_view_change(seed, families):
    """The other two replicas used to refuse the view change, because the bound V was based on the straggler's view."""
    Simulation(SimOptions.draw(seed, 4, families)).run()


def test_votes_restored_by_a_second_rollback_count_as_durable_again():
    """Found by seed 806151: the checker missed that the copy contained a CHECKPOINT lost in the first rollback."""
    Simulation(SimOptions.draw(806151, 4, (Family.PARTITION, Family.PAUSE, Family.ROLLBACK))).run()


def test_crashed_and_byzantine_replicas_together_may_not_exceed_f():
    with pytest.raises(ValueError, match="too many faulty replicas"):
        SimOptions(seed=1, crash_stop=(1,), byzantine=((0, "silent"),))


@pytest.mark.slow
def test_the_checker_does_not_expect_a_lost_answer_to_reveal_amnesia():
    """Replica 0's first answer is lost. It restarts and answers again, but has forgotten the revealing VIEW-CHANGE."""
    Simulation(SimOptions.draw(910, 4)).run()
