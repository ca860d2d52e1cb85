"""The scrub: looks at every block, slice by slice, to find damage before an operation or a peer needs the block.

The scrub also deletes the blocks that no snapshot holds, which a crash has left behind.
"""

from collections.abc import Callable, Sequence
from typing import Final

from bft.state.blocks import Blocks
from bft.state.nodes import is_sound, name_of, names_in
from bft.state.snapshot import Snapshot

_NAMES_AT_A_TIME: Final = 64
_VISIT_BYTES: Final = 16 << 10  # a visit to a block takes as long as hashing so many bytes


class Scrub:
    """One pass over the blocks up to the latest snapshot's generation.

    The state may change between the slices; the pass keeps no snapshot from release.
    """

    def __init__(self, blocks: Blocks, snapshots: Callable[[], Sequence[Snapshot]]) -> None:
        """`snapshots` returns the snapshots that are in use at the moment, the working tree's latest first."""
        self._blocks: Final = blocks
        self._snapshots: Final = snapshots
        self._end: Final = _end_of(snapshots())
        self._ahead: list[bytes] = []  # the next names, the first last
        self._reached = b""
        self.unheld = 0  # blocks that were found to be in no snapshot
        self.done = False

    def advance(self, bytes_max: int) -> None:
        """Hash about `bytes_max` more, at least one block.  Raises StateDamage."""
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
        """Check a block and that the blocks below are there; return the cost in bytes.

        A block that is gone is missed by the block above, so a deleted block raises no alarm.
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
    """Sorts after the names of all blocks of the first snapshot, and before the names of later generations."""
    return name_of(snapshots[0].generation + 1, b"") if snapshots else b""
