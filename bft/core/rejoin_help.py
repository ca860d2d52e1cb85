"""Healthy replicas help a peer that cannot come back alone.

**A straggler** is alone in a view change.  It left a view because its connection was down for one timeout, or because
it was killed while the others were changing views, and its VIEW-CHANGE promises to say nothing in that view any more.
The others need no view change, so the straggler waits for ever, and the cluster has one fault less to spare.  The
straggler needs a NEW-VIEW.  It cannot return to the view that it left: a copy of its old VIEW-CHANGE may still begin a
later view, and does not show what it would prepare after its return.

**An amnesiac** lost its disk (see ``amnesia``).  It must stay silent until a checkpoint H is stable and it is in a view
above V.  In an idle cluster neither comes by itself.  It needs batches up to H, empty ones if there are no requests,
and then a later view.

The helpers have only the word of the peer that asks, and it may lie and ask for ever.  So the help is bounded:

- One favour at a time for each peer, and none soon after the one before.
- The primary leaves its view first, and then everybody follows at once (``ViewChanges.primary_left``).  If each replica
  decided by its own clock, a liar could ask only some of them, and these would wait outside the view until a timeout.
- The replicas go to the next view, whatever view the asker names.  An asker that names a view where no correct replica
  can be gets nothing: correct replicas are at most f + 2 above a view that a quorum began.
- A replica that is proven guilty gets nothing.

A faulty primary may refuse to help a straggler.  That costs no liveness, because f faults and the straggler together
cause a timeout, and a timeout brings the straggler back.  An amnesiac is not helped by timeouts alone, so backups help
it without the primary after ``straggler_wait_ns``, for 2 (f - 1) views at most: besides the amnesiac, f - 1 replicas
can be faulty, and each is primary at most twice on the way to V.
"""

from __future__ import annotations

from dataclasses import dataclass

from bft.core.context import CurrentView, ReplicaContext
from bft.core.effects import ViewChangeCause
from bft.core.view_change import ViewChanges
from bft.protocol.messages import Authenticated, QueryStable, ReplicaId, Seq, Status, View, ViewChange


@dataclass(frozen=True, slots=True)
class RequestedViewChange:
    """A view change that a peer needs."""

    cause: ViewChangeCause
    after: View  # the next view above this one
    passed_on: Authenticated[ViewChange] | None = None  # the peer's own, by which the others see whom it is for


@dataclass(slots=True)
class Straggler:
    """How long a peer has been alone in a view change, and what it was granted; times monotonic."""

    heard_ns: int
    since_ns: int | None = None  # it has asked since then, without pause
    doublings: int = 0  # of its waiting time
    granted_in: View | None = None  # the view that was left for it last
    together_ns: int = 0  # spent in normal operation since the last favour


class StragglerHelper:
    """Changes the view for a peer that is alone in a view change.

    A straggler waits ``straggler_wait_ns``, and twice as long each time, up to ``straggler_doublings_max``.  Only the
    longest of these waits, spent in normal operation, makes its time short again.  Every replica keeps this account,
    because the primary changes; to tell the others, the primary passes the straggler's VIEW-CHANGE on before it
    leaves.
    """

    def __init__(self, context: ReplicaContext, current: CurrentView, *, view_changes: ViewChanges) -> None:
        self._context = context
        self._current = current
        self._view_changes = view_changes
        self._peers: dict[ReplicaId, Straggler] = {}

    def on_status(self, sender: ReplicaId, status: Status) -> None:
        """Note whether the sender asks, or takes part."""
        now_ns, parameters = self._context.now_ns, self._context.parameters
        peer = self._peers.setdefault(sender, Straggler(now_ns))
        pause_ns = now_ns - peer.heard_ns
        peer.heard_ns = now_ns
        if pause_ns > parameters.silence_max_ns:
            peer.since_ns = None
            pause_ns = 0
        if status.active or self._asked(sender, self._last_active_view) is None:
            peer.since_ns = None
        elif peer.since_ns is None:
            peer.since_ns = now_ns
        if status.active:
            peer.together_ns += pause_ns
            if peer.together_ns >= parameters.straggler_wait_ns << parameters.straggler_doublings_max:
                peer.doublings = peer.together_ns = 0

    def view_wanted(self) -> RequestedViewChange | None:
        """As primary, the next view for a peer that waited long enough; it counts as granted."""
        view = self._current.view
        if not self._current.active or self._context.quorums.primary(view) != self._context.id:
            return None
        now_ns, parameters = self._context.now_ns, self._context.parameters
        for asker, peer in sorted(self._peers.items()):
            wait_ns = parameters.straggler_wait_ns << peer.doublings
            gone = now_ns - peer.heard_ns > parameters.silence_max_ns
            if peer.since_ns is not None and now_ns - peer.since_ns >= wait_ns and not gone:
                asked = self._asked(asker, view)
                if asked is not None:
                    self._charge(peer, view)
                    return RequestedViewChange(ViewChangeCause.ALONE, view, asked)
        return None

    def on_passed_on(self, sender: ReplicaId, vote: ViewChange) -> None:
        """The primary passes on a VIEW-CHANGE of another replica, which means that it changes the view for that one.

        We may have left the view already, because the primary's own VIEW-CHANGE can overtake what it passed on before.
        But then every replica's VIEW-CHANGE is for our view, so only a replica that had asked for some time is
        charged. Otherwise a deposed primary could charge any replica it likes.
        """
        now_ns, view = self._context.now_ns, self._last_active_view
        primary = self._context.quorums.primary(view)
        from_primary = sender == primary and vote.replica not in (primary, self._context.id)
        if from_primary and self._asked(vote.replica, view) is not None:
            peer = self._peers.setdefault(vote.replica, Straggler(now_ns))
            asked_ns = 0 if peer.since_ns is None else now_ns - peer.since_ns
            alone = self._current.active or asked_ns >= self._context.parameters.straggler_wait_ns // 2
            if alone and peer.granted_in != view:  # otherwise a faulty primary could make it wait for ever
                self._charge(peer, view)

    @property
    def _last_active_view(self) -> View:
        """The last view in which we were active, as far as others can have left it for somebody."""
        return self._current.view if self._current.active else self._current.view - 1

    def _charge(self, peer: Straggler, view: View) -> None:
        peer.granted_in = view
        peer.since_ns = None
        peer.together_ns = 0
        peer.doublings = min(peer.doublings + 1, self._context.parameters.straggler_doublings_max)

    def _asked(self, peer: ReplicaId, view: View) -> Authenticated[ViewChange] | None:
        """The peer's valid VIEW-CHANGE for a view above this one in which it can be if it is correct."""
        vote = self._view_changes.vote_of(peer)
        highest = view + self._context.quorums.f + 2
        if vote is None or peer in self._context.guilty or not view < vote.message.view <= highest:
            return None
        return vote


