"""The simulator notices a pause that forgets something, and a process that imports two releases."""

import pytest

from bft.execution.executor import BatchExecutor
from bft.execution.kept_journal import KeptJournal
from bft.execution.running_release import Readiness, RunningRelease
from bft.journal.tree import JournalTree
from bft.sim.dense import with_typed_service
from bft.sim.machine.hosts import Host
from bft.sim.search.shrinking import attempt
from bft.sim.simulation import simulate
from tests.sim.calm_runs import calm, first_failure

pytestmark = [pytest.mark.sim]


@pytest.mark.parametrize("seed", range(4))
def test_handovers_at_any_moment_break_no_rule(seed):
    assert simulate(calm(seed, handovers=12, crashes=2, holds=2)).accepted


def test_a_switch_of_releases_replaces_the_process_of_a_quorum(monkeypatch):
    replaced = set()
    replace_process = Host.replace_process

    def note(host: Host) -> None:
        replaced.add(host.id)
        replace_process(host)

    monkeypatch.setattr(Host, "replace_process", note)
    simulate(with_typed_service(calm(1)))
    assert len(replaced) >= 3


def test_a_second_import_is_noticed(monkeypatch):
    prepare = RunningRelease._prepare

    def load_anyway(running: RunningRelease, store) -> tuple[Readiness, str]:
        readiness, obstacle = prepare(running, store)
        if readiness is Readiness.NEEDS_NEW_PROCESS:
            store.load(running.code)
        return readiness, obstacle

    monkeypatch.setattr(RunningRelease, "_prepare", load_anyway)
    assert "two releases" in str(attempt(with_typed_service(calm(1))))


@pytest.mark.parametrize(("part", "symptom"), [(JournalTree, "state roots"), (KeptJournal, "journal")])
def test_a_part_that_does_not_resume_is_noticed(part, symptom, monkeypatch):
    monkeypatch.setattr(part, "resume", lambda *_: None)
    assert symptom in first_failure(handovers=12).signature


def test_a_pause_that_ends_a_generation_of_the_tree_is_noticed(monkeypatch):
    pause = BatchExecutor.pause

    def pause_like_a_checkpoint(executor: BatchExecutor):
        paused = pause(executor)
        return paused._replace(store=paused.store._replace(generation=paused.store.generation + 1))

    monkeypatch.setattr(BatchExecutor, "pause", pause_like_a_checkpoint)
    assert "root" in first_failure(handovers=12).signature
