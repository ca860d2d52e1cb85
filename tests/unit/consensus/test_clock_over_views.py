"""A batch is not prepared if it could end a lease early once a view change inserts other batches before it."""

from typing import Any

import pytest

from bft.protocol.messages import Batch, Batches, CertifiedBatch, CheckpointCertificate, Prepare, ReplyStable, Status
from bft.protocol.parameters import SECOND
from bft.protocol.rules.limits import CLOCK_ERROR_NS
from tests.helpers.consensus.stage import Stage, executed, sent


@pytest.fixture
def idle() -> Stage:
    """Replica 2, twenty seconds after batch 1."""
    stage = Stage(n=4, me=2)
    stage.commit_batch(1)
    stage.wait(20 * SECOND)
    return stage


def batch_at(stage: Stage, seq: int, reading_ns: int) -> Batch:
    return Batch(stage.now.wall_ns, (stage.request(seq),), (), reading_ns)


def propose(stage: Stage, seq: int, reading_ns: int) -> list[Any]:
    return stage.receive(0, stage.proposal(seq=seq, batch=batch_at(stage, seq, reading_ns)))


def votes(happened: list[Any]) -> list[int]:
    return [prepare.seq for prepare in sent(happened, Prepare)]


@pytest.mark.parametrize(("beyond_ns", "voted"), [(CLOCK_ERROR_NS, [3]), (CLOCK_ERROR_NS + 1, [])])
def test_a_backup_withholds_its_vote_on_clock_jumps_while_earlier_batches_are_pending(
    idle: Stage, beyond_ns: int, voted: list[int]
) -> None:
    assert votes(propose(idle, 3, idle.executor.time_ns + beyond_ns)) == voted


def test_the_withheld_vote_is_sent_once_the_earlier_batch_is_executed(idle: Stage) -> None:
    now_ns = idle.now.wall_ns
    assert votes(propose(idle, 2, now_ns) + propose(idle, 3, now_ns)) == [2]
    digest = batch_at(idle, 2, now_ns).digest
    happened = [effect for peer in (0, 1, 3) for effect in idle.receive(peer, idle.commit(peer, seq=2, digest=digest))]
    assert votes(happened) == [3]


def test_the_vote_stays_withheld_if_the_earlier_batch_held_the_clock_back(idle: Stage) -> None:
    propose(idle, 3, idle.now.wall_ns)
    for peer in (0, 1, 3):
        idle.receive(
            peer, Status(view=0, active=True, last_executed=2, stable=0, oldest_batch=1, accused=(), clock_ns=0)
        )
    idle.wait(SECOND)
    held_back = batch_at(idle, 2, idle.executor.time_ns + 1)
    commits = tuple(idle.commit(peer, view=1, seq=2, digest=held_back.digest) for peer in (0, 1, 3))
    answer = Batches((CertifiedBatch(held_back, commits),))
    happened = [effect for peer in (0, 1, 3) for effect in idle.receive(peer, answer)]
    assert (executed(happened), votes(happened), idle.replica.view) == ([2], [], 0)


def test_a_restart_does_not_release_a_withheld_vote(idle: Stage) -> None:
    propose(idle, 3, idle.now.wall_ns)
    idle.restart(nonce=7)
    for peer in (0, 1, 3):
        idle.receive(peer, ReplyStable(7, 0, CheckpointCertificate(()), (), ()))
    idle.wait(SECOND)
    assert not idle.replica.recovery_state
    assert 3 not in votes(idle.effects)
