"""Rebuilds a replica from the records that outlived a crash, so that the replica contradicts no earlier statement."""

from __future__ import annotations

from collections.abc import Iterable

from bft.core import effects
from bft.core.amnesia import AmnesiaGuard
from bft.core.checkpoints import Checkpoints
from bft.core.context import ReplicaContext
from bft.core.effects import Record
from bft.core.execution import Execution
from bft.core.ordering import Ordering
from bft.core.view_change import ViewChanges
from bft.protocol.messages import Batch, CertifiedBatch, CheckpointCertificate, Digest, Seq


def executed_at_most(records: Iterable[Record], snapshot: CheckpointCertificate) -> Seq:
    """The last batch with results that the replica may have revealed before the crash.

    Replay may end earlier, because a state was being fetched or the WAL lacks the body of a batch.
    """
    seqs = [snapshot.seq]
    for record in records:
        match record:
            case effects.Committed(commits):
                seqs.append(commits[0].message.seq)
            case effects.Fetched(certified):
                seqs.append(certified.seq)
            case effects.Stable(certificate):
                seqs.append(certificate.seq)
            case effects.CheckpointTaken(checkpoint):
                seqs.append(checkpoint.message.seq)
    return max(seqs)


def replay(  # noqa: C901, PLR0912 - one case a record type
    records: Iterable[Record],
    *,
    context: ReplicaContext,
    snapshot: CheckpointCertificate,
    ordering: Ordering,
    execution: Execution,
    checkpoints: Checkpoints,
    view_changes: ViewChanges,
    amnesia: AmnesiaGuard,
) -> list[tuple[Seq, Digest]]:
    """Apply the records to the snapshot, in the order of the WAL; returns the checkpoints passed, with roots.

    Contiguous batches execute again; missing batches are fetched from peers like any gap.
    """
    stable = snapshot
    own_checkpoints = []
    bodies: dict[tuple[Seq, Digest], Batch] = {}
    committed: dict[Seq, CertifiedBatch] = {}
    for record in records:
        match record:
            case effects.Accepted(proposal, _):
                header = proposal.header.message
                bodies[header.seq, header.digest] = proposal.batch
                ordering.restore(record)
            case effects.Prepared():
                ordering.restore(record)
            case effects.Committed(commits):
                vote = commits[0].message
                body = bodies.get((vote.seq, vote.digest))
                if body is not None:  # otherwise the WAL was truncated between the two records
                    committed[vote.seq] = CertifiedBatch(body, commits)
            case effects.Fetched(certified):
                committed[certified.seq] = certified
            case effects.CheckpointTaken(checkpoint):
                own_checkpoints.append(checkpoint)
            case effects.Stable(certificate):
                if certificate.seq > stable.seq:
                    stable = certificate
                    ordering.advance(certificate.seq)
            case effects.LeftView():
                view_changes.restore(record)
                ordering.leave_view()
            case effects.EnteredView(new_view):
                view_changes.restore(record)
                ordering.leave_view()
                ordering.restore_headers(new_view.message.pre_prepares)
            case effects.Proven(evidence):
                context.guilty.add(evidence)
            case effects.Asked() | effects.Amnesia():
                amnesia.restore(record)
            case effects.SigningResumed():
                amnesia.restore(record)
                ordering.late_votes.restore(record)
            case effects.Stopped():
                ordering.late_votes.restore(record)
    ordering.late_votes.end_replay()
    checkpoints.restore(stable, own_checkpoints)
    passed: list[tuple[Seq, Digest]] = []
    while not execution.is_over and (following := committed.get(execution.last_executed + 1)) is not None:
        execution.execute(following)
        seq = execution.last_executed
        if seq % context.parameters.checkpoint_interval == 0:
            # Not compared with the own vote: if the roots differ, certificates tell whether the old or new is wrong.
            passed.append((seq, execution.executor.checkpoint()))
    return passed
