"""Modifying a Merkle B+ tree with copy-on-write, so that earlier snapshots are unaffected.

The tree's shape, and therefore its root, depends only on the sequence of writes and snapshots, which is the same on all
replicas.  It does not matter when a node is hashed and stored.

A node that outgrows a disk page is split.  Nodes are never merged, but an empty node is removed.  The height
still stays logarithmic in the number of insertions, whatever keys a client chooses (Sen and Tarjan, "Deletion without
rebalancing in multiway search trees", TODS'14), because each part of a split has at least four entries.
"""

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Callable, Mapping
from hashlib import sha256
from typing import Final

from bft.protocol.rules.limits import (
    CHILD_ENTRY_BYTES,
    EVEN_HEIGHT_MAX,
    EVEN_LONG_KEYS_MAX,
    INLINE_VALUE_BYTES_MAX,
    LEAF_ENTRY_BYTES,
    LONG_KEY_BYTES,
    NODE_BYTES_MAX,
    PAGE_BYTES,
    PART_ENTRIES_MIN,
)
from bft.state.blocks import Blocks
from bft.state.nodes import (
    ENTRY_MEMORY_BYTES,
    NODE_MEMORY_BYTES,
    TreeNode,
    encode_node,
    encode_record,
    entry_memory_bytes,
    generation_of,
    name_of,
    record_outline,
)
from bft.state.quotas import Usage
from bft.state.snapshot import Snapshot
from bft.state.tree import Tree, child_for

CHANGED_BYTES_MAX: Final = 72 << 20  # the memory for changed nodes, which is borrowed from the node cache
CHANGED_NODES_MAX: Final = 12_288  # about this many full leaves fit in that memory; a status request hashes them all
_USUAL_NODE_BYTES: Final = 8 << 10  # in memory, for a full leaf with values of 100 bytes
_BORROWED_AHEAD_BYTES: Final = 1 << 20
_NEARLY_FULL: Final = 0.95  # a fraction of either limit on the changed nodes
_ADMITTED_ONE_IN: Final = 32  # among the leaves that are written while the changed nodes are nearly at their limit
_HOT_KEYS_MAX: Final = 16_384
HOT_BYTES_MAX: Final = _HOT_KEYS_MAX * (INLINE_VALUE_BYTES_MAX + 200)  # in memory; the key is the leaf's


