"""Rebuilds a replica from the records that outlived a crash, so that it contradicts no earlier statement."""

from __future__ import annotations

from bft.core import effects
from bft.core.checkpoints import Checkpoints
from bft.core.context import ReplicaContext
from bft.core.effects import Record
from bft.core.execution import Execution
from bft.core.held_batches import CommittedBatch, HeldBatch, HeldBatches
from bft.core.ordering import Ordering
from bft.core.recovery.amnesia import AmnesiaGuard
from bft.core.view_change import ViewChanges
from bft.invariants import invariant
from bft.protocol.messages import Authenticated, Checkpoint, CheckpointCertificate, Digest, Seq


class Replay:
    """Applies the records to a snapshot one by one, in the order of the WAL, so that no more is in memory than before.

    Contiguous batches execute again; missing batches are fetched from peers like any gap.
    """

    def __init__(
        self,
        context: ReplicaContext,
        snapshot: CheckpointCertificate,
        *,
        held: HeldBatches,
        ordering: Ordering,
        execution: Execution,
        checkpoints: Checkpoints,
        view_changes: ViewChanges,
        amnesia: AmnesiaGuard,
        has_state: bool = True,
    ) -> None:
        self._has_state = has_state
        self._context = context
        self._held = held
        self._ordering = ordering
        self._execution = execution
        self._checkpoints = checkpoints
        self._view_changes = view_changes
        self._amnesia = amnesia
        self._stable = snapshot
        self._own_checkpoints: list[Authenticated[Checkpoint]] = []
        self._bodies: dict[tuple[Seq, Digest], HeldBatch] = {}  # that are in memory; the others are read again
        self._committed: dict[Seq, CommittedBatch] = {}  # behind a gap
        self.passed: list[tuple[Seq, Digest]] = []  # checkpoints, with the root of the local state there
        # The last batch with results that the replica may have revealed before the crash.  Replay may end earlier,
        # because a state was being fetched or the WAL lacks the body of a batch.
        self.executed_at_most = snapshot.seq

    def apply(self, record: Record) -> None:
        """Take the next record."""
        found = effects.batch_in(record)
        if found is not None:
            seq, batch = found
            self._bodies[seq, batch.digest] = self._known_body(seq, batch.digest) or self._held.hold(seq, batch)
        self._restore(record)
        self._execute()

    def end(self) -> None:
        """After the last record."""
        self._forget()
        self._ordering.late_votes.end_replay()
        self._checkpoints.restore(self._stable, self._own_checkpoints)

    def _restore(self, record: Record) -> None:  # noqa: C901, PLR0912 - one case a record type
        ordering = self._ordering
        match record:
            case effects.Accepted() | effects.AcceptedAgain():
                header = record.header.message
                body = self._body(header.seq, header.digest)
                if body is not None:
                    ordering.restore_accepted(record, body)
                else:
                    invariant(header.seq <= self._stable.seq, f"the WAL has a vote at {header.seq} without its batch")
            case effects.Prepared():
                ordering.restore_prepared(record)
            case effects.Committed() | effects.Fetched():
                commits = record.commits if isinstance(record, effects.Committed) else record.certified.commits
                vote = commits[0].message
                self._note_executed(vote.seq)
                body = self._body(vote.seq, vote.digest)  # None: the WAL was truncated between the two records
                if body is not None and vote.seq > self._execution.last_executed:
                    self._committed[vote.seq] = CommittedBatch(body, commits)
            case effects.CheckpointTaken(checkpoint):
                self._note_executed(checkpoint.message.seq)
                self._own_checkpoints.append(checkpoint)
            case effects.Stable(certificate):
                self._advance(certificate)
            case effects.LeftView():
                self._view_changes.restore(record)
                ordering.leave_view()
            case effects.EnteredView(new_view):
                self._view_changes.restore(record)
                ordering.leave_view()
                ordering.restore_headers(new_view.message.pre_prepares)
            case effects.Proven(evidence):
                self._context.guilty.add(evidence)
            case effects.Asked() | effects.Amnesia():
                self._amnesia.restore(record)
            case effects.SigningResumed():
                self._amnesia.restore(record)
                ordering.late_votes.restore(record)
            case effects.Stopped():
                ordering.late_votes.restore(record)

    def _note_executed(self, seq: Seq) -> None:
        self.executed_at_most = max(self.executed_at_most, seq)

    def _advance(self, certificate: CheckpointCertificate) -> None:
        """The batches up to a stable checkpoint that wait behind a gap were dropped before the crash, too."""
        if certificate.seq > self._stable.seq:
            self._stable = certificate
            self._note_executed(certificate.seq)
            self._ordering.advance(certificate.seq)
            self._committed = {seq: batch for seq, batch in self._committed.items() if seq > certificate.seq}
            self._forget()

    def _known_body(self, seq: Seq, digest: Digest) -> HeldBatch | None:
        slot = self._ordering.log.get(seq)
        return self._bodies.get((seq, digest)) or (None if slot is None else slot.body(digest))

    def _body(self, seq: Seq, digest: Digest) -> HeldBatch | None:
        return self._known_body(seq, digest) or self._held.read(seq, digest)

    def _execute(self) -> None:
        execution = self._execution
        while self._has_state and execution.can_continue:
            following = self._committed.pop(execution.last_executed + 1, None)
            if following is None:
                break
            execution.execute(following)
            seq = execution.last_executed
            if seq % self._context.parameters.checkpoint_interval == 0:
                # Not compared with the own vote: if the roots differ, certificates tell which of the two is wrong.
                self.passed.append((seq, execution.executor.checkpoint()))
        if self._held.is_full:
            waiting = [committed.batch for committed in self._committed.values()]
            held = (*self._ordering.log.bodies, *execution.archive, *self._bodies.values(), *waiting)
            self._held.evict(held, last_executed=execution.last_executed, stable=self._stable.seq)
            self._forget()

    def _forget(self) -> None:
        stable = self._stable.seq
        self._bodies = {place: body for place, body in self._bodies.items() if body.is_in_memory and body.seq > stable}
        self._execution.archive.trim(stable, settled=0)
