"""Dense runs are reproducible, their faults overlap, and each of their oracles can detect a bug."""

import gc
import weakref
from collections import Counter
from dataclasses import replace

import pytest

from bft.consensus.checkpoints import Checkpoints
from bft.consensus.clock import AgreedClock
from bft.consensus.effects import FetchedBody
from bft.consensus.replica import Replica
from bft.kv.encoding import decode_events
from bft.kv.types import Events
from bft.protocol.messages import Batch
from bft.replica.rounds.watches import Watches
from bft.sim.checkers.invariants import Checker
from bft.sim.checkers.true_time import TimeChecker
from bft.sim.clients import watchers
from bft.sim.dense import SIZES, dense_size, draw_dense
from bft.sim.machine.disk import SimulatedDisk
from bft.sim.operator import Operator
from bft.sim.options import SimOptions
from bft.sim.scheduler import SECOND
from bft.sim.search.shrinking import attempt, shrink
from bft.sim.simulation import Simulation, simulate
from bft.state.store import Store
from tests.sim.calm_runs import calm, first_failure

pytestmark = [pytest.mark.sim]


@pytest.mark.parametrize("n", range(4, 11))
@pytest.mark.essential
def test_a_dense_run_passes_for_every_cluster_size(n):
    assert simulate(draw_dense(n, n)).accepted


@pytest.mark.parametrize(
    ("seed", "n"),
    [
        pytest.param(1453, 4, id="a request enters the pool of an idle replica at a tick"),
        pytest.param(1474, 5, id="a deposed primary fetches batches beyond its own proposals"),
        pytest.param(2085, 7, id="a request exceeds the pool of its tenant"),
        pytest.param(2932, 4, id="a backup executes another batch than it voted for"),
        pytest.param(3841, 4, id="a late batch completes a checkpoint, which releases an early proposal"),
        pytest.param(4183, 4, id="a STATUS becomes due at the very end of a round"),
    ],
)
def test_a_seed_that_once_failed_passes(seed, n):
    options = replace(draw_dense(seed, n), handovers=0, wrong_clocks=0)  # they were added after these failures
    assert simulate(options).accepted


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(1410, id="a new process takes over a state to which the WAL does not lead"),
        pytest.param(2770, id="one step accepts an old proposal and ends a release"),
    ],
)
def test_a_seed_that_once_failed_at_a_switch_of_releases_passes(seed):
    assert simulate(replace(draw_dense(seed, 7), wrong_clocks=0)).accepted


def test_a_campaign_covers_every_cluster_size_from_four_to_ten():
    assert {dense_size(seed) for seed in range(1000)} == set(SIZES) == set(range(4, 11))


def test_the_same_seed_reproduces_the_same_run():
    hashes = [simulate(draw_dense(seed, 4)).trace_hash for seed in (1, 2, 1)]
    assert hashes[0] == hashes[2] != hashes[1]


def test_a_run_leaves_nothing_in_memory():
    """Each run used to leak a megabyte, through a reference cycle that the garbage collector could not see."""
    world = Simulation(draw_dense(1, 4))
    world.run()
    left = weakref.ref(world)
    del world
    gc.collect()
    assert left() is None


def test_most_dense_runs_combine_several_kinds_of_fault():
    crossing = ("lost_disks", "rollbacks", "crashes", "power_losses", "damages", "halts", "changes", "latecomers")
    drawn = [draw_dense(seed, dense_size(seed)) for seed in range(500)]
    counts = Counter([sum(bool(getattr(options, name)) for name in crossing) >= 2 for options in drawn])
    assert counts[True] > counts[False]


def test_some_dense_runs_have_a_wal_that_is_much_slower_than_the_network():
    drawn = (draw_dense(seed, 4) for seed in range(200))
    assert simulate(next(options for options in drawn if options.sync_ns >= 10 * options.delay_ns)).accepted


def fails_alone(options) -> bool:
    """Return whether the run fails without other faults. For example, a fault triggered by a restart needs a crash."""
    return attempt(calm(options.seed, questions=1)) is not None


