"""Fast reads bypass ordering, but are still part of the history that must be linearizable."""

from dataclasses import replace

import pytest

from bft.consensus.replica import Replica
from bft.sim.epoch import Epoch
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.simulation import scenario, simulate
from bft.sim.violation import Violation

pytestmark = pytest.mark.sim


def test_fast_reads_complete_without_changing_the_trace():
    options = SimOptions(seed=0, fault_phase_ns=SECOND, byzantine=((3, "no_replies"),))
    with_reads = simulate(replace(options, queries=True))
    assert with_reads.reads > 0
    assert with_reads.trace_hash == simulate(options).trace_hash


def lossy(seed):
    """Run with a faulty backup that completes a write with one correct replica, and then confirms stale reads."""
    faults = {"byzantine": ((3, "stale_reads"),), "loss": 0.25, "delay_ns": 20 * MS}
    return scenario(seed, queries=True, requests=20, think_ns=100 * MS, **faults)


@pytest.mark.usefixtures("without_rule_checks")
def test_a_stale_read_is_detected_as_a_linearizability_violation(monkeypatch):
    monkeypatch.setattr(Replica, "last_prepared", Replica.last_executed)
    monkeypatch.setattr(Epoch, "stale_readers", lambda *_: [])
    with pytest.raises(Violation, match="not linearizable"):
        [lossy(seed) for seed in range(10)]
