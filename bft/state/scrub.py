"""The scrub, which checks every block incrementally to find damage before an operation or a peer needs the block.

It also deletes blocks that are not part of any snapshot, such as those left behind by a crash.
"""

from collections.abc import Callable, Sequence
from typing import Final

from bft.state.blocks import Blocks
from bft.state.nodes import is_sound, name_of, names_in
from bft.state.snapshot import Snapshot

_NAMES_AT_A_TIME: Final = 64
_VISIT_BYTES: Final = 16 << 10  # visiting a block takes as long as hashing this many bytes


class Scrub:
    """One pass over the blocks up to the latest snapshot's generation.

    The state may change between slices, and the pass does not prevent any snapshot from being released.
    """

    def __init__(self, blocks: Blocks, snapshots: Callable[[], Sequence[Snapshot]]) -> None:
        """Start a pass.  `snapshots` must return the snapshots currently in use, the working tree's latest first."""
        self._blocks: Final = blocks
        self._snapshots: Final = snapshots
        self._end: Final = _end_of(snapshots())
        self._ahead: list[bytes] = []  # the next names, in reverse order
        self._reached = b""
        self.unheld = 0  # blocks that were found to be in no snapshot
        self.done = False

    def advance(self, bytes_max: int) -> None:
        """Check about `bytes_max` more bytes, and at least one block.  Raises StateDamage."""
        snapshots = self._snapshots()
        end = min(self._end, _end_of(snapshots))  # later blocks are the working tree's
        left = bytes_max
        while left > 0:
            self._ahead = self._ahead or self._blocks.store.names(self._reached, _NAMES_AT_A_TIME)[::-1]
            if not self._ahead or self._ahead[-1] >= end:
                self._require([snapshot.name for snapshot in snapshots])
                self.done = True
                return
            self._reached = self._ahead.pop()
            left -= _VISIT_BYTES + self._check(self._reached, snapshots)

    def _check(self, name: bytes, snapshots: Sequence[Snapshot]) -> int:
        """Check a block and the presence of its children, and return the cost in bytes.

        A missing block is detected when its parent is checked, so one that was deliberately deleted raises no alarm.
        """
        block = self._blocks.store.get(name)
        if block is None:
            return 0
        if not is_sound(name, block):
            self._blocks.report_damage(name, "does not match its hash")
        if any(snapshot.holds(name, block) for snapshot in snapshots):
            return len(block) + self._require(names_in(block))
        self.unheld += 1
        self._blocks.delete(name)
        return len(block)

    def _require(self, names: list[bytes]) -> int:
        return sum([len(self._blocks.read(name)) for name in names])


def _end_of(snapshots: Sequence[Snapshot]) -> bytes:
    """Return a name that sorts after all blocks of the first snapshot and before those of later generations."""
    return name_of(snapshots[0].generation + 1, b"") if snapshots else b""
