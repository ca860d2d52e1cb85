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
def test_a_generated_service_and_its_successors_do_what_the_model_does(seed):
    Run(seed, Counter()).run()


@pytest.mark.parametrize(
    ("owner", "method"), [(Table, "_move_entries"), (KeySpace, "return_to"), (EventLog, "return_to")]
)
def test_the_search_notices_a_step_that_is_left_out(owner, method, monkeypatch):
    def search() -> None:
        for seed in range(40):
            Run(seed, Counter()).run()

    monkeypatch.setattr(owner, method, lambda *_: None)
    with pytest.raises(Violation):
        search()
