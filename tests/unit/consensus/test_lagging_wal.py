"""A lagging replica also truncates its WAL, but keeps what its own checkpoint votes depend on."""

from typing import Any

from bft.consensus import effects as fx
from bft.consensus.events import SnapshotSaved, StateDamaged
from bft.protocol.messages import Batches, CertifiedBatch, Checkpoint, CheckpointCertificate, StableCheckpoint, Status
from bft.protocol.parameters import SECOND
from tests.helpers.consensus.stage import Stage, sent

K, L = 4, 8


def make_stable(stage: Stage, seq: int, root: bytes = bytes(32)) -> None:
    votes = tuple(stage.checkpoint(peer, seq=seq, root=root) for peer in (0, 2, 3))
    stage.receive(0, StableCheckpoint(CheckpointCertificate(votes)))


def truncations(stage: Stage) -> list[int]:
    return [effect.seq for effect in stage.effects if isinstance(effect, fx.TruncateWal)]


def records_of(stage: Stage, kind: type) -> list[Any]:
    return [each.record for each in stage.effects if isinstance(each, fx.Persist) and isinstance(each.record, kind)]


def advance(stage: Stage, until: int) -> list[CertifiedBatch]:
    """Execute batches up to `until`, with stable checkpoints but without ever saving a state."""
    certified = []
    for seq in range(1, until + 1):
        batch = stage.commit_batch(seq)
        certified.append(CertifiedBatch(batch, records_of(stage, fx.Committed)[-1].commits))
        if seq % K == 0:
            make_stable(stage, seq, stage.replica.state_root)
    return certified


def caught_up_after_truncation() -> Stage:
    """Return a replica that truncated its WAL at L with an empty state, and then fetched the batches up to L + K."""
    peer = Stage(n=4, me=1)
    batches = advance(peer, L + K)
    stage = Stage(n=4, me=1)
    make_stable(stage, L, records_of(peer, fx.Stable)[1].certificate.root)
    for sender in (0, 2):
        stage.receive(sender, Status(0, True, L + K, L, 1))
    stage.wait(SECOND)
    for sender in (0, 2):
        stage.receive(sender, Batches(tuple(batches)))
    assert stage.replica.last_executed == L + K
    return stage


def test_a_permanently_lagging_replica_truncates_its_wal_once_per_window():
    stage = Stage(n=4, me=1)
    for seq in range(K, 3 * L + 1, K):
        make_stable(stage, seq)
    assert truncations(stage) == [L, 2 * L, 3 * L]


def test_a_replica_keeps_its_wal_until_the_state_it_voted_for_is_saved():
    stage = Stage(n=4, me=1)
    advance(stage, 2 * L)
    assert truncations(stage) == []


def test_a_checkpoint_vote_prevents_wal_truncation_even_if_the_state_is_damaged():
    stage = Stage(n=4, me=1)
    advance(stage, L)
    stage.step(StateDamaged())
    stage.step(SnapshotSaved(0))
    assert truncations(stage) == []


def test_fetched_batches_below_the_truncation_point_are_not_written_to_the_wal():
    stage = caught_up_after_truncation()
    assert [record.certified.seq for record in records_of(stage, fx.Fetched)] == list(range(L + 1, L + K + 1))


def test_a_replica_that_truncated_while_lagging_saves_a_state_before_voting_on_checkpoints():
    stage = caught_up_after_truncation()
    assert sent(stage.effects, Checkpoint) == []
    assert [vote.seq for vote in sent(stage.step(SnapshotSaved(L)), Checkpoint)] == [L + K]
