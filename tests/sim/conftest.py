"""Fixtures for the tests of the simulator."""

import pytest

from bft.sim.checkers.invariants import Checker


@pytest.fixture
def without_rule_checks(monkeypatch):
    """Disable the rule checks, so that a planted bug causes real harm and the oracle for that harm can be tested."""
    monkeypatch.setattr(Checker, "checks_for", lambda *_: None)
