"""Clusters whose replicas lose their disks, or find an older copy in place: nothing is contradicted, all rejoin."""

from dataclasses import replace
from typing import Any

import pytest

from bft.sim.options import Family, SimOptions
from bft.sim.simulation import Simulation, scenario

pytestmark = pytest.mark.sim

DISKS: dict[str, Any] = {"requests": 15, "think_ns": 300_000_000}


@pytest.mark.parametrize("seed", range(4))
def test_four_replicas_lose_disks_one_after_another_and_rejoin(seed):
    scenario(seed, lost_disks=3, **DISKS)


@pytest.mark.parametrize("seed", range(4))
def test_a_rollback_is_noticed_when_the_network_delivers(seed):
    """Every peer answers: the replica lacks nothing that a peer holds, or detects amnesia; no replica is accused."""
    simulation = Simulation(SimOptions(seed=seed, rollbacks=3, **DISKS))
    assert simulation.run().accused == ()


def test_disks_are_lost_while_a_byzantine_replica_of_seven_lies():
    scenario(2, n=7, lost_disks=2, rollbacks=2, byzantine=((1, "equivocate_split"),), loss=0.1, crashes=4, **DISKS)


def test_a_copy_that_lacks_only_the_newest_snapshot_causes_no_amnesia():
    """Found by seed 210039: the copy held the certificate of a transferred state, but not yet the snapshot."""
    options = replace(
        SimOptions.draw(210039, 4), new_settings=0, byzantine=(), crash_stop=(), byzantine_clients=(), crashes=6
    )
    Simulation(replace(options, rollbacks=4, requests=30)).run()


def test_a_recovering_primary_of_an_idle_cluster_rejoins():
    """Found by seed 25: the primary lost its disk after the last request, and nobody filled the log up to H."""
    families = (Family.DUPLICATE, Family.PARTITION, Family.CRASH)
    drawn = replace(SimOptions.draw(25, 4, families), batch_requests_max=2, in_flight=1)  # as then
    Simulation(replace(drawn, lost_disks=2, byzantine=(), requests=15)).run()


def test_an_amnesiac_rejoins_an_idle_cluster_whose_primary_is_dead():
    """Found by seed 1801: no request was left to time the primary out, and nobody filled the log up to H."""
    scenario(0, n=7, crash_stop=(0,), lost_disks=1, clients=1, requests=1, checkpoint_interval=2, window=6)


@pytest.mark.parametrize(
    ("seed", "families"),
    [
        (401847, (Family.LOSS, Family.CRASH, Family.LOST_DISK, Family.ROLLBACK)),
        (403294, (Family.LOSS, Family.CRASH, Family.ROLLBACK)),
        (403312, (Family.CRASH, Family.LOST_DISK, Family.ROLLBACK)),
    ],
)
def test_a_copy_of_a_recovering_replicas_disk_is_noticed(seed, families):
    """The replica signed again after the copy was made; the bounds in the copy were too low for those statements."""
    Simulation(SimOptions.draw(seed, 4, families)).run()


@pytest.mark.parametrize(
    ("seed", "families"),
    [(703293, (Family.PARTITION, Family.PAUSE, Family.ROLLBACK)), (706450, (Family.DUPLICATE, Family.ROLLBACK))],
)
def test_a_recovering_primary_rejoins_also_while_another_replica_is_alone_in_a_view_change(seed, families):
    """The two other replicas refused to change the view: the needed view counts from the lone replica's view."""
    Simulation(SimOptions.draw(seed, 4, families)).run()


def test_statements_that_a_second_rollback_restores_are_durable_again():
    """Found by seed 806151: the copy held a CHECKPOINT that the first rollback had lost; the checker did not know."""
    Simulation(SimOptions.draw(806151, 4, (Family.PARTITION, Family.PAUSE, Family.ROLLBACK))).run()


def test_amnesiac_and_faulty_replicas_together_are_at_most_f():
    with pytest.raises(ValueError, match="too many faulty replicas"):
        SimOptions(seed=1, crash_stop=(1,), byzantine=((0, "silent"),))


def test_a_replica_was_shown_nothing_if_the_telling_answer_was_lost_and_its_sender_restarted():
    """Replica 0 answers the same question twice, and no longer knows the lost VIEW-CHANGE the second time."""
    Simulation(SimOptions.draw(910, 4)).run()
