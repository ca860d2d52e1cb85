"""A run reports the view changes, lies and convictions that happened, rather than those that were asked for."""

import pytest

from bft.common.config.status import Accusation, LieCounts, LieSubject, ReportedStatus, ViewEvent
from bft_bench.documents import FaultReport, Run, ViewChangeSpan
from bft_bench.faults import Fault
from bft_bench.figures.events import Injection, RunEvents, view_changes
from bft_bench.figures.speed import of_calls
from bft_bench.show import caption, miss, notes, summary
from tests.unit.bench.known_stores import fixed_delay, measured, stalling

CHANGE = [ViewEvent(104.5, 1, is_entered=False), ViewEvent(105.0, 1, is_entered=True)]
TWO_LIES = LieCounts(altered=2, first_time=104.1, last_time=104.2)


def described(
    replica: int,
    misbehaviour: dict[LieSubject, LieCounts],
    *,
    behaviour: str = "equivocate_split",
    at_s: float = 4.0,
    asked_for: int | None = None,
) -> FaultReport:
    fault = Fault(replica, behaviour, at_s)
    status = ReportedStatus(id=0, view_events=CHANGE, evidence=[Accusation(0, "", 104.25)], misbehaviour=misbehaviour)
    injection = Injection(fault, replica if asked_for is None else asked_for, at_s, None)
    return RunEvents([status] * 4, [100.0] * 4, [fault]).of_fault(injection)


def run_with(faults: list[FaultReport], changes: list[ViewChangeSpan]) -> Run:
    document = measured(fixed_delay(1), concurrency=1).document
    assert document.figures is not None
    document.figures.faults = faults
    document.figures.view_changes = changes
    return document


def note_on(fault: FaultReport) -> str:
    return notes(run_with([fault], []))[fault.name]


def test_a_view_change_is_timed_from_first_replica_leaving_until_enough_have_entered():
    events = [(1.1, 1, 1, False), (1.0, 2, 1, False), (1.3, 1, 1, True), (1.4, 2, 1, True), (9.0, 3, 1, True)]
    assert view_changes(events, 2) == [ViewChangeSpan(1, 1.0, 1.4)]


def test_a_failed_view_change_is_timed_as_part_of_the_next_one():
    events = [(1.0, 1, 1, False), (1.2, 1, 1, True), (2.0, 2, 2, False), (2.1, 1, 2, True), (2.2, 2, 2, True)]
    assert view_changes(events, 2) == [ViewChangeSpan(2, 1.0, 2.2)]


def test_one_replica_cannot_invent_a_view_change():
    assert (
        RunEvents([ReportedStatus(id=0, view_events=CHANGE), None, None, None], [100.0] * 4, []).changes_until(10) == []
    )


def test_a_primary_that_lied_twice_is_not_reported_as_lying_throughout():
    fault = described(0, {"proposals": TWO_LIES})
    assert (fault.lies, fault.convicted_after_s, fault.replaced_after_s) == (2, 0.25, 1.0)
    assert "only from 4.1 s to 4.2 s" in note_on(fault)


def test_a_backup_that_had_no_chance_to_lie_is_reported_as_such():
    fault = described(2, {})
    assert (fault.acted, fault.convicted_after_s, fault.replaced_after_s) == (False, None, None)
    assert "never acted" in note_on(fault)


def test_a_fault_of_the_primary_is_reported_with_the_replica_that_led_by_then():
    fault = described(1, {"proposals": TWO_LIES}, at_s=6.0, asked_for=0)
    assert (fault.name, fault.was_primary, miss(fault)) == ("replica 1: equivocate_split", True, "")
    assert "number 0 of --behaviour" in summary(run_with([fault], []))


@pytest.mark.parametrize("at_s", [4.6, 6.0], ids=["during the view change", "after it"])
def test_a_fault_that_came_too_late_for_the_primary_is_reported_although_it_acted(at_s):
    assert "no longer led" in note_on(described(0, {"votes": TWO_LIES}, at_s=at_s))


@pytest.mark.parametrize(
    ("behaviour", "word", "other"), [("crash", "killed", "frozen"), ("freeze", "frozen", "killed")]
)
def test_an_outage_is_called_what_it_was(behaviour, word, other):
    text = summary(run_with([described(0, {}, behaviour=behaviour)], []))
    assert word in text
    assert other not in text


@pytest.mark.parametrize(
    ("cause", "words", "is_noted"),
    [
        ("term_over", "s as planned: the primary's term is over", False),
        ("slow_primary", "s: the primary is slow", True),
    ],
)
def test_a_view_change_is_reported_with_its_cause_and_only_an_unplanned_one_gets_a_note(cause, words, is_noted):
    status = ReportedStatus(id=0, view_events=[ViewEvent(104.5, 1, is_entered=False, cause=cause), CHANGE[1]])
    events = RunEvents([status] * 4, [100.0] * 4, [])
    events.add_causes()
    document = run_with([], events.changes_until(10))
    assert document.figures is not None
    assert words in summary(document)
    assert words in caption(document, document.figures)[0]
    assert ("view" in notes(document)) == is_noted


def test_the_rate_after_a_replacement_does_not_include_the_pause():
    figures = of_calls(measured(stalling, concurrency=1).calls, 12, [described(0, {"proposals": TWO_LIES})])
    rates = [round(period.operations_per_s) for period in (figures.since_fault, figures.after_pause) if period]
    assert rates == [25, 50]
