"""Castro & Liskov, OSDI'99 §4.3-4.4: checkpoints and view changes, with one test per claim."""

import pytest

from bft.consensus import effects
from bft.consensus.effects import ViewChangeCause
from bft.consensus.events import ClientRequest, SnapshotSaved
from bft.protocol.messages import (
    NULL_DIGEST,
    Batches,
    Bodies,
    Checkpoint,
    Commit,
    FetchBatches,
    FetchBodies,
    NewView,
    Prepare,
    PrePrepare,
    Proposal,
    Status,
    ViewChange,
)
from bft.protocol.parameters import SECOND
from bft.protocol.rejections import Rejection
from tests.helpers.consensus.stage import TENANT, Stage, rejections, sent


def test_a_backup_starts_a_view_change_when_a_request_times_out(backup: Stage) -> None:
    """§4.4: if the timer of backup i expires in view v, the backup moves to view v + 1."""
    backup.step(ClientRequest(backup.request(1), TENANT))
    (vote,) = {v.view for v in sent(backup.wait(3 * SECOND), ViewChange)}
    assert vote == 1


def test_a_pre_prepare_does_not_stop_the_request_timer(backup: Stage) -> None:
    """§4.4: waiting for a request means that the request was received *and not executed*."""
    batch = backup.batch()
    backup.step(ClientRequest(batch.requests[0], TENANT))
    backup.receive(0, backup.proposal(seq=1, batch=batch))
    assert sent(backup.wait(3 * SECOND), ViewChange)


def test_no_timer_runs_when_all_requests_are_executed(backup: Stage) -> None:
    """§4.4: the timer stops when the backup is no longer waiting to execute any request."""
    backup.commit_batch(1)
    assert not sent(backup.wait(60 * SECOND), ViewChange)


def test_the_primary_does_not_suspect_itself(primary: Stage) -> None:
    """§4.4: only *backups* run request timers."""
    primary.step(ClientRequest(primary.request(1), TENANT))
    assert not sent(primary.wait(60 * SECOND), ViewChange)


def test_a_backup_accepts_no_proposal_during_a_view_change(backup: Stage) -> None:
    """§4.4: the backup stops accepting messages other than checkpoint, view-change and new-view."""
    backup.step(ClientRequest(backup.request(1), TENANT))
    backup.wait(3 * SECOND)
    assert not backup.replica.active
    happened = backup.receive(0, backup.proposal(seq=1, batch=backup.batch(2)))
    assert not sent(happened, Prepare)


def test_a_view_change_message_carries_the_prepared_certificates(backup: Stage) -> None:
    """§4.4: the set P contains a certificate for each request prepared above the stable checkpoint."""
    batch = backup.batch()
    backup.receive(0, backup.proposal(seq=1, batch=batch))
    backup.receive(2, backup.prepare(2, seq=1, digest=batch.digest))
    backup.step(ClientRequest(batch.requests[0], TENANT))
    vote = sent(backup.wait(3 * SECOND), ViewChange)[0]
    assert [(c.seq, c.digest) for c in vote.prepared] == [(1, batch.digest)]


def test_a_replica_joins_the_lowest_of_f_plus_1_higher_views(backup: Stage) -> None:
    """§4.5.2: after f+1 view-changes for higher views, a replica joins the lowest one without waiting for its timer."""
    assert not sent(backup.receive(2, backup.view_change(2, view=5)), ViewChange)
    happened = backup.receive(3, backup.view_change(3, view=2))
    assert [v.view for v in sent(happened, ViewChange)] == [2]


def test_a_single_backup_cannot_force_a_view_change(backup: Stage) -> None:
    """§4.5.2: a faulty replica alone cannot cause a view change."""
    for view in range(1, 50):
        assert not sent(backup.receive(3, backup.view_change(3, view=view)), ViewChange)
    assert backup.replica.view == 0


def test_the_new_primary_sends_new_view_after_a_quorum_of_view_changes(backup: Stage) -> None:
    """§4.4: the new primary needs 2f valid view-changes from other replicas, plus its own."""
    assert not sent(backup.receive(2, backup.view_change(2, view=1)), NewView)
    happened = backup.receive(3, backup.view_change(3, view=1))  # replica 1 joins, which makes three
    (message,) = sent(happened, NewView)
    assert [v.message.replica for v in message.view_changes] == [1, 2, 3]
    assert backup.replica.active


