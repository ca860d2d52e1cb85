"""The events of a run, as buckets that can be counted.  Seeds that add no bucket teach nothing new."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from enum import Enum, auto
from typing import Any

from bft.core.effects import CatchingUp, EvidenceFound, Rejected, ViewChangeStarted
from bft.core.events import ClientRequest, Event, Received
from bft.core.replica import Replica
from bft.protocol.messages import Authenticated


class Occasion(Enum):
    """Something rare that a correct replica does, at which a fault of a dense run may begin or end."""

    VIEW_LEFT = auto()
    VIEW_ENTERED = auto()
    STABLE = auto()
    CATCH_UP = auto()  # it has fetched a batch, or a part of a state
    RESTART = auto()
    EPOCH = auto()


class ActiveFaults:
    """Which kinds of faults are at work."""

    def __init__(self) -> None:
        self._active: Counter[str] = Counter()
        self.now = "calm"

    def begin(self, kind: str) -> None:
        self._active[kind] += 1
        self._name()

    def end(self, kind: str) -> None:
        self._active[kind] -= 1
        self._name()

    def clear(self) -> None:
        self._active.clear()
        self.now = "healed"

    def _name(self) -> None:
        kinds = sorted(kind for kind, count in self._active.items() if count > 0)
        self.now = " and ".join(kinds) if 0 < len(kinds) < 3 else ("many" if kinds else "calm")


class Coverage:
    """Counts each type of event by phase of the view and by faults at work, and every unusual effect."""

    def __init__(self) -> None:
        self._steps: Counter[tuple[str, type, str]] = Counter()
        self._happened: Counter[str] = Counter()

    def add(self, core: Replica, event: Event | None, active_faults: str) -> None:
        """One step of a correct replica."""
        if event is None:
            return
        kind: type = type(event)
        if isinstance(event, Received):
            message = event.message
            kind = type(message.message) if isinstance(message, Authenticated) else type(message)
        phase = "changing" if not core.active else "view 0" if not core.view else "later view"
        self._steps[phase, kind, active_faults] += 1

    def on_effect(self, effect: Rejected | ViewChangeStarted | EvidenceFound | CatchingUp) -> None:
        """Count an unusual effect."""
        self.note(_NAMED[type(effect)](effect))

    def note(self, what: str) -> None:
        """Count something by name."""
        self._happened[what] += 1

    @property
    def buckets(self) -> dict[str, int]:
        """How often each was seen, by name."""
        steps = {
            f"{'request from a client' if kind is ClientRequest else kind.__name__} in {phase}, {active_faults}": count
            for (phase, kind, active_faults), count in self._steps.items()
        }
        return {**steps, **self._happened}


_NAMED: dict[type, Callable[[Any], str]] = {
    Rejected: lambda effect: f"rejected {effect.message_type}: {effect.reason}",
    ViewChangeStarted: lambda effect: f"view change: {effect.cause}",
    EvidenceFound: lambda effect: f"convicted by two {type(effect.evidence.first.message).__name__}s",
    CatchingUp: lambda _: "state transfer",
}


def rare_last(found: Iterable[Iterable[str]]) -> tuple[int, int]:
    """The number of all buckets, and of buckets that only the last tenth of the seeds found; `found` is in order."""
    seeds = [set(buckets) for buckets in found]
    late = len(seeds) - max(1, len(seeds) // 10)
    before: set[str] = set().union(*seeds[:late])
    return len(before.union(*seeds[late:])), len(before.union(*seeds[late:])) - len(before)
