"""Deletes the blocks that no snapshot holds any more, a few at a time."""

from collections.abc import Collection
from typing import Final

from bft.state.blocks import Blocks
from bft.state.nodes import NAME_BYTES, generation_of

WAITING_BYTES_MAX: Final = 8 << 20  # of all names that wait; the scrub finds the others
_BACKLOG_SHARE: Final = 32  # of the names that waited for a released snapshot, each call looks at this part
_NAMES_MIN: Final = 64  # that each call looks at


class GarbageCollector:
    """A block that the working tree drops is held by the snapshots from the block's generation up to the latest.

    So the block's name waits for the release of the latest snapshot, and then of the next older snapshot that is kept,
    until that snapshot is older than the block.  No block is read for this.  A name that is lost here, in a crash for
    example, costs disk space until the next pass of the scrub.
    """

    def __init__(self, blocks: Blocks) -> None:
        self._blocks: Final = blocks
        self._waiting: Final[dict[int, bytearray]] = {}  # names, by the generation of the snapshot that they wait for
        self._dropped = 0  # since the last `collect`

    def on_drop(self, name: bytes, generation: int) -> None:
        """The working tree, whose next snapshot will have `generation`, has lost a block."""
        self._dropped += 1
        self._wait_or_delete(name, generation - 1)

    def collect(self, kept: Collection[int], *, at_once: bool = False) -> None:
        """Look at more names than were dropped since the last call, so that the garbage shrinks under any load.

        `kept` are the generations of the snapshots in use, among them the working tree's latest.  `at_once` leaves no
        name waiting for a released snapshot.
        """
        while sum(map(len, self._waiting.values())) > WAITING_BYTES_MAX:
            longest = max(self._waiting.values(), key=len)  # so a snapshot that is kept for long crowds out no other
            del longest[len(longest) // NAME_BYTES // 2 * NAME_BYTES :]
        left = max(_NAMES_MIN, 2 * self._dropped) * NAME_BYTES
        self._dropped = 0
        for released in sorted(self._waiting.keys() - kept):
            older = max([generation for generation in kept if generation < released], default=-1)
            names = self._waiting[released]
            size = len(names) if at_once else max(left, len(names) // NAME_BYTES // _BACKLOG_SHARE * NAME_BYTES)
            taken = bytes(names[:size])
            del names[:size]
            for at in range(0, len(taken), NAME_BYTES):
                self._wait_or_delete(taken[at : at + NAME_BYTES], older)
            if names:
                return
            left -= len(taken)
            del self._waiting[released]

    def clear(self) -> None:
        """The working tree is replaced by a tree that may have any block."""
        self._waiting.clear()

    def _wait_or_delete(self, name: bytes, latest: int) -> None:
        """No snapshot after the generation `latest` holds the block."""
        if generation_of(name) > latest:
            self._blocks.delete(name)
        else:
            self._waiting.setdefault(latest, bytearray()).extend(name)
