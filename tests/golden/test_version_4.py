"""Version 4 of execution changes no result, apart from accepting a subscriber's name."""

import re
from collections.abc import Iterable

import pytest

from bft.rules.versions import RULES
from tests.golden.executions.compare import RECORDINGS, path_of


def without_roots(lines: Iterable[str]) -> list[str]:
    """Keep the results, the work and the writes.  The root also covers when the next checkpoint is due."""
    return [re.sub(r": [0-9a-f]{16} (?=[0-9a-f]{16})", ": ", line) for line in lines]


@pytest.mark.slow
@pytest.mark.parametrize("name", RECORDINGS)
def test_version_4_has_the_results_of_version_3_unless_a_subscriber_is_named(name: str, monkeypatch) -> None:
    """Some results contain the version's number, so the new rules run under the old number."""
    monkeypatch.setattr("bft.execution.in_force.RULES", {**RULES, 3: RULES[4]})
    recorded = without_roots(path_of(name, 3).read_text().splitlines())
    executed = without_roots(RECORDINGS[name].lines(3))
    assert (executed != recorded) == (name == "subscribers.txt")
