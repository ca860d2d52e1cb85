"""A primary that is about to stop hands over first, so that a planned stop costs nobody a timeout.

1. It leads on until a checkpoint is stable and saved, with empty batches if there are too few requests.  A view begins
   by voting again on everything after the last stable checkpoint, and clients would wait for that.
2. It proposes nothing more, and lets what it has proposed commit.
3. It sends its VIEW-CHANGE for the next view, or for the one after that if the next primary is silent, recovering or
   behind. Everybody follows at once (``ViewChanges.primary_left``).
4. In the new view it shows the primary the requests that wait here, like every backup.  Once a batch is executed, the
   clients know whom to ask, and it may stop.

A resignation is nothing but the primary's own VIEW-CHANGE.  So a faulty primary can do no more with it than with
silence:

- It ends its own view only, because the VIEW-CHANGE is signed, and that of a backup is one vote.  After that it has no
  say until it is primary again, and the correct primaries before that do not resign.  So f liars that resign without
  end cause f view changes in a row at most, in an idle cluster as in a busy one.
- It passes over one primary at most.  Otherwise two liars could hand the view to each other for ever; with steps of one
  or two, f of 3f + 1 replicas cannot.
- No moment is a bad one.  What may have committed is in the VIEW-CHANGEs, as after a crash.
- A peer's STATUS is only a claim, and only about that peer.  A liar that claims to be fit gets a view that is its own
  in any case.
- Backups accept as many empty batches as ``AmnesiacHelper`` tolerates.
- Replicas that stop together hand over one after the other, each once.
"""

from __future__ import annotations

from bft.core.checkpoints import Checkpoints
from bft.core.context import CurrentView, ReplicaContext
from bft.core.execution import Execution
from bft.core.ordering import Ordering
from bft.core.view_change import ViewChanges
from bft.protocol.messages import ReplicaId, Seq, Status, View
from bft.protocol.parameters import SECOND
from bft.scheduling.request_pool import RequestPool

_CHECKPOINT_WAIT_NS = 5 * SECOND
_COMMIT_WAIT_NS = 6 * SECOND


class LeadershipTransfer:
    """When this replica resigns, and in whose favour; all times monotonic.  Reads the other parts."""

    def __init__(
        self,
        context: ReplicaContext,
        current: CurrentView,
        *,
        pending: RequestPool,
        ordering: Ordering,
        execution: Execution,
        checkpoints: Checkpoints,
        view_changes: ViewChanges,
    ) -> None:
        self._context = context
        self._current = current
        self._pending = pending
        self._ordering = ordering
        self._execution = execution
        self._checkpoints = checkpoints
        self._view_changes = view_changes
        self._is_needed = context.quorums.quorum == context.quorums.n  # the others can do nothing by themselves
        self._can_lead_ns: dict[ReplicaId, int] = {}  # when each peer said last that it could lead
        self._since_ns: int | None = None
        self._checkpoint: Seq = 0  # to be stable and saved first
        self._saved: Seq = 0
        self._handed_over_at: Seq | None = None  # what was executed then

    def begin(self) -> None:
        """Resign from the current view as primary, and from every later one, if the others can go on without us."""
        if self._since_ns is not None or self._is_needed:
            return
        self._since_ns = self._context.now_ns
        self._saved = self._checkpoints.stable.seq
        # The first checkpoint after which there is no more than a pipeline of batches.
        interval = self._context.parameters.checkpoint_interval
        before = max(0, self._ordering.next_seq - 1 - self._context.parameters.pipeline_depth)
        self._checkpoint = -(-before // interval) * interval

    def on_saved(self, seq: Seq) -> None:
        """The state at this checkpoint is on disk."""
        self._saved = max(self._saved, seq)

    def wants_batch(self, seq: Seq) -> bool:
        """Whether an empty batch brings the checkpoint nearer."""
        return self._since_ns is not None and seq <= self._checkpoint

    @property
    def has_closed(self) -> bool:
        """Whether to propose nothing more: the checkpoint is there, or does not come in time."""
        if self._since_ns is None:
            return False
        is_late = self._context.now_ns >= self._since_ns + _CHECKPOINT_WAIT_NS
        return is_late or min(self._checkpoints.stable.seq, self._saved) >= self._checkpoint

    @property
    def is_due(self) -> bool:
        """Whether to leave the view now: all that was proposed is executed here, or will not be in time."""
        if self._since_ns is None or not self.has_closed:
            return False
        if self._context.recovering or not (self._current.active and self._ordering.is_primary):
            return False
        is_late = self._context.now_ns >= self._since_ns + _COMMIT_WAIT_NS
        return is_late or self._execution.last_executed + 1 >= self._ordering.next_seq

    @property
    def blocks_shutdown(self) -> bool:
        """Whether clients would wait if this replica stopped now: it leads, or its successor has answered nobody."""
        if self._context.recovering or self._is_needed:
            return False
        if self._ordering.is_primary:
            return True
        if self._handed_over_at is None:
            return False
        return not self._current.active or (
            bool(self._pending) and self._execution.last_executed == self._handed_over_at
        )

    # --- the successor

    def on_status(self, sender: ReplicaId, status: Status) -> None:
        """Note whether the sender could lead: a primary that is further behind may not propose."""
        is_behind = status.last_executed + self._context.parameters.pipeline_depth < self._execution.last_executed
        is_recovering = status.clock_ns == 0
        if status.active and not is_recovering and not is_behind:
            self._can_lead_ns[sender] = self._context.now_ns
        else:
            self._can_lead_ns.pop(sender, None)

    def hand_over(self) -> View:
        """The view after which to go on: ours, or the next one if its primary could not lead and the one after can."""
        self._handed_over_at = self._execution.last_executed
        following = self._view_changes.next_view(self._current.view)
        after_that = self._view_changes.next_view(following)
        return following if not self._can_lead(following) and self._can_lead(after_that) else self._current.view

    def _can_lead(self, view: View) -> bool:
        """Whether the primary of this view could lead, as far as we know."""
        claimed_ns = self._can_lead_ns.get(self._context.quorums.primary(view))
        return claimed_ns is not None and self._context.now_ns - claimed_ns <= self._context.parameters.silence_max_ns
