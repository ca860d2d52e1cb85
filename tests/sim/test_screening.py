"""The screening ranks attacks by what they cost in a minute of virtual time."""

import pytest

from bft.sim import screening
from bft.sim.byzantine import NAMES, parse
from bft.sim.screening import Attack, attacks, measure, screen

pytestmark = pytest.mark.sim


def test_every_behaviour_is_screened_with_valid_settings():
    texts = [text for strengths in attacks() for attack in strengths for _, text in attack.liars]
    assert all(parse(text) for text in texts)
    assert {text.partition("(")[0] for text in texts} == set(NAMES)


def test_the_equivocator_is_convicted_and_then_replaced():
    row = measure(Attack(4, ((0, "equivocate"),)), "wan")
    assert row.convicted_s is not None
    assert row.replaced_s is not None
    assert row.convicted_s < row.replaced_s
    assert row.lies > 1000


@pytest.mark.slow
def test_a_delay_just_below_the_limit_outranks_a_longer_delay_and_a_single_view_change(monkeypatch):
    slow = [Attack(4, ((0, f"slow_primary(percent={percent})"),)) for percent in (30, 24)]
    monkeypatch.setattr(screening, "attacks", lambda: [[Attack(4, ((0, "silent"),))], slow])
    lasting, brief = screen("lan", lambda _: None)
    assert (lasting.faults, lasting.replaced_s) == (("0=slow_primary(percent=24)",), None)
    assert lasting.share < 0.02  # the threat model and behaviours.md quote this
    assert brief.share > 0.8


@pytest.mark.slow
def test_an_extrapolated_run_agrees_with_one_that_is_simulated_to_its_end(monkeypatch):
    attack = Attack(4, ((0, "equivocate"),))
    estimated = measure(attack, "wan")
    monkeypatch.setattr(screening, "_STEADY_CALLS", 10**9)
    whole = measure(attack, "wan")
    assert estimated.share == pytest.approx(whole.share, rel=0.1)
    assert estimated.lies == pytest.approx(whole.lies, rel=0.2)
