"""The CHECKPOINT at the high watermark is withheld until an earlier one is stable or the operator releases it."""

from typing import Any

import pytest

from bft.consensus import effects
from bft.consensus.events import ReleaseCheckpoint
from bft.protocol.messages import Checkpoint, CheckpointCertificate, StableCheckpoint, ViewChange
from bft.protocol.parameters import SECOND
from tests.helpers.consensus.stage import Stage, sent
from tests.unit.consensus.pair import Pair
from tests.unit.consensus.restarted import Restarted

K, L = 4, 8


def voted(happened: list[Any]) -> set[int]:
    return {vote.seq for vote in sent(happened, Checkpoint)}


def root_at(stage: Stage, seq: int) -> bytes:
    return [each.root for each in stage.effects if isinstance(each, effects.SaveSnapshot) and each.seq == seq][-1]


def certificate(stage: Stage, seq: int) -> CheckpointCertificate:
    return CheckpointCertificate(tuple(stage.checkpoint(peer, seq=seq, root=root_at(stage, seq)) for peer in (0, 2, 3)))


@pytest.fixture
def halted() -> Stage:
    """Replica 1 has executed a whole window, and no checkpoint is stable."""
    stage = Stage(n=4, me=1)
    for seq in range(1, L + 1):
        stage.commit_batch(seq)
    return stage


def test_the_high_watermark_vote_stays_withheld_over_time_and_across_restarts(halted: Stage) -> None:
    halted.wait(10 * SECOND)
    halted.restart()
    halted.wait(10 * SECOND)
    assert voted(halted.effects) == {K}


def test_the_withheld_vote_is_sent_once_the_previous_checkpoint_is_stable(halted: Stage) -> None:
    assert voted(halted.receive(0, StableCheckpoint(certificate(halted, K)))) == {L}


def test_a_stable_checkpoint_in_a_new_view_releases_the_withheld_vote(halted: Stage) -> None:
    prepared = tuple(each for each in halted.replica._ordering.prepared_certificates() if each.seq > K)
    changes = [halted.signers[peer].sign(ViewChange(2, certificate(halted, K), prepared, peer)) for peer in (0, 2, 3)]
    halted.receive(2, halted.new_view(2, changes))
    assert halted.replica.view == 2  # leaving the view would release the vote too
    assert voted(halted.effects) == {K, L}


def test_a_vote_released_by_the_operator_completes_the_checkpoint_certificate(halted: Stage) -> None:
    for vote in certificate(halted, L).checkpoints[:2]:
        halted.receive(vote.message.replica, vote)
    assert voted(halted.step(ReleaseCheckpoint(root_at(halted, L)))) == {L}
    assert halted.replica.stable.seq == L


def test_releasing_the_checkpoint_vote_for_the_wrong_root_has_no_effect(halted: Stage) -> None:
    assert not voted(halted.step(ReleaseCheckpoint(bytes(32))))
    assert voted(halted.step(ReleaseCheckpoint(root_at(halted, L)))) == {L}


def test_the_operator_cannot_release_the_checkpoint_vote_of_a_recovering_replica(halted: Stage) -> None:
    halted.restart(nonce=7)
    assert not voted(halted.step(ReleaseCheckpoint(root_at(halted, L))))


def test_after_a_bug_fix_a_replica_resumes_checkpoint_voting_without_contradicting_itself() -> None:
    pair = Pair()
    pair.order(2, L, wrong_at=2)
    (wrong_vote,) = sent(pair.wrong.effects, Checkpoint)
    pair.wrong.restart()
    pair.wrong.step(ReleaseCheckpoint(root := root_at(pair.honest, L)))
    assert set(sent(pair.wrong.effects, Checkpoint)) == {wrong_vote, Checkpoint(L, root, pair.wrong.me)}


def test_releasing_a_checkpoint_vote_twice_never_signs_a_second_root() -> None:
    pair = Pair()
    pair.order(2, L, wrong_at=2)
    pair.wrong.step(ReleaseCheckpoint(root_at(pair.wrong, L)))
    pair.wrong.restart()
    assert not voted(pair.wrong.step(ReleaseCheckpoint(root_at(pair.honest, L))))


def test_the_vote_sent_when_recovery_ends_completes_the_checkpoint_certificate() -> None:
    stage = Restarted(n=4, me=1)
    stage.again(records=[])
    for seq in range(1, K + 1):
        stage.commit_batch(seq)
    for vote in certificate(stage, K).checkpoints[:2]:
        stage.receive(vote.message.replica, vote)
    for peer in (0, 2, 3):
        stage.answer(peer)
    assert stage.replica.stable.seq == K
