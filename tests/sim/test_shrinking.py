"""Shrinking reduces a failing run to a small one that fails in the same way."""

import math

import pytest

from bft.protocol.quorum import Quorums
from bft.sim.checkers.invariants import Checker
from bft.sim.options import Family, SimOptions
from bft.sim.search.shrinking import attempt, shrink
from bft.sim.simulation import simulate

pytestmark = pytest.mark.sim


@pytest.fixture
def crash_is_forbidden(monkeypatch):
    """Make any crash a violation, so that a single crash is enough to fail a run."""

    def on_crash(self, host):
        self._fail(f"replica {host.id} crashed")

    monkeypatch.setattr(Checker, "on_crash", on_crash)


def test_a_failure_caused_by_a_crash_shrinks_to_a_single_crash(crash_is_forbidden):
    families = (Family.CRASH, Family.PARTITION, Family.LOSS, Family.PAUSE, Family.CLOCK, Family.BYZANTINE_CLIENT)
    drawn = next(
        options
        for seed in range(100)
        if len((options := SimOptions.draw(seed, 4, families)).families) >= 4 and options.crashes > 2
    )
    failure = attempt(drawn)
    assert failure is not None
    small = shrink(failure, seconds=math.inf)
    assert small.signature == failure.signature == "replica # crashed"
    left = small.options
    assert left.crashes - sum(name.startswith("crash ") for name in left.omitted) == 1
    assert (left.partitions, left.pauses, left.loss, left.clock_steps, left.byzantine_clients) == (0, 0, 0.0, 0, ())
    assert (left.clients, left.requests) == (1, 1)
    assert attempt(left) is not None


def test_a_quorum_size_bug_shrinks_to_one_request_without_faults(monkeypatch):
    """With quorums of only f + 1, the very first certificate reveals the bug."""
    monkeypatch.setattr(Quorums, "of", classmethod(lambda cls, n: cls(n=n, f=(n - 1) // 3, quorum=2, weak=2)))
    options = SimOptions(
        seed=1, byzantine=((0, "equivocate_split+replay"),), crashes=2, partitions=1, pauses=1, loss=0.02, requests=20
    )
    failure = attempt(options)
    assert failure is not None
    small = shrink(failure, seconds=math.inf)
    assert small.signature == failure.signature
    assert (small.options.crashes, small.options.partitions, small.options.pauses) == (0, 0, 0)
    assert (small.options.byzantine, small.options.clients, small.options.requests) == ((), 1, 1)


def test_a_passing_run_reports_no_failure():
    assert attempt(SimOptions(seed=1, requests=2)) is None


def test_shrinking_stops_at_its_time_limit(crash_is_forbidden):
    failure = attempt(SimOptions.draw(next(s for s in range(50) if SimOptions.draw(s, 4).crashes), 4))
    assert failure is not None
    assert shrink(failure, seconds=0.0, clock=iter(range(100)).__next__) is failure


def test_omitting_one_fault_does_not_change_the_timing_of_the_others():
    """Each fault has its own random generator. Only its target may change, because that can depend on the primary."""
    times = []
    for omitted in ((), ("partition 0",)):
        lines: list[str] = []
        simulate(SimOptions(seed=3, pauses=2, partitions=1, requests=2, omitted=omitted), lines.append)
        times.append([line.split("*")[0] for line in lines if "* pause" in line])
    assert times[0] == times[1]
    assert len(times[0]) == 2
