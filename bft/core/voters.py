"""Which replicas vote, as far as this replica can tell.  For readiness probes and alerts: the protocol never asks.

A peer counts if this replica can send to it, and if its latest STATUS is recent and says that it works in a view.  A
recovering replica reports no reading of the agreed clock (`AgreedClock.report_ns`), and is recognised by that.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container

from bft.core.context import CurrentView, ReplicaContext
from bft.protocol.messages import ReplicaId, Status, View

_SILENT_INTERVALS = 3  # so many idle status intervals without a STATUS, and a peer no longer counts
_REFUSAL_INTERVALS = 10  # for so many, a refused proposal counts; otherwise one could make an idle replica unready


class Voters:
    """The peers' latest reports."""

    def __init__(self, context: ReplicaContext, current: CurrentView) -> None:
        self._context = context
        self._current = current
        self._latest: dict[ReplicaId, tuple[int, Status]] = {}  # with the monotonic time of arrival
        self._refuses_until_ns = 0  # monotonic

    def on_status(self, sender: ReplicaId, status: Status) -> None:
        self._latest[sender] = (self._context.now_ns, status)

    def on_proposal(self, time_ns: int) -> None:
        """The primary has proposed a fresh batch with this wall-clock time."""
        context = self._context
        parameters = self._context.parameters
        self._refuses_until_ns = 0
        if abs(time_ns - context.wall_ns) > parameters.clock_bound_ns:
            self._refuses_until_ns = context.now_ns + _REFUSAL_INTERVALS * parameters.idle_status_interval_ns

    def refuses_proposals(self, now_ns: int) -> bool:
        """Whether the latest proposal was recent, and its time too far from this replica's clock."""
        return now_ns < self._refuses_until_ns

    def by_view(self, now_ns: int, reachable: Container[ReplicaId]) -> Counter[View]:
        """The number of replicas that vote in each view, including this one."""
        since_ns = now_ns - _SILENT_INTERVALS * self._context.parameters.idle_status_interval_ns
        voters: Counter[View] = Counter()
        for peer, (heard_ns, status) in self._latest.items():
            if peer in reachable and heard_ns > since_ns and status.active and status.clock_ns:
                voters[status.view] += 1
        if self._current.active and not self._context.recovering:
            voters[self._current.view] += 1
        return voters
