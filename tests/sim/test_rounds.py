"""The simulator runs the same rounds as a real process, so it can find bugs in them."""

import pytest

from bft.common.net.greeting import Greeting
from bft.consensus.events import SnapshotSaved
from bft.replica.rounds.outgoing import Outgoing
from bft.replica.rounds.saves import Saves
from bft.sim.scheduler import MS, SECOND
from bft.sim.simulation import scenario
from bft.sim.violation import Violation

pytestmark = pytest.mark.sim


def test_skipping_the_sync_for_an_urgent_wal_record_is_detected(monkeypatch):
    def persist(self, record, *, is_late):
        self._records.append(record)
        self._is_urgent = not is_late

    monkeypatch.setattr(Outgoing, "persist", persist)
    with pytest.raises(Violation, match="not been written to its disk"):
        scenario(round_events_max=16, round_ns=5 * MS)


def test_reporting_a_checkpoint_as_saved_before_it_is_durable_is_detected(monkeypatch):
    on_committed = Saves.on_committed

    def report_the_newest(self):
        if self._written is not None:
            self._post(SnapshotSaved(self._written))
        on_committed(self)

    monkeypatch.setattr(Saves, "on_committed", report_the_newest)
    with pytest.raises(Violation, match="as saved before it is on disk"):
        scenario(snapshot_ns=SECOND)


def test_sending_a_hello_to_an_unverified_listener_is_detected(monkeypatch):
    on_certificate = Greeting.on_certificate
    monkeypatch.setattr(Greeting, "on_certificate", lambda self, *shown: on_certificate(self, *shown) or [self._own])
    with pytest.raises(Violation, match="closed a connection that correct replica"):
        all(scenario(seed, byzantine=((3, "silent"),), restarts=4) for seed in range(10))
