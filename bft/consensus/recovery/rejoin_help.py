"""Lets healthy replicas help a peer that cannot rejoin on its own.

**A straggler** is alone in a view change.  It left a view because a connection was down for one timeout, or because it
was killed during a view change, and its VIEW-CHANGE is a promise to sign nothing more in that view.  The others do not
need a view change, so the straggler would wait forever, and the cluster would tolerate one fault fewer.  The straggler
needs a NEW-VIEW.  It cannot return to the old view, because a copy of its old VIEW-CHANGE might still begin a later
view, and would not show the batches that it prepared after returning.

**An amnesiac** has lost its disk (see ``amnesia``) and must not sign anything until a checkpoint H is stable and the
view is above V.  In an idle cluster, neither happens without help.  The amnesiac needs batches up to H, empty ones if
there are no requests, and then a later view.

The helpers have to rely on the claims of the asking peer, which may lie and keep asking forever.  The help is therefore
bounded:

- Each peer is granted one request at a time.  A straggler waits longer each time.  An amnesiac earns one grant per
  ``rejoin_interval_ns`` and can save up a few, so several losses in a row need no wait.
- The primary leaves the view first, and all backups then follow immediately (see ``ViewChanges.primary_left``).  If
  each replica decided by its own clock, a faulty peer could ask only some of them, and those would then wait outside
  the view until a timeout.
- The replicas move to the next view, regardless of which view the peer asks for.  A peer gets no help if it asks for a
  view that no correct replica can be in.  Correct replicas are at most f + 2 views above one that a quorum began.
- A straggler that has been proven faulty gets no help.

A faulty primary may refuse to help a straggler.  This does not affect liveness, because f faults and the straggler
together cause a timeout, which brings the straggler back.  Timeouts alone do not help an amnesiac, however.  Backups
therefore complain (see ``complaints``) about a primary that, for ``straggler_wait_ns``, has not ordered a batch towards
H or has stayed in its view after H.  They do this in at most 2 (f - 1) views per grant: besides the amnesiac, f - 1
replicas can be faulty, and each of them is primary at most twice on the way to V.  They complain immediately if the
primary itself is the amnesiac.  A backup never leaves the view on a peer's claim, because the others may not have
received it.
"""

from dataclasses import dataclass, field

from bft.consensus.context import CurrentView, ReplicaContext
from bft.consensus.effects import ViewChangeCause
from bft.consensus.view_change import ViewChanges
from bft.protocol.messages import Authenticated, QueryStable, ReplicaId, Seq, Status, View, ViewChange
from bft.protocol.ration import Ration


@dataclass(frozen=True, slots=True)
class RequestedViewChange:
    """A view change that a peer needs in order to rejoin."""

    cause: ViewChangeCause
    after: View  # go to the next view above `after`
    passed_on: Authenticated[ViewChange] | None = None  # the peer's VIEW-CHANGE, relayed to show backups the cause


@dataclass(slots=True)
class Straggler:
    """How long a peer has been alone in a view change, and how much help it has received.  Times are monotonic."""

    heard_ns: int
    since_ns: int | None = None  # the peer has been asking continuously since this time
    doublings: int = 0  # how often the peer's waiting time has doubled
    granted_in: View | None = None  # the last view that was left for the peer's sake
    together_ns: int = 0  # the time spent in normal operation since the last granted view change


