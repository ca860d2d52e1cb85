"""Ballast (filler data) turns the simulated state into a multi-level tree, which replicas transfer and scrub."""

import pytest

from bft.kv.history_writer import HistoryWriter
from bft.sim.options import SimOptions
from bft.sim.scheduler import SECOND
from bft.sim.simulation import Simulation, scenario
from bft.sim.violation import Violation
from bft.state.nodes import decode_node, is_record
from bft.state.snapshot import Snapshot

pytestmark = pytest.mark.sim


def test_a_partitioned_replica_fetches_a_deep_state_tree_with_long_values():
    options = SimOptions(seed=1, ballast=True, requests=30, think_ns=SECOND // 10, cut_off=((3, 0, 6 * SECOND),))
    simulation = Simulation(options)
    run = simulation.run()
    snapshot = simulation.hosts[3].state._store.latest
    assert run.transfers
    assert snapshot is not None
    blocks = list(snapshot.export())
    assert decode_node(blocks[0]).height >= 2
    assert sum(map(is_record, blocks)) > simulation.options.parameters.transfer_nodes_max


def test_history_is_pruned_both_by_age_and_by_size(monkeypatch):
    for_size: set[bool] = set()
    thin = HistoryWriter._thin

    def noted(writer, records, segment, excessive):
        for_size.add(bool(excessive))
        return thin(writer, records, segment, excessive)

    monkeypatch.setattr(HistoryWriter, "_thin", noted)
    scenario(1, ballast=True, requests=30)
    assert for_size == {False, True}


def test_a_scrub_that_deletes_blocks_in_use_is_a_violation(monkeypatch):
    monkeypatch.setattr(Snapshot, "holds", lambda *_: False)
    with pytest.raises(Violation, match="StateDamage"):
        scenario(1, ballast=True)
