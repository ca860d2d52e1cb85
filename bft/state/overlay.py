"""The store of a dry run: writes that are layered on top of a tree without ever modifying it."""

from bisect import bisect_left, insort
from collections.abc import Iterator
from typing import Final

from bft.state.nodes import TreeNode
from bft.state.path_work import PaidNodes
from bft.state.quotas import Usage
from bft.state.working_tree import WorkingTree


class Overlay:
    """Behaves like the working tree after the writes, for as long as `is_exact` is true.

    Ranges do not include the writes, and paths do not reflect how the writes would have changed the nodes.  Reading a
    range that contains a written key, or pricing any path after a write, therefore clears `is_exact`, and the caller
    must then discard what it computed.
    """

    def __init__(self, base: WorkingTree) -> None:
        self._base: Final = base
        self._written: Final[dict[bytes, tuple[bytes, int] | tuple[None, None]]] = {}
        self._ordered: Final[list[bytes]] = []  # the written keys
        self.is_exact = True

    def put(self, key: bytes, value: bytes, size: int | None = None) -> None:
        self._write(key, (value, len(key) + len(value) if size is None else size))

    def delete(self, key: bytes) -> None:
        self._write(key, (None, None))

    def _write(self, key: bytes, record: tuple[bytes, int] | tuple[None, None]) -> None:
        if key not in self._written:
            insort(self._ordered, key)
        self._written[key] = record

    def get(self, key: bytes) -> bytes | None:
        return self.find(key)[0]

    def find(self, key: bytes) -> tuple[bytes, int] | tuple[None, None]:
        return self._written.get(key) or self._base.find(key)

    def size_of(self, key: bytes) -> int | None:
        return self._written[key][1] if key in self._written else self._base.size_of(key)

    def value_at(self, leaf: TreeNode, at: int) -> bytes:
        return self._base.value_at(leaf, at)

    def runs(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[tuple[TreeNode, range]]:
        self._note_range(low, high)
        return self._base.runs(low, high, reverse=reverse)

    def usage(self, low: bytes, high: bytes) -> Usage:
        self._note_range(low, high)
        return self._base.usage(low, high)

    def path_work(self, key: bytes, paid: PaidNodes, *, is_write: bool) -> int:
        if self._written:
            self.is_exact = False
        return self._base.path_work(key, paid, is_write=is_write)

    def estimate_space(self) -> tuple[int, int]:
        """Estimate the effect of the writes on disk usage.  See `WorkingTree.estimate_space`."""
        return self._base.estimate_space({key: value for key, (value, _) in self._written.items()})

    def _note_range(self, low: bytes, high: bytes) -> None:
        if bisect_left(self._ordered, low) < bisect_left(self._ordered, high):
            self.is_exact = False
