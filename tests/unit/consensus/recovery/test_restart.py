"""A replica remembers every binding statement after a crash, and truncates its WAL only up to a snapshot."""

from bft.consensus import effects
from bft.consensus.events import ClientRequest, SnapshotSaved, Start
from bft.execution.replicated_state import ReplicatedState
from bft.execution.sessions import seq_position
from bft.execution.trace import BatchTrace, Tracer, first_difference
from bft.protocol.messages import (
    Batch,
    Checkpoint,
    CheckpointCertificate,
    Prepare,
    Proposal,
    StableCheckpoint,
    ViewChange,
)
from bft.service import Context, StateMachine
from tests.helpers.consensus.stage import TENANT, Stage, sent
from tests.helpers.execution.checkpoints import blocks_at


def test_reproposals_beyond_the_old_window_are_still_binding_after_a_crash() -> None:
    """The NEW-VIEW's checkpoint moved the window. The bodies are missing, so only the NEW-VIEW records the headers."""
    backup = Stage(n=4, me=1)
    stable = CheckpointCertificate(tuple(backup.checkpoint(r, seq=4, root=bytes(32)) for r in (0, 2, 3)))
    prepared = tuple(backup.prepared(view=0, seq=seq, digest=backup.batch(seq).digest) for seq in range(5, 13))
    changes = [backup.signers[r].sign(ViewChange(2, stable, prepared, r)) for r in (0, 2, 3)]
    backup.receive(2, backup.new_view(2, changes))
    assert (backup.replica.view, backup.replica.active) == (2, True)
    backup.restart()
    happened = backup.receive(2, backup.proposal(view=2, seq=12, batch=backup.batch(99)))
    assert not sent(happened, Prepare)


def test_the_execution_trace_reveals_a_replay_that_contradicts_an_early_reply() -> None:
    """The batch is prepared but not executed, so comparing states would not reveal the difference."""

    class Answers(StateMachine):
        answer = b"no"

        def apply(self, ctx: Context, operation: bytes) -> bytes:
            return self.answer

    backup = Stage(n=4, me=1, service=(service := Answers()))
    backup.commit_batch(1)
    batch = Batch(backup.now.wall_ns, (backup.request(1, session=seq_position(1, 0)),))
    backup.receive(0, backup.proposal(seq=2, batch=batch))
    backup.receive(2, backup.prepare(2, seq=2, digest=batch.digest))
    traces: list[BatchTrace] = []
    for service.answer in (b"no", b"no", b"yes"):
        backup.restart()
        backup.executor.trace(Tracer(traces.append, has_details=False))
        backup.replica.repeat_early_replies()
    assert [first_difference(traces[0], trace) is None for trace in traces] == [True, True, False]


def test_a_restarted_replica_votes_for_a_checkpoint_reached_during_replay() -> None:
    """A WAL with a torn tail may contain the COMMITs for the checkpoint's batch but not the replica's CHECKPOINT."""
    backup = Stage(n=4, me=1)
    for seq in range(1, 5):
        backup.commit_batch(seq)
    kept = [e for e in backup.effects if not (isinstance(e, effects.Persist) and _is_vote(e.record))]
    backup.effects = kept
    backup.restart()
    assert backup.replica.last_executed == 4
    backup.effects = []
    backup.wait(10**9)
    assert [c.seq for c in sent(backup.effects, Checkpoint)][:1] == [4]


def test_a_primary_restored_from_a_snapshot_continues_at_the_next_sequence_number() -> None:
    """The WAL was truncated up to the snapshot, so no record shows which sequence numbers the primary has used."""
    primary = Stage(n=4, me=0)
    for seq in range(1, 5):
        primary.commit_batch(seq)
    (root,) = [c.root for c in sent(primary.effects, Checkpoint)]
    saved = blocks_at(state_of(primary), 4)
    primary.replica = primary._new_replica()
    state_of(primary).checkpoints.restore(4, saved)
    votes = tuple(primary.checkpoint(r, seq=4, root=root) for r in (0, 2, 3))
    primary.replica.recover([], CheckpointCertificate(votes))
    primary.step(Start())
    happened = primary.step(ClientRequest(primary.request(99), TENANT))
    assert [p.header.message.seq for p in sent(happened, Proposal)] == [5]


def state_of(stage: Stage) -> ReplicatedState:
    application = stage.executor.state
    assert isinstance(application, ReplicatedState)
    return application


def _is_vote(record: effects.Record) -> bool:
    return isinstance(record, effects.CheckpointTaken)


def test_a_snapshot_without_its_own_certificate_does_not_allow_truncation() -> None:
    """Recovery would reject such a snapshot. Here the votes for 4 were lost, and a certificate makes 8 stable."""
    backup = Stage(n=4, me=1)
    for seq in range(1, 9):
        backup.commit_batch(seq)
    roots = {e.seq: e.root for e in backup.effects if isinstance(e, effects.SaveSnapshot)}
    happened = backup.step(SnapshotSaved(4))
    votes = tuple(backup.checkpoint(r, seq=8, root=roots[8]) for r in (0, 2, 3))
    happened += backup.receive(0, StableCheckpoint(CheckpointCertificate(votes)))
    assert not [e for e in happened if isinstance(e, effects.TruncateWal)]
    assert effects.TruncateWal(8) in backup.step(SnapshotSaved(8))


def test_a_replay_keeps_no_state_from_before_the_stable_checkpoint() -> None:
    """Old states used to be kept until the next checkpoint, which an idle cluster never reaches."""
    alone = Stage(n=1, me=0, checkpoint_interval=2)
    for seq in range(1, 9):
        alone.commit_batch(seq)
    alone.restart()
    held = [seq for seq in range(2, 9, 2) if alone.executor.state.checkpoints.root_at(seq)]
    assert held == [8]
