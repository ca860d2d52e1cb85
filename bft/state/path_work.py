"""The work of a path through the tree, beyond the fixed price of a read or a write.

The fixed prices fit an *even* tree, whose nodes fit a page and whose paths are short.  Long keys make large nodes, and
a high tree that stays high when the keys are gone.  In such a tree a call also pays for the bytes on its path.

A batch pays for a node once, as a replica loads and hashes the node once.  So a tenant whose keys lie next to another
tenant's long keys pays for a few paths in a batch, and a tenant that reaches all over the long keys pays for each.

The price follows from the keys in the nodes and from the calls of the batch, never from what a replica has in memory.
"""

from typing import Final

from bft.rules.limits import (
    PAID_NODES_MAX,
    PATH_BYTES_MAX,
    PATH_INCLUDED_BYTES,
)
from bft.rules.prices import Prices
from bft.state.nodes import TreeNode


class PaidNodes:
    """The nodes that one batch, or one query, has paid for lately."""

    def __init__(self, prices: Prices) -> None:
        self.prices: Final = prices
        self._paid: Final[dict[tuple[int, bytes], bool]] = {}  # by height and first key: whether for a write

    def has(self, leaf: TreeNode, *, is_write: bool) -> bool:
        """Whether the path to the leaf is paid for.  Only an empty tree has a leaf without keys."""
        return not leaf.keys or self._paid.get((0, leaf.keys[0])) in (True, is_write)

    def pay(self, path: list[TreeNode], *, is_write: bool) -> int:
        """Return the work of a path, and note that its nodes are paid for."""
        paid = self._paid
        read = 0
        written = 0
        if len(paid) > PAID_NODES_MAX:
            paid.clear()
        for node in reversed(path):
            place = node.height, node.keys[0]
            before = paid.get(place)
            if before in (True, is_write):
                break  # and so are the nodes above
            paid[place] = is_write
            size = node.disk_bytes
            read += size * (before is None)
            written += size * is_write
        loading = _priced(read) // self.prices.loaded_node_bytes_per_unit
        writing = _priced(written) // self.prices.written_node_bytes_per_unit
        return self.prices.path_node * len(path) + loading + writing


def _priced(size: int) -> int:
    return min(size, PATH_BYTES_MAX) - PATH_INCLUDED_BYTES if size > PATH_INCLUDED_BYTES else 0
