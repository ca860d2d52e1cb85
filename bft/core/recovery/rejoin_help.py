"""Healthy replicas help a peer that cannot rejoin alone.

**A straggler** is alone in a view change.  It left a view because a connection was down for one timeout, or because it
was killed during a view change, and its VIEW-CHANGE promises to sign nothing more in that view.  The others need no
view change, so the straggler waits for ever, and the cluster tolerates one fault less.  The straggler needs a NEW-VIEW
and cannot return to the old view: a copy of its old VIEW-CHANGE may still begin a later view, and would not show the
batches prepared after the return.

**An amnesiac** lost its disk (see ``amnesia``), and must sign nothing until a checkpoint H is stable and the view is
above V.  In an idle cluster neither happens without help.  The amnesiac needs batches up to H, empty batches if there
are no requests, and then a later view.

The helpers have only the word of the peer that asks, and it may lie and ask for ever.  So the help is bounded:

- Each peer has one request granted at a time, and none soon after the previous one.
- The primary leaves the view first, and then all backups follow at once (``ViewChanges.primary_left``).  If each
  replica decided by its own clock, a liar could ask only some replicas, which would then wait outside the view until a
  timeout.
- The replicas go to the next view, regardless of the view that the peer names.  A peer that names a view where no
  correct replica can be gets nothing: correct replicas are at most f + 2 above a view that a quorum began.
- A straggler that is proven faulty gets nothing.

A faulty primary may refuse to help a straggler.  That costs no liveness, because f faults and the straggler together
cause a timeout, and a timeout brings the straggler back.  Timeouts alone do not help an amnesiac.  So backups leave
a primary that for ``straggler_wait_ns`` has ordered no batch towards H, or has kept the view after H.  They do so for
2 (f - 1) views at most: besides the amnesiac, f - 1 replicas can be faulty, and each is primary at most twice on the
way to V.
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
    after: View  # go to the next view above `after`
    passed_on: Authenticated[ViewChange] | None = None  # the peer's own, which shows the backups the cause


@dataclass(slots=True)
class Straggler:
    """How long a peer has been alone in a view change, and the help granted so far; times monotonic."""

    heard_ns: int
    since_ns: int | None = None  # the peer has asked since then, without pause
    doublings: int = 0  # of the peer's waiting time
    granted_in: View | None = None  # the last view that was left for the peer
    together_ns: int = 0  # spent in normal operation since the last granted view change


class StragglerHelper:
    """Changes the view for a peer that is alone in a view change.

    A straggler waits ``straggler_wait_ns``, and twice as long each time, up to ``straggler_doublings_max``.  The wait
    is reset only after the straggler has spent the longest wait in normal operation.  Every replica keeps the account,
    because the primary changes; to tell the backups, the primary relays the straggler's VIEW-CHANGE before leaving.
    """

    def __init__(self, context: ReplicaContext, current: CurrentView, *, view_changes: ViewChanges) -> None:
        self._context = context
        self._current = current
        self._view_changes = view_changes
        self._peers: dict[ReplicaId, Straggler] = {}

    def on_status(self, sender: ReplicaId, status: Status) -> None:
        """Note whether the sender asks, or takes part."""
        now_ns = self._context.now_ns
        parameters = self._context.parameters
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
        """As primary, the next view for a peer that waited long enough; the request counts as granted."""
        view = self._current.view
        if not self._current.active or self._context.quorums.primary(view) != self._context.id:
            return None
        now_ns = self._context.now_ns
        parameters = self._context.parameters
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
        """The primary relays the VIEW-CHANGE of another replica, and so changes the view for that replica.

        The local replica may have left the view already, because the primary's own VIEW-CHANGE can overtake the relayed
        message.  But then every replica's VIEW-CHANGE is for the current view, so only a replica that had asked for
        some time is charged.  Otherwise a deposed primary could charge any replica.
        """
        now_ns = self._context.now_ns
        view = self._last_active_view
        primary = self._context.quorums.primary(view)
        from_primary = sender == primary and vote.replica not in (primary, self._context.id)
        if from_primary and self._asked(vote.replica, view) is not None:
            peer = self._peers.setdefault(vote.replica, Straggler(now_ns))
            asked_ns = 0 if peer.since_ns is None else now_ns - peer.since_ns
            alone = self._current.active or asked_ns >= self._context.parameters.straggler_wait_ns // 2
            if alone and peer.granted_in != view:  # otherwise a faulty primary could make the peer wait for ever
                self._charge(peer, view)

    @property
    def _last_active_view(self) -> View:
        """The last view of normal operation here, as far as the peers can have left that view for a straggler."""
        return self._current.view if self._current.active else self._current.view - 1

    def _charge(self, peer: Straggler, view: View) -> None:
        peer.granted_in = view
        peer.since_ns = None
        peer.together_ns = 0
        peer.doublings = min(peer.doublings + 1, self._context.parameters.straggler_doublings_max)

    def _asked(self, peer: ReplicaId, view: View) -> Authenticated[ViewChange] | None:
        """The peer's valid VIEW-CHANGE for a view above ``view`` that a correct replica can have reached."""
        vote = self._view_changes.vote_of(peer)
        highest = view + self._context.quorums.f + 2
        if vote is None or peer in self._context.guilty or not view < vote.message.view <= highest:
            return None
        return vote