def test_the_new_view_reproposes_a_batch_that_was_prepared_earlier() -> None:
    """§4.4: if P contains a certificate for sequence number n, the new primary pre-prepares its digest at n."""
    stage = Stage(n=4, me=1)
    batch = stage.batch()
    stage.receive(2, stage.view_change(2, view=1, prepared=(stage.prepared(view=0, seq=1, digest=batch.digest),)))
    stage.receive(3, stage.view_change(3, view=1))
    (message,) = sent(stage.receive(2, Bodies((batch,))), NewView)
    assert [p.message for p in message.pre_prepares] == [PrePrepare(1, 1, batch.digest, 1)]


def test_a_gap_below_a_prepared_request_becomes_a_null_request() -> None:
    """§4.4: if P contains no certificate for a sequence number, the new primary fills it with a null request."""
    stage = Stage(n=4, me=1)
    batch = stage.batch()
    stage.receive(2, stage.view_change(2, view=1, prepared=(stage.prepared(view=0, seq=2, digest=batch.digest),)))
    stage.receive(3, stage.view_change(3, view=1))
    (message,) = sent(stage.receive(2, Bodies((batch,))), NewView)
    assert [p.message.digest for p in message.pre_prepares] == [NULL_DIGEST, batch.digest]


def test_the_prepared_certificate_from_the_higher_view_wins() -> None:
    """§4.4: the new primary chooses the pre-prepare with the highest view number in P."""
    stage = Stage(n=4, me=3)
    old, new = stage.batch(1), stage.batch(2)
    votes = [
        stage.view_change(0, view=2, prepared=(stage.prepared(view=0, seq=1, digest=old.digest),)),
        stage.view_change(1, view=2, prepared=(stage.prepared(view=1, seq=1, digest=new.digest),)),
        stage.view_change(2, view=2),
    ]
    stage.receive(2, stage.new_view(2, votes))
    assert stage.replica.view == 2
    assert [f.digests for f in sent(stage.effects, FetchBodies)] == [(new.digest,)]


def test_a_backup_fetches_a_missing_batch_before_voting_for_it() -> None:
    """§4.4: a backup may have to obtain the request from another replica, and sends no PREPARE until it has."""
    stage = Stage(n=4, me=3)
    batch = stage.batch()
    certificate = stage.prepared(view=0, seq=1, digest=batch.digest)
    votes = [stage.view_change(r, view=1, prepared=(certificate,) if r == 0 else ()) for r in (0, 1, 2)]
    happened = stage.receive(1, stage.new_view(1, votes))
    assert not sent(happened, Prepare)
    assert sent(happened, FetchBodies)


@pytest.mark.parametrize("defect", ["omits", "nulls", "too few", "twice one sender", "another view", "not primary"])
def test_an_invalid_new_view_message_is_rejected(defect: str) -> None:
    """§4.4: a backup verifies the set O of pre-prepares by repeating the primary's computation."""
    stage = Stage(n=4, me=3)
    batch = stage.batch()
    certificate = stage.prepared(view=0, seq=1, digest=batch.digest)
    votes = [stage.view_change(r, view=1, prepared=(certificate,) if r == 0 else ()) for r in (0, 1, 2)]
    good = stage.new_view(1, votes).message
    signer = stage.signers[1]
    null = signer.sign(PrePrepare(1, 1, NULL_DIGEST, 1))
    forged = {
        "omits": NewView(1, good.view_changes, (), 1),
        "nulls": NewView(1, good.view_changes, (null,), 1),
        "too few": NewView(1, good.view_changes[:2], good.pre_prepares, 1),
        "twice one sender": NewView(1, (good.view_changes[0],) * 3, good.pre_prepares, 1),
        "another view": NewView(5, good.view_changes, good.pre_prepares, 1),
        "not primary": NewView(1, good.view_changes, good.pre_prepares, 2),
    }[defect]
    happened = stage.receive(forged.replica, stage.signers[forged.replica].sign(forged))
    assert rejections(happened) == [Rejection.BAD_NEW_VIEW]
    assert stage.replica.view == 0