class StragglerHelper:
    """Changes the view for a peer that is alone in a view change.

    A straggler waits for ``straggler_wait_ns``, and the wait doubles each time, at most ``straggler_doublings_max``
    times.  It is reset only after the straggler has been in normal operation for as long as the longest wait.  Every
    replica keeps track of this, because the primary changes.  To inform the backups, the primary relays the straggler's
    VIEW-CHANGE before it leaves the view.
    """

    def __init__(self, context: ReplicaContext, current: CurrentView, *, view_changes: ViewChanges) -> None:
        self._context = context
        self._current = current
        self._view_changes = view_changes
        self._peers: dict[ReplicaId, Straggler] = {}

    def on_status(self, sender: ReplicaId, status: Status) -> None:
        """Note whether the sender is waiting for a view change or is in normal operation."""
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
        """Grant and return a view change if this replica is the primary and a peer has waited long enough."""
        view = self._current.view
        if not self._current.active or self._context.quorums.primary(view) != self._context.id:
            return None
        if self._context.recovering:  # it cannot sign a VIEW-CHANGE yet, and the peer would be charged for nothing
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

    def wait_ns(self, replica: ReplicaId, now_ns: int) -> int:
        """Return how much longer a straggler has to wait for its view change, or 0 if the peer is no straggler."""
        parameters = self._context.parameters
        peer = self._peers.get(replica)
        if peer is None or peer.since_ns is None or not self._current.active:
            return 0
        if now_ns - peer.heard_ns > parameters.silence_max_ns:
            return 0
        return max(0, peer.since_ns + (parameters.straggler_wait_ns << peer.doublings) - now_ns)

    def on_passed_on(self, sender: ReplicaId, vote: ViewChange) -> None:
        """Charge a straggler for a view change when the primary relays its VIEW-CHANGE.

        This replica may already have left the view, because the primary's own VIEW-CHANGE can overtake the relayed one.
        In that case every replica's VIEW-CHANGE is for the current view, so only a replica that had been asking for
        some time is charged.  Otherwise a deposed primary could have any replica charged.
        """
        now_ns = self._context.now_ns
        view = self._last_active_view
        primary = self._context.quorums.primary(view)
        from_primary = sender == primary and vote.replica not in (primary, self._context.id)
        if from_primary and self._asked(vote.replica, view) is not None:
            peer = self._peers.setdefault(vote.replica, Straggler(now_ns))
            asked_ns = 0 if peer.since_ns is None else now_ns - peer.since_ns
            alone = self._current.active or asked_ns >= self._context.parameters.straggler_wait_ns // 2
            if alone and peer.granted_in != view:  # otherwise a faulty primary could make the peer wait forever
                self._charge(peer, view)

    @property
    def _last_active_view(self) -> View:
        """The last view of normal operation here, assuming that the peers left it for a straggler."""
        return self._current.view if self._current.active else self._current.view - 1

    def _charge(self, peer: Straggler, view: View) -> None:
        peer.granted_in = view
        peer.since_ns = None
        peer.together_ns = 0
        peer.doublings = min(peer.doublings + 1, self._context.parameters.straggler_doublings_max)

    def _asked(self, peer: ReplicaId, view: View) -> Authenticated[ViewChange] | None:
        """Return the peer's valid VIEW-CHANGE if it is for a view above ``view`` that a correct replica could be in."""
        vote = self._view_changes.vote_of(peer)
        highest = view + self._context.quorums.f + 2
        if vote is None or peer in self._context.guilty or not view < vote.message.view <= highest:
            return None
        return vote


@dataclass(slots=True)
class Grant:
    """The help that a peer gets for one loss of its disk.  Times are monotonic."""

    until: Seq  # H: empty batches are ordered up to here
    above: View  # V: views are changed up to here
    since_ns: int
    waits_at: tuple[View, Seq] | None = None  # while the peer asks: the view, and the last ordered batch up to H
    waits_since_ns: int = 0  # when `waits_at` last changed
    asked_ns: int = 0  # when the peer was last seen waiting
    refused_in: set[View] = field(default_factory=set)  # the views in which this backup saw no help

    def covers(self, query: QueryStable) -> bool:
        """Return whether the query can be about the same loss.  During one recovery, H is fixed and V only falls."""
        return query.until == self.until and query.above <= self.above


