"""Whole clusters under faults. `make sim` runs the full campaign of 200 seeds each for n = 4 and n = 7."""

import os
import subprocess
import sys

import pytest

from bft.consensus.replica import Replica
from bft.sim.byzantine import CATALOGUE, MeasuredRole
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.simulation import scenario, simulate
from tests.helpers.seeds import some_of

pytestmark = pytest.mark.sim

_PRINT_HASH = """
import sys
from dataclasses import replace
from bft.sim.options import SimOptions
from bft.sim.simulation import simulate
print(simulate(replace(SimOptions.draw(int(sys.argv[1]), int(sys.argv[2])), requests=6)).trace_hash)
"""


@pytest.mark.parametrize("seed", [0, *[pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 12)]])
def test_the_guarantees_hold_for_four_replicas_under_random_faults(seed):
    simulate(SimOptions.draw(6 + seed, 4))


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seed", some_of(8))
def test_the_guarantees_hold_for_seven_replicas_under_random_faults(seed):
    simulate(SimOptions.draw(seed, 7))


@pytest.mark.parametrize("n", [1, 2, *[pytest.param(n, marks=pytest.mark.slow) for n in (3, 5, 6, 10, 13)]])
def test_the_guarantees_hold_for_other_cluster_sizes_under_random_faults(n):
    simulate(SimOptions.draw(1, n))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [27, 30], ids=["an empty batch", "a segment that a crash undid"])
def test_a_lone_replica_that_executes_before_its_sync_raises_no_false_alarm(seed):
    simulate(SimOptions.draw(seed, 1))


@pytest.mark.slow
def test_several_view_changes_in_one_round_never_move_the_view_backwards():
    """A replica once granted an amnesiac a view change, entered a later view, and then carried out the old change."""
    simulate(SimOptions.draw(96, 7))


@pytest.mark.slow
def test_a_replica_that_lost_its_disk_fetches_a_hundred_segments_over_slow_links():
    """This takes five minutes over 300 ms links, which is longer than the simulator used to wait for the journal."""
    simulate(SimOptions.draw(1043, 4))


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_a_correct_client_is_served_on_a_slow_network_despite_floods():
    """Backups used to relay their whole backlog with every STATUS, which caused most of this run's 3 million events."""
    assert simulate(SimOptions.draw(30, 7)).events < 2_500_000


@pytest.mark.parametrize(("seed", "n"), [(3, 4), pytest.param(12, 7, marks=pytest.mark.slow)])
def test_the_trace_does_not_depend_on_the_python_hash_seed(seed, n):
    hashes = {
        subprocess.run(
            [sys.executable, "-c", _PRINT_HASH, str(seed), str(n)],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            check=True,
            text=True,
        ).stdout
        for hash_seed in ("1", "2")
    }
    assert len(hashes) == 1


@pytest.mark.slow
def test_different_seeds_give_different_traces():
    assert simulate(SimOptions.draw(1, 4)).trace_hash != simulate(SimOptions.draw(2, 4)).trace_hash


@pytest.mark.parametrize("n", [4, 7])
@pytest.mark.parametrize("behaviour", ["equivocate_split", "equivocate_one"])
def test_an_equivocating_primary_cannot_fork_and_is_convicted(n, behaviour):
    """OSDI'99 §4.2: no two correct replicas prepare different batches for the same view and sequence number.

    The evidence is then recorded in a batch.
    """
    run = scenario(n=n, byzantine=((0, behaviour),))
    assert run.accused == run.convicted == (0,)
    assert run.view == 1


def test_a_convicted_primary_is_replaced_without_waiting_for_a_timeout():
    """Replicas leave the view as soon as they have proof that its primary equivocated."""
    run = scenario(
        byzantine=((0, "equivocate_split"),), request_timeout_ns=60 * SECOND, view_change_timeout_ns=60 * SECOND
    )
    assert run.virtual_ns < 20 * SECOND


