"""Which replicas vote, as far as this replica can tell.  For readiness probes and alerts: the protocol never asks.

A peer counts if its latest STATUS is recent and says that it works in a view.  A recovering replica reports no reading
of the agreed clock (`AgreedClock.report_ns`), and is recognised by that.  A faulty peer can lie only about itself.
"""

from __future__ import annotations

from collections import Counter

from bft.core.context import CurrentView, ReplicaContext
from bft.protocol.messages import ReplicaId, Status, View

_SILENT_INTERVALS = 3  # so many idle status intervals without a STATUS, and a peer no longer counts


class Voters:
    """The peers' latest reports."""

    def __init__(self, context: ReplicaContext, current: CurrentView) -> None:
        self._context = context
        self._current = current
        self._latest: dict[ReplicaId, tuple[int, Status]] = {}  # with the monotonic time of arrival

    def on_status(self, sender: ReplicaId, status: Status) -> None:
        self._latest[sender] = (self._context.now_ns, status)

    def by_view(self, now_ns: int) -> Counter[View]:
        """The number of replicas that vote in each view, including this one."""
        since_ns = now_ns - _SILENT_INTERVALS * self._context.parameters.idle_status_interval_ns
        voters: Counter[View] = Counter()
        for heard_ns, status in self._latest.values():
            if heard_ns > since_ns and status.active and status.clock_ns:
                voters[status.view] += 1
        if self._current.active and not self._context.recovering:
            voters[self._current.view] += 1
        return voters
