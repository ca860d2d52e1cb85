"""A short run of `make fuzz`, and a check that its oracles can fail."""

from collections import Counter

import pytest

from bft.execution.event_log import EventLog
from bft.service import Table
from bft.state.keyspace import KeySpace
from tests.fuzz.model import Violation
from tests.fuzz.search import Run


@pytest.mark.essential
@pytest.mark.parametrize("seed", range(3))
def test_generated_services_match_the_model_across_upgrades(seed):
    Run(seed, Counter()).run()


@pytest.mark.parametrize(
    ("owner", "method"), [(Table, "_move_entries"), (KeySpace, "return_to"), (EventLog, "return_to")]
)
def test_the_fuzzer_detects_an_injected_bug(owner, method, monkeypatch):
    def search() -> None:
        for seed in range(40):
            Run(seed, Counter()).run()

    monkeypatch.setattr(owner, method, lambda *_: None)
    with pytest.raises(Violation):
        search()
