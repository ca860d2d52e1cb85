"""Execution between two batches, in a form from which another process continues with the same roots.

A process imports only one release, and a switch of releases need not fall on a checkpoint.  A checkpoint cannot be
added there, because it changes all later roots.  A pause changes none, and is never stored: a replay repeats it.

Anything that execution remembers between batches, and that a checkpoint resets, belongs here.  If it were missing, all
replicas would go wrong alike, so `tests/golden/test_executions.py` pauses before every recorded batch.
"""

from typing import NamedTuple

from bft.journal.tree import PausedJournal
from bft.protocol.messages import Seq
from bft.state.store import PausedStore


class Paused(NamedTuple):
    """Everything that a `BatchExecutor` holds after batch `seq`, apart from the blocks of its state."""

    seq: Seq
    store: PausedStore
    journal: PausedJournal
    recorded_bytes: int
    logged_bytes: int
