"""The content and the blocks of a checkpoint that a replicated state holds."""

from bft.execution.position import restored_state
from bft.execution.replicated_state import ReplicatedState
from bft.state.blocks import Blocks
from bft.state.snapshot import Snapshot


def content_at(state: ReplicatedState, seq: int) -> dict[bytes, bytes]:
    return dict(_held(state, seq).items())


def blocks_at(state: ReplicatedState, seq: int) -> list[bytes]:
    """For `HeldCheckpoints.restore`."""
    return list(_held(state, seq).export())


def restored_blocks(backup: list[bytes], *, now_ns: int) -> list[bytes]:
    """The initial state of a cluster that is restored from a backup with these blocks."""
    return list(restored_state(Snapshot.from_export(Blocks(), backup), now_ns=now_ns).export())


def _held(state: ReplicatedState, seq: int) -> Snapshot:
    snapshot = state.checkpoints.snapshot_at(seq)
    assert snapshot is not None
    return snapshot
