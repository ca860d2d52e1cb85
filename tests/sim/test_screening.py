"""The screening ranks attacks by what they cost in a minute of virtual time."""

from random import Random

import pytest

from bft.sim.byzantine import NAMES, parse
from bft.sim.search import screening
from bft.sim.search.screening import Attack, attacks, measure, measure_unless_replaced, screen
from bft.sim.search.strategy_search import KINDS, worst_of

pytestmark = pytest.mark.sim


def test_every_behaviour_is_screened_with_valid_settings():
    texts = [text for strengths in attacks() for attack in strengths for _, text in attack.liars]
    assert all(parse(text) for text in texts)
    assert {text.partition("(")[0] for text in texts} == set(NAMES) - {"strategy"}


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)
def test_every_kind_of_strategy_is_drawn_with_valid_settings(kind):
    attack = kind.attack(kind.draw(Random(1), latency_ms=6), delay_ms=5)
    assert all(parse(text) for _, text in attack.liars + attack.accomplices)


def test_the_equivocator_is_convicted_and_then_replaced():
    row = measure(Attack(4, ((0, "equivocate"),)), "wan")
    assert row.convicted_s is not None
    assert row.replaced_s is not None
    assert row.convicted_s < row.replaced_s
    assert row.lies > 1000


@pytest.mark.slow
def test_a_tolerated_delay_outranks_a_longer_delay_and_a_single_view_change(monkeypatch):
    slow = [Attack(4, ((0, f"strategy(ms={ms})"),)) for ms in (400, 6)]
    monkeypatch.setattr(screening, "attacks", lambda: [[Attack(4, ((0, "silent"),))], slow])
    lasting, brief = screen("lan", lambda _: None)
    assert (lasting.faults, lasting.replaced_s) == (("0=strategy(ms=6)",), None)
    assert brief.share > 0.8


@pytest.mark.slow
def test_the_longest_steady_delay_that_goes_unpunished_leaves_a_third_of_the_throughput():
    worst = worst_of(KINDS[0], "wan", Random(1))
    assert 1 / 3 < worst.share < 0.6


@pytest.mark.slow
def test_a_primary_whose_replacement_is_forecast_is_replaced():
    attack = Attack(4, ((0, "strategy(ms=200)"),))
    assert measure_unless_replaced(attack, "wan", calls=30) is None
    assert measure(attack, "wan").replaced_s is not None


@pytest.mark.slow
def test_an_extrapolated_run_agrees_with_one_that_is_simulated_to_its_end(monkeypatch):
    attack = Attack(4, ((0, "equivocate"),))
    estimated = measure(attack, "wan")
    monkeypatch.setattr(screening, "_STEADY_CALLS", 10**9)
    whole = measure(attack, "wan")
    assert estimated.share == pytest.approx(whole.share, rel=0.1)
    assert estimated.lies == pytest.approx(whole.lies, rel=0.2)
