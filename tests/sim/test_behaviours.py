"""Under each Byzantine behaviour in the catalogue, safety holds after every event, and so do the listed bounds."""

import random
from pathlib import Path

import pytest

from bft.sim.behaviours.catalogue import ExpectedEvidence
from bft.sim.byzantine import CATALOGUE, CatalogueEntry, draw, parse
from bft.sim.measure import SEEDS, Cost, measure
from bft.sim.options import SimOptions
from bft.sim.simulation import scenario

pytestmark = pytest.mark.sim

ALLOWED_EVIDENCE = {
    ExpectedEvidence.NONE: ("none",),
    ExpectedEvidence.POSSIBLE: ("none", "liar"),
    ExpectedEvidence.PROVEN: ("liar",),
}
EVERY_BEHAVIOUR = pytest.mark.parametrize("entry", CATALOGUE, ids=lambda entry: entry.name)


def assert_view_and_evidence(entry: CatalogueEntry, cost: Cost) -> None:
    assert cost.run.view <= entry.view_max
    evidence = {(): "none", (cost.liar,): "liar"}.get(cost.run.accused, f"against {cost.run.accused}")
    assert evidence in ALLOWED_EVIDENCE[entry.guilt]


@EVERY_BEHAVIOUR
def test_each_byzantine_behaviour_stays_within_its_documented_number_of_view_changes(entry):
    assert_view_and_evidence(entry, measure(entry, 4, SEEDS[:1]))


@pytest.mark.slow  # the goodput of a single seed varies too much
@EVERY_BEHAVIOUR
@pytest.mark.parametrize("n", [4, 7])
def test_the_documented_guarantees_hold_with_one_byzantine_replica(entry: CatalogueEntry, n):
    cost = measure(entry, n, SEEDS)
    assert_view_and_evidence(entry, cost)
    assert cost.goodput >= entry.goodput_min


def test_every_catalogue_entry_is_complete_and_uniquely_named():
    assert len({entry.name for entry in CATALOGUE}) == len(CATALOGUE)
    for entry in CATALOGUE:
        assert entry.does
        assert entry.make.__doc__ or entry.make.__name__ == "<lambda>"
        assert 0 < entry.goodput_min <= 1


def test_unsigned_requests_are_rejected_and_counted():
    run = scenario(byzantine=((0, "unsigned_requests"),))
    assert run.rejections["not authentic"] > 0


def test_the_guarantees_also_hold_for_combined_behaviours():
    run = scenario(byzantine=((0, "then(equivocate_one, 1s, silent) + with_probability(0.3, lying_replies)"),))
    assert run.accused == (0,)


def test_randomly_combined_behaviours_can_be_parsed():
    texts = {draw(random.Random(seed)) for seed in range(300)}
    assert any("(" in text and "+" in text for text in texts)
    for text in texts:
        parse(text)


def test_the_description_of_a_run_includes_its_combined_behaviour():
    composed = (SimOptions.draw(seed, 4) for seed in range(200))
    options = next(o for o in composed if any("after(" in text for _, text in o.byzantine))
    assert options.byzantine[0][1] in options.describe()


def test_the_documentation_lists_each_behaviour_with_its_guarantees():
    """`python -m bft.sim.measure` prints the table for docs/reference/behaviours.md."""
    text = (Path(__file__).parents[2] / "docs" / "reference" / "behaviours.md").read_text()
    rows = [line for line in text.splitlines() if line.startswith("| `") and line.count(" | ") == 5]
    assert len(rows) == len(CATALOGUE)
    for row, entry in zip(rows, CATALOGUE, strict=True):
        assert row.startswith(f"| `{entry.usage}` | {entry.role} | {entry.does} | {entry.must} | ")
