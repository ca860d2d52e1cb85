"""Version 4 of execution changes no result, apart from accepting a subscriber's name."""

import pytest

from bft.protocol.rules.versions import RULES
from tests.golden.executions.compare import RECORDINGS, difference


@pytest.mark.slow
def test_the_rules_of_version_4_reproduce_every_recording_of_version_3_that_names_no_subscriber(monkeypatch) -> None:
    """The version's number is part of the state, so the new rules run under the old number."""
    monkeypatch.setattr("bft.protocol.rules.versions.RULES", {**RULES, 3: RULES[4]})
    assert [name for name in RECORDINGS if difference(name, 3)] == ["subscribers.txt"]
