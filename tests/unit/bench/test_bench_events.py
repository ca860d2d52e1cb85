"""A run reports the view changes, lies and convictions that happened, rather than those that were asked for."""

from typing import Any

from bft_bench.faults import Fault
from bft_bench.figures.events import Injection, RunEvents, ViewChangeSpan, view_changes
from bft_bench.show import notes
from tests.unit.bench.known_stores import fixed_delay, measured

CHANGE = [{"time": 104.5, "view": 1, "is_entered": False}, {"time": 105.0, "view": 1, "is_entered": True}]
TWO_LIES = {"altered": 2, "delayed": 0, "dropped": 0, "invented": 0, "first_time": 104.1, "last_time": 104.2}


def described(replica: int, misbehaviour: dict[str, Any]) -> dict[str, Any]:
    fault = Fault(replica, "equivocate_split", 4.0)
    status = {"view_events": CHANGE, "evidence": [{"accused": 0, "time": 104.25}], "misbehaviour": misbehaviour}
    return RunEvents([status] * 4, [100.0] * 4, [fault]).of_fault(Injection(fault, 4.0, None))


def note_on(fault: dict[str, Any]) -> str:
    document = measured(fixed_delay(1), concurrency=1).document
    document["figures"]["faults"] = [fault]
    return notes(document)[fault["name"]]


def test_a_view_change_is_timed_from_first_replica_leaving_until_enough_have_entered():
    events = [(1.1, 1, 1, False), (1.0, 2, 1, False), (1.3, 1, 1, True), (1.4, 2, 1, True), (9.0, 3, 1, True)]
    assert view_changes(events, 2) == [ViewChangeSpan(1, 1.0, 1.4)]


def test_a_failed_view_change_is_timed_as_part_of_the_next_one():
    events = [(1.0, 1, 1, False), (1.2, 1, 1, True), (2.0, 2, 2, False), (2.1, 1, 2, True), (2.2, 2, 2, True)]
    assert view_changes(events, 2) == [ViewChangeSpan(2, 1.0, 2.2)]


def test_one_replica_cannot_invent_a_view_change():
    assert RunEvents([{"view_events": CHANGE}, None, None, None], [100.0] * 4, []).changes_until(10) == []


def test_a_primary_that_lied_twice_is_not_reported_as_lying_throughout():
    fault = described(0, {"proposals": TWO_LIES})
    assert (fault["lies"], fault["convicted_after_s"], fault["replaced_after_s"]) == (2, 0.25, 1.0)
    assert "only from 4.1 s to 4.2 s" in note_on(fault)


def test_a_backup_that_had_no_chance_to_lie_is_reported_as_such():
    fault = described(2, {})
    assert (fault["acted"], fault["convicted_after_s"], fault["replaced_after_s"]) == (False, None, None)
    assert "never acted" in note_on(fault)
