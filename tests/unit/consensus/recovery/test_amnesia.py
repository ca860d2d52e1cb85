"""A restarted replica asks its peers for its earlier votes, and signs nothing while it could contradict them.

A replica that has lost votes is an *amnesiac*. It signs again only beyond two rejoin bounds: after the rejoin
checkpoint H, and in a view above V. See "Restart" in docs/consensus.md.
"""

from typing import Any

import pytest

from bft.common.codec.frames import encode_frame
from bft.consensus import effects as fx
from bft.consensus.events import Instant, Tick
from bft.protocol.messages import (
    GENESIS,
    NULL_DIGEST,
    Authenticated,
    Checkpoint,
    CheckpointCertificate,
    Commit,
    FetchState,
    NewView,
    Proposal,
    QueryStable,
    ReplyStable,
    StableCheckpoint,
    StateChunk,
    ViewChange,
)
from bft.protocol.parameters import MS
from bft.protocol.rejections import Rejection
from bft.storage.records import encode_record
from tests.helpers.consensus.stage import sent
from tests.unit.consensus.restarted import NONCE, Restarted

L = 8  # the distance between the watermarks
WAITED = 500 * MS  # longer than the grace period


@pytest.fixture
def stage():
    return Restarted(n=4, me=1)


def said(new: list[Any]) -> list[str]:
    """Return the type names of the signed messages that were sent."""
    messages = [e.message for e in new if isinstance(e, fx.Broadcast | fx.Send)]
    return [type(m.message).__name__ for m in messages if isinstance(m, Authenticated)] + [
        "Proposal" for m in messages if isinstance(m, Proposal)
    ]


def asked(new: list[Any]) -> dict[int, QueryStable]:
    return {e.to: e.message for e in new if isinstance(e, fx.Send) and isinstance(e.message, QueryStable)}


def test_recovery_survives_a_peer_that_claims_the_largest_possible_view():
    """The view bound must stay encodable.

    Otherwise writing it to the WAL would fail at every start, and a single liar could keep an amnesiac out forever.
    """
    stage = Restarted(n=7, me=6)
    new = stage.again(records=[], amnesiac=True)
    for replica in range(5):
        new += stage.answer(replica, view=0 if replica else 2**64 - 1)
    new += stage.wait(WAITED)
    assert max(query.above for query in asked(new).values()) == 2**64 - 1
    for effect in new:
        if isinstance(effect, fx.Persist):
            encode_record(effect.record)
        elif isinstance(effect, fx.Send):
            encode_frame(effect.message)
    stage.answer(5)
    assert asked(stage.wait(WAITED))[0].above == 2 + 2


def prepared(stage: Restarted) -> None:
    """Make replica 1 send a PREPARE for sequence number 1 in view 0."""
    assert said(stage.receive(0, stage.proposal(seq=1, batch=stage.batch()))) == ["Prepare"]


