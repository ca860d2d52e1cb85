"""A backup that the primary leaves out fetches the proposal from the backups that have voted for it."""

import pytest
from msgspec.structs import replace

from bft.consensus import effects
from bft.protocol.messages import Batch, Bodies, FetchBodies, Prepare
from bft.protocol.parameters import MS, SECOND
from bft.protocol.rejections import Rejection
from tests.consensus.paper.stage import Stage, rejections, sent
from tests.unit.consensus.requests import operation


@pytest.fixture
def stage() -> Stage:
    return Stage(n=7, me=6, request_timeout_ns=2 * SECOND)


def hear_votes(stage: Stage, batch: Batch, *voters: int, seq: int = 1) -> None:
    for voter in voters:
        stage.receive(voter, stage.prepare(voter, seq=seq, digest=batch.digest))


def asked(stage: Stage) -> list[int]:
    sends = [effect for effect in stage.effects if isinstance(effect, effects.Send)]
    return [send.to for send in sends if isinstance(send.message, FetchBodies)]


def test_a_backup_votes_for_a_proposal_that_it_has_fetched_from_a_voter(stage):
    batch = stage.batch()
    hear_votes(stage, batch, 3)
    stage.wait(2 * MS)
    assert stage.replica.expects(3, Bodies)
    assert sent(stage.receive(3, Bodies((batch,))), Prepare)
    assert not stage.replica.expects(3, Bodies)


def test_f_voters_are_asked_once_each(stage):
    hear_votes(stage, stage.batch(), 3)
    batch = stage.batch()
    stage.wait(2 * MS)
    hear_votes(stage, batch, 1, 2, 4)
    stage.wait(SECOND)
    assert asked(stage) == [3, 1]


def test_nobody_is_asked_if_a_vote_has_merely_overtaken_the_proposal(stage):
    batch = stage.batch()
    hear_votes(stage, batch, 1, 2, 3)
    stage.wait(MS // 2)
    stage.receive(0, stage.proposal(seq=1, batch=batch))
    stage.wait(SECOND)
    assert not asked(stage)


def test_a_backup_that_reads_votes_faster_than_batches_asks_for_nothing(stage):
    batches = {seq: stage.batch(seq) for seq in range(1, 7)}
    for seq, batch in batches.items():
        hear_votes(stage, batch, 1, seq=seq)
    for seq, batch in batches.items():
        stage.wait(MS // 2)
        stage.receive(0, stage.proposal(seq=seq, batch=batch))
    assert not asked(stage)


def test_a_backup_waits_longer_while_batches_are_large(stage):
    stage.wait(MS)
    large = Batch(stage.now.wall_ns, (operation(1, bytes(500_000)),))
    stage.receive(0, stage.proposal(seq=1, batch=large))
    for peer in range(5):
        stage.receive(peer, stage.commit(peer, seq=1, digest=large.digest))
    hear_votes(stage, stage.batch(2), 1, seq=2)
    stage.wait(30 * MS)
    assert not asked(stage)
    stage.wait(30 * MS)
    assert asked(stage) == [1]


@pytest.mark.parametrize(("sender", "number"), [(3, 2), (4, 1)], ids=["another batch", "another peer"])
def test_a_batch_that_was_not_asked_for_is_rejected(stage, sender, number):
    answer = Bodies((stage.batch(number),))
    hear_votes(stage, stage.batch(1), 3)
    stage.wait(2 * MS)
    assert rejections(stage.receive(sender, answer)) == [Rejection.NOT_WANTED]


def test_a_batch_that_the_codec_has_not_verified_gets_no_vote(stage):
    batch = stage.batch()
    filler = Batch(1, 256 * batch.requests)
    hear_votes(stage, batch, 3)
    stage.wait(2 * MS)
    assert rejections(stage.receive(3, Bodies((filler, batch)))) == 2 * [Rejection.NOT_WANTED]


def test_a_fetched_proposal_is_judged_like_any_other(stage):
    batch = replace(stage.batch(), time_ns=1)
    hear_votes(stage, batch, 3)
    stage.wait(2 * MS)
    assert rejections(stage.receive(3, Bodies((batch,)))) == [Rejection.CLOCK]


def test_an_unacceptable_proposal_is_not_fetched_again_for_each_further_vote(stage):
    batch = replace(stage.batch(), time_ns=1)
    for voter in range(1, 5):
        hear_votes(stage, batch, voter)
        stage.wait(2 * MS)
        stage.receive(1, Bodies((batch,)))
    assert asked(stage) == [1]


def test_an_answer_from_an_earlier_view_gets_no_vote(stage):
    batch = stage.batch()
    hear_votes(stage, batch, 3)
    stage.wait(2 * MS)
    stage.receive(1, stage.new_view(1, [stage.view_change(peer, view=1) for peer in range(5)]))
    assert rejections(stage.receive(3, Bodies((batch,)))) == [Rejection.NOT_WANTED]
