"""The replicas agree that the primary is too slow before any of them leaves the view.

A backup can find two faults that cause no timeout: the primary delays requests (`slow_primary`), or holds the agreed
clock back (`clock`).  Both verdicts depend on the backup's own measurements, so they can be wrong, and backups reach
them at different times.  A backup that left alone would take its vote away.  With f replicas down that stops the
cluster until a timeout.  So the backup only sends a COMPLAINT, and goes on voting:

1. A replica complains if it has a reason, or if f + 1 replicas have complained, because one of those is correct.
2. A replica leaves the view once a quorum has complained.

A quorum includes f + 1 correct replicas, which repeat their complaints until they leave.  So when one correct replica
leaves, all correct replicas complain, the primary included, and then all leave (Bracha 1987).  The faulty replicas
alone achieve nothing.  A VIEW-CHANGE for a later view counts as its sender's complaint.

Release 0.1 knows no COMPLAINT, so a quorum could never be reached without its replicas.  They count towards the quorum,
though not towards the f + 1.  At worst a backup then leaves alone, as every backup of 0.1 does.
"""

from __future__ import annotations

from bft.core.context import CurrentView, ReplicaContext
from bft.core.effects import Rejection
from bft.core.view_change import ViewChanges
from bft.protocol.messages import Complaint, ReplicaId, View


class Complaints:
    """The latest complaint of each replica."""

    def __init__(self, context: ReplicaContext, current: CurrentView, view_changes: ViewChanges) -> None:
        self._context = context
        self._current = current
        self._view_changes = view_changes
        self._views: dict[ReplicaId, View] = {}  # by replica, this one included
        self._old_peers: set[ReplicaId] = set()  # that run release 0.1

    def on_connected(self, peer: ReplicaId, *, is_old_release: bool) -> None:
        if is_old_release:
            self._old_peers.add(peer)
        else:
            self._old_peers.discard(peer)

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
        """Complain about the current view, once."""
        if not self._current.active or self.has_complained:
            return
        if has_reason or len(self._complainers()) >= self._context.quorums.weak:
            self._views[self._context.id] = self._current.view
            self.repeat()

    def repeat(self) -> None:
        """Send the replica's complaint about the current view, if there is one."""
        if not self.has_complained:
            return
        for peer in range(self._context.quorums.n):
            if peer != self._context.id and peer not in self._old_peers:
                self._context.send(peer, Complaint(self._current.view))

    @property
    def are_enough(self) -> bool:
        """Whether to leave the view."""
        if not self.has_complained or self._context.recovering:
            return False
        complainers = self._complainers()
        quorums = self._context.quorums
        return len(complainers) >= quorums.weak and len(complainers | self._old_peers) >= quorums.quorum

    def _complainers(self) -> set[ReplicaId]:
        """The replicas that complain about the current view, or have left it; empty while none complains."""
        found = {replica for replica, view in self._views.items() if view >= self._current.view}
        return found.union(self._view_changes.in_higher_views()) if found else found
