"""The counters in a replica's status."""

from collections import Counter
from dataclasses import dataclass, field


@dataclass(slots=True)
class Counters:
    """Counts of events since the process started."""

    executed_batches: int = 0
    executed_requests: int = 0
    executed_operations: int = 0
    view_changes: int = 0  # view changes started
    divergences: int = 0  # how often the local state differed from the certified state and was replaced
    complaints: Counter[str] = field(default_factory=Counter)  # complaints begun, by cause
    view_change_causes: Counter[str] = field(default_factory=Counter)  # view changes started, by cause
    rejections: Counter[str] = field(default_factory=Counter)  # keyed by reason, which comes from a fixed set
