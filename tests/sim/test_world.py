"""The simulated world itself: disk, clocks, network, options."""

import random
from collections import Counter

import pytest

from bft.consensus.effects import CheckpointTaken, LeftView, Stable
from bft.consensus.ordering import Ordering
from bft.protocol.messages import GENESIS, Checkpoint, CheckpointCertificate, ViewChange
from bft.sim.dense import draw_dense
from bft.sim.machine.clock import SimulatedClock
from bft.sim.machine.disk import SimulatedDisk
from bft.sim.machine.network import SimulatedNetwork
from bft.sim.options import Family, SimOptions
from bft.sim.scheduler import MS, SECOND, Scheduler
from bft.sim.signatures.symbolic import Registry, SymbolicSigner
from bft.sim.simulation import simulate


def stable(seq):
    registry = Registry(4)
    votes = tuple(SymbolicSigner(registry, r).sign(Checkpoint(seq, b"r" * 32, r)) for r in range(3))
    return Stable(CheckpointCertificate(votes))


def test_a_crash_keeps_the_synced_records_and_a_prefix_of_the_unsynced_records():
    for seed in range(20):
        disk = SimulatedDisk()
        records = [stable(seq) for seq in (4, 8, 12, 16)]
        for record in records:
            disk.append(record)
        disk.sync(2)
        disk.crash(random.Random(seed))
        found = disk.recover()[0]
        assert found == records[: len(found)]
        assert len(found) >= 2


def test_truncation_keeps_view_changes_and_records_above_the_checkpoint():
    registry = Registry(4)
    sign = SymbolicSigner(registry, 1).sign
    left = LeftView(sign(ViewChange(1, GENESIS, (), 1)))
    taken = [CheckpointTaken(sign(Checkpoint(seq, b"r" * 32, 1))) for seq in (4, 8)]
    disk = SimulatedDisk()
    for record in (taken[0], left, stable(4), taken[1]):
        disk.append(record)
    disk.sync(4)
    disk.truncate(4)
    kept = disk.recover()[0]
    assert taken[0] not in kept
    assert left in kept
    assert taken[1] in kept


@pytest.mark.parametrize("drift_ppm", [-500, 0, 333])
def test_a_timer_fires_exactly_at_its_deadline_despite_clock_drift(drift_ppm):
    clock = SimulatedClock(random.Random(1), wall_offset_ns=0, drift_ppm=drift_ppm)
    deadline = clock.monotonic_ns(5 * SECOND) + 12_345
    at = clock.when(deadline)
    assert clock.monotonic_ns(at) >= deadline
    assert clock.monotonic_ns(at - 1) < deadline


def delivered(network, scheduler, count):
    arrived: list[int] = []
    for number in range(count):
        network.transmit(0, 1, arrived.append, number)
    scheduler.run_until(scheduler.now_ns + 60 * SECOND)
    return arrived


def test_a_link_without_faults_delivers_all_messages_in_order():
    scheduler = Scheduler(0)
    assert delivered(SimulatedNetwork(scheduler, SimOptions(seed=0)), scheduler, 50) == list(range(50))


def test_message_loss_duplication_and_reordering_stop_when_the_network_heals():
    scheduler = Scheduler(0)
    network = SimulatedNetwork(scheduler, SimOptions(seed=0, loss=0.2, duplicate=0.2, reorder=0.3))
    arrived = delivered(network, scheduler, 200)
    assert set(arrived) < set(range(200))
    assert len(set(arrived)) < len(arrived)
    assert arrived != sorted(arrived)
    network.heal()
    assert delivered(network, scheduler, 50) == list(range(50))


def test_a_link_cut_twice_must_be_repaired_twice():
    scheduler = Scheduler(0)
    network = SimulatedNetwork(scheduler, SimOptions(seed=0))
    network.cut([(0, 1)])
    network.cut([(0, 1)])
    network.restore_links([(0, 1)])
    assert delivered(network, scheduler, 3) == []
    network.restore_links([(0, 1)])
    assert delivered(network, scheduler, 3) == [0, 1, 2]


def test_cutting_a_link_affects_only_one_direction():
    scheduler = Scheduler(0)
    network = SimulatedNetwork(scheduler, SimOptions(seed=0))
    network.cut([(1, 0)])
    assert delivered(network, scheduler, 3) == [0, 1, 2]


def test_options_with_more_than_f_faulty_replicas_are_rejected():
    with pytest.raises(ValueError, match="too many faulty replicas"):
        SimOptions(seed=0, n=4, byzantine=((0, "silent"),), crash_stop=(1,))


def test_a_seed_uses_only_the_allowed_fault_families():
    for seed in range(50):
        options = SimOptions.draw(seed, 7, (Family.LOSS, Family.CRASH))
        assert set(options.families) <= {Family.LOSS, Family.CRASH}
        assert not options.byzantine
        assert not options.partitions


def test_every_fault_family_appears_in_some_seeds_but_not_in_all():
    drawn = [set(SimOptions.draw(seed, 7).families) for seed in range(60)]
    assert set.union(*drawn) == set(Family)
    assert not set.intersection(*drawn)


@pytest.mark.parametrize("draw", [SimOptions.draw, SimOptions.draw_timely, draw_dense])
def test_options_are_the_same_after_saving_and_reading_them(draw):
    for options in (draw(seed, 7) for seed in range(30)):
        assert SimOptions.decode(options.encode()) == options


@pytest.mark.slow
def test_some_seeds_make_the_primary_wait_for_fuller_batches(monkeypatch):
    large = [options for seed in range(40) if (options := SimOptions.draw(seed, 4)).batch_requests_max >= 64]
    judged: Counter[bool] = Counter()
    is_worth_a_batch = Ordering.is_worth_a_batch

    def noted(self, requests, *, last_executed):
        judged[worth := is_worth_a_batch(self, requests, last_executed=last_executed)] += 1
        return worth

    monkeypatch.setattr(Ordering, "is_worth_a_batch", noted)
    for options in [options for options in large if options.delay_ns == MS][:2]:
        simulate(options)
    assert judged[True]
    assert judged[False]


def test_larger_batch_sizes_leave_the_other_options_of_a_seed_unchanged():
    """Seeds that found bugs must keep producing the same runs. This one predates the larger batch sizes."""
    large = SimOptions.draw(25, 4)
    assert (large.batch_requests_max, large.in_flight) == (16, 8)
    assert (large.operations, large.sync_ns, large.snapshot_ns, large.partitions) == (3, 500_000, MS, 2)