class TestAsking:
    def test_a_replica_may_sign_immediately_on_its_first_start(self, stage):
        assert stage.replica.recovery_state == ""
        prepared(stage)

    def test_a_restarted_replica_asks_all_peers_for_its_earlier_votes(self, stage):
        assert asked(stage.again()) == {peer: QueryStable(NONCE, 0, 0) for peer in (0, 2, 3)}

    def test_a_restarted_replica_signs_nothing_until_enough_peers_have_answered(self, stage):
        stage.again()
        new = stage.receive(0, stage.proposal(seq=1, batch=stage.batch()))
        new += stage.answer(0) + stage.wait(WAITED)
        assert said(new) == []
        assert "asking" in stage.replica.recovery_state

    def test_a_restarted_replica_sends_its_pending_votes_once_all_peers_have_answered(self, stage):
        stage.again()
        stage.receive(0, stage.proposal(seq=1, batch=stage.batch()))
        assert said(stage.answer(0) + stage.answer(2) + stage.answer(3)) == ["Prepare"]
        assert stage.replica.recovery_state == ""

    def test_a_restarted_replica_waits_only_briefly_for_the_last_peer(self, stage):
        stage.again()
        stage.answer(0)
        stage.answer(2)
        assert stage.replica.recovery_state != ""
        stage.wait(WAITED)
        assert stage.replica.recovery_state == ""

    def test_an_answer_with_an_old_nonce_is_rejected(self, stage):
        stage.again()
        for peer in (0, 2, 3):
            assert fx.Rejected(peer, "ReplyStable", Rejection.NOT_WANTED) in stage.answer(peer, nonce=NONCE - 1)
        assert stage.replica.recovery_state != ""

    def test_a_second_answer_from_the_same_peer_is_rejected(self, stage):
        stage.again()
        stage.answer(0)
        assert fx.Rejected(0, "ReplyStable", Rejection.DUPLICATE) in stage.answer(0)
        stage.wait(WAITED)
        assert stage.replica.recovery_state != ""

    def test_an_answer_containing_votes_signed_by_another_replica_is_rejected(self, stage):
        """Otherwise a liar could pass its own votes off as the replica's."""
        stage.again()
        foreign = stage.commit(0, seq=1, digest=NULL_DIGEST)
        assert fx.Rejected(0, "ReplyStable", Rejection.WRONG_SIGNER) in stage.answer(0, votes=[foreign])

    def test_an_answer_with_an_uncertified_checkpoint_is_rejected(self, stage):
        stage.again()
        two = CheckpointCertificate(stage.certificate(4).checkpoints[:2])
        new = stage.receive(0, ReplyStable(NONCE, 0, two, (), ()))
        assert fx.Rejected(0, "ReplyStable", Rejection.BAD_CERTIFICATE) in new

    def test_a_returned_vote_that_is_in_the_wal_does_not_indicate_amnesia(self, stage):
        prepared(stage)
        vote = stage.prepare(1, seq=1, digest=stage.batch().digest)
        stage.again()
        for peer in (0, 2, 3):
            stage.answer(peer, votes=[vote])
        assert stage.replica.recovery_state == ""

    def test_a_restarted_peer_is_sent_its_own_earlier_votes_on_request(self, stage):
        stage.receive(0, stage.proposal(seq=1, batch=stage.batch()))
        vote = stage.prepare(2, seq=1, digest=stage.batch().digest)
        change = stage.view_change(2, view=1)
        stage.receive(2, vote)
        stage.receive(2, change)
        new = stage.receive(2, QueryStable(9, 0, 0))
        assert fx.Send(2, ReplyStable(9, 0, GENESIS, (vote,), (change,))) in new

    def test_all_votes_are_returned_even_if_another_replica_relayed_them_first(self, stage):
        """Otherwise a liar could relay the votes first so that each counts twice, and half would be left out."""
        votes = [stage.prepare(2, seq=seq, digest=NULL_DIGEST) for seq in range(1, L + 1)]
        votes += [stage.commit(2, seq=seq, digest=NULL_DIGEST) for seq in range(1, L + 1)]
        for sender in (3, 2):
            for vote in votes:
                stage.receive(sender, vote)
        (answer,) = [
            e.message
            for e in stage.receive(2, QueryStable(9, 0, 0))
            if isinstance(e, fx.Send) and isinstance(e.message, ReplyStable)
        ]
        assert [vote for vote in votes if vote not in answer.votes] == []

    def test_a_flood_of_recovery_queries_is_answered_only_once(self, stage):
        new = [effect for _ in range(100) for effect in stage.receive(2, QueryStable(9, 0, 0))]
        assert len([e for e in new if isinstance(e, fx.Send) and isinstance(e.message, ReplyStable)]) == 1


class TestWhatCommittedBeforeTheStart:
    """Before a restart, a replica can have signed in the next epoch only if this epoch's last batch had committed."""

    def test_answers_from_a_quorum_bound_the_batches_committed_before_the_restart(self, stage):
        stage.again()
        for peer, stable in ((0, 0), (2, 4)):
            stage.answer(peer, stable=stable)
            assert not stage.replica.asked_before(100)
        stage.answer(3)
        assert [seq for seq in range(4, 24, 4) if stage.replica.asked_before(seq)] == [16, 20]

    def test_earlier_commits_cannot_be_ruled_out_without_asking_the_peers(self, stage):
        assert not stage.replica.asked_before(100)


