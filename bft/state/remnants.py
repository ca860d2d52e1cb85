"""Remnants: the possibly incomplete trees that a state transfer is fetching or replacing.

A transfer fetches its target in key order, so a single key marks how much of a remnant is complete, and the next target
can reuse a subtree from that part without descending into it.  A remnant is also swept in key order, as far as a newer
tree has progressed.  The store therefore holds about one version of each key, however many targets there have been:

    keys      a .............. h .............. p .............. z
    target    [ complete      ]
    before      swept          [ complete      ]
    first       swept            swept          [ complete ]

A block is never deleted while it is reachable through stored nodes from a tree in use or from the unswept part of a
remnant.  This rule alone keeps the complete parts complete; the order of the sweep only saves space.

The list of remnants is stored as a row in the store, so all of this resumes after a crash.
"""

from bisect import bisect_right, insort
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from msgspec import Struct

from bft.protocol.messagepack import pack, typed_reader
from bft.state.blocks import REMNANTS, Blocks
from bft.state.nodes import (
    GENERATION_BYTES,
    TreeNode,
    decode_node,
    generation_of,
    is_record,
    is_sound,
    name_of,
    record_key,
)

END: Final = b"\xff" * 8192  # above every key
PAGE_BYTES: Final = 4096  # the approximate size of a node, and the maximum disk overhead of a block
_UNFINISHED_MAX: Final = 32  # consecutive targets that each got less far than the last; then the oldest is dropped
_SWEPT_BYTES_MIN: Final = 128 << 10  # in each sweep
_CACHED_NODES_MAX: Final = 128  # the paths of a few trees to one key


class Span(NamedTuple):
    """A block in a tree.  Every key in or below the block satisfies `low <= key < high`."""

    low: bytes
    high: bytes
    name: bytes
    size: int = PAGE_BYTES  # the block's approximate length, as far as the parent knows


def spans_in(node: TreeNode, high: bytes) -> Iterator[Span]:
    """Yield the blocks directly below a node, in key order.  `high` is the exclusive upper bound of the node's keys."""
    if node.height:
        yield from map(Span, node.keys, [*node.keys[1:], high], node.links, strict=True)
        return
    for key, value, link, size in zip(node.keys, node.values, node.links, node.sizes, strict=True):
        if type(value) is int:
            yield Span(key, key + b"\0", name_of(value, link), size)


class Remnant(Struct, eq=False):
    """A tree whose subtrees between the keys `swept` and `reached` are complete."""

    top: bytes
    reached: bytes
    swept: bytes = b""
    is_trusted: bool = True  # otherwise any block may be missing or wrong

    @property
    def generation(self) -> int:
        return generation_of(self.top)


_read_row: Final = typed_reader(list[tuple[bytes, bytes | None, bytes, bool]])  # None stands for END