@dataclass(slots=True)
class Amnesiac:
    """The help that a peer got last when it said that it had lost its disk; times monotonic."""

    until: Seq  # H: empty batches are ordered up to here
    since_ns: int
    above: View | None = None  # V, as the peer named it when the view was first changed for it
    asked_in: View | None = None  # the view in which it asks for a later one,
    asked_ns: int = 0  # and since when
    alone: int = 0  # views that this replica left for it though their primary did not


class AmnesiacHelper:
    """Orders empty batches and changes views for a peer that lost its disk."""

    def __init__(self, context: ReplicaContext, current: CurrentView) -> None:
        self._context = context
        self._current = current
        self._peers: dict[ReplicaId, Amnesiac] = {}
        self._unasked: dict[ReplicaId, list[int]] = {}  # by primary: since when, monotonic, and how many batches

    def on_query(self, sender: ReplicaId, query: QueryStable, *, stable: Seq) -> None:
        """Grant an H that can be true: that of an honest peer is at most two windows above a stable checkpoint."""
        parameters = self._context.parameters
        if not 0 < query.until <= stable + 2 * parameters.window:
            return
        peer = self._peers.get(sender)
        if peer is None or self._context.now_ns >= peer.since_ns + parameters.rejoin_interval_ns:
            self._peers[sender] = Amnesiac(query.until, self._context.now_ns)

    def wants_batch(self, seq: Seq) -> bool:
        """Whether an empty batch is wanted at this sequence number."""
        return any(seq <= peer.until for peer in self._peers.values())

    def tolerates_batch(self, primary: ReplicaId) -> bool:
        """Whether an empty batch that nobody asked us for is still no fault of this primary.

        The peer that asked the primary may hide that from us, so that we depose the primary.  So we assume that every
        replica asked it once in an interval.  A faulty primary makes us write no more than that.
        """
        parameters = self._context.parameters
        since_ns, count = self._unasked.get(primary, (self._context.now_ns, 0))
        most = 2 * self._context.quorums.n * 2 * parameters.window
        return self._context.now_ns >= since_ns + parameters.rejoin_interval_ns or count < most

    def note_unasked(self, primary: ReplicaId) -> None:
        """We accepted such a batch."""
        now_ns = self._context.now_ns
        unasked = self._unasked.setdefault(primary, [now_ns, 0])
        if now_ns >= unasked[0] + self._context.parameters.rejoin_interval_ns:
            unasked[:] = [now_ns, 0]
        unasked[1] += 1

    def view_wanted(
        self, sender: ReplicaId, query: QueryStable, *, stable: Seq, others_in: View = 0
    ) -> RequestedViewChange | None:
        """The view that this peer needs, if it has passed its H and needs a higher view, or if it is the primary.

        Views change from normal operation only, one by one, so no correct replica gets further than timeouts could
        take it.  V counts from the view of a correct replica, which may be alone in a view change: ``others_in`` is
        the highest view for which another peer sent its VIEW-CHANGE, and makes a V that is f + 2 higher credible.
        """
        peer = self._peers.get(sender)
        view, quorums = self._current.view, self._context.quorums
        if peer is None or query.until != peer.until or not self._current.active:
            return None
        if not (query.until <= stable or quorums.primary(view) == sender):
            return None
        highest = max(view, min(others_in, view + quorums.f + 2))
        if not view <= query.above <= highest + quorums.f + 2 or (peer.above is not None and view > peer.above):
            return None
        if quorums.primary(view) not in (sender, self._context.id) and not self._is_refused(peer):
            return None
        if peer.above is None:
            peer.above = query.above
        skips_sender = quorums.primary(view + 1) == sender  # its view could only time out
        return RequestedViewChange(ViewChangeCause.LOST_DISK, view + 1 if skips_sender else view)

    def _is_refused(self, peer: Amnesiac) -> bool:
        """The primary had the time to help, so it is faulty, and this replica helps alone."""
        if peer.asked_in != self._current.view:
            peer.asked_in, peer.asked_ns = self._current.view, self._context.now_ns
        waited_ns = self._context.now_ns - peer.asked_ns
        if waited_ns < self._context.parameters.straggler_wait_ns or peer.alone >= 2 * (self._context.quorums.f - 1):
            return False
        peer.alone += 1
        return True