class WorkingTree(Tree):
    """The latest snapshot plus all later writes.  The tree is unusable after StateDamage or a storage error.

    A *changed* node exists only in memory, as do its ancestors, and its parent links directly to the node object.  In
    a changed leaf, the link of a new short value is None.  A node stays changed for as long as memory and the next
    checkpoint allow, so that it is encoded, hashed and written once for many writes.

    A *hot* key has a short value in a changed leaf.  Replacing that value with one of the same length and size affects
    neither the shape nor any generation.  Such a value is therefore kept in a dictionary until the leaf is stored, so
    the key can be read and written without walking the tree.

    A write does not update the totals in its leaf's ancestors.  That waits until a node is stored or `usage` is called.
    """

    def __init__(
        self, blocks: Blocks, base: Snapshot | None = None, on_drop: Callable[[bytes, int], None] = lambda *_: None
    ) -> None:
        """Start from `base`, or from an empty tree.

        `on_drop` is called with the name of each block that the tree drops, and with the current generation.
        """
        self.generation = 1 if base is None else base.generation + 1  # for the next snapshot
        top = TreeNode(self.generation, 0, [], [], [], [], [], NODE_MEMORY_BYTES) if base is None else base.name
        super().__init__(blocks, top)
        self._on_drop: Final = on_drop
        # Each changed node with its parent; the leaf that has been unchanged for longest comes first.
        self._changed: Final[OrderedDict[TreeNode, TreeNode | None]] = OrderedDict(
            {top: None} if isinstance(top, TreeNode) else {}
        )
        self.changed_bytes = NODE_MEMORY_BYTES * len(self._changed)  # in memory
        self._borrowed_bytes = 0  # from the cache, for the changed nodes
        self._applicants = 0  # leaves that were opened while the changed nodes were nearly at their limit
        self._hot: Final[dict[bytes, tuple[bytes, int]]] = {}  # value and size
        self._unsummed: Final[set[TreeNode]] = set()  # changed nodes whose totals their parents do not have yet
        self.long_keys = 0  # the number of long keys; the owner saves it with each snapshot
        self.grown = 0  # the growth of the records since the base, in bytes
        self.replaced = 0  # bytes of the latest snapshot's blocks that have left the tree but are still on disk

    # --- reads

    @property
    def is_even(self) -> bool:
        """Whether all paths are short and all nodes are small.  See `bft.state.path_work`."""
        return self.long_keys <= EVEN_LONG_KEYS_MAX and self._node(self._top).height <= EVEN_HEIGHT_MAX

    @property
    def unstored_bytes(self) -> int:
        """The approximate disk space that the changed nodes will need."""
        pages = len(self._changed) * (1 if self.long_keys <= EVEN_LONG_KEYS_MAX else 2 * PART_ENTRIES_MIN)
        return min(pages * PAGE_BYTES, self.changed_bytes)  # a block is always smaller than its decoded node

    def estimate_space(self, writes: Mapping[bytes, bytes | None]) -> tuple[int, int]:
        """Return an estimate of what `writes` would add to `grown`, and an upper bound for `replaced`.

        A value of None stands for a delete.
        """
        grown = 0
        replaced = 0
        leaves = set()
        for key, value in writes.items():
            leaf = self._leaf_for(key)
            at = bisect_left(leaf.keys, key)
            first = tuple(leaf.keys[:1])
            if first not in leaves:
                leaves.add(first)
                replaced += leaf.disk_bytes
            if at < len(leaf.keys) and leaf.keys[at] == key:
                grown -= LEAF_ENTRY_BYTES + len(key) + _length_at(leaf, at)
                replaced += _length_at(leaf, at) if type(leaf.values[at]) is int else 0
            grown += 0 if value is None else LEAF_ENTRY_BYTES + len(key) + len(value)
        return grown, replaced

    def find(self, key: bytes) -> tuple[bytes, int] | tuple[None, None]:
        return self._hot.get(key) or Tree.find(self, key)

    def value_at(self, leaf: TreeNode, at: int) -> bytes:
        hot = self._hot.get(leaf.keys[at])
        value: bytes | int = leaf.values[at] if hot is None else hot[0]
        return value if type(value) is bytes else self._long_value(leaf, at)

    def usage(self, low: bytes = b"", high: bytes | None = None) -> Usage:
        while self._unsummed:  # each round reaches one level higher
            for node in list(self._unsummed):
                self._sum_up(node)
        return super().usage(low, high)

    # --- writes

    def put(self, key: bytes, value: bytes, size: int | None = None) -> None:
        """Set the value of a key.  Nothing changes if the key already has this value and size.

        `size` is the accounted size reported by `usage`.  It defaults to the combined length of the key and value.
        """
        size = len(key) + len(value) if size is None else size
        hot = self._hot
        held = hot.get(key)
        if held is not None and len(held[0]) == len(value) and held[1] == size:
            hot[key] = value, size
            return
        leaf = self._leaf_for(key)
        keys = leaf.keys
        at = bisect_left(keys, key)
        if held is not None:
            leaf.values[at] = hot.pop(key)[0]
        is_new = at == len(keys) or keys[at] != key
        link = sha256(record_outline(key, value)).digest() if len(value) > INLINE_VALUE_BYTES_MAX else None
        is_same = not is_new and (leaf.values[at] == value if link is None else leaf.links[at] == link)
        if is_same and leaf.sizes[at] == size:
            return
        is_as_long = not is_new and type(leaf.values[at]) is bytes and len(leaf.values[at]) == len(value)
        stays_changed = leaf in self._changed
        if not stays_changed:
            stays_changed = self._admit_leaf()
            leaf = self._open_path(key)
        if is_new:
            self._insert(leaf, at, key, value if link is None else b"")
        if not is_same and (link is not None or not is_new):
            self._replace_value(leaf, at, value, link)
        leaf.sizes[at] = size
        self._unsummed.add(leaf)
        self._changed.move_to_end(leaf)
        if not is_as_long:
            self._split_if_large(leaf, at)
        if not stays_changed:
            name = self._write_node(leaf)
            self.blocks.offer_node(name, leaf)
        elif is_as_long and not is_same and len(hot) < _HOT_KEYS_MAX:
            hot[leaf.keys[at]] = value, size
        if self.changed_bytes > self._borrowed_bytes:
            self.store_nodes(CHANGED_NODES_MAX)

    def _admit_leaf(self) -> bool:
        """Decide whether a leaf that a write has just changed stays in memory, or is stored immediately.

        If more leaves are written than fit, each new one would evict an old one, which has left the CPU cache by then.
        Storing the new one is cheaper.  A few are admitted anyway, so that a frequently written leaf soon stays in
        memory (bimodal insertion: Qureshi and others, "Adaptive insertion policies", ISCA'07).
        """
        fill = max(len(self._changed) / CHANGED_NODES_MAX, self.changed_bytes / CHANGED_BYTES_MAX)
        if fill < _NEARLY_FULL:
            return True
        self._applicants += 1
        return self._applicants % _ADMITTED_ONE_IN == 0

    def _insert(self, leaf: TreeNode, at: int, key: bytes, short_value: bytes) -> None:
        """Add an entry with the size 0."""
        leaf.keys.insert(at, key)
        leaf.sizes.insert(at, 0)
        leaf.values.insert(at, short_value)
        leaf.links.insert(at, None)
        length = len(key) + len(short_value)
        self._grow(leaf, ENTRY_MEMORY_BYTES + length)
        self.grown += LEAF_ENTRY_BYTES + length
        if len(key) > LONG_KEY_BYTES:
            self.long_keys += 1
        if at == 0:
            self._lower_separators(leaf, key)

    def _replace_value(self, leaf: TreeNode, at: int, value: bytes, link: bytes | None) -> None:
        """Replace a value in a leaf.  `link` is the record's hash if the value is long, and otherwise None."""
        old = leaf.values[at]
        short_bytes = len(old) if type(old) is bytes else 0
        self.grown += len(value) - (self._drop_long_value(leaf, at) if type(old) is int else short_bytes)
        if more_bytes := (len(value) if link is None else 0) - short_bytes:
            self._grow(leaf, more_bytes)
        if link is not None:
            self.blocks.write(name_of(self.generation, link), encode_record(leaf.keys[at], value))
        leaf.values[at] = value if link is None else self.generation
        leaf.links[at] = link

    def _drop_long_value(self, leaf: TreeNode, at: int) -> int:
        """Drop the block of a long value and return the value's length."""
        length = _length_at(leaf, at)
        if leaf.values[at] != self.generation:
            self.replaced += length
        self._on_drop(name_of(leaf.values[at], leaf.links[at]), self.generation)
        return length

    def delete(self, key: bytes) -> None:
        """Remove a key if it exists."""
        self._hot.pop(key, None)
        leaf = self._leaf_for(key)
        at = bisect_left(leaf.keys, key)
        if at == len(leaf.keys) or leaf.keys[at] != key:
            return
        if len(key) > LONG_KEY_BYTES:
            self.long_keys -= 1
        if leaf not in self._changed:
            leaf = self._open_path(key)
        old = leaf.values[at]
        length = len(key) + (len(old) if type(old) is bytes else 0)
        self.grown -= LEAF_ENTRY_BYTES + length + (self._drop_long_value(leaf, at) if type(old) is int else 0)
        del leaf.keys[at], leaf.sizes[at], leaf.values[at], leaf.links[at]
        self._grow(leaf, -ENTRY_MEMORY_BYTES - length)
        self._unsummed.add(leaf)
        self._changed.move_to_end(leaf)
        if at == 0:
            self._repair_ancestors(leaf, key)
        if self.changed_bytes > self._borrowed_bytes:
            self.store_nodes(CHANGED_NODES_MAX)

    def _repair_ancestors(self, node: TreeNode, deleted: bytes) -> None:
        """Remove the nodes and separators that are no longer needed after a leaf has lost its first key."""
        at = 0
        while not node.keys and (parent := self._changed[node]) is not None:
            self._forget(node)
            node = parent
            at = child_for(parent, deleted)
            self._remove_entries(node, slice(at, at + 1))
            self._unsummed.add(node)
        if at == 0 and node.keys:
            self._shorten_separators(node, deleted)
        while (top := self._node(self._top)).height and len(top.keys) == 1:
            self._forget(top)
            child = self._top = top.links[0] if isinstance(top.links[0], TreeNode) else self._open(top.links[0], None)
            self._changed[child] = None

    def _open_path(self, key: bytes) -> TreeNode:
        """Mark every node from the top to the leaf for `key` as changed, and return the leaf."""
        node = self._top = self._top if isinstance(self._top, TreeNode) else self._open(self._top, None)
        while node.height:
            at = bisect_right(node.keys, key, 1) - 1
            child = node.links[at]
            if type(child) is bytes:
                child = node.links[at] = self._open(child, node)
            node = child
        return node

    def _open(self, name: bytes, parent: TreeNode | None) -> TreeNode:
        node = self.blocks.take_node(name)
        if node.generation != self.generation:
            self.replaced += node.disk_bytes if self.long_keys else PAGE_BYTES
        node.generation = self.generation
        self._changed[node] = parent
        self.changed_bytes += node.memory_bytes
        self._on_drop(name, self.generation)
        return node

    def _forget(self, node: TreeNode) -> TreeNode | None:
        """Stop tracking a node as changed, and return its parent."""
        self.changed_bytes -= node.memory_bytes
        self._unsummed.discard(node)
        return self._changed.pop(node)

    def _grow(self, node: TreeNode, memory_bytes: int) -> None:
        node.memory_bytes += memory_bytes
        self.changed_bytes += memory_bytes

    def _remove_entries(self, node: TreeNode, places: slice) -> int:
        """Remove entries from a node and return how much memory they used."""
        memory_bytes = entry_memory_bytes(node.keys[places], node.values[places])
        self._grow(node, -memory_bytes)
        del node.keys[places], node.sizes[places], node.values[places], node.counts[places], node.links[places]
        return memory_bytes

    def _sum_up(self, node: TreeNode) -> None:
        """Pass a node's totals on to its parent."""
        self._unsummed.remove(node)
        parent = self._changed[node]
        if parent is not None:
            at = child_for(parent, node.keys[0])
            parent.sizes[at] = sum(node.sizes)
            parent.counts[at] = node.count
            self._unsummed.add(parent)

    def _lower_separators(self, node: TreeNode, inserted: bytes) -> None:
        """Make the separators before a leaf cover its new first key."""
        while (parent := self._changed[node]) is not None and inserted < parent.keys[0]:
            self._grow(parent, len(inserted) - len(parent.keys[0]))
            parent.keys[0] = inserted
            node = parent

    def _shorten_separators(self, node: TreeNode, deleted: bytes) -> None:
        """Make the separators before a node prefixes of its new first key, after the old first key was deleted.

        Otherwise deleted keys would survive as separators, using space that is not counted against any limit.
        """
        first = node.keys[0]
        at = 0
        while at == 0 and (parent := self._changed[node]) is not None:
            node = parent
            at = child_for(parent, deleted)
            if not first.startswith(node.keys[at]):
                separator = _separator(node.keys[at], first)
                self._grow(node, len(separator) - len(node.keys[at]))
                node.keys[at] = separator

    def _split_if_large(self, node: TreeNode, at: int) -> None:
        """Split a large node after entry `at`, but not before the middle, so that sequential keys leave full nodes."""
        count = len(node.keys)
        entry_bytes = CHILD_ENTRY_BYTES if node.height else LEAF_ENTRY_BYTES
        # This approximates the length of the block.  It decides splits, so `memory_bytes` must be exact.
        length = node.memory_bytes - NODE_MEMORY_BYTES - (ENTRY_MEMORY_BYTES - entry_bytes) * count
        if length <= NODE_BYTES_MAX or count < 2 * PART_ENTRIES_MIN:
            return
        moved = slice(min(max(at + 1, len(node.keys) // 2), len(node.keys) - PART_ENTRIES_MIN), None)
        entries = (node.keys[moved], node.sizes[moved], node.values[moved], node.counts[moved], node.links[moved])
        right = TreeNode(self.generation, node.height, *entries)
        self._grow(right, NODE_MEMORY_BYTES + self._remove_entries(node, moved))
        self._changed.update({child: right for child in right.links if isinstance(child, TreeNode)})
        parent = self._changed[node]
        if parent is None:
            parent = self._top = TreeNode(self.generation, node.height + 1, [b""], [0], [], [0], [node])
            self._changed[parent] = None
            self._changed[node] = parent
            self._grow(parent, NODE_MEMORY_BYTES + ENTRY_MEMORY_BYTES)
        self._changed[right] = parent
        at = child_for(parent, node.keys[0])
        parent.keys.insert(at + 1, right.keys[0] if node.height else _separator(node.keys[-1], right.keys[0]))
        parent.links.insert(at + 1, right)
        self._grow(parent, ENTRY_MEMORY_BYTES + len(parent.keys[at + 1]))
        parent.sizes.insert(at + 1, 0)
        parent.counts.insert(at + 1, 0)
        self._unsummed.update([node, right])
        self._split_if_large(parent, at + 1)
        self._split_if_large(node, 0)
        self._split_if_large(right, 0)

    # --- hashing

    def store_nodes(self, left: int) -> None:
        """Hash and store the least recently changed nodes until at most `left` remain and they fit in memory.

        A leaf of many small records takes longer to hash, so it counts as several nodes, by its memory.
        """
        bytes_left = min(left * _USUAL_NODE_BYTES, CHANGED_BYTES_MAX)
        while len(self._changed) > left or self.changed_bytes > bytes_left:
            oldest = next(iter(self._changed))
            if oldest.height and TreeNode in map(type, oldest.links):  # an inner node waits for its changed children
                self._changed.move_to_end(oldest)
            else:
                self._store_node(oldest)
        self._borrow_memory()

    def top_name(self) -> bytes:
        """Hash and store all changed nodes, and return the name of the top node."""
        name = self._store_node(self._top) if isinstance(self._top, TreeNode) else self._top
        self._borrow_memory()
        return name

    def _borrow_memory(self) -> None:
        """Make the cache leave room for the changed nodes, and for the next few."""
        self._borrowed_bytes = min(self.changed_bytes + _BORROWED_AHEAD_BYTES, CHANGED_BYTES_MAX)
        self.blocks.lend_memory(self._borrowed_bytes)

    def snapshot(self) -> Snapshot:
        """Return a snapshot of the tree.  If anything has changed since the last one, a new generation begins."""
        name = self.top_name()
        self.generation = generation_of(name) + 1
        self.replaced = 0
        return Snapshot(self.blocks, name)

    def _store_node(self, node: TreeNode) -> bytes:
        """Write a changed node, keep it in the cache of nodes, and return its name."""
        name = self._write_node(node)
        self.blocks.keep_node(name, node)
        return name

    def _write_node(self, node: TreeNode) -> bytes:
        """Hash a changed node, after its changed descendants, write its block, and return its name."""
        links = node.links
        at = -1
        if node.height:
            for child in [link for link in links if type(link) is TreeNode]:
                self._store_node(child)
        else:
            for _ in range(links.count(None)):
                at = links.index(None, at + 1)
                key = node.keys[at]
                hot = self._hot.pop(key, None)
                if hot is not None:
                    node.values[at] = hot[0]
                links[at] = sha256(record_outline(key, node.values[at])).digest()
        name, block = encode_node(node)
        self.blocks.write(name, block)
        if node in self._unsummed:
            self._sum_up(node)
        parent = self._forget(node)
        if parent is None:
            self._top = name
        else:
            parent.links[child_for(parent, node.keys[0])] = name
        return name


def _length_at(leaf: TreeNode, at: int) -> int:
    """Return the length of a short value, or the accounted length of a long one."""
    value = leaf.values[at]
    return len(value) if type(value) is bytes else leaf.sizes[at] - len(leaf.keys[at])


def _separator(left: bytes, right: bytes) -> bytes:
    """Return the shortest prefix of `right` that is greater than `left`.  Requires `left < right`."""
    length = min(len(left), len(right))
    differing_bits = (int.from_bytes(left[:length]) ^ int.from_bytes(right[:length])).bit_length()
    return right[: length - (differing_bits + 7) // 8 + 1]
