"""A lagging replica also truncates its WAL, but keeps what its own checkpoint votes depend on."""

from typing import Any

from bft.core import effects as fx
from bft.core.events import SnapshotSaved, StateDamaged
from bft.protocol.messages import Batches, CertifiedBatch, Checkpoint, CheckpointCertificate, StableCheckpoint, Status
from bft.protocol.parameters import SECOND
from tests.paper.stage import Stage, sent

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


def test_a_replica_that_never_gets_the_stable_state_truncates_once_per_window():
    stage = Stage(n=4, me=1)
    for seq in range(K, 3 * L + 1, K):
        make_stable(stage, seq)
    assert truncations(stage) == [L, 2 * L, 3 * L]


def test_a_replica_that_voted_for_the_stable_checkpoint_keeps_its_wal_until_that_state_is_saved():
    stage = Stage(n=4, me=1)
    advance(stage, 2 * L)
    assert truncations(stage) == []


def test_a_vote_still_protects_the_wal_after_the_state_turned_out_to_be_damaged():
    stage = Stage(n=4, me=1)
    advance(stage, L)
    stage.step(StateDamaged())
    stage.step(SnapshotSaved(0))
    assert truncations(stage) == []


def test_fetched_batches_below_the_truncation_are_not_written():
    stage = caught_up_after_truncation()
    assert [record.certified.seq for record in records_of(stage, fx.Fetched)] == list(range(L + 1, L + K + 1))


def test_after_such_a_truncation_the_next_checkpoint_vote_waits_for_a_saved_state():
    stage = caught_up_after_truncation()
    assert sent(stage.effects, Checkpoint) == []
    assert [vote.seq for vote in sent(stage.step(SnapshotSaved(L)), Checkpoint)] == [L + K]
