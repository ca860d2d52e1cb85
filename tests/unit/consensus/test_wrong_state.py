"""A replica whose state is wrong stops serving it, fetches the certified state, and continues from there."""

from typing import Any

from bft.consensus import effects
from bft.consensus.events import ReleaseCheckpoint, StateDamaged
from bft.protocol.messages import (
    GENESIS,
    Batch,
    Batches,
    BatchResult,
    CertifiedBatch,
    Checkpoint,
    FetchBatches,
    Prepare,
    ReplyStable,
    Status,
)
from tests.helpers.consensus.stage import executed, sent
from tests.unit.consensus.pair import HONEST, Pair


def notes(happened: list[Any], kind: type) -> list[Any]:
    return [e for e in happened if isinstance(e, kind)]


def test_a_diverged_replica_fetches_the_certified_state_and_replays_later_batches():
    pair = Pair()
    pair.order(2, 7, wrong_at=4)
    pair.honest.receive(0, pair.certificate(4))
    happened = pair.wrong.receive(0, pair.certificate(4))
    assert len(notes(happened, effects.Diverged)) == 1
    assert pair.wrong.replica.repairing
    happened = pair.serve(happened)
    (repaired,) = notes(happened, effects.Repaired)
    assert (repaired.seq, [d.key for d in repaired.differences]) == (4, [b"aseq-4"])
    assert executed(happened) == [5, 6, 7]
    assert not pair.wrong.replica.repairing
    assert pair.wrong.replica.state_root == pair.honest.replica.state_root


def test_a_replica_under_repair_votes_but_neither_executes_nor_replies():
    pair = Pair()
    pair.order(2, 6, wrong_at=3)
    pair.honest.receive(0, pair.certificate(4))
    pair.wrong.receive(0, pair.certificate(4))
    before = len(pair.wrong.effects)
    pair.order(7, 8)
    pair.wrong.receive(0, pair.wrong.request(5, session=pair._session(pair.wrong)))
    pair.wrong.wait(2 * pair.wrong.parameters.idle_status_interval_ns)
    happened = pair.wrong.effects[before:]
    assert {prepare.header.message.seq for prepare in sent(happened, Prepare)} == {7, 8}
    assert executed(happened) == []
    assert sent(happened, Checkpoint) == []
    assert notes(happened, effects.SendReply) == []
    assert sent(happened, BatchResult) == []


def test_divergence_is_detected_at_a_checkpoint_that_is_already_stable() -> None:
    """A replica that always lags slightly sees each certificate first, and could otherwise stay diverged forever."""
    pair = Pair()
    pair.order(2, 3)
    request = pair.honest.request(4, session=pair._session(pair.honest))
    pair.honest.order(4, request)
    late = pair.wrong
    late.receive(0, pair.certificate(4))
    for peer in (0, 3):
        late.receive(peer, Status(0, True, 4, 4, 1))
    asked: list[Any] = []
    while not asked:
        happened = late.wait(late.parameters.status_interval_ns)
        asked = [e.to for e in happened if isinstance(e, effects.Send) and isinstance(e.message, FetchBatches)]
    batch = Batch(10**18, (request,))
    commits = tuple(late.commit(replica, seq=4, digest=batch.digest) for replica in (0, 1, 3))
    pair.service.wrong = True
    happened = late.receive(asked[0], Batches((CertifiedBatch(batch, commits),)))
    assert executed(happened) == [4]
    assert [e.seq for e in happened if isinstance(e, effects.Diverged)] == [4]


def test_a_repaired_replica_never_votes_for_a_second_root_of_one_checkpoint():
    """The first vote has already been sent, so a second one would be evidence against the replica."""
    pair = Pair()
    pair.order(2, 8, wrong_at=4)
    pair.wrong.step(ReleaseCheckpoint(pair.wrong.replica.state_root))  # 8 is the high watermark
    said = [c.seq for c in sent(pair.wrong.effects, Checkpoint)]
    assert said == [4, 8]
    pair.honest.receive(0, pair.certificate(4))
    happened = pair.serve(pair.wrong.receive(0, pair.certificate(4)))
    happened += pair.wrong.wait(3 * pair.wrong.parameters.idle_status_interval_ns)
    assert executed(happened) == [5, 6, 7, 8]
    assert sent(happened, Checkpoint) == []
    pair.wrong.restart()
    assert sent(pair.wrong.effects, Checkpoint) == sent(pair.wrong.effects, Checkpoint)[:2]
    assert pair.wrong.replica.last_executed == 8


