"""Snapshots: immutable states, each identified by the name of its top block."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, Self

from bft.state.blocks import Blocks
from bft.state.nodes import (
    GENERATION_BYTES,
    NAME_BYTES,
    decode_node,
    generation_of,
    hash_of,
    is_record,
    is_sound,
    name_of,
    names_in,
    outline_of,
    record_key,
    record_outline,
)
from bft.state.tree import Tree, child_for


class Snapshot(Tree):
    """An immutable state that is readable for as long as its blocks are kept.  Any method may raise StateDamage."""

    def __init__(self, blocks: Blocks, name: bytes) -> None:
        """Open a snapshot without reading any block.  Raises ValueError if `name` is not a valid block name."""
        if len(name) != NAME_BYTES:
            raise ValueError("the name of the top block is malformed")
        super().__init__(blocks, name)
        self.name: Final = name
        self.root: Final = name[GENERATION_BYTES:]
        self.generation: Final = generation_of(name)  # no block of the snapshot is of a later generation

    @classmethod
    def from_export(cls, blocks: Blocks, exported: Iterable[bytes]) -> Self:
        """Store the blocks that `export` yielded and return the snapshot.  Raises ValueError if they are invalid."""
        top = b""
        for name, block in named_blocks(exported):
            blocks.write(name, block)
            top = top or name
        return cls(blocks, top)

    def export(self) -> Iterator[bytes]:
        """Yield all blocks, each followed by the blocks below it in key order.  Valid while the blocks are kept."""
        ahead = [self.name]
        while ahead:
            block = self.blocks.read(ahead.pop())
            ahead += reversed(names_in(block))
            yield block

    def is_complete(self) -> bool:
        """Return whether all of the snapshot's blocks are stored.  This reads the entire snapshot."""
        ahead = [self.name]
        while ahead:
            block = self.blocks.store.get(ahead.pop())
            if block is None:
                return False
            ahead += names_in(block)
        return True

    def holds(self, name: bytes, block: bytes) -> bool:
        """Return whether an intact block is part of the snapshot.  This reads at most one path."""
        if generation_of(name) > self.generation:
            return False
        if is_record(block):
            key = record_key(block)
            leaf = self._leaf_for(key)
            at = bisect_left(leaf.keys, key)
            return at < len(leaf.keys) and (leaf.values[at], leaf.links[at]) == (
                generation_of(name),
                name[GENERATION_BYTES:],
            )
        sought = decode_node(block)
        link = self.name
        while link != name:
            node = self.blocks.node(link)
            if node.height <= sought.height or not sought.keys:
                return False
            link = node.links[child_for(node, sought.keys[0])]
        return True

    def prove(self, key: bytes) -> tuple[bytes, ...]:
        """Return a proof of the value of `key` in the snapshot, or of its absence.  Raises StateDamage."""
        value = self.get(key)
        if value is not None:
            return (*self._path_to(key), value)
        sides = (self.runs(b"", key, reverse=True), self.runs(key, None))
        neighbours = [each for runs in sides for each in islice((leaf.keys[at[0]] for leaf, at in runs if at), 1)]
        if not neighbours:
            return (outline_of(self.blocks.read(self.name)),)
        return tuple([outline for neighbour in neighbours for outline in self._path_to(neighbour)])

    def _path_to(self, key: bytes) -> list[bytes]:
        outlines = []
        name = self.name
        while True:
            outlines.append(outline_of(self.blocks.read(name)))
            node = self.blocks.node(name)
            if not node.height:
                return [*outlines, record_outline(key, self.value_at(node, node.keys.index(key)))]
            name = node.links[child_for(node, key)]

    def keys_differing_in(self, other: Snapshot, low: bytes = b"", high: bytes | None = None) -> Iterator[bytes]:
        """Yield the keys in a range that are missing from `other` or have a different value there, in order.

        Shared subtrees are skipped, and no value is read, because a record's hash covers its key and its value.
        """
        ahead = [self.name]
        while ahead:
            node = self.blocks.node(ahead.pop())
            first = child_for(node, low) if node.height else bisect_left(node.keys, low)
            end = len(node.keys) if high is None else bisect_left(node.keys, high)
            if first >= end:
                continue
            shared = _links_at(other, node.height, node.keys[first:end])
            differing = [at for at in range(first, end) if node.links[at] not in shared]
            if node.height:
                ahead += [node.links[at] for at in reversed(differing)]
            else:
                yield from [node.keys[at] for at in differing]


def _links_at(snapshot: Snapshot, height: int, keys: list[bytes]) -> set[bytes]:
    """Return the links of the nodes of this height that are on the paths to the keys, which must be sorted."""
    links: set[bytes] = set()
    at = 0
    while at < len(keys):
        node = snapshot.blocks.node(snapshot.name)
        while node.height > height:
            node = snapshot.blocks.node(node.links[child_for(node, keys[at])])
        links.update(node.links)
        at = bisect_right(keys, max(node.keys, default=b""), at + 1)  # the keys before it lead to the same node
    return links


def top_name_of(block: bytes) -> bytes:
    """Return the name of a snapshot's top block.  Raises ValueError if the block is not a node."""
    if is_record(block):
        raise ValueError("the top block is not a tree node")
    return name_of(decode_node(block).generation, hash_of(block))


def named_blocks(exported: Iterable[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Verify the output of `Snapshot.export` against its first block, yielding each block with its name.

    Raises ValueError if a block is not the expected one, or if blocks are missing at the end.
    """
    ahead: list[bytes] | None = None
    for block in exported:
        if ahead is None:
            ahead = [top_name_of(block)]
        name = ahead.pop() if ahead else None
        if name is None or not is_sound(name, block):
            raise ValueError("a block does not match its hash")
        ahead += reversed(names_in(block))
        yield name, block
    if ahead != []:
        raise ValueError("blocks are missing")
