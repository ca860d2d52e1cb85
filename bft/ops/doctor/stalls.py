"""Compares two observations of each replica, a second apart, to find out whether waiting requests are executed."""

from collections.abc import Iterator, Sequence
from typing import Final

from bft.ops.status.finding import Finding, Kind, quoted
from bft.ops.status.observation import Observation
from bft.protocol.quorum import Quorums

_MANY_REJECTIONS: Final = 100  # per second; every view change causes a few


def is_stalled(earlier: Sequence[Observation], later: Sequence[Observation], quorums: Quorums) -> bool:
    """Check whether f+1 replicas had pending requests at both observations while no correct replica made progress."""
    waiting = {o.id for o in earlier if o.status.pending} & {o.id for o in later if o.status.pending}
    executed_earlier = quorums.vouched([o.status.last_executed for o in earlier])
    executed_later = quorums.vouched([o.status.last_executed for o in later])
    return len(waiting) >= quorums.weak and executed_earlier == executed_later


def stuck(earlier: Sequence[Observation], later: Sequence[Observation]) -> Iterator[Finding]:
    """Report replicas that executed nothing despite pending requests, or rejected many messages."""
    for before, after in zip(earlier, later, strict=True):
        if not (before.reachable and after.reachable):
            continue
        pending = after.status.pending
        if pending and before.status.last_executed == after.status.last_executed:
            text = f"replica {after.id} has {pending} requests waiting and executed none within a second"
            yield Finding(Kind.LONG_WAITS, after.id, text)
        for reason, count in sorted(after.status.rejections.items()):
            new = count - before.status.rejections.get(reason, 0)
            if new > _MANY_REJECTIONS:
                text = f"replica {after.id} rejected {new} messages within a second: {quoted(reason)}"
                yield Finding(Kind.REJECTIONS, after.id, text)