class AmnesiacHelper:
    """Orders empty batches and changes views for a peer that has lost its disk."""

    def __init__(self, context: ReplicaContext, current: CurrentView) -> None:
        self._context = context
        self._current = current
        self._grants: dict[ReplicaId, Grant] = {}  # the latest for each peer
        saved_ns = (context.parameters.thresholds.rejoin_grants_max - 1) * context.parameters.rejoin_interval_ns
        self._rations = [Ration(saved_ns) for _ in range(context.quorums.n)]  # of grants, by peer
        self._postponed_ns: dict[ReplicaId, int] = {}  # by peer whose latest query got no grant: when it will get one
        self._failed: dict[ReplicaId, tuple[View, int]] = {}  # by peer that gets no help: the view, and when it asked
        self._unasked: dict[ReplicaId, list[int]] = {}  # by primary: since when, monotonic, and how many batches

    # --- grants

    def on_query(self, sender: ReplicaId, query: QueryStable, *, stable: Seq, is_calm: bool = True) -> None:
        """Spend one of the peer's grants if it reports a new loss, or still needs help after a whole interval.

        ``is_calm`` is false while this replica's timeouts are doubled.
        """
        parameters = self._context.parameters
        now_ns = self._context.now_ns
        self._postponed_ns.pop(sender, None)
        # A correct H is at most two windows above a stable checkpoint.
        if not 0 < query.until <= stable + 2 * parameters.window:
            return
        # The peer only has to catch up, or the query is a delayed one from an earlier recovery.
        if query.until <= stable and query.above < self._current.view:
            return
        grant = self._grants.get(sender)
        if grant is not None and grant.covers(query) and now_ns < grant.since_ns + parameters.rejoin_interval_ns:
            grant.above = query.above  # otherwise a liar could begin with a huge V, and then name one view at a time
        elif wait_ns := self._next_grant_in_ns(sender, is_calm=is_calm):
            self._postponed_ns[sender] = now_ns + wait_ns
        else:
            self._grants[sender] = Grant(query.until, query.above, now_ns)
            self._rations[sender].spend(parameters.rejoin_interval_ns, now_ns)

    def wait_ns(self, peer: ReplicaId, now_ns: int) -> int:
        """Return how much longer the peer has to wait for the grant that it last asked for, or 0."""
        return max(0, self._postponed_ns.get(peer, now_ns) - now_ns)

    def _next_grant_in_ns(self, peer: ReplicaId, *, is_calm: bool) -> int:
        """Return how long the peer has to wait for its next grant, or 0 if it can spend one now."""
        parameters = self._context.parameters
        now_ns = self._context.now_ns
        if peer not in self._grants:
            return 0
        # With each grant, a liar can move the cluster to a faulty replica's view, which fails and doubles the timeouts.
        # If it could spend its savings before they have shrunk again, each outage would be twice as long as the last.
        if not is_calm:
            return max(0, self._grants[peer].since_ns + parameters.rejoin_interval_ns - now_ns)
        return self._rations[peer].wait_ns(now_ns)

    # --- batches up to H

    def wants_batch(self, seq: Seq) -> bool:
        """Return whether an amnesiac needs a batch at ``seq``, even an empty one."""
        return any(seq <= grant.until for grant in self._grants.values())

    def tolerates_batch(self, primary: ReplicaId) -> bool:
        """Return whether to accept an empty batch from ``primary`` that no peer has asked this replica for.

        A peer could ask only the primary, hoping that the backups will depose it.  A backup therefore accepts the
        batches of 2 n grants per interval.  That is more than f liars can spend, with five saved grants and one earned
        grant each.  A faulty primary cannot make it write more than that.
        """
        parameters = self._context.parameters
        since_ns, count = self._unasked.get(primary, (self._context.now_ns, 0))
        most = 2 * self._context.quorums.n * 2 * parameters.window
        return self._context.now_ns >= since_ns + parameters.rejoin_interval_ns or count < most

    def note_unasked(self, primary: ReplicaId) -> None:
        """Count an accepted empty batch that no peer has asked this replica for."""
        now_ns = self._context.now_ns
        unasked = self._unasked.setdefault(primary, [now_ns, 0])
        if now_ns >= unasked[0] + self._context.parameters.rejoin_interval_ns:
            unasked[:] = [now_ns, 0]
        unasked[1] += 1

    # --- a view above V

    def view_wanted(
        self, sender: ReplicaId, query: QueryStable, *, stable: Seq, last_executed: Seq, others_in: View = 0
    ) -> RequestedViewChange | None:
        """Return the view change that the primary begins for an amnesiac now, if any.  A backup only watches for it.

        One is needed once H is reached.  Views are changed only from normal operation and step by step, so no correct
        replica gets further than it could through timeouts.  V is derived from the view of a correct replica, which may
        be alone in a view change.  ``others_in`` is the highest view for which another peer has sent a VIEW-CHANGE, and
        makes a V that is f + 2 higher credible.
        """
        view = self._current.view
        quorums = self._context.quorums
        primary = quorums.primary(view)
        self._failed.pop(sender, None)
        if not self._current.active:
            return None
        # This requires no grant, because a faulty primary can end its own view anyway.
        if sender == primary and query.until > 0 and view <= query.above:
            self._failed[sender] = (view, self._context.now_ns)
            return None
        grant = self._grants.get(sender)
        if grant is None or not grant.covers(query):
            return None
        highest = max(view, min(others_in, view + quorums.f + 2))
        needs_batches = stable < query.until
        needs_view = not needs_batches and view <= query.above <= highest + quorums.f + 2
        if primary != self._context.id:
            # A backup that is fetching a state executes nothing, no matter what the primary does.
            self._note_progress(grant, ordered=max(stable, last_executed))
            if (needs_batches or needs_view) and self._is_refused(grant):
                grant.refused_in.add(view)
                self._failed[sender] = (view, self._context.now_ns)
            return None
        if not needs_view:
            return None
        skips_sender = quorums.primary(view + 1) == sender  # the sender's view could only time out
        return RequestedViewChange(ViewChangeCause.LOST_DISK, view + 1 if skips_sender else view)

    @property
    def is_help_missing(self) -> bool:
        """Whether an amnesiac is still asking for help that the primary does not give: a reason to complain."""
        if not self._failed:
            return False
        return any(view == self._current.view and self._is_recent(asked_ns) for view, asked_ns in self._failed.values())

    def _note_progress(self, grant: Grant, *, ordered: Seq) -> None:
        """Restart the wait if the primary has helped, or if the peer was away and could not ask it."""
        place = (self._current.view, min(ordered, grant.until))
        if grant.waits_at != place or not self._is_recent(grant.asked_ns):
            grant.waits_at = place
            grant.waits_since_ns = self._context.now_ns
        grant.asked_ns = self._context.now_ns

    def _is_refused(self, grant: Grant) -> bool:
        """Return whether the primary has had enough time to help, and may be one of the faulty replicas."""
        if self._context.now_ns - grant.waits_since_ns < self._context.parameters.straggler_wait_ns:
            return False
        earlier_views = grant.refused_in - {self._current.view}
        return len(earlier_views) < 2 * (self._context.quorums.f - 1)

    def _is_recent(self, asked_ns: int) -> bool:
        return self._context.now_ns - asked_ns <= self._context.parameters.silence_max_ns
