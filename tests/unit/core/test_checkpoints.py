"""The CHECKPOINT at the high watermark is withheld until an earlier one is stable or the operator releases it."""

from typing import Any

import pytest

from bft.core import effects
from bft.core.events import ReleaseCheckpoint
from bft.protocol.messages import Checkpoint, CheckpointCertificate, StableCheckpoint, ViewChange
from bft.protocol.parameters import SECOND
from tests.paper.stage import Stage, sent
from tests.unit.core.pair import Pair
from tests.unit.core.restarted import Restarted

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


def test_neither_time_nor_a_restart_releases_the_vote(halted: Stage) -> None:
    halted.wait(10 * SECOND)
    halted.restart()
    halted.wait(10 * SECOND)
    assert voted(halted.effects) == {K}


def test_the_vote_follows_at_once_when_the_checkpoint_before_is_stable(halted: Stage) -> None:
    assert voted(halted.receive(0, StableCheckpoint(certificate(halted, K)))) == {L}


def test_the_vote_follows_also_if_only_a_new_view_shows_the_stable_checkpoint(halted: Stage) -> None:
    changes = [halted.signers[peer].sign(ViewChange(2, certificate(halted, K), (), peer)) for peer in (0, 2, 3)]
    halted.receive(2, halted.new_view(2, changes))
    assert voted(halted.effects) == {K, L}


def test_a_released_vote_completes_the_certificate(halted: Stage) -> None:
    for vote in certificate(halted, L).checkpoints[:2]:
        halted.receive(vote.message.replica, vote)
    assert voted(halted.step(ReleaseCheckpoint(root_at(halted, L)))) == {L}
    assert halted.replica.stable.seq == L


def test_a_release_for_another_root_spends_nothing(halted: Stage) -> None:
    assert not voted(halted.step(ReleaseCheckpoint(bytes(32))))
    assert voted(halted.step(ReleaseCheckpoint(root_at(halted, L)))) == {L}


def test_a_replica_that_does_not_know_its_earlier_votes_casts_no_released_one(halted: Stage) -> None:
    halted.restart(nonce=7)
    assert not voted(halted.step(ReleaseCheckpoint(root_at(halted, L))))


def test_a_corrected_replica_votes_at_the_watermark_and_contradicts_no_earlier_vote() -> None:
    pair = Pair()
    pair.order(2, L, wrong_at=2)
    (wrong_vote,) = sent(pair.wrong.effects, Checkpoint)
    pair.wrong.restart()
    pair.wrong.step(ReleaseCheckpoint(root := root_at(pair.honest, L)))
    assert set(sent(pair.wrong.effects, Checkpoint)) == {wrong_vote, Checkpoint(L, root, pair.wrong.me)}


def test_a_second_release_gets_no_vote_for_a_second_root() -> None:
    pair = Pair()
    pair.order(2, L, wrong_at=2)
    pair.wrong.step(ReleaseCheckpoint(root_at(pair.wrong, L)))
    pair.wrong.restart()
    assert not voted(pair.wrong.step(ReleaseCheckpoint(root_at(pair.honest, L))))


def test_a_vote_at_the_end_of_a_recovery_completes_the_certificate() -> None:
    stage = Restarted(n=4, me=1)
    stage.again(records=[])
    for seq in range(1, K + 1):
        stage.commit_batch(seq)
    for vote in certificate(stage, K).checkpoints[:2]:
        stage.receive(vote.message.replica, vote)
    for peer in (0, 2, 3):
        stage.answer(peer)
    assert stage.replica.stable.seq == K
