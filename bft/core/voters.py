"""Tracks which replicas are voting, as far as this replica can tell.

This is used only for readiness probes and alerts, never by the protocol.  A peer is counted if this replica can send to
it and its latest STATUS is recent and shows normal operation in a view.  A recovering replica is recognised by the fact
that it reports no reading of the agreed clock (see `AgreedClock.report_ns`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container

from bft.core.context import CurrentView, ReplicaContext
from bft.protocol.messages import ReplicaId, Status, View

_SILENT_INTERVALS = 3  # a peer is no longer counted after this many idle status intervals without a STATUS
# A refused proposal is forgotten after this many intervals.  Otherwise just one could leave an idle replica unready.
_REFUSAL_INTERVALS = 10


class Voters:
    """Counts the voting replicas based on the latest STATUS from each peer."""

    def __init__(self, context: ReplicaContext, current: CurrentView) -> None:
        self._context = context
        self._current = current
        self._latest: dict[ReplicaId, tuple[int, Status]] = {}  # with the monotonic time of arrival
        self._refuses_until_ns = 0  # monotonic

    def on_status(self, sender: ReplicaId, status: Status) -> None:
        self._latest[sender] = (self._context.now_ns, status)

    def on_proposal(self, time_ns: int) -> None:
        """Note whether the wall-clock time of a fresh proposal is too far from the local clock."""
        context = self._context
        parameters = self._context.parameters
        self._refuses_until_ns = 0
        if abs(time_ns - context.wall_ns) > parameters.clock_bound_ns:
            self._refuses_until_ns = context.now_ns + _REFUSAL_INTERVALS * parameters.idle_status_interval_ns

    def refuses_proposals(self, now_ns: int) -> bool:
        """Return whether the latest proposal was recent and its time was too far from this replica's clock."""
        return now_ns < self._refuses_until_ns

    def by_view(self, now_ns: int, reachable: Container[ReplicaId]) -> Counter[View]:
        """Return the number of replicas that are voting in each view, including this one."""
        since_ns = now_ns - _SILENT_INTERVALS * self._context.parameters.idle_status_interval_ns
        voters: Counter[View] = Counter()
        for peer, (heard_ns, status) in self._latest.items():
            if peer in reachable and heard_ns > since_ns and status.active and status.clock_ns:
                voters[status.view] += 1
        if self._current.active and not self._context.recovering:
            voters[self._current.view] += 1
        return voters
