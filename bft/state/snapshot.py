"""A snapshot: one immutable state, which is found from the name of its top block."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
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
    record_key,
)
from bft.state.tree import Tree, child_for


class Snapshot(Tree):
    """Readable as long as the blocks are kept.  Every method may raise StateDamage."""

    def __init__(self, blocks: Blocks, name: bytes) -> None:
        """Reads no block.  Raises ValueError if `name` is no name."""
        if len(name) != NAME_BYTES:
            raise ValueError("the name of the top block is malformed")
        super().__init__(blocks, name)
        self.name: Final = name
        self.root: Final = name[GENERATION_BYTES:]
        self.generation: Final = generation_of(name)  # no block of the snapshot is of a later generation

    @classmethod
    def from_export(cls, blocks: Blocks, exported: Iterable[bytes]) -> Self:
        """Store the blocks that `export` yielded.  Raises ValueError, as `named_blocks` does."""
        top = b""
        for name, block in named_blocks(exported):
            blocks.write(name, block)
            top = top or name
        return cls(blocks, top)

    def export(self) -> Iterator[bytes]:
        """Yield all blocks: each block, and then the blocks below in key order.  Valid while the blocks are kept."""
        ahead = [self.name]
        while ahead:
            block = self.blocks.read(ahead.pop())
            ahead += reversed(names_in(block))
            yield block

    def is_complete(self) -> bool:
        """Whether the store has all blocks.  Reads the whole snapshot."""
        ahead = [self.name]
        while ahead:
            block = self.blocks.store.get(ahead.pop())
            if block is None:
                return False
            ahead += names_in(block)
        return True

    def holds(self, name: bytes, block: bytes) -> bool:
        """Whether a sound block is part of the snapshot.  Reads at most one path."""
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

    def keys_differing_in(self, other: "Snapshot") -> Iterator[bytes]:
        """Yield the keys of this snapshot that `other` lacks or has another value for; skips shared subtrees."""
        ahead = [self.name]
        while ahead:
            name = ahead.pop()
            if other.holds(name, self.blocks.read(name)):
                continue
            node = self.blocks.node(name)
            if node.height:
                ahead += reversed(node.links)
            else:
                yield from [key for at, key in enumerate(node.keys) if other.get(key) != self.value_at(node, at)]


def top_name_of(block: bytes) -> bytes:
    """The name of a snapshot's top block.  Raises ValueError if the block is no node."""
    if is_record(block):
        raise ValueError("the top block is no node")
    return name_of(decode_node(block).generation, hash_of(block))


def named_blocks(exported: Iterable[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yield name and block for each block of a `Snapshot.export`.  The first block's hash vouches for all blocks.

    Raises ValueError if a block is not the block that is due, or if blocks are missing at the end.
    """
    ahead: list[bytes] | None = None
    for block in exported:
        ahead = [top_name_of(block)] if ahead is None else ahead
        if not ahead or not is_sound(name := ahead.pop(), block):
            raise ValueError("a block does not match its hash")
        ahead += reversed(names_in(block))
        yield name, block
    if ahead != []:
        raise ValueError("blocks are missing")
