"""Rehashing the state's blocks in the background to detect silent corruption."""

import asyncio
import time
from typing import Final

from bft.execution.replicated_state import ReplicatedState
from bft.storage.snapshot import SnapshotStore

_SLICE_S: Final = 0.001  # elapsed time between two rounds, not CPU time, because a block may come from the disk
_PAUSE_FACTOR: Final = 50  # limits the scrub to 2% of the replica's time
_PAUSE_FACTOR_AFTER_GARBAGE: Final = 5  # a crash or a state transfer may have left a whole state behind
_PASS_INTERVAL_S: Final = 60.0  # between passes
_GARBAGE_INTERVAL_S: Final = 1.0


class Scrubber:
    """Repeatedly verifies the whole state, and collects the garbage that an idle replica would otherwise keep."""

    def __init__(self, state: ReplicatedState, store: SnapshotStore | None) -> None:
        self._state = state
        self._store = store
        self.passes = 0  # completed

    async def run(self) -> None:
        """Scrub until cancelled.  Raises StateDamage or StorageFailure."""
        while True:
            await self._collect_garbage(until=time.monotonic() + _PASS_INTERVAL_S)
            if self._store is not None:
                self._store.blocks.reread_part()
            scrub = self._state.checkpoints.scrub()
            while not scrub.done:
                began = time.monotonic()
                unheld = scrub.unheld
                self._state.checkpoints.collect_garbage()
                scrub.advance(1)
                while not scrub.done and time.monotonic() < began + _SLICE_S:
                    scrub.advance(1)
                factor = _PAUSE_FACTOR if scrub.unheld == unheld else _PAUSE_FACTOR_AFTER_GARBAGE
                await asyncio.sleep(factor * (time.monotonic() - began))
            self.passes += 1

    async def _collect_garbage(self, *, until: float) -> None:
        while (began := time.monotonic()) < until:
            has_more = self._state.checkpoints.collect_garbage()
            pause_s = _PAUSE_FACTOR_AFTER_GARBAGE * (time.monotonic() - began) if has_more else _GARBAGE_INTERVAL_S
            await asyncio.sleep(min(pause_s, until - began))