class Remnants:
    """The remnants stored in `blocks`.  Their blocks are protected from every deletion, including the scrub's."""

    def __init__(self, blocks: Blocks, in_use: Callable[[], Sequence[bytes | TreeNode]] = tuple) -> None:
        """Attach to `blocks`.  `in_use` must return the tops of the trees that may not lose any block."""
        self.blocks: Final = blocks
        self.target: Remnant | None = None  # the tree that is being fetched
        self.outdated_until = 0  # the generation of a complete state in use: no transfer needs an earlier remnant
        self._in_use: Final = in_use
        self._all: list[Remnant] = []  # by generation
        self._row = b""  # as the store has it
        self._nodes: Final[OrderedDict[bytes, TreeNode]] = OrderedDict()  # an LRU cache of intact, stored nodes
        self._owed_bytes = 0  # how much the next sweep may delete
        blocks.is_spared = self._is_spared

    # --- the list

    def load(self) -> None:
        """Load the remnants that an earlier process left in the store."""
        self._row = self.blocks.store.get(REMNANTS) or b""
        listed = _read_row(self._row) if self._row else []
        self._all = [Remnant(top, END if to is None else to, swept, trusted) for top, to, swept, trusted in listed]

    def add(self, top: bytes) -> None:
        """Add a complete tree, which will be swept once it is no longer in use."""
        if not any((each.top, each.swept, each.reached) == (top, b"", END) for each in self._all):
            self._insert(Remnant(top, END))

    def aim_at(self, top: bytes) -> Remnant:
        """Add a new target before its first block is stored.  The caller is responsible for advancing `reached`."""
        self.target = Remnant(top, b"")
        self._insert(self.target)
        return self.target

    def distrust(self) -> None:
        """Mark all remnants as possibly incomplete or wrong, so that a transfer verifies every existing block."""
        self.outdated_until = 0
        for each in self._all:
            each.is_trusted = False
        self._record()

    def _insert(self, remnant: Remnant) -> None:
        insort(self._all, remnant, key=lambda each: each.generation)
        self._record()

    def _record(self) -> None:
        """Save the list.  This must precede deleting a remnant's block, so that the list is truthful after a crash."""
        listed = tuple(
            (each.top, None if each.reached == END else each.reached, each.swept, each.is_trusted) for each in self._all
        )
        row = pack(listed) if listed else b""
        if row == self._row:
            return
        self._row = row
        if row:
            self.blocks.write(REMNANTS, row)
        else:
            self.blocks.delete(REMNANTS)

    # --- for a transfer

    def complete_top(self, root: bytes) -> bytes | None:
        """Return the name of the top block with the hash `root`, if that whole tree is known to be stored."""
        tops = [each.top for each in self._all if each.top[GENERATION_BYTES:] == root]
        return tops[0] if tops and self.is_complete(Span(b"", END, tops[0])) else None

    def is_complete(self, span: Span) -> bool:
        """Return whether a block and everything below it is known to be stored.  Only paths to the block are read."""
        for each in reversed(self._all):
            if each.is_trusted and each.swept < span.high and span.low < each.reached:
                found = self._find(each.top, span.name, span.low)
                if found is not None and each.swept <= found[0] and found[1] <= each.reached:
                    return True
        return False

    def on_fetched(self, block: bytes) -> None:
        """Let the sweep delete twice as much as was just fetched, so that garbage shrinks at any transfer rate."""
        self._owed_bytes += 2 * (PAGE_BYTES + len(block))

    # --- the sweep

    def sweep(self) -> bool:
        """Delete some blocks that a newer tree has replaced, and return whether more may remain."""
        if not self._all:
            return False
        in_use = self._in_use()
        self._owed_bytes = max(self._owed_bytes, _SWEPT_BYTES_MIN)
        passed: list[tuple[bytes, bytes]] = []
        for remnant, limit in self._limits(in_use):
            if self._pass(remnant, Span(b"", END, remnant.top), limit, in_use, passed):
                self._all.remove(remnant)
        self._record()
        for name, key in passed:
            if not any(self._find(top, name, key) for top in in_use):
                self.blocks.delete(name)
        is_behind = self._owed_bytes <= 0
        self._owed_bytes = 0
        return is_behind

    def _limits(self, in_use: Sequence[bytes | TreeNode]) -> list[tuple[Remnant, bytes]]:
        """Return the remnants to sweep, newest first, each with the key up to which newer trees replace it.

        A remnant that a newer tree has overtaken is swept entirely, including the few blocks beyond its complete part.
        """
        limits: list[tuple[Remnant, bytes]] = []
        newer: list[Remnant] = []
        for each in reversed(self._all):
            if each is not self.target and each.top not in in_use:
                is_overtaken = any(
                    other.reached > each.reached or (other.reached == each.reached and other is not self.target)
                    for other in newer
                )
                if is_overtaken or each.generation <= self.outdated_until or len(newer) > _UNFINISHED_MAX:
                    limits.append((each, END))
                    continue
                limits.append((each, max([other.reached for other in newer], default=b"")))
            if each.is_trusted:
                newer.append(each)
        return limits

    def _pass(
        self,
        remnant: Remnant,
        span: Span,
        limit: bytes,
        in_use: Sequence[bytes | TreeNode],
        passed: list[tuple[bytes, bytes]],
    ) -> bool:
        """Advance `remnant.swept` to the end of `span`.  Return False if `limit` or the end of the slice comes first.

        The name and a key of each block to delete are appended to `passed`.  A node comes after the blocks below it, so
        the rest of the remnant stays reachable.  A subtree that is shared with another tree is left to that tree.
        """
        if span.high <= remnant.swept:
            return True
        if span.low >= limit or self._owed_bytes <= 0:
            return False
        if span.high > limit or not self._is_shared(span, remnant, in_use):
            block = self.blocks.store.get(span.name)
            node = None if block is None or is_record(block) else self._node(span.name)
            below = () if node is None else spans_in(node, span.high)
            if not all(self._pass(remnant, each, limit, in_use, passed) for each in below) or span.high > limit:
                return False
            if block is not None:
                passed.append((span.name, self._key_in(span.name, block)))
                self._owed_bytes -= PAGE_BYTES + len(block)
        remnant.swept = span.high
        return True

    def _is_shared(self, span: Span, remnant: Remnant, in_use: Sequence[bytes | TreeNode]) -> bool:
        """Return whether the subtree is part of a tree in use, or of another remnant that has swept none of it."""
        for other in reversed(self._all):
            found = None if other is remnant else self._find(other.top, span.name, span.low)
            if found is not None and other.swept <= found[0]:
                return True
        return any(self._find(top, span.name, span.low) for top in in_use)

    def _is_spared(self, name: bytes) -> bool:
        """Return whether the block is in the unswept part of a remnant.  If not, the caller deletes it now."""
        is_old_enough = self._all and generation_of(name) <= self._all[-1].generation
        block = self.blocks.store.get(name) if is_old_enough else None
        if block is not None:
            key = self._key_in(name, block)
            for each in self._all:
                found = self._find(each.top, name, key)
                if found is not None and found[1] > each.swept:
                    return True
        self._nodes.pop(name, None)
        return False

    # --- paths that may end early

    def _find(self, top: bytes | TreeNode, name: bytes, key: bytes) -> tuple[bytes, bytes] | None:
        """Return the `low` and `high` keys of a block in a tree, if the stored path to `key` leads to that block.

        If `key` comes from `_key_in`, the answer is exact.  If it is another tree's `low`, the block may be missed.
        """
        link = top
        low = b""
        high = END
        while link != name:
            if isinstance(link, bytes) and link[:GENERATION_BYTES] < name[:GENERATION_BYTES]:
                return None  # a block is never older than the blocks below it
            node = self._node(link) if isinstance(link, bytes) else link
            if node is None or not node.keys:
                return None
            at = bisect_right(node.keys, key, 1) - 1
            if not node.height:
                value = node.values[at]
                return (key, key + b"\0") if type(value) is int and name_of(value, node.links[at]) == name else None
            link = node.links[at]
            low = node.keys[at]
            high = node.keys[at + 1] if at + 1 < len(node.keys) else high
        return low, high

    def _key_in(self, name: bytes, block: bytes) -> bytes:
        """Return a key whose path leads to the block in every tree that contains it."""
        if is_record(block):
            return record_key(block)
        node = self._node(name)
        return node.keys[0] if node is not None and node.keys else b""

    def _node(self, name: bytes) -> TreeNode | None:
        """Return a node, or None if its block is missing or wrong, which does not count as damage in a remnant."""
        node = self._nodes.get(name)
        if node is not None:
            self._nodes.move_to_end(name)
            return node
        block = self.blocks.store.get(name)
        if block is None or not is_sound(name, block):
            return None
        node = self._nodes[name] = decode_node(block)
        if len(self._nodes) > _CACHED_NODES_MAX:
            self._nodes.popitem(last=False)
        return node