def test_a_prepared_certificate_without_a_quorum_is_rejected(backup: Stage) -> None:
    """§4.4: only valid view-change messages count."""
    thin = backup.prepared(view=0, seq=1, digest=backup.batch().digest)
    thin = type(thin)(thin.header, thin.prepares[:1])
    happened = backup.receive(2, backup.view_change(2, view=1, prepared=(thin,)))
    assert rejections(happened) == [Rejection.BAD_CERTIFICATE]


def test_the_wait_for_a_new_view_doubles_with_each_failed_attempt(backup: Stage) -> None:
    """§4.4: the timer starts after 2f+1 view-changes, and its duration doubles each time it expires."""
    timeout_ns = backup.parameters.view_change_timeout_ns
    for replica in (2, 3):
        backup.receive(replica, backup.view_change(replica, view=2))
    backup.receive(0, backup.view_change(0, view=2))
    assert {v.view for v in sent(backup.wait(timeout_ns), ViewChange)} >= {3}
    for replica in (0, 2, 3):
        backup.receive(replica, backup.view_change(replica, view=3))
    assert 4 not in {v.view for v in sent(backup.wait(2 * timeout_ns - 1), ViewChange)}
    assert 4 in {v.view for v in sent(backup.wait(1), ViewChange)}


def test_proof_of_equivocation_ends_the_view_without_a_timeout(backup: Stage) -> None:
    """A PREPARE reveals the primary's second PRE-PREPARE, so detection takes only one round of messages."""
    backup.receive(0, backup.proposal(seq=1, batch=backup.batch(1)))
    happened = backup.receive(2, backup.prepare(2, seq=1, digest=backup.batch(2).digest))
    causes = [e.cause for e in happened if isinstance(e, effects.ViewChangeStarted)]
    assert causes == [ViewChangeCause.EQUIVOCATION]


def test_a_checkpoint_is_taken_at_each_multiple_of_the_interval(backup: Stage) -> None:
    """§4.3: a replica takes a checkpoint whenever the sequence number n is divisible by K."""
    for seq in range(1, 6):
        backup.commit_batch(seq)
    assert [c.seq for c in sent(backup.effects, Checkpoint)] == [4]


def test_a_checkpoint_becomes_stable_once_a_quorum_reports_the_same_root(backup: Stage) -> None:
    """§4.3: the proof consists of 2f+1 checkpoint messages with the same sequence number n and digest d."""
    for seq in range(1, 5):
        backup.commit_batch(seq)
    (own,) = sent(backup.effects, Checkpoint)
    backup.receive(2, backup.checkpoint(2, seq=4, root=own.root))
    backup.receive(3, backup.checkpoint(3, seq=4, root=bytes(32)))
    assert backup.replica.stable.seq == 0
    backup.receive(0, backup.checkpoint(0, seq=4, root=own.root))
    assert backup.replica.stable.seq == 4


def test_a_stable_checkpoint_moves_the_watermarks() -> None:
    """§4.3: the low watermark h is the last stable checkpoint. Messages buffered above the old H are now accepted."""
    backup = Stage(n=4, me=1, pipeline_depth=8)
    for seq in range(1, 5):
        backup.commit_batch(seq)
    (own,) = sent(backup.effects, Checkpoint)
    batch = backup.batch(9)
    assert not sent(backup.receive(0, backup.proposal(seq=9, batch=batch)), Prepare)
    happened = [e for r in (0, 2) for e in backup.receive(r, backup.checkpoint(r, seq=4, root=own.root))]
    assert [p.seq for p in sent(happened, Prepare)] == [9]


def test_the_wal_is_truncated_only_after_the_stable_checkpoint_is_saved(backup: Stage) -> None:
    """§4.3: the log is discarded up to a stable checkpoint, but only once that state is on the local disk."""
    for seq in range(1, 5):
        backup.commit_batch(seq)
    (own,) = sent(backup.effects, Checkpoint)
    for replica in (0, 2):
        backup.receive(replica, backup.checkpoint(replica, seq=4, root=own.root))
    assert not [e for e in backup.effects if isinstance(e, effects.TruncateWal)]
    assert effects.TruncateWal(4) in backup.step(SnapshotSaved(4))


