"""Why views ended, according to f + 1 replicas.  A faulty replica can neither invent a cause nor hide a failure."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

from bft.common.config.status import ReportedStatus, ViewEvent
from bft.consensus.effects import ViewChangeCause
from bft.protocol.messages import View
from bft.protocol.quorum import Quorums

# A replica with one of these causes has only followed its peers.  The last one says the least.
_FOLLOWING: Final = (ViewChangeCause.PRIMARY_LEFT, ViewChangeCause.OTHERS_COMPLAINED, ViewChangeCause.JOINED)
_FAILURES: Final = tuple(cause for cause in ViewChangeCause if cause not in (ViewChangeCause.TERM_OVER, *_FOLLOWING))
# By label, the most telling first.
_WORDS: Final = {cause.label: str(cause) for cause in (*_FAILURES, ViewChangeCause.TERM_OVER, *_FOLLOWING)}


class ViewChange(NamedTuple):
    """A view change that f + 1 replicas have started."""

    epoch: int
    view: View  # the one that they asked for
    time: float  # seconds since 1970
    cause: str | None  # its label; None if f + 1 replicas name no common one


def view_changes_of(statuses: Sequence[ReportedStatus], *, n: int) -> list[ViewChange]:
    """Return the view changes that the replicas remember, oldest first.  Each replica may have one status."""
    quorums = Quorums.of(n)
    reports: defaultdict[tuple[int, View], list[ViewEvent]] = defaultdict(list)
    for status in statuses:
        started = {event.view: event for event in status.view_events if not event.is_entered}
        for view, event in started.items():
            reports[status.epoch, view].append(event)
    changes = []
    for (epoch, view), events in sorted(reports.items()):
        if len(events) >= quorums.weak:
            agreed = quorums.agreed([[event.cause] for event in events])
            cause = next((label for label in _WORDS if label in agreed), None)
            changes.append(ViewChange(epoch, view, quorums.vouched([event.time for event in events]), cause))
    return changes


def is_planned(causes: Sequence[str | None]) -> bool:
    """Return whether consecutive view changes, which have led from one working view to the next, all ended a term."""
    return bool(causes) and all(cause == ViewChangeCause.TERM_OVER.label for cause in causes)


def with_causes(text: str, causes: Sequence[str | None]) -> str:
    """Complete a text such as "view 1 begins" with the known causes of the view changes that have led there."""
    if is_planned(causes):
        text += " as planned"
    known = dict.fromkeys(_WORDS[cause] for cause in causes if cause in _WORDS)
    return f"{text}: {'; then '.join(known)}" if known else text
