"""Lets the replicas agree that the primary is too slow before any of them leaves the view.

A backup can detect two faults that do not cause a timeout: the primary delays requests (see `slow_primary`), or it
holds the agreed clock back (see `clock`).  Both verdicts depend on the backup's own measurements, so they can be wrong,
and different backups reach them at different times.  A backup that left the view alone would take its vote with it.
With f replicas down, that would stop the cluster until a timeout.  The backup therefore only sends a COMPLAINT and
continues to vote:

1. A replica complains if it has a reason to, or if f + 1 replicas have complained, because one of those is correct.
2. A replica leaves the view once a quorum has complained.

A quorum includes f + 1 correct replicas, which repeat their complaints until they leave.  So when one correct replica
leaves, all correct replicas complain, including the primary, and then all of them leave (Bracha 1987).  The faulty
replicas cannot achieve anything on their own.  A VIEW-CHANGE for a later view is treated as a complaint by its sender.
"""

from __future__ import annotations

from bft.core.context import CurrentView, ReplicaContext
from bft.core.view_change import ViewChanges
from bft.protocol.messages import Complaint, ReplicaId, View
from bft.protocol.rejections import Rejection


class Complaints:
    """Tracks each replica's latest complaint, and decides when to complain and when to leave the view."""

    def __init__(self, context: ReplicaContext, current: CurrentView, view_changes: ViewChanges) -> None:
        self._context = context
        self._current = current
        self._view_changes = view_changes
        self._views: dict[ReplicaId, View] = {}  # by replica, including this one

    def on_complaint(self, sender: ReplicaId, complaint: Complaint) -> None:
        if complaint.view < self._current.view:
            self._context.reject(sender, complaint, Rejection.STALE)
        else:
            self._views[sender] = max(complaint.view, self._views.get(sender, 0))

    @property
    def has_complained(self) -> bool:
        """Whether this replica has complained about the view in which it is active."""
        return self._current.active and self._views.get(self._context.id) == self._current.view

    def complain_if_due(self, *, has_reason: bool) -> None:
        """Complain about the current view, once, if there is a reason to or f + 1 replicas have complained."""
        if not (has_reason or self._views) or not self._current.active or self.has_complained:
            return
        if has_reason or len(self._complainers()) >= self._context.quorums.weak:
            self._views[self._context.id] = self._current.view
            self.repeat()

    def repeat(self) -> None:
        """Send the replica's complaint about the current view, if there is one."""
        if not self.has_complained:
            return
        for peer in range(self._context.quorums.n):
            if peer != self._context.id:
                self._context.send(peer, Complaint(self._current.view))

    @property
    def are_enough(self) -> bool:
        """Whether enough replicas have complained for this one to leave the view."""
        if not self.has_complained or self._context.recovering:
            return False
        return len(self._complainers()) >= self._context.quorums.quorum

    def _complainers(self) -> set[ReplicaId]:
        """Return the replicas that have complained about the current view or left it, provided any has complained."""
        found = {replica for replica, view in self._views.items() if view >= self._current.view}
        return found.union(self._view_changes.in_higher_views()) if found else found