LOST = {
    "a PREPARE": lambda s: ([s.prepare(1, seq=1, digest=NULL_DIGEST)], []),
    "a COMMIT": lambda s: ([s.commit(1, seq=1, digest=NULL_DIGEST)], []),
    "a CHECKPOINT": lambda s: ([s.checkpoint(1, seq=4, root=b"r" * 32)], []),
    "a VIEW-CHANGE": lambda s: ([], [s.view_change(1, view=1)]),
    "a vote of a later view": lambda s: ([s.signers[1].sign(Commit(3, 1, NULL_DIGEST, 1))], []),
}


class TestAmnesia:
    @pytest.mark.parametrize("name", LOST)
    def test_a_returned_vote_that_is_missing_from_the_wal_reveals_amnesia(self, stage, name):
        stage.again()
        votes, changes = LOST[name](stage)
        new = stage.answer(0, votes=votes, changes=changes)
        assert fx.Persist(fx.Amnesia(0, 0)) in new
        stage.answer(2)
        stage.answer(3)
        stage.wait(WAITED)
        assert "lost its disk" in stage.replica.recovery_state

    def test_a_lost_vote_reveals_amnesia_even_below_a_newer_stable_checkpoint(self, stage):
        """Peers send their stable checkpoint immediately, but it does not show what else is missing from the WAL."""
        stage.again()
        stage.receive(0, StableCheckpoint(stage.certificate(8)))
        stage.answer(0, stable=8, votes=[stage.commit(1, seq=3, digest=NULL_DIGEST)])
        assert "lost its disk" in stage.replica.recovery_state

    def test_a_newer_stable_checkpoint_does_not_make_the_replica_forget_its_wal(self, stage):
        prepared(stage)
        vote = stage.prepare(1, seq=1, digest=stage.batch().digest)
        stage.again()
        stage.receive(0, StableCheckpoint(stage.certificate(8)))
        for peer in (0, 2, 3):
            stage.answer(peer, stable=8, votes=[vote])
        assert stage.replica.recovery_state == ""

    def test_a_vote_from_a_view_missing_from_the_wal_reveals_amnesia(self, stage):
        """The WAL ends between the replica's VIEW-CHANGE and the NEW-VIEW."""
        left = fx.LeftView(stage.view_change(1, view=1))
        stage.again(records=[left])
        stage.answer(0, votes=[stage.commit(1, view=1, seq=1, digest=NULL_DIGEST)], view=1)
        assert "lost its disk" in stage.replica.recovery_state

    def test_a_late_answer_with_a_lost_vote_restarts_recovery(self, stage):
        """The peer that holds the vote was unreachable when the others answered."""
        stage.again()
        stage.answer(0)
        stage.answer(2)
        stage.wait(WAITED)
        assert stage.replica.recovery_state == ""
        stage.answer(3, changes=[stage.view_change(1, view=1)])
        assert "lost its disk" in stage.replica.recovery_state

    def test_an_amnesiac_needs_answers_from_a_quorum_to_compute_its_rejoin_bounds(self, stage):
        stage.again(amnesiac=True)
        stage.answer(0)
        stage.answer(2)
        assert "2 of 3 peers" in stage.replica.recovery_state
        assert fx.Persist(fx.Amnesia(2 * L, 3)) in stage.answer(3)

    def test_the_rejoin_checkpoint_is_two_windows_above_the_highest_proven_checkpoint(self, stage):
        stage.again(amnesiac=True)
        stage.answer(0, stable=4)
        stage.answer(2, stable=16)
        new = stage.answer(3, stable=8)
        assert fx.AmnesiaDetected(16 + 2 * L, 3) in new

    def test_one_liar_cannot_permanently_raise_the_view_bound_for_rejoining(self, stage):
        """V is based on the quorum-th lowest reported view, which may be a lie until all correct peers answer."""
        stage = Restarted(n=7, me=1)
        stage.again(amnesiac=True)
        stage.answer(0, view=2**60)
        for peer in (2, 3, 4):
            stage.answer(peer, view=5)
        assert fx.AmnesiaDetected(2 * L, 2**60 + 4) in stage.answer(5, view=5)
        assert fx.AmnesiaDetected(2 * L, 5 + 4) in stage.answer(6, view=5)

    def test_liars_cannot_lower_the_view_bound_for_rejoining(self, stage):
        stage = Restarted(n=7, me=1)
        stage.again(amnesiac=True)
        for peer in (0, 2):
            stage.answer(peer, view=0)
        for peer in (3, 4):
            stage.answer(peer, view=5)
        assert fx.AmnesiaDetected(2 * L, 5 + 4) in stage.answer(5, view=5)

    def test_a_crash_does_not_end_the_recovery(self, stage):
        stage.again(amnesiac=True)
        for peer in (0, 2, 3):
            stage.answer(peer)
        stage.again(nonce=NONCE + 1)
        for peer in (0, 2, 3):
            stage.answer(peer, nonce=NONCE + 1)
        stage.wait(WAITED)
        assert f"lost its disk: waiting for checkpoint {2 * L} and a view above 3 " in stage.replica.recovery_state

    @pytest.mark.parametrize(
        ("name", "said_since"),
        [
            ("a vote", lambda s: ([s.prepare(1, view=4, seq=2 * L + 1, digest=NULL_DIGEST)], [])),
            ("a CHECKPOINT", lambda s: ([s.checkpoint(1, seq=2 * L + 4, root=b"r" * 32)], [])),
            ("a VIEW-CHANGE", lambda s: ([], [s.view_change(1, view=4)])),
        ],
    )
    def test_rejoin_bounds_from_an_outdated_disk_copy_are_recomputed(self, stage, name, said_since):
        """Found by seeds 401847, 403294 and 403312: the H and V in the copy do not cover later votes."""
        stage.again(records=[fx.Amnesia(2 * L, 3)])
        votes, changes = said_since(stage)
        assert fx.Persist(fx.Amnesia(0, 0)) in stage.answer(0, view=5, votes=votes, changes=changes)
        stage.answer(2, view=5)
        assert fx.Persist(fx.Amnesia(2 * L, 8)) in stage.answer(3, view=5)

    def test_a_recovering_replica_that_restarts_asks_again_before_it_signs(self, stage):
        """The replica is past H and above V, but its disk may be an old copy in which both are too low."""
        stage.again(records=[fx.Amnesia(4, 3)])
        changes = [stage.view_change(replica, view=4) for replica in (0, 2, 3)]
        stage.receive(0, stage.new_view(4, changes))
        for seq in range(1, 5):
            stage.commit_batch(seq, view=4)
        (root,) = [e.root for e in stage.effects if isinstance(e, fx.SaveSnapshot)]
        for peer in (0, 2, 3):
            stage.receive(peer, stage.checkpoint(peer, seq=4, root=root))
        assert stage.replica.stable.seq == 4
        stage.answer(0, view=4)
        stage.wait(WAITED)
        assert "waiting for checkpoint" in stage.replica.recovery_state
        stage.answer(2, view=4)
        stage.wait(WAITED)
        assert stage.replica.recovery_state == ""

    def test_lost_votes_within_the_rejoin_bounds_leave_the_bounds_unchanged(self, stage):
        stage.again(records=[fx.Amnesia(2 * L, 3)])
        votes = [stage.commit(1, view=3, seq=2 * L, digest=NULL_DIGEST), stage.checkpoint(1, seq=2 * L, root=b"r" * 32)]
        changes = [stage.view_change(1, view=3)]
        assert not [e for e in stage.answer(0, votes=votes, changes=changes) if isinstance(e, fx.Persist)]

    def test_an_amnesiac_rejects_recovery_queries_from_its_peers(self, stage):
        """An amnesiac has also lost the votes of its peers, so its answer must not count towards a quorum."""
        stage.again(amnesiac=True)
        new = stage.receive(2, QueryStable(9, 0, 0))
        assert fx.Rejected(2, "QueryStable", Rejection.UNANSWERABLE) in new

    def test_a_restarted_replica_with_an_intact_disk_answers_recovery_queries(self, stage):
        """Otherwise replicas that restart at the same time would wait for each other forever."""
        stage.again()
        new = stage.receive(2, QueryStable(9, 0, 0))
        assert fx.Send(2, ReplyStable(9, 0, GENESIS, (), ())) in new

    @pytest.mark.parametrize("way", ["f+1 view-changes", "a new-view"])
    def test_a_higher_view_alone_does_not_end_the_recovery(self, stage, way):
        stage.again(amnesiac=True)
        for peer in (0, 2, 3):
            stage.answer(peer)
        changes = tuple(stage.view_change(replica, view=4) for replica in (0, 2, 3))
        if way == "a new-view":
            new = stage.receive(0, stage.signers[0].sign(NewView(4, changes, (), 0)))
        else:
            new = stage.receive(0, changes[0]) + stage.receive(2, changes[1]) + stage.receive(3, changes[2])
        assert said(new + stage.wait(WAITED)) == []
        assert stage.replica.recovery_state != ""


