"""Reconstruct from the replicas' statuses what happened during a run: view changes, lies and convictions."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from bft.common.config.status import LieCounts
from bft_bench.documents import FaultReport, Misdeeds, ViewChangeSpan
from bft_bench.faults import Fault
from bft_bench.systems.statuses import Status

type ViewEvent = tuple[float, int, int, bool]  # time, replica, view, whether the view was entered


class Injection(NamedTuple):
    """When a fault was really switched on and off, in seconds from the start of the measurement."""

    fault: Fault  # with the number of the replica that it hit
    asked_for: int  # the number in the options
    begin_s: float
    end_s: float | None


def view_changes(events: Iterable[ViewEvent], needed: int) -> list[ViewChangeSpan]:
    """Return a span for every view that `needed` replicas entered after one of them left the previous view."""
    changes: list[ViewChangeSpan] = []
    left_s: float | None = None
    entered: dict[int, set[int]] = {}
    for at_s, replica, view, is_entered in sorted(events):
        if changes and view <= changes[-1].view:  # a lagging replica follows
            continue
        if left_s is None:
            left_s = at_s
        if is_entered:
            entered.setdefault(view, set()).add(replica)
            if len(entered[view]) >= needed:
                changes.append(ViewChangeSpan(view, left_s, at_s))
                left_s = None
    return changes


class RunEvents:
    """The events that the statuses at the end of a run describe, in seconds from the start of the measurement."""

    def __init__(self, statuses: Sequence[Status], origins: Sequence[float], faults: Iterable[Fault]) -> None:
        """`origins` contains the start of the measurement on each replica's wall clock."""
        faulty = {fault.replica for fault in faults}
        self._statuses = statuses
        self._origins = origins
        self._correct = {number: status for number, status in enumerate(statuses) if status and number not in faulty}
        events = [
            (self._at(replica, event.time), replica, event.view, event.is_entered)
            for replica, status in self._correct.items()
            for event in status.view_events
        ]
        tolerated = (len(statuses) - 1) // 3
        self._changes = view_changes(events, max(tolerated + 1, min(len(self._correct), len(statuses) - tolerated)))

    def add_causes(self) -> None:
        """Say why each view changed.  A comparison cannot call this, because it runs with an older build's modules."""
        from bft.ops.status.view_changes import is_planned, view_changes_of  # noqa: PLC0415

        if not self._changes:  # a system without statuses has no quorums either
            return
        started = view_changes_of(list(self._correct.values()), n=len(self._statuses))
        previous = 0
        for change in self._changes:
            causes = [each.cause for each in started if previous < each.view <= change.view]
            change.causes = [cause for cause in causes if cause is not None]
            change.planned = is_planned(causes)
            previous = change.view

    def changes_until(self, end_s: float) -> list[ViewChangeSpan]:
        return [change for change in self._changes if change.end_s > 0 and change.begin_s < end_s]

    def of_fault(self, injection: Injection) -> FaultReport:
        """Describe what a faulty replica did, and how the others reacted."""
        fault = injection.fault
        status = self._statuses[fault.replica] if self._statuses else None  # etcd has no statuses
        reported = None if status is None else status.misbehaviour
        messages: dict[str, Misdeeds] = {
            subject: self._counted(fault.replica, counts) for subject, counts in (reported or {}).items()
        }
        lies = sum(sum(misdeeds.counts.values()) for misdeeds in messages.values())
        return FaultReport(
            name=f"replica {fault.replica}: {fault.behaviour}",
            asked_for=injection.asked_for,
            was_primary=self._primary_at(injection.begin_s) == fault.replica if self._correct else None,
            begin_s=injection.begin_s,
            end_s=injection.end_s,
            acted=fault.is_outage or (None if reported is None else lies > 0),
            lies=lies,
            messages=messages,
            convicted_after_s=_delay(injection.begin_s, self._convictions_of(fault.replica)),
            replaced_after_s=_delay(injection.begin_s, self._replacements_of(fault.replica)),
        )

    def _primary_at(self, at_s: float) -> int:
        """Return the replica that led at that time, or that took over in the view change which was under way."""
        view = max((change.view for change in self._changes if change.begin_s < at_s), default=0)
        return view % len(self._statuses)

    def _counted(self, replica: int, lies: LieCounts) -> Misdeeds:
        first_s = self._at(replica, lies.first_time)
        last_s = self._at(replica, lies.last_time)
        return Misdeeds(lies.altered, lies.delayed, lies.dropped, lies.invented, first_s, last_s)

    def _convictions_of(self, accused: int) -> list[float]:
        """Return when each correct replica obtained a proof against `accused`."""
        return [
            self._at(replica, proof.time)
            for replica, status in self._correct.items()
            for proof in status.evidence
            if proof.accused == accused
        ]

    def _replacements_of(self, replica: int) -> list[float]:
        """Return the end of each view change that left or skipped a view of which `replica` was the primary."""
        ends = []
        previous = 0
        for change in self._changes:
            next_own_view = previous + (replica - previous) % len(self._statuses)
            if next_own_view < change.view:
                ends.append(change.end_s)
            previous = change.view
        return ends

    def _at(self, replica: int, wall_s: float) -> float:
        return round(wall_s - self._origins[replica], 3)


def _delay(begin_s: float, moments: Iterable[float]) -> float | None:
    return min((round(at_s - begin_s, 3) for at_s in moments if at_s >= begin_s), default=None)
