"""Fetching stops at the high watermark, so a peer cannot fill the disk by withholding stable checkpoints."""

import pytest

from bft.consensus.effects import Fetched
from bft.protocol.messages import (
    Batches,
    CertifiedBatch,
    Checkpoint,
    CheckpointCertificate,
    FetchBatches,
    StableCheckpoint,
    Status,
)
from bft.protocol.parameters import SECOND
from tests.helpers.consensus.stage import Stage, sent

HIGH = 8


def serve(stage: Stage, first: int, last: int) -> None:
    certified = []
    for seq in range(first, last + 1):
        batch = stage.batch(seq)
        commits = tuple(stage.commit(peer, seq=seq, digest=batch.digest) for peer in (0, 1, 2))
        certified.append(CertifiedBatch(batch, commits))
    stage.receive(2, Batches(tuple(certified)))


@pytest.fixture
def fed() -> Stage:
    """Replica 3, whose only reachable peer has served it genuine batches up to 12 but no checkpoint certificate."""
    stage = Stage(n=4, me=3)
    stage.receive(2, Status(0, True, 100, 0, 1))
    stage.wait(2 * SECOND)
    serve(stage, 1, 6)
    serve(stage, 7, 12)
    return stage


def test_no_fetched_batch_above_the_high_watermark_is_written_or_executed(fed: Stage) -> None:
    written = [record.certified.seq for record in fed.written() if isinstance(record, Fetched)]
    assert (max(written), fed.replica.last_executed) == (HIGH, HIGH)


def test_a_stable_checkpoint_lets_the_replica_resume_fetching_batches(fed: Stage) -> None:
    own = sent(fed.effects, Checkpoint)[0]
    votes = tuple(fed.checkpoint(peer, seq=own.seq, root=own.root) for peer in (0, 1, 2))
    fed.receive(2, StableCheckpoint(CheckpointCertificate(votes)))
    fed.receive(2, Status(0, True, 100, 0, 1))
    assert FetchBatches(HIGH) in sent(fed.wait(12 * SECOND), FetchBatches)
    serve(fed, 9, 16)
    assert fed.replica.last_executed == own.seq + HIGH