def test_an_accepted_pre_prepare_is_still_binding_after_a_crash(backup: Stage) -> None:
    """The first PRE-PREPARE for a view and sequence number remains binding across restarts."""
    backup.receive(0, backup.proposal(seq=1, batch=backup.batch(1)))
    backup.restart()
    happened = backup.receive(0, backup.proposal(seq=1, batch=backup.batch(2)))
    assert not [p for p in sent(happened, Prepare) if p.digest != backup.batch(1).digest]
    assert [e.evidence.accused for e in happened if isinstance(e, effects.EvidenceFound)] == [0]


def test_a_replica_that_crashes_during_a_view_change_stays_in_the_view_change(backup: Stage) -> None:
    """A restarted replica must never contradict an earlier statement."""
    backup.step(ClientRequest(backup.request(1), TENANT))
    backup.wait(3 * SECOND)
    backup.restart()
    assert (backup.replica.view, backup.replica.active) == (1, False)
    happened = backup.receive(0, backup.proposal(seq=1, batch=backup.batch(2)))
    assert not sent(happened, Prepare)


def test_a_view_change_after_a_crash_still_carries_the_prepared_certificates(backup: Stage) -> None:
    """The prepared certificate is on disk before the COMMIT is sent."""
    batch = backup.batch()
    backup.receive(0, backup.proposal(seq=1, batch=batch))
    assert sent(backup.receive(2, backup.prepare(2, seq=1, digest=batch.digest)), Commit)
    backup.restart()
    backup.step(ClientRequest(batch.requests[0], TENANT))
    vote = sent(backup.wait(3 * SECOND), ViewChange)[0]
    assert [(c.seq, c.digest) for c in vote.prepared] == [(1, batch.digest)]


def test_a_restarted_replica_replays_its_executed_batches_without_any_peer(backup: Stage) -> None:
    """An acknowledged operation survives even if all replicas crash."""
    for seq in range(1, 4):
        backup.commit_batch(seq)
    backup.restart()
    assert backup.replica.last_executed == 3


def test_a_restarted_primary_does_not_use_a_sequence_number_twice(primary: Stage) -> None:
    """The primary remembers the PRE-PREPARE that it signed before the crash, so it never equivocates."""
    primary.step(ClientRequest(primary.request(1), TENANT))
    primary.restart()
    happened = primary.step(ClientRequest(primary.request(2), TENANT))
    assert [p.header.message.seq for p in sent(happened, Proposal)] == [2]


def test_batches_above_the_stable_checkpoint_are_served_despite_the_retention_limit() -> None:
    """A liveness bug found by simulation: a lagging replica has no other way to get past the stable checkpoint."""
    stage = Stage(n=4, me=1, archive_batches_max=1)
    for seq in range(1, 8):
        stage.commit_batch(seq)
    (answer,) = sent(stage.receive(3, FetchBatches(0)), Batches)
    assert [c.seq for c in answer.batches] == [1, 2, 3, 4, 5, 6, 7]


def test_a_backup_sends_no_prepare_before_the_new_view_message_arrives(backup: Stage) -> None:
    """§4.4: the new primary multicasts pre-prepares only after the NEW-VIEW, and backups accept none earlier."""
    for replica in (2, 3):
        backup.receive(replica, backup.view_change(replica, view=2))
    assert (backup.replica.view, backup.replica.active) == (2, False)
    happened = backup.receive(2, backup.proposal(view=2, seq=1, batch=backup.batch()))
    assert not sent(happened, Prepare)


def test_a_missed_new_view_is_resent_in_reply_to_a_status(backup: Stage) -> None:
    """A single lost NEW-VIEW must not leave a replica behind forever."""
    votes = [backup.view_change(replica, view=2) for replica in (0, 2, 3)]
    backup.receive(2, backup.new_view(2, votes))
    happened = backup.receive(3, Status(1, False, 0, 0, 1))
    assert [e.to for e in happened if isinstance(e, effects.Send) and e.message == backup.new_view(2, votes)] == [3]


def test_a_missed_view_change_is_resent_in_reply_to_a_status(backup: Stage) -> None:
    for replica in (2, 3):
        backup.receive(replica, backup.view_change(replica, view=2))
    assert [v.view for v in sent(backup.receive(0, Status(0, True, 0, 0, 1)), ViewChange)] == [2]
