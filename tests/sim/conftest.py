"""Fixtures for the tests of the simulator."""

import pytest

from bft.sim.checkers.invariants import Checker


@pytest.fixture
def without_rule_checks(monkeypatch):
    """Let a planted bug run on until it does harm, to test the oracle for that harm."""
    monkeypatch.setattr(Checker, "checks_for", lambda *_: None)
