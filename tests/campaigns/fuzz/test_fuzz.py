"""A short run of `make fuzz`, and a check that its oracles can fail."""

from collections import Counter

import pytest

from bft.execution.event_log import EventLog
from bft.ops.journal import reexecution
from bft.releases.importer import loaded
from bft.service import Table
from bft.state.keyspace import KeySpace
from tests.campaigns.fuzz.followers import OtherProcess
from tests.campaigns.fuzz.model import Violation
from tests.campaigns.fuzz.search import Run
from tests.campaigns.fuzz.services import SERVICE


@pytest.mark.essential
@pytest.mark.parametrize("seed", range(2))
def test_generated_services_match_the_model_across_upgrades(seed):
    Run(seed, Counter()).run()


@pytest.mark.parametrize(
    ("owner", "method"),
    [
        (Table, "_move_entries"),
        *[pytest.param(owner, "return_to", marks=pytest.mark.slow) for owner in (KeySpace, EventLog)],
    ],
)
def test_the_fuzzer_detects_an_injected_bug(owner, method, monkeypatch):
    def search() -> None:
        for seed in range(40):
            Run(seed, Counter()).run()

    monkeypatch.setattr(owner, method, lambda *_: None)
    with pytest.raises(Violation):
        search()


def run_with_rows() -> Run:
    """Some seeds draw limits that refuse every row."""
    for seed in range(40):
        seen = Counter[str]()
        run = Run(seed, seen)
        run._change_policy()
        run._add_rows()
        if seen["result ok"]:
            return run
    pytest.fail("no seed has stored a row")


@pytest.mark.slow
def test_the_fuzzer_detects_a_replay_that_imports_two_releases(monkeypatch):
    run = run_with_rows()
    run._replicas.audit()
    serve = reexecution._serve

    def serve_after_another_import(parent, **options):
        with loaded(SERVICE, run.plan.releases[2]):
            pass
        serve(parent, **options)

    monkeypatch.setattr(reexecution, "_serve", serve_after_another_import)
    with pytest.raises(Violation, match="differs from the journal"):
        run._replicas.audit()


@pytest.mark.slow
def test_a_follower_with_another_hash_seed_skips_batches_and_agrees():
    seen = Counter[str]()
    with OtherProcess() as other:
        assert other.submit(hash, "text").result() != hash("text")
        Run(2, seen).run(other)
    assert seen["follower: skip"] + seen["follower: skip across a switch"]
