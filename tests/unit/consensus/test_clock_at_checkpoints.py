"""A proposal that a checkpoint releases is judged by the clock as it reads after the checkpoint's batch.

Otherwise a faulty primary could grant a lease with an old reading in that batch, and end it in the next one.
"""

from typing import Any

from bft.consensus.clock import _AHEAD_NS
from bft.protocol.messages import Batch, Checkpoint, Prepare
from bft.protocol.parameters import SECOND
from tests.helpers.consensus.stage import Stage, sent

CHECKPOINT = 4
IDLE_NS = 20 * SECOND


def idle_backup(me: int) -> Stage:
    """Return a backup that has been idle since the last batch before a checkpoint."""
    stage = Stage(n=4, me=me, checkpoint_interval=CHECKPOINT)
    for seq in range(1, CHECKPOINT):
        stage.commit_batch(seq)
    stage.wait(IDLE_NS)
    return stage


def propose(stage: Stage, seq: int, *, offset_ns: int) -> Batch:
    batch = Batch(stage.now.wall_ns, (stage.request(seq),), (), stage.now.wall_ns + offset_ns)
    stage.receive(0, stage.proposal(seq=seq, batch=batch))
    return batch


def commit(stage: Stage, batch: Batch) -> list[Any]:
    happened = []
    for peer in sorted({*range(stage.n)} - {stage.me}):
        happened += stage.receive(peer, stage.commit(peer, seq=CHECKPOINT, digest=batch.digest))
    return happened


def votes_on_release(*, held_back_ns: int) -> list[int]:
    """Let a backup's own CHECKPOINT release a proposal that waits for the clock, and return what it then prepares."""
    faster = idle_backup(1)
    (checkpoint,) = sent(commit(faster, propose(faster, CHECKPOINT, offset_ns=-held_back_ns)), Checkpoint)
    backup = idle_backup(2)
    batch = propose(backup, CHECKPOINT, offset_ns=-held_back_ns)
    propose(backup, CHECKPOINT + 1, offset_ns=_AHEAD_NS + 1)
    backup.wait(1)  # the clock has caught up, but the proposal's timer has not expired
    for peer in (0, 1):
        backup.receive(peer, backup.checkpoint(peer, seq=CHECKPOINT, root=checkpoint.root))
    happened = commit(backup, batch)
    assert backup.replica.stable.seq == CHECKPOINT
    return [prepare.seq for prepare in sent(happened, Prepare)]


def test_a_released_proposal_is_prepared_if_the_checkpoint_has_a_current_reading() -> None:
    assert votes_on_release(held_back_ns=0) == [CHECKPOINT + 1]


def test_a_released_proposal_is_not_prepared_if_it_would_age_a_new_lease_by_the_idle_time() -> None:
    assert votes_on_release(held_back_ns=IDLE_NS) == []