@dataclass(slots=True)
class Amnesiac:
    """The help that a peer got after last reporting a lost disk; times monotonic."""

    until: Seq  # H: empty batches are ordered up to here
    since_ns: int
    above: View | None = None  # V, as named by the peer at the first view change for the peer
    waits_at: tuple[View, Seq] | None = None  # the view and the last ordered batch up to H while the peer asks,
    waits_since_ns: int = 0  # and since when
    alone: int = 0  # views that the replica left for the peer though the primary did not


class AmnesiacHelper:
    """Orders empty batches and changes views for a peer that lost its disk."""

    def __init__(self, context: ReplicaContext, current: CurrentView) -> None:
        self._context = context
        self._current = current
        self._peers: dict[ReplicaId, Amnesiac] = {}
        self._unasked: dict[ReplicaId, list[int]] = {}  # by primary: since when, monotonic, and how many batches

    def on_query(self, sender: ReplicaId, query: QueryStable, *, stable: Seq) -> None:
        """Grant an H that can be true: a correct peer's H is at most two windows above a stable checkpoint."""
        parameters = self._context.parameters
        if not 0 < query.until <= stable + 2 * parameters.window:
            return
        peer = self._peers.get(sender)
        if peer is None or self._context.now_ns >= peer.since_ns + parameters.rejoin_interval_ns:
            self._peers[sender] = Amnesiac(query.until, self._context.now_ns)

    def wants_batch(self, seq: Seq) -> bool:
        """Whether an empty batch is wanted at ``seq``."""
        return any(seq <= peer.until for peer in self._peers.values())

    def tolerates_batch(self, primary: ReplicaId) -> bool:
        """Whether to tolerate an empty batch of ``primary`` that no peer has requested here.

        A peer may ask the primary alone, so that the backups depose the primary.  So a backup assumes that every
        replica asked the primary once in an interval.  A faulty primary can make a backup write no more than that.
        """
        parameters = self._context.parameters
        since_ns, count = self._unasked.get(primary, (self._context.now_ns, 0))
        most = 2 * self._context.quorums.n * 2 * parameters.window
        return self._context.now_ns >= since_ns + parameters.rejoin_interval_ns or count < most

    def note_unasked(self, primary: ReplicaId) -> None:
        """Count an accepted empty batch that no peer has requested here."""
        now_ns = self._context.now_ns
        unasked = self._unasked.setdefault(primary, [now_ns, 0])
        if now_ns >= unasked[0] + self._context.parameters.rejoin_interval_ns:
            unasked[:] = [now_ns, 0]
        unasked[1] += 1

    def view_wanted(
        self, sender: ReplicaId, query: QueryStable, *, stable: Seq, last_executed: Seq, others_in: View = 0
    ) -> RequestedViewChange | None:
        """The view change that the sender needs: after H, while the sender is primary, or if the primary does not help.

        Views change from normal operation only, step by step, so no correct replica gets further than by timeouts.  V
        counts from the view of a correct replica, which may be alone in a view change: ``others_in`` is the highest
        view for which another peer sent a VIEW-CHANGE, and makes a V that is f + 2 higher credible.
        """
        peer = self._peers.get(sender)
        view = self._current.view
        quorums = self._context.quorums
        if peer is None or query.until != peer.until or not self._current.active:
            return None
        primary = quorums.primary(view)
        ordered = max(
            stable, last_executed
        )  # a backup that fetches a state executes nothing, whatever the primary does
        if query.until <= stable or primary == sender:
            highest = max(view, min(others_in, view + quorums.f + 2))
            if not view <= query.above <= highest + quorums.f + 2 or (peer.above is not None and view > peer.above):
                return None
            if primary not in (sender, self._context.id) and not self._is_refused(peer, ordered):
                return None
            if peer.above is None:
                peer.above = query.above
        elif primary == self._context.id or not self._is_refused(peer, ordered):
            return None
        skips_sender = quorums.primary(view + 1) == sender  # the sender's view could only time out
        return RequestedViewChange(ViewChangeCause.LOST_DISK, view + 1 if skips_sender else view)

    def _is_refused(self, peer: Amnesiac, ordered: Seq) -> bool:
        """The primary had the time to help and so is faulty; the backup helps alone."""
        place = (self._current.view, min(ordered, peer.until))
        if peer.waits_at != place:
            peer.waits_at = place
            peer.waits_since_ns = self._context.now_ns
        waited_ns = self._context.now_ns - peer.waits_since_ns
        if waited_ns < self._context.parameters.straggler_wait_ns or peer.alone >= 2 * (self._context.quorums.f - 1):
            return False
        peer.alone += 1
        return True
