"""Blocks: the immutable byte strings that the Merkle tree consists of.

A block's name contains the block's hash, so a name never gets another meaning.  A change writes new blocks, and states
share the blocks that they have in common.
"""

from bisect import bisect_left, bisect_right, insort
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, NoReturn, Protocol

from bft.state.nodes import TreeNode, decode_node

REMNANTS: Final = b"remnants"  # the name of a row that is no block: `bft.state.remnants`
CACHE_BYTES_MAX: Final = 88 << 20  # of memory, for all decoded nodes, the changed ones included


class StateDamage(BaseException):
    """A block that the state needs is missing or has changed.

    Not an Exception, so that a service's own handlers let the damage pass.
    """


class BlockStore(Protocol):
    """Keeps blocks: files in a replica, a map in the simulator.

    A crash may lose the latest writes, but never a write without all later writes.
    """

    def get(self, name: bytes) -> bytes | None:
        """The bytes that were put; None if the block is absent or damaged.  Worse damage raises StateDamage."""
        ...

    def put(self, name: bytes, content: bytes) -> None: ...

    def delete(self, name: bytes) -> None: ...

    def names(self, after: bytes, limit: int) -> list[bytes]:
        """The next blocks' names in order, none at the end.  The list may be behind the latest writes."""
        ...


class MemoryBlockStore:
    """A `BlockStore` without a disk, for the simulator and tests: adding or deleting a block shifts a list of names."""

    def __init__(self) -> None:
        self._blocks: dict[bytes, bytes] = {}
        self._names: list[bytes] = []  # sorted

    def get(self, name: bytes) -> bytes | None:
        return self._blocks.get(name)

    def put(self, name: bytes, content: bytes) -> None:
        if name not in self._blocks:
            insort(self._names, name)
        self._blocks[name] = content

    def delete(self, name: bytes) -> None:
        if self._blocks.pop(name, None) is not None:
            del self._names[bisect_left(self._names, name)]

    def names(self, after: bytes, limit: int) -> list[bytes]:
        start = bisect_right(self._names, after)
        return [name for name in self._names[start : start + limit + 1] if name != REMNANTS][:limit]

    def copy(self) -> "MemoryBlockStore":
        """The blocks as a disk would keep them if the process ended now."""
        other = MemoryBlockStore()
        other._blocks, other._names = self._blocks.copy(), self._names.copy()
        return other


class Blocks:
    """The blocks of all states of one replica, with a bounded cache of the nodes that were used last."""

    def __init__(self, store: BlockStore | None = None) -> None:
        self.store: BlockStore = MemoryBlockStore() if store is None else store
        self.failure: BaseException | None = None  # what first interrupted a read or a change
        self.is_spared: Callable[[bytes], bool] = lambda _: False  # is asked before each deletion
        self._cache: Final[OrderedDict[bytes, TreeNode]] = OrderedDict()
        self._cached_bytes = 0
        self._lent_bytes = 0

    def read(self, name: bytes) -> bytes:
        """A block that a state refers to.  Raises StateDamage."""
        try:
            block = self.store.get(name)
        except BaseException as error:  # of this replica's disk: no handler may turn the error into a result
            self.failure = self.failure or error
            raise
        if block is None:
            self.report_damage(name, "is missing or does not match its checksum")
        return block

    def node(self, name: bytes) -> TreeNode:
        """A node that a state refers to, which the caller must not change.  Raises StateDamage."""
        cache = self._cache
        cached = cache.get(name)
        if cached is not None:
            cache.move_to_end(name)
            return cached
        node = cache[name] = self._decoded(name, self.read(name))
        self._cached_bytes += node.memory_bytes
        self._evict()
        return node

    def keep_node(self, name: bytes, node: TreeNode) -> None:
        """Cache a node that was just written, and that the caller no longer changes.  `lend_memory` has to follow."""
        if name not in self._cache:
            self._cache[name] = node
            self._cached_bytes += node.memory_bytes

    def lend_memory(self, size: int) -> None:
        """From now on, keep `size` bytes of the cache's memory free for the working tree's changed nodes."""
        self._lent_bytes = size
        self._evict()

    def _evict(self) -> None:
        while self._cached_bytes + self._lent_bytes > CACHE_BYTES_MAX and self._cache:
            self._cached_bytes -= self._cache.popitem(last=False)[1].memory_bytes

    def take_node(self, name: bytes) -> TreeNode:
        """As `node`, for a caller that changes the node."""
        if name not in self._cache:
            return self._decoded(name, self.read(name))
        node = self._cache.pop(name)
        self._cached_bytes -= node.memory_bytes
        return node

    def _decoded(self, name: bytes, block: bytes) -> TreeNode:
        try:
            return decode_node(block)
        except ValueError:  # changed in memory, before the checksum was made
            self.report_damage(name, "is no node")

    def write(self, name: bytes, block: bytes) -> None:
        try:
            self.store.put(name, block)
        except BaseException as error:  # of the disk: a change is half made, whatever the caller makes of the error
            self.failure = self.failure or error
            raise

    def delete(self, name: bytes) -> None:
        try:
            if not self.is_spared(name):
                self.store.delete(name)
        except BaseException as error:  # as in `write`
            self.failure = self.failure or error
            raise

    def report_damage(self, name: bytes, finding: str) -> NoReturn:
        """Raise StateDamage, and remember the damage for the caller's callers."""
        damage = StateDamage(f"block {name.hex()} {finding}")
        self.failure = self.failure or damage
        raise damage

    def clear_cache(self) -> None:
        self._cache.clear()
        self._cached_bytes = 0
