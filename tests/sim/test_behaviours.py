"""Under each Byzantine behaviour in the catalogue, safety holds after every event, and so do the listed bounds."""

import random
import re
from dataclasses import replace

import pytest

from bft.cli import main
from bft.sim.behaviours.catalogue import ExpectedEvidence
from bft.sim.byzantine import CATALOGUE, CatalogueEntry, MeasuredRole, draw, parse
from bft.sim.options import LONG_TERMS, SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.simulation import scenario, simulate

pytestmark = pytest.mark.sim

ALLOWED_EVIDENCE = {
    ExpectedEvidence.NONE: ("none",),
    ExpectedEvidence.POSSIBLE: ("none", "liar"),
    ExpectedEvidence.PROVEN: ("liar",),
}


def slow_unless_provable(entry: CatalogueEntry) -> object:
    """test_story.py checks the safety of every behaviour in a short run."""
    marks = [] if entry.guilt is ExpectedEvidence.PROVEN else [pytest.mark.slow]
    return pytest.param(entry, marks=marks, id=entry.name)


def scene_for(role: MeasuredRole, n: int) -> tuple[SimOptions, int]:
    """Return the options for testing `role`, and the number of the Byzantine replica.

    Three clients each keep four requests in flight, on a network with a delay of 20 ms.  A replica that lies about new
    views has to lead a view, so the first primary is cut off for a while.  A replica that lies about state transfer
    needs a lagging peer, so one replica is cut off until the others have discarded the batches it missed.
    """
    base = SimOptions(
        seed=1,
        n=n,
        clients=3,
        requests=80,
        operations=1,
        think_ns=5 * MS,
        delay_ns=20 * MS,
        request_timeout_ns=4 * SECOND,  # with a shorter one, this network is slow enough for a primary to look slow
        limits=LONG_TERMS,
        checkpoint_interval=8,
        window=16,
        fault_phase_ns=1 * SECOND,
    )
    match role:
        case MeasuredRole.PRIMARY:
            return base, 0
        case MeasuredRole.NEW_PRIMARY:
            return replace(base, cut_off=((0, 1 * SECOND, 4 * SECOND),), fault_phase_ns=5 * SECOND), 1
        case MeasuredRole.NEW_BACKUP:
            return replace(base, cut_off=((0, 1 * SECOND, 4 * SECOND),), fault_phase_ns=5 * SECOND), 2
        case MeasuredRole.SOURCE:
            return replace(base, cut_off=((1, 1 * SECOND, 5 * SECOND),), fault_phase_ns=6 * SECOND), n - 1
        case MeasuredRole.BACKUP:
            return base, n - 1


def assert_view_and_evidence(entry: CatalogueEntry, n: int) -> None:
    scene, liar = scene_for(entry.role, n)
    run = simulate(replace(scene, byzantine=((liar, entry.name),)))
    assert run.view <= entry.view_max
    evidence = {(): "none", (liar,): "liar"}.get(run.accused, f"against {run.accused}")
    assert evidence in ALLOWED_EVIDENCE[entry.guilt]


@pytest.mark.parametrize("entry", [slow_unless_provable(entry) for entry in CATALOGUE])
def test_each_byzantine_behaviour_stays_within_its_documented_number_of_view_changes(entry):
    assert_view_and_evidence(entry, 4)


@pytest.mark.slow
@pytest.mark.parametrize("entry", CATALOGUE, ids=lambda entry: entry.name)
def test_the_documented_guarantees_also_hold_among_seven_replicas(entry):
    assert_view_and_evidence(entry, 7)


def test_every_catalogue_entry_is_complete_and_uniquely_named():
    assert len({entry.name for entry in CATALOGUE}) == len(CATALOGUE)
    for entry in CATALOGUE:
        assert entry.does
        assert entry.make.__doc__ or entry.make.__name__ == "<lambda>"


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


def test_the_command_lists_each_behaviour_with_its_guarantees(capfd):
    assert main.run(["sim", "--list-behaviours"]) == 0
    lines = [re.split(r"\s{2,}", line.strip()) for line in capfd.readouterr().out.splitlines()]
    _heading, *rows = [cells for cells in lines if len(cells) == 4]
    assert rows == [[entry.usage, entry.role, entry.does, entry.must] for entry in CATALOGUE]