def test_a_silent_primary_is_replaced():
    run = scenario(byzantine=((0, "silent"),))
    assert run.view == 1


def test_f_silent_primaries_in_a_row_are_replaced():
    run = scenario(n=7, byzantine=((0, "silent"), (1, "silent")))
    assert run.view == 2


@pytest.mark.parametrize(
    "behaviour", ["silent", "delay", "drop_to", "lying_view_change", "forged_certificates", "wrong_transfer"]
)
def test_one_byzantine_backup_cannot_cause_a_view_change(behaviour):
    """A single backup cannot depose a correct primary. test_behaviours.py tries every faulty backup behaviour."""
    run = scenario(byzantine=((3, behaviour),))
    assert run.view == 0
    assert run.view_changes == 0


@pytest.mark.slow
@pytest.mark.parametrize("behaviour", [entry.name for entry in CATALOGUE if entry.role is not MeasuredRole.SOURCE])
def test_a_byzantine_primary_cannot_stop_the_cluster_even_with_message_loss(behaviour):
    scenario(byzantine=((0, behaviour),), loss=0.05, partitions=1)


def test_a_single_replica_cluster_keeps_working_after_a_checkpoint():
    assert scenario(n=1, checkpoint_interval=4).accepted == 36


def test_the_cluster_keeps_working_after_f_replicas_stop_permanently():
    run = scenario(n=7, crash_stop=(0, 4))
    assert run.accepted == 36


def test_replicas_agree_on_one_history_after_partitions_heal():
    run = scenario(partitions=4)
    assert run.accepted == 36


def test_a_partitioned_replica_catches_up_by_state_transfer():
    """When the replica returns, its peers have already dropped the missed batches. It catches up without new traffic.

    Partitions have random lengths, so only some of the seeds need a state transfer.
    """
    settings = {"partitions": 2, "checkpoint_interval": 2, "window": 4, "requests": 60, "think_ns": 50 * MS}
    assert any(scenario(seed=seed, **settings).transfers for seed in (0, 1, 3, 10))


def test_a_crash_of_every_replica_loses_nothing_that_was_acknowledged():
    run = scenario(crashes=16)
    assert run.accepted == 36


def test_the_guarantees_hold_when_replicas_process_many_events_per_round(monkeypatch):
    """As in production under load, a replica absorbs all queued events and then settles once."""
    settled = 0
    settle = Replica.settle

    def counted(core, now):
        nonlocal settled
        settled += not core._is_settled  # a round that only serves the journal passes no event to the core
        return settle(core, now)

    monkeypatch.setattr(Replica, "settle", counted)
    run = scenario(3, round_events_max=16, round_ns=5 * MS, crashes=3, loss=0.05)
    assert 0 < settled < run.events / 2


def test_wall_clock_drift_and_jumps_do_no_harm():
    run = scenario(clock_offset_ns=5 * SECOND, clock_drift_ppm=500, clock_steps=4)
    assert run.accepted == 36


@pytest.mark.slow
def test_slow_but_steady_progress_is_not_a_liveness_violation():
    """Found by seeds 70010 (n = 7) and 70022 (n = 4): every request was served, but not all of them in 240 s."""
    run = scenario(
        clients=1,
        in_flight=1,
        requests=60,
        delay_ns=SECOND,
        request_timeout_ns=20 * SECOND,
        view_change_timeout_ns=20 * SECOND,
    )
    assert run.done_ns > 240 * SECOND


def test_dry_runs_under_low_disk_space_do_not_change_results():
    assert scenario(requests=50, low_disks=8, crashes=2, byzantine=((0, "equivocate_one"),)).accepted > 0


@pytest.mark.parametrize("n", [4, pytest.param(7, marks=pytest.mark.slow)])
def test_replicas_repair_a_damaged_state_and_keep_working(n):
    run = scenario(n=n, requests=50, damages=6, crashes=2, loss=0.05)
    assert run.coverage["state repaired"] > 0
