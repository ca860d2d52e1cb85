"""The screening ranks attacks by what they cost in virtual time."""

from random import Random

import pytest

from bft.sim.byzantine import NAMES, parse
from bft.sim.search import screening
from bft.sim.search.screening import Attack, attacks, measure, screen, tolerated_latency_ms
from bft.sim.search.strategy_search import KINDS

pytestmark = pytest.mark.sim


def test_every_behaviour_is_screened_with_valid_settings():
    texts = [text for strengths in attacks() for attack in strengths for _, text in attack.liars]
    assert all(parse(text) for text in texts)
    assert {text.partition("(")[0] for text in texts} == set(NAMES) - {"strategy"}


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)
def test_every_kind_of_strategy_is_drawn_with_valid_settings(kind):
    attack = kind.attack(kind.draw(Random(1), latency_ms=6), delay_ms=5)
    assert all(parse(text) for _, text in attack.liars + attack.accomplices)


@pytest.mark.slow
def test_the_equivocator_is_convicted_and_then_replaced():
    row = measure(Attack(4, ((0, "equivocate"),)), "wan", seconds=2)
    assert row.convicted_s is not None
    assert row.replaced_s is not None
    assert row.convicted_s < row.replaced_s
    assert row.lies > 10


def test_an_attack_after_the_trials_is_made_by_the_replica_that_leads_then():
    row = measure(Attack(4, ((0, "strategy(ms=400)"),), after_trials=True), "wan", seconds=1)
    assert row.replaced_s is None
    assert row.share < 0.5


@pytest.mark.slow
def test_a_tolerated_delay_outranks_a_longer_delay_and_a_single_view_change(monkeypatch):
    slow = [Attack(4, ((0, f"strategy(ms={ms})"),), after_trials=True) for ms in (400, 40)]
    monkeypatch.setattr(screening, "attacks", lambda: [[Attack(4, ((0, "strategy(ms=900)"),))], slow])
    lasting, brief = screen("wan", lambda _: None)
    assert lasting.faults == ("0=strategy(ms=40)",)
    assert brief.share > 0.8


@pytest.mark.slow
@pytest.mark.parametrize(("delay_ms", "is_tolerated"), [(15, True), (80, False)])
def test_a_short_run_tells_the_search_whether_a_delay_is_tolerated(delay_ms, is_tolerated):
    attack = Attack(4, ((1, f"strategy(ms={delay_ms})"),), is_settled=True)
    assert (tolerated_latency_ms(attack, "wan") is not None) == is_tolerated


@pytest.mark.slow
def test_callers_that_rest_on_a_lan_count_as_much_as_callers_that_do_not():
    assert measure(Attack(4), "lan", seconds=15).share == pytest.approx(1, rel=0.05)


@pytest.mark.slow
def test_view_changes_that_a_liar_forces_beyond_the_ration_leave_no_debt():
    """The checker once counted them all, and took the complaint about the slow primary at 43 s for a violation."""
    attack = Attack(7, ((1, "strategy(ms=1200)"),), accomplices=((6, "strategy(usurp=1)"),))
    assert measure(attack, "wan", seconds=45).replaced_s is not None