def test_a_restarted_replica_stops_asking_once_all_peers_have_answered(stage):
    stage.again()
    for peer in (0, 2, 3):
        stage.answer(peer)
    stage.now = Instant(stage.now.monotonic_ns + WAITED, stage.now.wall_ns)
    assert asked(stage.step(Tick())) == {}


def test_a_second_restart_during_recovery_does_not_hide_a_wal_rollback(stage):
    """The lost vote is from view 0, but by the second crash the WAL shows that the replica has entered view 2."""
    prepared(stage)
    votes = [e.message for e in stage.effects if isinstance(e, fx.Broadcast) and said([e]) == ["Prepare"]]
    before = len(stage.records)
    stage.again(records=[])
    stage.receive(2, stage.new_view(2, [stage.view_change(replica, view=2) for replica in (0, 2, 3)]))
    stage.again(nonce=NONCE + 1, records=stage.records[before:])
    for peer in (0, 2, 3):
        stage.answer(peer, nonce=NONCE + 1, view=2, votes=votes)
    assert "lost its disk" in stage.replica.recovery_state


@pytest.mark.parametrize("moved", [False, True])
def test_a_late_answer_reveals_amnesia_even_after_a_view_change(stage, moved):
    """The WAL was rolled back, and the replica resumed signing after two answers.

    Only the third peer, which was unreachable, has the lost vote.
    """
    prepared(stage)
    votes = [e.message for e in stage.effects if isinstance(e, fx.Broadcast) and said([e]) == ["Prepare"]]
    stage.again(records=[])
    stage.answer(0)
    stage.answer(2)
    stage.wait(WAITED)
    assert stage.replica.recovery_state == ""
    if moved:
        stage.receive(2, stage.new_view(2, [stage.view_change(replica, view=2) for replica in (0, 2, 3)]))
    stage.answer(3, votes=votes)
    assert "lost its disk" in stage.replica.recovery_state


