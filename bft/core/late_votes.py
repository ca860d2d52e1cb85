"""A PRE-PREPARE or PREPARE may leave before its record is on disk, because a restarted replica abstains there.

The first phase has one duty: a replica never casts two votes at one sequence number in one view.  A replica that may
have forgotten a vote keeps that duty by not voting.  So the WAL only has to tell *where* a vote may be lost:

- The vote at s is *late* if the replica has sent its COMMIT for s - 1 in the same view.  That COMMIT's record is on
  disk before the vote leaves.  The WAL keeps its order, so the sync before the COMMIT for s writes the late record too.
- After a replay, s is *in doubt* if a vote there would be late, and the WAL holds none.  Until the view ends, a backup
  sends no PREPARE at s, and a primary proposes nothing and leaves the view.
- A replica that stops in order names, in its last record, the places at which it has certainly not voted.

Example: backup 2 has sent COMMIT for 7, sends PREPARE for 8, and loses power.  Its WAL ends with the record for 7, so 8
is in doubt.  A faulty primary offers backup 2 another batch for 8, and gets no vote.  Backup 2 may still send a COMMIT
for 8, because a prepared certificate of the other replicas is as unique as ever.

To the peers an abstention is a lost message.  Deviation (§4.2): the paper logs each vote first.
"""

from __future__ import annotations

from bft.core import effects
from bft.core.context import CurrentView, ReplicaContext
from bft.core.message_log import MessageLog
from bft.protocol.messages import Seq


class LateVotes:
    """Which first-phase votes need not wait for the disk, and where such a vote may have been lost."""

    def __init__(self, context: ReplicaContext, current: CurrentView, log: MessageLog) -> None:
        self._context = context
        self._current = current
        self._log = log
        self._stopped: effects.Stopped | None = None  # during a replay; None once the replica has signed again
        self.in_doubt: frozenset[Seq] = frozenset()  # in the current view

    def is_late(self, seq: Seq) -> bool:
        """Whether the vote at ``seq`` need not wait for its record.

        Never right after a checkpoint, because the WAL may be truncated there, with the record that shows the doubt.
        """
        before = self._log.get(seq - 1)
        is_kept = (seq - 1) % self._context.parameters.checkpoint_interval != 0
        return is_kept and before is not None and self._context.id in before.commits

    def leave_view(self) -> None:
        self.in_doubt = frozenset()

    # --- stop and restart

    def last_record(self) -> effects.Stopped:
        """The record for an orderly stop.  Older doubts remain.

        The record only says what is certain, and so is true also if an error kept the last effects from the WAL.
        """
        return effects.Stopped(self._current.view, self._without_vote() - self.in_doubt)

    def restore(self, record: effects.Stopped | effects.SigningResumed) -> None:
        """Replay: an orderly stop counts until the replica signs again."""
        self._stopped = record if isinstance(record, effects.Stopped) else None

    def end_replay(self) -> None:
        """Find the sequence numbers at which a vote may have been lost."""
        self.in_doubt = self._without_vote()
        if self._stopped is not None and self._stopped.view == self._current.view:
            self.in_doubt -= self._stopped.not_voted

    def _without_vote(self) -> frozenset[Seq]:
        """Where a vote would be late, and the message log has none."""
        following = [slot.seq + 1 for slot in self._log]
        return frozenset(
            seq for seq in following if seq in self._log and self.is_late(seq) and not self._has_voted(seq)
        )

    def _has_voted(self, seq: Seq) -> bool:
        slot = self._log.get(seq)
        me = self._context.id
        if slot is None:
            return False
        is_primary = self._context.quorums.primary(self._current.view) == me
        return slot.header is not None if is_primary else me in slot.prepares