def test_batches_that_were_dropped_during_a_state_replacement_are_not_executed_again():
    """A later checkpoint became stable during the repair, and the replica does not keep all the batches below it."""
    pair = Pair(archive_batches_max=2)
    pair.order(2, 8, wrong_at=4)
    pair.honest.receive(0, pair.certificate(4))
    happened = pair.wrong.receive(0, pair.certificate(4))
    pair.wrong.receive(0, pair.certificate(8))
    happened = pair.serve(happened)
    assert [e.seq for e in notes(happened, effects.Repaired)] == [4]
    assert executed(happened) == []
    pair.honest.receive(0, pair.certificate(8))
    pair.serve(pair.wrong.wait(pair.wrong.parameters.idle_status_interval_ns))
    assert pair.wrong.replica.state_root == pair.honest.replica.state_root


def test_a_replica_set_back_by_a_repair_serves_no_reads():
    """The replica has already answered from the later state, and fast reads must never go back in time."""
    pair = Pair(archive_batches_max=2)
    pair.order(2, 8, wrong_at=4)
    pair.honest.receive(0, pair.certificate(4))
    happened = pair.wrong.receive(0, pair.certificate(4))
    pair.wrong.receive(0, pair.certificate(8))
    pair.serve(happened)
    assert (pair.wrong.replica.last_executed, pair.wrong.replica.repairing) == (4, False)
    assert not pair.wrong.replica.readable


def test_a_replica_does_not_vote_twice_on_a_checkpoint_after_repairing_damage():
    pair = Pair()
    pair.order(2, 4)
    pair.honest.receive(0, pair.certificate(4))
    pair.wrong.receive(0, pair.certificate(4))
    pair.order(5, 8, wrong_at=7)
    pair.catch_up(9, 12)
    happened = pair.wrong.step(StateDamaged())
    happened += pair.serve(happened)
    assert executed(happened) == list(range(5, 13))
    said = set(sent(pair.wrong.effects, Checkpoint))
    assert sorted(checkpoint.seq for checkpoint in said) == [4, 8]  # 12 is the high watermark


def test_a_replica_stops_if_it_diverges_again_soon_after_a_repair():
    pair = Pair()
    pair.order(2, 8, wrong_at=4)
    pair.honest.receive(0, pair.certificate(4))
    pair.serve(pair.wrong.receive(0, pair.certificate(4)))
    pair.honest.receive(0, pair.certificate(8))
    pair.wrong.receive(0, pair.certificate(8))
    pair.order(9, 12, wrong_at=10)
    happened = pair.wrong.receive(0, pair.certificate(12))
    assert notes(happened, effects.CannotRepair) == [effects.CannotRepair(12, 4)]
    assert pair.wrong.wait(10**10) == []


def test_a_damaged_state_is_repaired_by_state_transfer():
    pair = Pair()
    pair.order(2, 6)
    pair.honest.receive(0, pair.certificate(4))
    pair.wrong.receive(0, pair.certificate(4))
    happened = pair.wrong.step(StateDamaged())
    happened += pair.serve(happened)
    assert [e.seq for e in notes(happened, effects.Repaired)] == [4]
    assert executed(happened) == [5, 6]
    assert pair.wrong.replica.state_root == pair.honest.replica.state_root


def test_checkpoint_votes_confirmed_by_a_repair_are_resent():
    """The votes were withdrawn when the damage was found, but the peers may still be waiting for one that was lost."""
    pair = Pair()
    pair.order(2, 8)
    pair.honest.receive(0, pair.certificate(4))
    pair.wrong.receive(0, pair.certificate(4))
    pair.wrong.restart(nonce=7)
    happened = pair.wrong.step(StateDamaged())
    happened += pair.serve(happened)
    assert executed(happened) == [5, 6, 7, 8]
    for peer in (0, HONEST, 3):
        pair.wrong.receive(peer, ReplyStable(7, 0, GENESIS, (), ()))
    repeated = sent(pair.wrong.wait(3 * pair.wrong.parameters.idle_status_interval_ns), Checkpoint)
    assert {checkpoint.seq for checkpoint in repeated} == {8}


def test_a_replica_with_a_damaged_state_and_no_stable_checkpoint_stops():
    pair = Pair()
    happened = pair.wrong.step(StateDamaged())
    assert notes(happened, effects.CannotRepair) == [effects.CannotRepair(0, None)]