def test_votes_cast_after_the_restart_do_not_indicate_amnesia(stage):
    stage.again()
    stage.answer(0)
    stage.answer(2)
    stage.wait(WAITED)
    prepared(stage)
    votes = [e.message for e in stage.effects if isinstance(e, fx.Broadcast) and said([e]) == ["Prepare"]]
    stage.receive(2, stage.new_view(2, [stage.view_change(replica, view=2) for replica in (0, 2, 3)]))
    stage.answer(3, votes=votes)
    assert stage.replica.recovery_state == ""


def test_an_amnesiac_that_rejoined_keeps_signing_after_a_late_answer(stage):
    """The last peer may withhold its answer until the others have helped the replica rejoin."""
    prepared(stage)
    votes = [e.message for e in stage.effects if isinstance(e, fx.Broadcast) and said([e]) == ["Prepare"]]
    stage.again(records=[])
    stage.answer(0)
    stage.wait(WAITED)
    stage.answer(2)
    guard = stage.replica._amnesia
    guard.resume_signing()
    guard.leave_view()
    guard.amnesiac = stage.replica._context.recovering = True  # recovering again after signing
    guard.resume_signing()
    stage.receive(2, stage.new_view(2, [stage.view_change(replica, view=2) for replica in (0, 2, 3)]))
    stage.answer(3, votes=votes)
    assert stage.replica.recovery_state == ""


