"""Leaving a view and entering the next (OSDI'99 §4.4, TOCS'02 §2.3.5): the VIEW-CHANGEs and the NEW-VIEW."""

from __future__ import annotations

from collections.abc import Callable

from bft.core import effects, new_view
from bft.core.context import CurrentView, ReplicaContext
from bft.core.effects import Rejection, ViewChangeCause
from bft.core.evidence import evidence_of
from bft.core.held_batches import HeldBatch, HeldBatches
from bft.core.view_change_acks import ViewChangeAcks
from bft.invariants import invariant
from bft.protocol.messages import (
    Authenticated,
    Batch,
    CheckpointCertificate,
    Digest,
    NewView,
    PreparedCertificate,
    ReplicaId,
    Seq,
    View,
    ViewChange,
    ViewChangeAck,
)


class ViewChanges:
    """The only writer of the current view."""

    def __init__(self, context: ReplicaContext, current: CurrentView, held: HeldBatches) -> None:
        self._context = context
        self._current = current
        self._held = held
        self._votes: dict[ReplicaId, Authenticated[ViewChange]] = {}  # by sender: the vote for the highest view
        self.acks = ViewChangeAcks(context, current)
        self.own: Authenticated[ViewChange] | None = None  # resent verbatim until the NEW-VIEW comes
        self.left_ns: int | None = None  # when `own` was broadcast, monotonic; None: before the last start
        self.entered: Authenticated[NewView] | None = None  # began the current view; None in view 0
        self.missing: tuple[tuple[Seq, Digest], ...] = ()  # bodies that the primary needs before beginning the view
        self.fetched: dict[tuple[Seq, Digest], HeldBatch] = {}  # the missing bodies that came
        self._undecided = True  # something came since the last failed choice of VIEW-CHANGEs

    # --- leaving

    def next_view(self, after: View) -> View:
        """The next view with a primary that is not proven faulty."""
        view = after + 1
        while self._context.quorums.primary(view) in self._context.guilty and view <= after + self._context.quorums.n:
            view += 1
        return view

    def leave(
        self,
        view: View,
        cause: ViewChangeCause,
        stable: CheckpointCertificate,
        prepared: tuple[PreparedCertificate, ...],
    ) -> None:
        """Send the VIEW-CHANGE for ``view``: from here on the replica signs nothing in any lower view."""
        invariant(view > self._current.view, f"a view change from view {self._current.view} to view {view}")
        self._current.view = view
        self._current.active = False
        self.entered = None
        self.acks.clear()
        self._forget_bodies()
        self.own = self._context.sign(ViewChange(view, stable, prepared, self._context.id))
        self._votes[self._context.id] = self.own
        self._context.persist(effects.LeftView(self.own))
        self._context.broadcast(self.own)
        self.left_ns = self._context.now_ns
        self._context.note(effects.ViewChangeStarted(view, cause))

    def on_view_change(self, sender: ReplicaId, vote: Authenticated[ViewChange]) -> None:
        """A replica's VIEW-CHANGE, from that replica or relayed by another."""
        message = vote.message
        known = self._votes.get(message.replica)
        if message.replica == self._context.id:
            self._context.reject(sender, vote, Rejection.OWN_STATEMENT)
        elif known is not None and message.view == known.message.view and (proof := evidence_of(known, vote)):
            self._context.accuse(sender, vote, proof)
        elif reason := self._reject_reason(message, known):
            self._context.reject(sender, vote, reason)
        else:
            self._votes[message.replica] = vote
            self._undecided = True

    def on_ack(self, sender: ReplicaId, ack: ViewChangeAck) -> None:
        """A peer lists the VIEW-CHANGEs that it holds."""
        self.acks.on_ack(sender, ack)
        self._undecided = True

    def acknowledge(self) -> None:
        """During a view change, tell the peers about the VIEW-CHANGEs that have arrived."""
        self.acks.acknowledge(self._votes_for_current_view())

    def _votes_for_current_view(self) -> list[Authenticated[ViewChange]]:
        return [vote for vote in self._votes.values() if vote.message.view == self._current.view]

    def _reject_reason(self, message: ViewChange, known: Authenticated[ViewChange] | None) -> Rejection | None:
        """Why the VIEW-CHANGE does not count, when ``known`` is the latest of the same replica."""
        if self._is_over(message.view) or (known is not None and message.view < known.message.view):
            return Rejection.STALE
        if known is not None and message.view == known.message.view:
            return Rejection.DUPLICATE
        if not new_view.valid_view_change(message, self._context.quorums, self._context.parameters):
            return Rejection.BAD_CERTIFICATE
        return None

    def _is_over(self, view: View) -> bool:
        """Whether the replica is beyond the change to ``view``."""
        return view < self._current.view or (view == self._current.view and self._current.active)

    def in_higher_views(self) -> list[ReplicaId]:
        """The replicas that have sent a VIEW-CHANGE for a view above the current one."""
        return [replica for replica, vote in self._votes.items() if vote.message.view > self._current.view]

    def view_to_join(self) -> View | None:
        """The smallest higher view once f + 1 replicas are in higher views, because f + 1 include a correct replica."""
        higher = [self._votes[replica].message.view for replica in self.in_higher_views()]
        return min(higher) if len(higher) >= self._context.quorums.weak else None

    def vote_of(self, replica: ReplicaId) -> Authenticated[ViewChange] | None:
        """The highest valid VIEW-CHANGE of ``replica``, if that is above the view that was entered last."""
        return self._votes.get(replica)

    def highest_besides(self, replica: ReplicaId) -> View:
        """The highest later view for which a replica other than ``replica`` sent a VIEW-CHANGE; 0: none did."""
        return max((v.message.view for sender, v in self._votes.items() if sender != replica), default=0)

    def primary_left(self) -> Authenticated[ViewChange] | None:
        """The VIEW-CHANGE with which the primary left the current view: there is nothing to wait for.

        A faulty primary can end its own view that way, as by sending nothing.  Once relayed, the VIEW-CHANGE ends the
        view for all replicas.
        """
        if not self._current.active or self._context.recovering:
            return None
        vote = self._votes.get(self._context.quorums.primary(self._current.view))
        return vote if vote is not None and vote.message.view > self._current.view else None

    def skipped_by(self, primary_vote: ViewChange) -> View:
        """When the primary left, the view to go on after: the current view, or the next if the primary skipped that.

        A primary that leaves for an amnesiac skips the amnesiac's view, because that view could only time out
        (``AmnesiacHelper``).  No further skip is allowed, regardless of the view that the primary names: the bound V in
        ``amnesia`` depends on that.
        """
        following = self.next_view(self._current.view)
        return following if primary_vote.view == self.next_view(following) else self._current.view

    @property
    def has_quorum(self) -> bool:
        """A quorum left for the current view, or for a higher view."""
        supporters = sum(v.message.view >= self._current.view for v in self._votes.values())
        return supporters >= self._context.quorums.quorum

    # --- entering

    def make_new_view(self, has_body: Callable[[Seq, Digest], bool]) -> Authenticated[NewView] | None:
        """As primary of the next view, the NEW-VIEW once a quorum of acknowledged VIEW-CHANGEs and the bodies are here.

        Bodies that are lacking are then in ``missing``.
        """
        view = self._current.view
        quorums = self._context.quorums
        if self._current.active or self._context.recovering or quorums.primary(view) != self._context.id:
            return None
        if not self._undecided:
            return None
        votes = self.acks.usable(self._votes_for_current_view())
        if len(votes) < quorums.quorum:
            return None
        choice = new_view.choose(
            votes, quorums.quorum, lambda seq, digest: (seq, digest) in self.fetched or has_body(seq, digest)
        )
        self._undecided = False
        self.missing = choice.missing
        self.fetched = {place: body for place, body in self.fetched.items() if place in choice.looked_at}
        chosen = choice.chosen
        if not chosen:
            return None
        pre_prepares = tuple(
            self._context.sign(h) for h in new_view.headers(view, [v.message for v in chosen], quorums)
        )
        return self._context.sign(NewView(view, chosen, pre_prepares, self._context.id))

    def on_body(self, batch: Batch) -> bool:
        """Take a fetched body; False if no re-proposal of the new primary waits for the body."""
        seq = next((seq for seq, digest in self.missing if digest == batch.digest), None)
        if seq is None:
            return False
        self.fetched[seq, batch.digest] = self._held.hold(seq, batch)
        self._context.persist(effects.FetchedBody(seq, batch))
        self.missing = tuple(place for place in self.missing if place not in self.fetched)
        self._undecided = True
        return True

    def take_bodies(self) -> list[HeldBatch]:
        """The bodies that were fetched for the view that begins now."""
        fetched = list(self.fetched.values())
        self._forget_bodies()
        return fetched

    def reconsider(self) -> None:
        """Time has passed: missing bodies may have come in another way, and more VIEW-CHANGEs may be usable."""
        self._undecided = True

    def _forget_bodies(self) -> None:
        self.missing = ()
        self.fetched = {}
        self._undecided = True

    def accepts_new_view(self, sender: ReplicaId, received: Authenticated[NewView]) -> bool:
        """Whether the NEW-VIEW begins a view here; the first NEW-VIEW accepted for a view binds."""
        if self._is_over(received.message.view):
            self._context.reject(sender, received, Rejection.STALE)
        elif not new_view.valid_new_view(received.message, self._context.quorums, self._context.parameters):
            self._context.reject(sender, received, Rejection.BAD_NEW_VIEW)
        else:
            return True
        return False

    def enter(self, entered: Authenticated[NewView]) -> None:
        """Normal operation in the view of a NEW-VIEW found valid."""
        view = entered.message.view
        self._current.view = view
        self._current.active = True
        self.own = None
        self.acks.clear()
        self.entered = entered
        for sender in [s for s, v in self._votes.items() if v.message.view <= view]:
            del self._votes[sender]
        self._context.persist(effects.EnteredView(entered))
        self._context.note(effects.ViewEntered(view, self._context.quorums.primary(view)))

    def restore(self, record: effects.LeftView | effects.EnteredView) -> None:
        """Replay after a restart: restore the view."""
        if isinstance(record, effects.LeftView):
            vote = record.view_change
            self._current.view = vote.message.view
            self._current.active = False
            self.own = vote
            self.entered = None
            self._votes[self._context.id] = vote
        else:
            self._current.view = record.new_view.message.view
            self._current.active = True
            self.own = None
            self.entered = record.new_view
            self._votes.pop(self._context.id, None)
