"""Measures how long this replica really takes for a unit of cost.

The cost model does not know about a slow machine, or about a service that computes without charging for it.  The
primary would then propose seconds of work in one batch, and the backups would time more requests than any primary can
execute before their deadlines.  The measurement is local, so a peer can only influence it with work that is that slow.
"""

import math
from collections import deque
from typing import Final

from bft.protocol.parameters import MS

_BATCH_NS: Final = 3 * MS  # the part of a batch's time that is not due to its requests
_COMPARED: Final = 4  # a measurement counts for at most twice the longest of this many earlier ones
_MEASURED_NS: Final = 500 * MS  # the speed is averaged over about this much execution


class ExecutionSpeed:
    """The recent ratio of cost to elapsed time."""

    def __init__(self) -> None:
        self._cost = 0
        self._took_ns = 0
        self._earlier_ns = deque([0], maxlen=_COMPARED)
        self._unmeasured_cost = 0

    def on_executed(self, cost: int) -> None:
        self._unmeasured_cost += cost

    def on_measured(self, took_ns: int) -> None:
        """Record how long the batches since the previous measurement took.  A single stall hardly counts."""
        if not self._unmeasured_cost:
            return
        credible_ns = _BATCH_NS + 2 * max(self._earlier_ns)
        self._earlier_ns.append(took_ns)
        took_ns = min(took_ns, credible_ns)
        kept = max(0.0, 1 - max(took_ns, _BATCH_NS) / _MEASURED_NS)
        self._cost = int(kept * self._cost) + self._unmeasured_cost
        self._took_ns = int(kept * self._took_ns) + max(0, took_ns - _BATCH_NS)
        self._unmeasured_cost = 0

    def cost_within(self, span_ns: int) -> float:
        """Return the cost that the replica can execute in that time, or infinity if it has not been measurable."""
        return span_ns * self._cost / self._took_ns if self._took_ns else math.inf
