"""A working tree that is compared with a plain dictionary.

All replicas share a bug in the tree, so they would agree on a wrong root.  Comparing replicas cannot find such a bug.
"""

from collections.abc import Callable, Iterator
from functools import lru_cache

from bft.protocol.invariants import InvariantViolated
from bft.protocol.rules.limits import LONG_KEY_BYTES
from bft.state import blocks as block_cache
from bft.state import working_tree
from bft.state.blocks import Blocks
from bft.state.nodes import (
    NODE_MEMORY_BYTES,
    TreeNode,
    decode_node,
    entry_memory_bytes,
    is_sound,
    name_of,
    record_value,
)
from bft.state.quotas import Usage
from bft.state.snapshot import Snapshot

type _Records = dict[bytes, tuple[bytes, int]]  # each key's value and accounted size
_is_sound = lru_cache(256)(is_sound)  # all replicas have the same blocks


class CheckedTree(working_tree.WorkingTree):
    """Checks every read and every snapshot against the writes, and the memory against its limits."""

    def __init__(
        self, blocks: Blocks, base: Snapshot | None = None, on_drop: Callable[[bytes, int], None] = lambda *_: None
    ) -> None:
        super().__init__(blocks, base, on_drop)
        # The base was compared with the writes when some replica took it, and its hashes show that it is unchanged.
        self._written: _Records = {} if base is None else self._stored_below(base.name)

    def _require(self, condition: object, what: str) -> None:
        if not condition:
            # As the blocks' failure, the error cannot become the result of a service's operation.
            self.blocks.failure = InvariantViolated(f"state tree: {what}")
            raise self.blocks.failure

    # --- writes

    def put(self, key: bytes, value: bytes, size: int | None = None) -> None:
        super().put(key, value, size)
        self._written[key] = value, len(key) + len(value) if size is None else size
        self._check_limits()

    def delete(self, key: bytes) -> None:
        super().delete(key)
        self._written.pop(key, None)
        self._check_limits()

    def _check_limits(self) -> None:
        self._require(self.changed_bytes <= working_tree.CHANGED_BYTES_MAX, "the changed nodes exceed their memory")
        self._require(len(self._hot) <= working_tree._HOT_KEYS_MAX, "there are too many hot keys")  # noqa: SLF001

    # --- reads

    def find(self, key: bytes) -> tuple[bytes, int] | tuple[None, None]:
        found = super().find(key)
        self._require(found == self._written.get(key, (None, None)), "a read differs from the last write")
        return found

    def size_of(self, key: bytes) -> int | None:
        size = super().size_of(key)
        self._require(size == self._written.get(key, (None, None))[1], "a key's size differs from the last write")
        return size

    def value_at(self, leaf: TreeNode, at: int) -> bytes:
        value = super().value_at(leaf, at)
        self._require((value, leaf.sizes[at]) == self._written.get(leaf.keys[at]), "a read differs from the last write")
        return value

    def runs(self, low: bytes, high: bytes | None, *, reverse: bool = False) -> Iterator[tuple[TreeNode, range]]:
        expected = sorted(self._keys_between(low, high), reverse=reverse)
        for leaf, places in super().runs(low, high, reverse=reverse):
            self._require([leaf.keys[at] for at in places] == expected[: len(places)], "a range has the wrong keys")
            del expected[: len(places)]
            yield leaf, places
        self._require(not expected, "a range has the wrong keys")

    def usage(self, low: bytes = b"", high: bytes | None = None) -> Usage:
        usage = super().usage(low, high)
        sizes = [self._written[key][1] for key in self._keys_between(low, high)]
        self._require(usage == Usage(sum(sizes), len(sizes)), "the usage of a range differs from the writes")
        return usage

    def _keys_between(self, low: bytes, high: bytes | None) -> list[bytes]:
        return [key for key in self._written if low <= key and (high is None or key < high)]

    # --- snapshots

    def snapshot(self) -> Snapshot:
        self._check_memory()
        long_keys = [key for key in self._written if len(key) > LONG_KEY_BYTES]
        self._require(self.long_keys == len(long_keys), "the long keys are miscounted")
        snapshot = super().snapshot()
        self._require(self._stored_below(snapshot.name) == self._written, "a checkpoint differs from the writes")
        return snapshot

    def _check_memory(self) -> None:
        """Recount the memory.  A wrong count makes a replica that has restarted split its nodes elsewhere."""
        changed_bytes = sum([NODE_MEMORY_BYTES + entry_memory_bytes(node.keys, node.values) for node in self._changed])
        self._require(changed_bytes == self.changed_bytes, "the memory of the changed nodes is miscounted")
        cached_bytes = sum([node.memory_bytes for node in self.blocks._cache.values()])  # noqa: SLF001
        self._require(cached_bytes <= block_cache.CACHE_BYTES_MAX, "the cached nodes exceed their memory")

    def _stored_below(self, name: bytes) -> _Records:
        """Read a subtree from the disk, bypassing the cache, and check its hashes, separators and totals."""
        node = decode_node(self._verified_block(name))
        self._require(node.keys == sorted(set(node.keys)), "the keys of a node are out of order")
        records: _Records = {}
        if not node.height:
            for key, value, link, size in zip(node.keys, node.values, node.links, node.sizes, strict=True):
                if isinstance(value, bytes):
                    records[key] = value, size
                else:
                    records[key] = record_value(self._verified_block(name_of(value, link))), size
            return records
        for separator, link, size, count in zip(node.keys, node.links, node.sizes, node.counts, strict=True):
            child = self._stored_below(link)
            self._require(child, "an empty node was not removed")
            self._require(separator <= min(child), "a separator is above a key of its child")
            self._require(not records or max(records) < separator, "a separator is not above the earlier keys")
            totals = sum([size for _, size in child.values()]), len(child)
            self._require(totals == (size, count), "an inner node has the wrong totals for a child")
            records |= child
        return records

    def _verified_block(self, name: bytes) -> bytes:
        block = self.blocks.read(name)
        self._require(_is_sound(name, block), "a block does not match its hash")
        return block