def test_a_rejoining_amnesiac_votes_for_the_checkpoints_it_passed_during_recovery():
    """Otherwise one more faulty replica could prevent every checkpoint in a full window from becoming stable.

    Here replica 3 executes up to the high watermark, but stops before any peer has received its CHECKPOINTs.
    """
    stage = Restarted(n=4, me=1)
    stage.again(records=[fx.Amnesia(4, 3)])
    for peer in (0, 2, 3):
        stage.answer(peer)
    batches = {seq: stage.commit_batch(seq) for seq in range(1, 5)}
    (root,) = [e.root for e in stage.effects if isinstance(e, fx.SaveSnapshot)]
    votes = tuple(stage.checkpoint(peer, seq=4, root=root) for peer in (0, 2, 3))
    stage.receive(0, StableCheckpoint(CheckpointCertificate(votes)))
    batches |= {seq: stage.commit_batch(seq) for seq in range(5, 4 + L + 1)}
    prepared = tuple(stage.prepared(view=0, seq=seq, digest=batches[seq].digest) for seq in range(5, 4 + L + 1))
    new = []
    for peer in (0, 2):
        change = ViewChange(4, CheckpointCertificate(votes), prepared, peer)
        new += stage.receive(peer, stage.signers[peer].sign(change))
    assert said(new) == ["ViewChange", "Checkpoint"]
    (vote,) = sent(new, Checkpoint)
    for peer in (0, 2):
        new = stage.receive(peer, stage.checkpoint(peer, seq=vote.seq, root=vote.root))
    assert [checkpoint.seq for checkpoint in sent(new, Checkpoint)] == [4 + L]


@pytest.mark.parametrize("is_beyond_the_bound", [False, True])
def test_an_amnesiac_stops_switching_transfer_targets_at_its_rejoin_checkpoint(stage, is_beyond_the_bound):
    """If it kept switching beyond H, the checkpoints of a busy cluster could prevent the transfer from finishing."""
    parameters = stage.parameters
    first = parameters.checkpoint_interval
    bound = first + 2 * parameters.window
    stage.again(records=[], amnesiac=True)
    for peer in (0, 2, 3):
        stage.answer(peer, stable=first)
    stage.wait(WAITED)
    newest = bound + parameters.checkpoint_interval if is_beyond_the_bound else bound
    targets = []
    for seq in (bound, newest):
        happened = stage.receive(0, StableCheckpoint(stage.certificate(seq))) + stage.wait(
            parameters.status_interval_ns
        )
        targets += [query.seq for query in sent(happened, FetchState)]
    assert targets[-1] == bound


def test_a_slow_amnesiac_falls_back_to_fetching_the_milestone_checkpoint(stage):
    """The milestone is the only checkpoint that peers keep for long.

    An amnesiac used to abandon it for every newer checkpoint, and so never finished its transfer.
    """
    interval = stage.parameters.checkpoint_interval
    milestone = stage.parameters.thresholds.milestone_intervals * interval
    stage.again(records=[], amnesiac=True)
    for peer in (0, 2, 3):
        stage.answer(peer, stable=milestone)
    stage.wait(WAITED)
    for step in range(1, 10):
        stage.receive(0, StableCheckpoint(stage.certificate(milestone + step * interval)))
        stage.wait(200 * MS)
        target = sent(stage.effects, FetchState)[-1].seq
        if target != milestone:
            for peer in (0, 2, 3):
                stage.receive(peer, StateChunk(target, ()))
    targets = [query.seq for query in sent(stage.effects, FetchState)]
    since_newer = targets[targets.index(milestone + interval) :]
    assert set(since_newer[since_newer.index(milestone) :]) == {milestone}
