"""The parts of `make spec` that need no Java."""

import pytest

from tests.campaigns.mutants.catalogue import MUTANTS
from tests.campaigns.spec import tlc
from tests.campaigns.spec.cases import MUTANT_NAMES

_COUNT = "9 states generated, 7 distinct states found, 0 states left on queue.\n"


def test_the_mutants_that_the_specification_refuses_are_in_the_catalogue():
    assert set(MUTANT_NAMES) <= {mutant.name for mutant in MUTANTS}


@pytest.mark.parametrize(
    ("said", "violated"),
    [
        ("Model checking completed. No error has been found.\n", None),
        ("Error: Invariant OneVote is violated.\n", "OneVote"),
    ],
)
def test_a_verdict_has_the_number_of_states_and_the_violated_invariant(said, violated):
    verdict = tlc.verdict_of(said + _COUNT)
    assert (verdict.states, verdict.violated) == (7, violated)


def test_a_tlc_error_is_not_mistaken_for_a_rejected_trace():
    with pytest.raises(tlc.TlcFailed):
        tlc.verdict_of("Error: TLC threw an unexpected exception.\n" + _COUNT)


def test_a_missing_jar_causes_a_one_line_error_with_advice(monkeypatch):
    monkeypatch.delenv(tlc.JAR_VARIABLE, raising=False)
    assert "make spec TLA2TOOLS=" in (tlc.missing_tool() or "")
