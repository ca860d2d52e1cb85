"""The work charged for a path through the tree, on top of the fixed price of a read or write.

The fixed prices assume an *even* tree, whose nodes fit in a page and whose paths are short.  Long keys produce large
nodes and a tall tree, which stays tall after the keys are deleted.  In such a tree, a call also pays for the bytes on
its path.

A batch pays for each node once, because a replica loads and hashes it once.  A tenant whose keys are next to another
tenant's long keys therefore pays for only a few paths per batch, while one that accesses many long keys pays for each.

The price depends only on the keys in the nodes and the calls in the batch, never on what a replica has in memory.
Even so, a run on a scratch state cannot know it.  Unless the prices say `charges_paths`, it therefore throttles an
operation's tenant without being part of the work, which counts the length of the operation's own keys instead.
"""

from typing import Final

from bft.protocol.rules.limits import (
    PAID_NODES_MAX,
    PATH_BYTES_MAX,
    PATH_INCLUDED_BYTES,
)
from bft.protocol.rules.prices import Prices
from bft.state.nodes import TreeNode


class PaidNodes:
    """The nodes that a batch or query has recently paid for."""

    def __init__(self, prices: Prices) -> None:
        self.prices: Final = prices
        self._paid: Final[dict[tuple[int, bytes], bool]] = {}  # by height and first key: whether for a write

    def has(self, leaf: TreeNode, *, is_write: bool) -> bool:
        """Return whether the path to the leaf has been paid for.  Only an empty tree has a leaf without keys."""
        return not leaf.keys or self._paid.get((0, leaf.keys[0])) in (True, is_write)

    def pay(self, path: list[TreeNode], *, is_write: bool) -> int:
        """Return the work for a path and mark its nodes as paid for."""
        paid = self._paid
        read = 0
        written = 0
        if len(paid) > PAID_NODES_MAX:
            paid.clear()
        for node in reversed(path):
            place = node.height, node.keys[0]
            before = paid.get(place)
            if before in (True, is_write):
                break  # this node is paid for, and so are the nodes above it
            paid[place] = is_write
            size = node.disk_bytes
            if before is None:
                read += size
            if is_write:
                written += size
        loading = _priced(read) // self.prices.loaded_node_bytes_per_unit
        writing = _priced(written) // self.prices.written_node_bytes_per_unit
        return self.prices.path_node * len(path) + loading + writing


def _priced(size: int) -> int:
    return min(size, PATH_BYTES_MAX) - PATH_INCLUDED_BYTES if size > PATH_INCLUDED_BYTES else 0
