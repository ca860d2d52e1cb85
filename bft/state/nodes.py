"""The blocks of the Merkle B+ tree, as they are stored, hashed and sent.

A block has a part that proofs *show* and a part that proofs *hide*.  Integers are big endian.

    block     u32 length of the shown part, the shown part, the hidden part
    outline   the shown part, SHA-256 of the hidden part
    hash      SHA-256 of the outline
    name      u64 generation, hash

                 shown                             hidden
    record       0x00, key                         value
    leaf         0x01, hash of each record         MessagePack: generation, 0, keys, sizes, values, []
    inner node   0x02, name of each child          MessagePack: generation, height, keys, sizes, [], counts

A leaf stores short values inline.  Only a record with a long value gets its own block, and the leaf stores that block's
generation in place of the value.  A block's *generation* is the number of the first snapshot that contains it.

Everything here affects the state's root, so any change requires a new version of execution.
"""

from functools import lru_cache
from hashlib import sha256
from struct import Struct as Layout
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from bft.protocol.messagepack import pack, typed_reader
from bft.protocol.rules.limits import PAGE_BYTES

HASH_BYTES: Final = 32
GENERATION_BYTES: Final = 8
NAME_BYTES: Final = GENERATION_BYTES + HASH_BYTES
RECORD: Final = b"\x00"
LEAF: Final = b"\x01"
INNER: Final = b"\x02"
NODE_MEMORY_BYTES: Final = 800  # the memory of a decoded node, excluding its entries
ENTRY_MEMORY_BYTES: Final = 220  # the memory of an entry, excluding its key and inline value
_LENGTH_BYTES: Final = 4
_Generation = Annotated[int, Meta(ge=0)]
_read_hidden: Final = typed_reader(
    tuple[_Generation, int, list[bytes], list[int], list[bytes | _Generation], list[int]]
)


class TreeNode(Struct, eq=False, gc=False):
    """A decoded leaf or inner node.  Each list either has one item per record or child, or is empty."""

    generation: int
    height: int  # 0: a leaf
    keys: list[bytes]  # ascending; in an inner node a prefix of the child's first key, above all keys before
    sizes: list[int]  # the accounted size of the keys and values: see `WorkingTree.put`
    values: list[Any]  # in a leaf: a short value, or the generation of the record's block
    counts: list[int]  # in an inner node: the records below each child
    links: list[Any]  # the records' hashes or the children's names; `WorkingTree` also stores placeholders here
    memory_bytes: int = 0  # estimated memory; it determines splits, so it must depend only on the keys and values

    @property
    def disk_bytes(self) -> int:
        """The approximate disk space of the node: one page, unless the keys are long."""
        return max(PAGE_BYTES, sum(map(len, self.keys)))

    @property
    def count(self) -> int:
        """The number of records below the node."""
        return sum(self.counts) if self.height else len(self.keys)


def entry_memory_bytes(keys: list[bytes], values: list[Any]) -> int:
    """Return the accounted memory of a node's entries.  This runs for every decoded node, so it avoids Python loops."""
    try:
        value_bytes = sum(map(len, values))
    except TypeError:  # a long value, of which the leaf has only the generation
        value_bytes = sum([len(value) for value in values if type(value) is bytes])
    return ENTRY_MEMORY_BYTES * len(keys) + sum(map(len, keys)) + value_bytes


# --- names


def name_of(generation: int, block_hash: bytes) -> bytes:
    """Return the name of a block.  Names sort by generation, so new blocks are adjacent in the store."""
    return generation.to_bytes(GENERATION_BYTES) + block_hash


def generation_of(name: bytes) -> int:
    """Return the generation from a block's name."""
    return int.from_bytes(name[:GENERATION_BYTES])


# --- writing


def record_outline(key: bytes, value: bytes) -> bytes:
    """Return the outline of a record, whether its value is short or long."""
    return RECORD + key + sha256(value).digest()


def encode_record(key: bytes, value: bytes) -> bytes:
    """Encode a record with a long value as a block."""
    return b"".join(((1 + len(key)).to_bytes(_LENGTH_BYTES), RECORD, key, value))


def encode_node(node: TreeNode) -> tuple[bytes, bytes]:
    """Encode a node and return its name and its block.  All its links must already be hashes or names."""
    shown = (INNER if node.height else LEAF) + b"".join(node.links)
    hidden = pack((node.generation, node.height, node.keys, node.sizes, node.values, node.counts))
    name = name_of(node.generation, sha256(shown + sha256(hidden).digest()).digest())
    return name, b"".join((len(shown).to_bytes(_LENGTH_BYTES), shown, hidden))


# --- reading


def outline_of(block: bytes) -> bytes:
    """Return the outline of a block.  The block may contain arbitrary bytes."""
    end = _end_of_shown(block)
    return block[_LENGTH_BYTES:end] + sha256(memoryview(block)[end:]).digest()


def hash_of(block: bytes) -> bytes:
    """Return the hash of a block.  The block may contain arbitrary bytes."""
    return sha256(outline_of(block)).digest()


def is_sound(name: bytes, block: bytes) -> bool:
    """Return whether a block matches the hash in its name.  Both may contain arbitrary bytes."""
    return name[GENERATION_BYTES:] == hash_of(block)


def is_record(block: bytes) -> bool:
    """Return whether a block is a record rather than a node."""
    return block[_LENGTH_BYTES : _LENGTH_BYTES + 1] == RECORD


def record_key(block: bytes) -> bytes:
    """Return the key stored in a record's block."""
    return block[_LENGTH_BYTES + 1 : _end_of_shown(block)]


def record_value(block: bytes) -> bytes:
    """Return the value stored in a record's block."""
    return block[_end_of_shown(block) :]


def decode_node(block: bytes) -> TreeNode:
    """Decode a leaf or an inner node.  Raises ValueError."""
    end = _end_of_shown(block)
    generation, height, keys, sizes, values, counts = _read_hidden(block[end:])
    width = NAME_BYTES if height else HASH_BYTES
    if end != _LENGTH_BYTES + 1 + width * len(keys):
        raise ValueError("the number of links in a node does not match its number of keys")
    links = list(_links_layout(width, len(keys)).unpack_from(block, _LENGTH_BYTES + 1))
    memory_bytes = NODE_MEMORY_BYTES + entry_memory_bytes(keys, values)
    return TreeNode(generation, height, keys, sizes, values, counts, links, memory_bytes)


def names_in(block: bytes) -> list[bytes]:
    """Return the names of the blocks that `block` refers to, in key order.  Raises ValueError."""
    if is_record(block):
        return []
    node = decode_node(block)
    if node.height:
        return node.links
    return [name_of(value, link) for value, link in zip(node.values, node.links, strict=True) if type(value) is int]


def _end_of_shown(block: bytes) -> int:
    return _LENGTH_BYTES + int.from_bytes(block[:_LENGTH_BYTES])


@lru_cache(maxsize=256)
def _links_layout(width: int, count: int) -> Layout:
    return Layout(f"{width}s" * count)
