"""Incremental deletion of the blocks that are no longer part of any snapshot."""

from collections.abc import Collection
from typing import Final

from bft.state.blocks import Blocks
from bft.state.nodes import NAME_BYTES, generation_of

WAITING_BYTES_MAX: Final = 8 << 20  # for all waiting names; the scrub finds any that do not fit
_BACKLOG_SHARE: Final = 32  # each call examines this fraction of the names that were waiting for a released snapshot
_NAMES_MIN: Final = 64  # the minimum number of names that each call examines


class GarbageCollector:
    """Deletes the blocks that the working tree has dropped, once no snapshot contains them.

    A dropped block belongs to every snapshot from its own generation up to the latest.  Its name therefore waits until
    the latest snapshot is released, then for the next older snapshot that is still kept, and so on until that snapshot
    is older than the block.  This requires no reads.  If a name is lost, for example in a crash, the block only wastes
    disk space until the next pass of the scrub.
    """

    def __init__(self, blocks: Blocks) -> None:
        self.left_to_scrub = 0  # the number of names that were forgotten because of WAITING_BYTES_MAX
        self._blocks: Final = blocks
        self._waiting: Final[dict[int, bytearray]] = {}  # names, by the generation of the snapshot that they wait for
        self._dropped = 0  # since the last `collect`

    def on_drop(self, name: bytes, generation: int) -> None:
        """Note that the working tree has dropped a block.  `generation` is that of the tree's next snapshot."""
        self._dropped += 1
        self._wait_or_delete(name, generation - 1)

    def collect(self, kept: Collection[int], *, at_once: bool = False) -> None:
        """Examine more names than were dropped since the last call, so that the garbage shrinks under any load.

        `kept` contains the generations of the snapshots in use, including the working tree's latest.  If `at_once` is
        true, every name that is waiting for a released snapshot is processed.
        """
        while sum(map(len, self._waiting.values())) > WAITING_BYTES_MAX:
            longest = max(self._waiting.values(), key=len)  # so that a long-lived snapshot does not crowd out others
            count = len(longest) // NAME_BYTES
            del longest[count // 2 * NAME_BYTES :]
            self.left_to_scrub += count - count // 2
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
        """Forget all waiting names, because the working tree is being replaced by one that may contain any block."""
        self._waiting.clear()

    def _wait_or_delete(self, name: bytes, latest: int) -> None:
        """Delete or queue a block that is not in any snapshot after generation `latest`."""
        if generation_of(name) > latest:
            self._blocks.delete(name)
        else:
            self._waiting.setdefault(latest, bytearray()).extend(name)
