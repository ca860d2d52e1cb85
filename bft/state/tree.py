"""Reading a Merkle B+ tree: an ordered map from byte keys to byte values, stored in blocks (see `nodes`)."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from typing import Final

from bft.state.blocks import Blocks
from bft.state.nodes import TreeNode, name_of, record_value
from bft.state.path_work import PaidNodes
from bft.state.quotas import Usage


def child_for(node: TreeNode, key: bytes) -> int:
    """Return the index of the inner node's child that contains `key`, or would contain it."""
    return bisect_right(node.keys, key, 1) - 1


class Tree:
    """The read operations shared by snapshots and the working tree.  Any method may raise StateDamage.

    Iterators are valid until the working tree changes.  A range covers low <= key < high, where None means no limit.
    """

    def __init__(self, blocks: Blocks, top: bytes | TreeNode) -> None:
        self.blocks: Final = blocks
        self._top = top  # a link: the name of a block, or a node that has changed and has no name yet

    @property
    def top(self) -> bytes | TreeNode:
        return self._top

    def get(self, key: bytes) -> bytes | None:
        return self.find(key)[0]

    def find(self, key: bytes) -> tuple[bytes, int] | tuple[None, None]:
        """Return the value of a key and its accounted size, or (None, None) if the key does not exist."""
        leaf = self._leaf_for(key)
        at = bisect_left(leaf.keys, key)
        if at < len(leaf.keys) and leaf.keys[at] == key:
            value = leaf.values[at]
            return value if type(value) is bytes else self._long_value(leaf, at), leaf.sizes[at]
        return None, None

    def get_each(self, keys: Iterable[bytes]) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield each key with its value.  Consecutive keys in the same leaf share one walk through the tree."""
        leaf = None
        for key in keys:
            if leaf is None or not (leaf.keys and leaf.keys[0] <= key <= leaf.keys[-1]):
                leaf = self._leaf_for(key)
            at = bisect_left(leaf.keys, key)
            yield key, self.value_at(leaf, at) if at < len(leaf.keys) and leaf.keys[at] == key else None

    def size_of(self, key: bytes) -> int | None:
        """Return the accounted size of a key and its value, or None if it does not exist.  Reads no long values."""
        leaf = self._leaf_for(key)
        at = bisect_left(leaf.keys, key)
        return leaf.sizes[at] if at < len(leaf.keys) and leaf.keys[at] == key else None

    def value_at(self, leaf: TreeNode, at: int) -> bytes:
        value: bytes | int = leaf.values[at]
        return value if type(value) is bytes else self._long_value(leaf, at)

    def _long_value(self, leaf: TreeNode, at: int) -> bytes:
        return record_value(self.blocks.read(name_of(leaf.values[at], leaf.links[at])))

    def items(self, low: bytes = b"", high: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys and values in a range, in order."""
        for leaf, places in self.runs(low, high):
            for at in places:
                yield leaf.keys[at], self.value_at(leaf, at)

    def runs(self, low: bytes, high: bytes | None, *, reverse: bool = False) -> Iterator[tuple[TreeNode, range]]:
        """Yield the leaves that cover a range, in order, each with the indexes of its keys that are in the range."""
        return self._runs(self._top, low, high, -1 if reverse else 1)

    def usage(self, low: bytes = b"", high: bytes | None = None) -> Usage:
        """Return the number of keys in a range and their accounted size.  This reads only two paths."""
        before = self._usage_before(low)
        until = self._usage_before(high)
        return Usage(until.bytes - before.bytes, until.keys - before.keys)

    def path_work(self, key: bytes, paid: PaidNodes, *, is_write: bool) -> int:
        """Return the work for the path to the leaf for `key`, and mark it as paid.  See `path_work`."""
        if paid.has(self._leaf_for(key), is_write=is_write):
            return paid.prices.paid_path
        node = self._node(self._top)
        path = [node]
        while node.height:
            node = self._node(node.links[child_for(node, key)])
            path.append(node)
        return paid.pay(path, is_write=is_write)

    def _node(self, link: bytes | TreeNode) -> TreeNode:
        return link if isinstance(link, TreeNode) else self.blocks.node(link)

    def _leaf_for(self, key: bytes) -> TreeNode:
        link = self._top
        while True:  # helpers are inlined here, because every read and write runs this loop
            node = link if isinstance(link, TreeNode) else self.blocks.node(link)
            if not node.height:
                return node
            link = node.links[bisect_right(node.keys, key, 1) - 1]

    def _runs(
        self, link: bytes | TreeNode, low: bytes, high: bytes | None, step: int
    ) -> Iterator[tuple[TreeNode, range]]:
        node = self._node(link)
        end = len(node.keys) if high is None else bisect_left(node.keys, high)
        if not node.height:
            yield node, range(bisect_left(node.keys, low), end)[::step]
            return
        for child in node.links[child_for(node, low) : end][::step]:
            yield from self._runs(child, low, high, step)

    def _usage_before(self, key: bytes | None) -> Usage:
        size = count = 0
        node = self._node(self._top)
        if key is None:
            return Usage(sum(node.sizes), node.count)
        while node.height:
            at = child_for(node, key)
            size = size + sum(node.sizes[:at])
            count = count + sum(node.counts[:at])
            node = self._node(node.links[at])
        at = bisect_left(node.keys, key)
        return Usage(size + sum(node.sizes[:at]), count + at)
