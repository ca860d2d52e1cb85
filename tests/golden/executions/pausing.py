"""Replaces an executor by one that knows only the blocks and the pause, as the next process does."""

import pickle

from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState


def resumed(old: BatchExecutor) -> BatchExecutor:
    paused = pickle.loads(pickle.dumps(old.pause()))  # noqa: S301
    state = ReplicatedState(old.state.calls.service)
    state.release.known_versions = old.state.release.known_versions
    state.checkpoints.keep_blocks_in(old.state._store.blocks.store)
    written = old.state._store.application.written
    if written is not None:
        state.trace_writes(written)
    new = BatchExecutor(old._parameters, old._member_keys, state)
    new.resume(paused)
    assert (new.transient_bytes, new.journal_due_ns) == (old.transient_bytes, old.journal_due_ns)  # in no root
    return new
