"""Combines the replicas' reports into the dashboard's figures: recent activity, the store's size and open proposals.

Up to f replicas may lie.  Each figure is therefore the highest value that f+1 replicas reach, and a fact is accepted
only if f+1 replicas state it.  With 2f+1 or more reports, such a figure lies between those of two correct replicas and
is called *confirmed*.  With fewer reports, it may be too low, but never too high.
"""

import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from bft.common.config.status import OpenProposal, StoreSize
from bft.ops.descriptions.commands import ID_BYTES
from bft.ops.status.observation import Observation, answers
from bft.ops.status.view_changes import is_planned, view_changes_of, with_causes
from bft.protocol.messages import ReplicaId, View
from bft.protocol.quorum import Quorums
from bft.protocol.samples import INTERVAL_S, SAMPLES_MAX, Sample

_SHOWN_S: Final = SAMPLES_MAX * INTERVAL_S
_SETTLING_S: Final = 1  # some replicas may have been queried just before they took a newer sample
_EVENTS_MAX: Final = 50

type _Position = tuple[int, View]  # with the epoch


@dataclass(frozen=True, slots=True)
class _Point:
    """The replicas' combined samples for one interval.  Facts include the epoch, because numbering is per epoch."""

    reports: int
    figures: dict[str, Any]
    views: set[_Position]
    disconnected: set[tuple[int, ReplicaId]]
    accused: set[tuple[int, ReplicaId]]

    @classmethod
    def of(cls, samples: Sequence[Sample], quorums: Quorums) -> _Point:
        figures = {
            "time": samples[0].time,
            "confirmed": len(samples) > 2 * quorums.f,
            "throughput": quorums.vouched([s.throughput for s in samples]),
            "mean_latency_us": quorums.vouched([s.mean_latency_us for s in samples]),
            "longest_latency_us": quorums.vouched([s.longest_latency_us for s in samples]),
        }
        return cls(
            len(samples),
            figures,
            set(quorums.agreed([[(s.epoch, s.view)] for s in samples if s.view is not None])),
            set(quorums.agreed([[(s.epoch, peer) for peer in s.disconnected] for s in samples])),
            set(quorums.agreed([[(s.epoch, replica) for replica in s.accused] for s in samples])),
        )


class Figures:
    """Remembers the figures of the last ten minutes, because a replica loses its samples when it restarts or dies."""

    def __init__(self) -> None:
        self._points: dict[int, _Point] = {}  # by time
        self._causes: dict[_Position, str] = {}  # of the change to each view

    def update(self, observations: Sequence[Observation]) -> dict[str, Any]:
        """Merge in one observation of each replica, and return the figures as a JSON-compatible document."""
        quorums = Quorums.of(len(observations))
        statuses = answers(observations)
        clocks = [status.time for status in statuses if status.time is not None]
        now = quorums.vouched(clocks) if len(clocks) > 2 * quorums.f else time.time()
        reported: dict[int, list[Sample]] = defaultdict(list)
        for status in statuses:
            for at, sample in {sample.time: sample for sample in status.history}.items():  # each replica counts once
                reported[at].append(sample)
        for at, samples in reported.items():
            known = self._points.get(at)
            known_reports = 0 if known is None else known.reports
            if len(samples) > max(quorums.f, known_reports):
                self._points[at] = _Point.of(samples, quorums)
        self._points = {at: self._points[at] for at in sorted(self._points) if _SETTLING_S <= now - at <= _SHOWN_S}
        points = list(self._points.values())
        for change in view_changes_of(statuses, n=quorums.n):
            if change.cause is not None:
                self._causes.setdefault((change.epoch, change.view), change.cause)
        self._causes = dict(sorted(self._causes.items())[-SAMPLES_MAX:])
        return {
            "now": now,
            "interval_s": INTERVAL_S,
            "points": [point.figures for point in points],
            "events": _events(points, self._causes)[-_EVENTS_MAX:],
            "store": _store([status.store for status in statuses if status.store], quorums),
            "proposals": _proposals([status.proposals for status in statuses], quorums),
        }


def _events(points: Sequence[_Point], causes: Mapping[_Position, str]) -> list[dict[str, Any]]:
    """Return the changes between consecutive points, oldest first.

    A replica is considered disconnected once f+1 peers say so, and until a confirmed point no longer says so.
    """
    if not points:
        return []
    found = []
    position = max(points[0].views, default=None)
    accused = points[0].accused
    disconnected = points[0].disconnected
    for point in points[1:]:
        news = [("bad", f"replica {replica} proven faulty") for _, replica in sorted(point.accused - accused)]
        accused = accused | point.accused
        latest = max(point.views, default=None)
        if latest is not None and (position is None or latest > position):
            if position is not None:
                news.append(_beginning(position, latest, causes))
            position = latest
        gone = point.disconnected - disconnected
        back = disconnected - point.disconnected if point.figures["confirmed"] else set()
        news += [("bad", f"replica {replica} disconnected") for _, replica in sorted(gone)]
        news += [
            ("good", f"replica {replica} connected")
            for epoch, replica in sorted(back)
            if position is None or epoch >= position[0]  # a later epoch may have removed the replica
        ]
        disconnected = (disconnected | gone) - back
        found += [{"time": point.figures["time"], "severity": severity, "text": text} for severity, text in news]
    return found


def _beginning(before: _Position, now: _Position, causes: Mapping[_Position, str]) -> tuple[str, str]:
    """Return the severity and the text of the event in which a new epoch or view begins."""
    epoch, view = now
    if epoch > before[0]:
        return "warn", f"epoch {epoch} begins"
    between = [cause for position, cause in causes.items() if before < position <= now]
    return "good" if is_planned(between) else "warn", with_causes(f"view {view} begins", between)


def _store(reports: Sequence[StoreSize], quorums: Quorums) -> dict[str, Any] | None:
    if len(reports) <= quorums.f:
        return None
    return {
        "bytes": quorums.vouched([report.bytes for report in reports]),
        "bytes_max": quorums.vouched([report.bytes_max for report in reports]),
        "confirmed": len(reports) > 2 * quorums.f,
    }


def _proposals(reports: Sequence[list[OpenProposal]], quorums: Quorums) -> list[dict[str, Any]] | None:
    """Return the open proposals that f+1 replicas agree on, sorted by deadline, or None if too few replicas answer."""
    if len(reports) <= quorums.f:
        return None
    described = quorums.agreed(
        [[(p.until, p.digest, p.kind, p.proposer, tuple(p.approvals)) for p in each] for each in reports]
    )
    latest = {  # while an approval is executed, f+1 replicas may have the approval and f+1 not yet
        digest: {
            "id": digest[: 2 * ID_BYTES],
            "kind": kind,
            "proposer": proposer,
            "approvals": approvals,
            "until": until,
        }
        for until, digest, kind, proposer, approvals in sorted(described)
    }
    return list(latest.values())
