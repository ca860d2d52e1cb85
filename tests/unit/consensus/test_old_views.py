"""A lagging replica fetches a committed batch, and then enters an old view that proposes a different one."""

import pytest

from bft.protocol.invariants import InvariantViolated
from bft.protocol.messages import Batches, CertifiedBatch, FetchBatches, Status, View
from bft.protocol.parameters import SECOND
from tests.helpers.consensus.stage import Stage, executed, sent


def fetch(stage: Stage, *, committed_in: View) -> None:
    """Make the replica fetch and execute `stage.batch(2)`, which has committed at sequence number 1."""
    peers = [replica for replica in reversed(range(stage.n)) if replica != stage.me][: stage.quorum]
    batch = stage.batch(2)
    commits = tuple(stage.commit(peer, view=committed_in, seq=1, digest=batch.digest) for peer in sorted(peers))
    stage.receive(2, Status(committed_in, True, 1, 0, 1))
    assert sent(stage.wait(3 * SECOND // 2), FetchBatches)
    assert executed(stage.receive(2, Batches((CertifiedBatch(batch, commits),)))) == [1]


def begin_view_1_with_another_batch(stage: Stage) -> None:
    """Start view 1 with a batch that only replica 1 has prepared, and that a quorum without it may therefore drop."""
    prepared = (stage.prepared(view=0, seq=1, digest=stage.batch(1).digest),)
    changes = [stage.view_change(peer, view=1, prepared=prepared if peer == 1 else ()) for peer in (0, 1, 2)]
    stage.receive(1, stage.new_view(1, changes))


@pytest.mark.parametrize("committed_in", [2, 1], ids=["later view", "other NEW-VIEW of the same view"])
def test_a_delayed_new_view_with_an_outdated_batch_does_not_crash_a_backup(committed_in: View) -> None:
    stage = Stage(n=4, me=3)
    fetch(stage, committed_in=committed_in)
    root = stage.replica.state_root
    begin_view_1_with_another_batch(stage)
    stage.restart()
    assert (stage.replica.view, stage.replica.last_executed, stage.replica.state_root) == (1, 1, root)


def test_late_view_changes_do_not_crash_the_primary_of_an_outdated_view() -> None:
    stage = Stage(n=7, me=1)
    forgotten = stage.batch(1)
    stage.receive(0, stage.proposal(seq=1, batch=forgotten))
    fetch(stage, committed_in=2)
    stage.receive(0, stage.view_change(0, view=1, prepared=(stage.prepared(view=0, seq=1, digest=forgotten.digest),)))
    for peer in (2, 3, 4):
        stage.receive(peer, stage.view_change(peer, view=1))
    assert (stage.replica.view, stage.replica.active, stage.replica.last_executed) == (1, True, 1)


def test_a_new_view_that_contradicts_an_earlier_commit_stops_the_replica() -> None:
    """This can happen only with more than f faulty replicas."""
    stage = Stage(n=4, me=3)
    fetch(stage, committed_in=0)
    with pytest.raises(InvariantViolated, match="replaces the batch that committed"):
        begin_view_1_with_another_batch(stage)
