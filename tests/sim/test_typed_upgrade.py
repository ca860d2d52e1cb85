"""Dense runs upgrade a typed service while faults are injected, and detect upgrades that go wrong."""

import itertools
from dataclasses import replace

import pytest

from bft.execution.own_release import OwnRelease
from bft.execution.running_release import RunningRelease
from bft.service import migrations
from bft.sim.checkers.invariants import Checker
from bft.sim.dense import draw_dense, with_typed_service
from bft.sim.faults import Faults
from bft.sim.linearizability.history import PutAction
from bft.sim.machine.ballast import KEY_OF_LONG_VALUES
from bft.sim.options import SimOptions
from bft.sim.search.shrinking import attempt
from bft.sim.simulation import Simulation, simulate
from bft.sim.typed_service import NextRegisters, Registers

pytestmark = [pytest.mark.sim]


def drawn() -> list[SimOptions]:
    """Return the runs that use the typed service among the first thousand dense seeds."""
    runs = [draw_dense(seed, 4) for seed in range(1000)]
    return [options for options in runs if options.typed]


def without_faults(seed: int) -> SimOptions:
    """Return the options of a run in which replicas restart only for the upgrade."""
    dense = draw_dense(seed, 4)
    timing = ("beat_ns", "delay_ns", "fault_phase_ns", "request_timeout_ns", "view_change_timeout_ns", "limits")
    options = SimOptions(seed=seed, clients=1, **{name: getattr(dense, name) for name in timing})
    wait_max_ns = 2 * dense.fault_phase_ns
    return with_typed_service(replace(options, think_ns=dense.fault_phase_ns // 12, liveness_bound_ns=wait_max_ns))


def first_violation() -> str:
    failures = (attempt(without_faults(seed)) for seed in range(10))
    return next(filter(None, failures)).violation.what


def test_about_one_dense_run_in_twenty_has_the_typed_service():
    assert 30 <= len(drawn()) <= 70


def test_some_upgrade_completes_despite_a_liar_and_a_view_change(monkeypatch):
    views: set[int] = set()  # the views before the upgrade in which correct replicas ran different releases
    versions_at_healing: set[int] = set()
    on_step = Checker.on_step
    heal = Faults.heal

    def record_view(self, host, event, effects):
        is_mixed = len({each.release.code for each in world.correct if each.release}) > 1
        if is_mixed and host.correct and host.core.active and host.state.in_force.versions.service == 1:
            views.add(host.core.view)
        on_step(self, host, event, effects)

    def record_versions(self):
        versions_at_healing.update(host.state.in_force.versions.service for host in world.correct)
        heal(self)

    monkeypatch.setattr(Checker, "on_step", record_view)
    monkeypatch.setattr(Faults, "heal", record_versions)
    for options in drawn():
        if options.lies and not options.changes:
            views.clear()
            versions_at_healing.clear()
            world = Simulation(options)
            world.run()
            if len(views) > 1 and 2 in versions_at_healing:
                return
    pytest.fail("no run with a liar changed views during an upgrade that took effect before the faults ended")


def test_the_workload_includes_long_values_that_only_the_new_version_allows():
    def has_long_write(seed: int) -> bool:
        world = Simulation(without_faults(seed))
        world.run()
        answered = [call.action for call in world.clients[0].history if call.witness]
        return any(isinstance(action, PutAction) and action.key == KEY_OF_LONG_VALUES for action in answered)

    assert any(map(has_long_write, range(10)))


def test_the_migration_spans_several_batches(monkeypatch):
    batches = set()
    migrate_slice = migrations.migrate_slice

    def record(ctx, pending):
        batches.add(ctx.seq)
        migrate_slice(ctx, pending)

    monkeypatch.setattr(migrations, "migrate_slice", record)
    simulate(without_faults(0))
    assert len(batches) >= 3


def test_a_replica_that_runs_the_successor_before_the_switch_is_detected(monkeypatch):
    monkeypatch.setattr(OwnRelease, "code_after", lambda own, *_: own.code)
    assert "with a release that is not in force" in first_violation()


def test_replicas_that_charge_different_work_are_detected(monkeypatch):
    new_row = NextRegisters.new_row
    calls = itertools.count()

    def charging(self, ctx, value):
        ctx.store.charge(next(calls))
        return new_row(self, ctx, value)

    monkeypatch.setattr(NextRegisters, "new_row", charging)
    assert "charged different work" in first_violation()


def test_a_wrong_value_on_which_all_replicas_agree_is_not_linearizable(monkeypatch):
    new_row = NextRegisters.new_row

    def reversed_after_the_switch(self, ctx, value):
        return new_row(self, ctx, value if ctx.version == 1 else value[::-1])

    monkeypatch.setattr(NextRegisters, "new_row", reversed_after_the_switch)
    assert "not linearizable" in first_violation()


def test_an_unanswered_roll_call_is_detected(monkeypatch):
    monkeypatch.setattr(RunningRelease, "statement_due", lambda *_: None)
    assert "the successor has not taken effect" in first_violation()


def test_a_migration_that_never_finishes_is_detected(monkeypatch):
    monkeypatch.setattr(migrations, "migrate_slice", lambda *_: 1 // 0)
    assert "the migration has not finished" in first_violation()


def test_a_migration_that_converts_nothing_is_detected(monkeypatch):
    monkeypatch.setattr(NextRegisters.measure, "convert", lambda _key, row, _version: row)
    assert "does not match the table" in first_violation()


def test_a_timer_that_does_nothing_is_detected(monkeypatch):
    monkeypatch.setattr(Registers.confirm, "function", lambda *_, **__: None)
    assert "a timer has not confirmed" in first_violation()
