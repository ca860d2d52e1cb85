"""A run reports the view changes, lies and convictions that happened, rather than those that were asked for."""

from bft.common.config.status import Accusation, LieCounts, LieSubject, ReportedStatus, ViewEvent
from bft_bench.documents import FaultReport, ViewChangeSpan
from bft_bench.faults import Fault
from bft_bench.figures.events import Injection, RunEvents, view_changes
from bft_bench.figures.speed import of_calls
from bft_bench.show import notes
from tests.unit.bench.known_stores import fixed_delay, measured, stalling

CHANGE = [ViewEvent(104.5, 1, is_entered=False), ViewEvent(105.0, 1, is_entered=True)]
TWO_LIES = LieCounts(altered=2, first_time=104.1, last_time=104.2)


def described(replica: int, misbehaviour: dict[LieSubject, LieCounts]) -> FaultReport:
    fault = Fault(replica, "equivocate_split", 4.0)
    status = ReportedStatus(id=0, view_events=CHANGE, evidence=[Accusation(0, "", 104.25)], misbehaviour=misbehaviour)
    return RunEvents([status] * 4, [100.0] * 4, [fault]).of_fault(Injection(fault, 4.0, None))


def note_on(fault: FaultReport) -> str:
    document = measured(fixed_delay(1), concurrency=1).document
    assert document.figures is not None
    document.figures.faults = [fault]
    return notes(document)[fault.name]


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


def test_the_rate_after_a_replacement_does_not_include_the_pause():
    figures = of_calls(measured(stalling, concurrency=1).calls, 12, [described(0, {"proposals": TWO_LIES})])
    rates = [round(period.operations_per_s) for period in (figures.since_fault, figures.after_pause) if period]
    assert rates == [25, 50]
