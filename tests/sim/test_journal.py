"""The checker verifies that all correct replicas end with the same journal, containing every acknowledged result."""

import pytest

from bft.execution.kept_journal import KeptJournal
from bft.journal import tree
from bft.journal.records import RecordsCheck, encode_record
from bft.replica.rounds.journal import JournalKeeper
from bft.replica.rounds.journal_fetch import JournalFetch
from bft.sim.options import SimOptions
from bft.sim.simulation import Simulation, scenario
from bft.sim.violation import Violation

pytestmark = pytest.mark.sim

FILLING = 6  # a seed in which the idle cluster soon orders empty batches up to a checkpoint


@pytest.mark.parametrize("faults", [{"power_losses": 3}, {"lost_disks": 2, "requests": 20}, {"damages": 2}])
def test_an_idle_cluster_ends_with_the_same_signed_journal_on_every_replica(faults):
    simulation = Simulation(SimOptions(seed=FILLING, **faults))
    simulation.run()
    first, *others = [host.disk.journal for host in simulation.hosts]
    interval = simulation.options.checkpoint_interval
    for segment in range(1, simulation.checker.journal.acknowledged_until + 1, interval):
        assert [other.sealed[segment] for other in others] == [first.sealed[segment]] * 3
    assert first.note


def test_the_checker_detects_a_replica_that_never_fetches_missing_segments(monkeypatch):
    monkeypatch.setattr(JournalFetch, "on_answer", lambda *_: False)
    with pytest.raises(Violation, match=r"[23] of 4 correct replicas have the journal"):
        scenario(damages=2)


@pytest.mark.slow
def test_the_checker_detects_a_replica_that_accepts_a_forged_segment(monkeypatch):
    take = RecordsCheck.take
    monkeypatch.setattr(RecordsCheck, "take", lambda check, data: take(check, data) or True)
    with pytest.raises(Violation, match=r"journal segment .* differs"):  # noqa: PT012 (the liar is not always asked)
        for seed in range(20):
            scenario(seed, byzantine=((3, "stale"),), partitions=3, requests=30)


def test_the_checker_detects_a_journal_signed_before_the_checkpoint_is_stable(monkeypatch):
    run_if_due = JournalKeeper.run_if_due

    def hasty(keeper, now_ns):
        keeper.signatures.sign(keeper.kept.certified.extended(b"entry"))
        return run_if_due(keeper, now_ns)

    monkeypatch.setattr(JournalKeeper, "run_if_due", hasty)
    with pytest.raises(Violation, match="not a stable checkpoint"):
        scenario()


def test_the_checker_detects_results_missing_from_the_journal(monkeypatch):
    monkeypatch.setattr(tree, "encode_record", lambda seq, batch, o, e: encode_record(seq, batch, [None] * len(o), e))
    with pytest.raises(Violation, match="missing a result"):
        scenario()


def test_the_checker_detects_segments_that_no_replica_keeps(monkeypatch):
    monkeypatch.setattr(KeptJournal, "on_entry", lambda *_: None)
    with pytest.raises(Violation, match="0 of 4 correct replicas have the journal"):
        scenario()
