"""Blocks: the immutable byte strings that the Merkle tree consists of.

A block's name contains its hash, so a name always refers to the same content.  A change writes new blocks, and
different states share the blocks that they have in common.
"""

from bisect import bisect_left, bisect_right, insort
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, NoReturn, Protocol

from bft.state.nodes import TreeNode, decode_node

REMNANTS: Final = b"remnants"  # the name of a row that is not a block: see `bft.state.remnants`
CACHE_BYTES_MAX: Final = 88 << 20  # the memory for all decoded nodes, including the changed ones
_OFFERED_PART: Final = 0.98  # a fraction of that memory; see `offer_node`


class StateDamage(BaseException):
    """Raised when a block that the state needs is missing or corrupt.

    This deliberately does not inherit from Exception, so that a service's own exception handlers do not catch it.
    """


class BlockStore(Protocol):
    """Storage for blocks: files on a replica, or a dictionary in the simulator.

    A crash may lose the latest writes, but if one write is lost, so are all later ones.
    """

    def get(self, name: bytes) -> bytes | None:
        """Return a block, or None if it is missing or damaged.  Raises StateDamage if the store itself is damaged."""
        ...

    def put(self, name: bytes, content: bytes) -> None: ...

    def delete(self, name: bytes) -> None: ...

    def names(self, after: bytes, limit: int) -> list[bytes]:
        """Return up to `limit` block names after `after`, in order.  The latest writes may not be reflected yet."""
        ...


class MemoryBlockStore:
    """An in-memory `BlockStore` for the simulator and tests.  Adding or deleting a block takes linear time."""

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

    def copy(self) -> MemoryBlockStore:
        """Return a copy of the blocks, as a disk would keep them if the process ended now."""
        other = MemoryBlockStore()
        other._blocks = self._blocks.copy()
        other._names = self._names.copy()
        return other


class Blocks:
    """The blocks of all of a replica's states, with a bounded cache of the most recently used nodes."""

    def __init__(self, store: BlockStore | None = None) -> None:
        self.store: BlockStore = MemoryBlockStore() if store is None else store
        self.failure: BaseException | None = None  # the first error that interrupted a read or a change
        self.is_spared: Callable[[bytes], bool] = lambda _: False  # consulted before each deletion
        self._cache: Final[OrderedDict[bytes, TreeNode]] = OrderedDict()
        self._cached_bytes = 0
        self._lent_bytes = 0

    def read(self, name: bytes) -> bytes:
        """Read a block that a state refers to.  Raises StateDamage if it is missing or damaged."""
        try:
            block = self.store.get(name)
        except BaseException as error:  # a local disk error, which no handler may turn into a result
            self.failure = self.failure or error
            raise
        if block is None:
            self.report_damage(name, "is missing or does not match its checksum")
        return block

    def node(self, name: bytes) -> TreeNode:
        """Return a node that a state refers to.  The caller must not modify it.  Raises StateDamage."""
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
        """Cache a newly written node that will not be modified again.  The caller must then call `lend_memory`."""
        if name not in self._cache:
            self._cache[name] = node
            self._cached_bytes += node.memory_bytes

    def offer_node(self, name: bytes, node: TreeNode) -> None:
        """Cache a newly written node like `keep_node`, but only in memory that would otherwise stay unused.

        Room for a few more nodes is left, so that the next reads do not have to evict any.
        """
        if self._cached_bytes + self._lent_bytes + node.memory_bytes <= _OFFERED_PART * CACHE_BYTES_MAX:
            self.keep_node(name, node)

    def lend_memory(self, size: int) -> None:
        """Set aside `size` bytes of the cache's memory for the working tree's changed nodes."""
        self._lent_bytes = size
        self._evict()

    def _evict(self) -> None:
        while self._cached_bytes + self._lent_bytes > CACHE_BYTES_MAX and self._cache:
            self._cached_bytes -= self._cache.popitem(last=False)[1].memory_bytes

    def take_node(self, name: bytes) -> TreeNode:
        """Return a node that the caller may modify, removing it from the cache.  Raises StateDamage."""
        if name not in self._cache:
            return self._decoded(name, self.read(name))
        node = self._cache.pop(name)
        self._cached_bytes -= node.memory_bytes
        return node

    def _decoded(self, name: bytes, block: bytes) -> TreeNode:
        try:
            return decode_node(block)
        except ValueError:  # corrupted in memory before the checksum was computed
            self.report_damage(name, "is not a valid tree node")

    def write(self, name: bytes, block: bytes) -> None:
        try:
            self.store.put(name, block)
        except BaseException as error:  # a disk error leaves a change half done, however the caller handles it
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
        """Raise StateDamage, and store it in `failure` in case it is caught on the way up."""
        damage = StateDamage(f"block {name.hex()} {finding}")
        self.failure = self.failure or damage
        raise damage

    def clear_cache(self) -> None:
        self._cache.clear()
        self._cached_bytes = 0