def test_a_failing_run_shrinks_to_the_essential_fault(monkeypatch):
    monkeypatch.setattr(Operator, "ask", lambda *_: 1 // 0)
    drawn = (draw_dense(seed, 4) for seed in range(500))
    options = next(each for each in drawn if each.questions and each.holds and each.crashes and fails_alone(each))
    failure = attempt(options)
    assert failure is not None
    left = shrink(failure, seconds=float("inf")).options
    assert left.questions
    assert (left.holds, left.crashes) == (0, 0)


def test_replicas_of_two_epochs_run_at_the_same_time(monkeypatch):
    epochs, on_step = [], Checker.on_step

    def record(self, host, event, effects):
        epochs.append(host.parameters.begins.epoch)
        on_step(self, host, event, effects)

    monkeypatch.setattr(Checker, "on_step", record)
    for seed in range(3):
        simulate(calm(seed, changes=1, holds=4))
        if epochs != sorted(epochs):
            return
        epochs.clear()
    pytest.fail("each epoch began only when the one before had ended everywhere")


def test_a_replica_that_is_down_when_the_faults_end_may_stay_down():
    def one_stays_down(seed: int) -> bool:
        world = Simulation(calm(seed, crashes=3, outsiders=1))
        world.run()
        return not all(host.up for host in world.hosts)

    assert any(map(one_stays_down, range(30)))


def test_stopping_all_replicas_does_not_cause_endless_leadership_transfers():
    assert max(simulate(calm(seed, planned_stops=12)).view for seed in range(5)) <= 24


def test_the_checker_expects_no_events_from_a_denied_watch():
    options = replace(draw_dense(6061, 4), handovers=0)
    assert options.watched
    assert options.access_control
    simulate(options)


def test_a_lost_vote_for_a_saved_checkpoint_does_not_indicate_amnesia():
    options = replace(draw_dense(9732, 4), handovers=0)
    assert options.rollbacks
    simulate(options)


def test_the_checker_expects_no_checkpoint_vote_for_a_fetched_state_that_was_handed_over_unsaved():
    options = draw_dense(840, 4)
    assert options.typed
    simulate(options)


def test_a_checkpoint_vote_that_is_still_withheld_after_the_state_was_saved_is_detected(monkeypatch):
    monkeypatch.setattr(Checkpoints, "saved", lambda self, seq: self._saved.add(seq))
    assert "withholds its vote for checkpoint" in first_failure(lost_disks=1).signature


def test_two_concurrent_roll_calls_keep_every_table_within_its_bound():
    options = replace(draw_dense(2796, 7), handovers=0)
    assert options.changes == 2
    simulate(options)


def test_a_new_primary_may_record_a_batch_below_its_truncation_point(monkeypatch):
    """Its checkpoint can become stable while it fetches the batch.  Few seeds reach that, so the record is planted."""
    on_status_timeout = Replica._on_status_timeout
    truncate = SimulatedDisk.truncate
    truncated: dict[SimulatedDisk, int] = {}
    late_bodies = []

    def record_late_body(replica):
        if replica._checkpoints.truncated:
            replica._context.persist(FetchedBody(replica._checkpoints.truncated, Batch(1, ())))
        on_status_timeout(replica)

    def note_late_bodies(disk, seq):
        bodies = [record for record in disk.durable_records() if type(record) is FetchedBody]
        late_bodies.extend([body for body in bodies if body.seq <= truncated.get(disk, 0)])
        truncated[disk] = seq
        truncate(disk, seq)

    monkeypatch.setattr(SimulatedDisk, "truncate", note_late_bodies)
    monkeypatch.setattr(Replica, "_on_status_timeout", record_late_body)
    simulate(calm(1, requests=20))
    assert late_bodies


def test_blocks_left_to_the_scrub_do_not_count_as_leaked(monkeypatch):
    """Replica 3 fetches the state twice, and has no room to remember the blocks that it drops in between."""
    options = SimOptions(
        seed=0,
        clients=1,
        requests=60,
        think_ns=SECOND // 8,
        fault_phase_ns=8 * SECOND,
        checkpoint_interval=1,
        window=2,
        pipeline_depth=1,
        ballast=True,
        churn_seed=1,
        cut_off=((3, SECOND // 2, 2 * SECOND), (3, 5 * SECOND, 7 * SECOND)),
        limits=(("archive_batches_max", 2),),
        constants=(("state.garbage.WAITING_BYTES_MAX", 0),),
    )
    assert attempt(options) is None
    monkeypatch.setattr(Store, "left_to_scrub", 0)
    failure = attempt(options)
    assert failure is not None
    assert "a fetched block remains" in failure.violation.what


@pytest.mark.usefixtures("without_rule_checks")
class TestEachOracleCanFail:
    def test_a_clock_set_ahead_by_a_liar_is_detected(self, monkeypatch):
        monkeypatch.setattr(AgreedClock, "_ahead_ns", lambda *_: 0)
        assert "early in batch" in first_failure(liars=(0,), wrong_readings=0.9).violation.what

    def test_a_key_that_expires_early_is_detected(self, monkeypatch):
        monkeypatch.setattr(AgreedClock, "_ahead_ns", lambda *_: 0)
        monkeypatch.setattr(TimeChecker, "on_executed", lambda *_: None)
        assert "a key with a lease expired" in first_failure(liars=(0,), wrong_readings=0.9, leases=1.0).violation.what

    def test_a_lease_that_never_expires_is_detected(self, monkeypatch):
        monkeypatch.setattr(AgreedClock, "due_in_ns", lambda *_: None)
        assert "a lease has not expired" in first_failure(leases=1.0).violation.what

    def test_a_watch_that_is_never_woken_is_detected(self, monkeypatch):
        monkeypatch.setattr(Watches, "_wake", lambda *_: None)
        assert "a watch" in first_failure(watched=2).violation.what

    def test_a_watch_that_skips_a_change_is_detected(self, monkeypatch):
        def without_the_first(answer):
            found = decode_events(answer)
            return found if isinstance(found, int) else Events(found.events[1:], found.next)

        monkeypatch.setattr(watchers, "decode_events", without_the_first)
        assert "reported the changes" in first_failure(watched=2).violation.what

    def test_a_possible_stale_read_is_detected_even_if_no_client_reads(self, monkeypatch):
        monkeypatch.setattr(Replica, "last_prepared", Replica.last_executed)
        assert "could answer a fast read" in first_failure(liars=(3,), holds=2, queries=False).violation.what

    def test_a_wal_that_is_never_truncated_is_detected(self, monkeypatch):
        monkeypatch.setattr(Checkpoints, "truncatable", lambda _: None)
        assert "has not truncated its WAL" in first_failure().violation.what

    def test_a_halt_that_the_operator_cannot_end_is_detected(self, monkeypatch):
        monkeypatch.setattr(Operator, "resume", lambda *_: False)
        assert "no progress" in first_failure(halts=1, requests=12).violation.what
