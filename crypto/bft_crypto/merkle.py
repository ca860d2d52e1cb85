"""Binary Merkle tree with inclusion and consistency proofs, hashed as in Certificate Transparency.  RFC 9162 §2.1

Built bottom-up: a level of odd length hands its last node up unchanged, which yields the RFC's tree (split at the
largest power of two).  Leaves and inner nodes are hashed under different prefixes, so neither passes for the other.
"""

from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import NamedTuple, Self, TypeAlias

_LEAF = b"\x00"
_NODE = b"\x01"
_HASH_SIZE = 32
_SIZE_BYTES = 8

Subtree: TypeAlias = Callable[[int, int], bytes]  # the hash of the tree's node over the leaves from start up to end


def root(leaves: Sequence[bytes]) -> bytes:
    """The tree's root hash; of no leaves SHA-256 of nothing."""
    return root_above(_leaf_hashes(leaves)) if leaves else sha256().digest()


def leaf_hash(leaf: bytes) -> bytes:
    """The hash of a leaf's node."""
    return sha256(_LEAF + leaf).digest()


def root_above(nodes: list[bytes]) -> bytes:
    """The root above the hashes of one level's nodes, of which there is at least one."""
    while len(nodes) > 1:
        nodes = _parents(nodes)
    return nodes[0]


def all_proofs(leaves: Sequence[bytes]) -> tuple[bytes, list[bytes]]:
    """The root and every leaf's inclusion proof: the siblings' hashes on the way up, 32 bytes each, joined."""
    if not leaves:
        return root(leaves), []
    levels = [_leaf_hashes(leaves)]
    while len(levels[-1]) > 1:
        levels.append(_parents(levels[-1]))
    proofs = [b""]  # of the nodes of the level above
    for level in levels[-2::-1]:
        siblings = [level[index ^ 1] if index ^ 1 < len(level) else b"" for index in range(len(level))]
        proofs = [sibling + proofs[index // 2] for index, sibling in enumerate(siblings)]
    return levels[-1][0], proofs


def verify_inclusion(root: bytes, leaf: bytes, index: int, count: int, proof: bytes) -> bool:
    """Whether `leaf` is number `index` of the `count` leaves under `root`; hostile arguments are simply False.

    The proof must have exactly the length that (index, count) needs.  `count` must come from a trusted or signed
    source, because the root alone does not determine it.
    """
    if not 0 <= index < count:
        return False
    node = sha256(_LEAF + leaf).digest()
    last = count - 1  # position of the level's last node
    used = 0  # bytes
    while last:
        if index & 1 or index < last:  # otherwise the node goes up unchanged
            if used >= len(proof):
                return False
            sibling = proof[used : used + _HASH_SIZE]
            used += _HASH_SIZE
            node = sha256(_NODE + sibling + node if index & 1 else _NODE + node + sibling).digest()
        index >>= 1
        last >>= 1
    return used == len(proof) and node == root


# --- a tree that grows


class Edge(NamedTuple):
    """A tree's right edge, which is all that the root and further leaves need."""

    size: int = 0
    hashes: tuple[bytes, ...] = ()  # of the full subtrees from left to right: one for each set bit of the size

    @property
    def root(self) -> bytes:
        return _fold(self.hashes[:-1], self.hashes[-1]) if self.size else root(())

    def extended(self, leaf: bytes) -> "Edge":
        """The tree with one leaf more."""
        return self.extended_by(sha256(_LEAF + leaf).digest(), 1)

    def extended_by(self, node: bytes, width: int) -> "Edge":
        """The tree with one more full subtree, of `width` leaves: a power of two that divides the size."""
        kept = (self.size + width).bit_count() - 1
        return Edge(self.size + width, (*self.hashes[:kept], _fold(self.hashes[kept:], node)))

    def subtree(self, start: int, leaf: bytes) -> bytes:
        """The hash of the node that begins with leaf number `start` and ends with the next leaf, which is `leaf`."""
        return _fold(self.hashes[start.bit_count() :], sha256(_LEAF + leaf).digest())

    def encode(self) -> bytes:
        return self.size.to_bytes(_SIZE_BYTES) + b"".join(self.hashes)

    @classmethod
    def decode(cls, encoded: bytes) -> Self:
        """Read any bytes.  Raises ValueError."""
        size = int.from_bytes(encoded[:_SIZE_BYTES])
        if len(encoded) != _SIZE_BYTES + _HASH_SIZE * size.bit_count():
            raise ValueError("a tree's edge has a hash for each set bit of the size")
        return cls(size, tuple(split(encoded[_SIZE_BYTES:])))


def subtree_widths(size: int) -> list[int]:
    """The numbers of leaves in the full subtrees on the edge of a tree, from left to right."""
    return [1 << bit for bit in reversed(range(size.bit_length())) if size >> bit & 1]


def full_subtrees(start: int, end: int, node: Callable[[int, int], bytes]) -> tuple[bytes, ...]:
    """The hashes of the full subtrees below the node from `start` up to `end`.  `node` takes a start and a width."""
    hashes = []
    for width in subtree_widths(end - start):
        hashes.append(node(start, width))
        start += width
    return tuple(hashes)


def inclusion_proof(before: Edge, size: int, subtree: Subtree) -> bytes:
    """The proof for the leaf after `before` in the tree of `size` leaves.  RFC 9162 §2.1.3.1

    `subtree` is asked only for nodes to the right of that leaf.
    """
    if not before.size < size:
        raise ValueError(f"a tree of {size} leaves has no leaf {before.size}")
    return b"".join(_siblings(before, size, subtree, lambda start, end: end - start == 1)[::-1])


def consistency_proof(old: Edge, size: int, subtree: Subtree) -> bytes:
    """The proof that the tree of `size` leaves begins with `old`; empty if that has all leaves or none.  §2.1.4.1

    `subtree` is asked only for nodes to the right of `old`.
    """
    if size < old.size:
        raise ValueError(f"a tree of {size} leaves does not begin with {old.size}")
    if old.size in (0, size):
        return b""
    siblings = _siblings(Edge(old.size - 1, old.hashes), size, subtree, lambda _, end: end == old.size)
    return b"".join([*old.hashes[-1:] * (len(old.hashes) > 1), *siblings[::-1]])


def verify_consistency(old_size: int, old_root: bytes, size: int, new_root: bytes, proof: bytes) -> bool:
    """Whether the tree with `new_root` begins with the old one; hostile arguments are simply False.  RFC 9162 §2.1.4.2

    Both sizes must come from a trusted or signed source.
    """
    if not 0 < old_size < size or len(proof) % _HASH_SIZE:
        expected = new_root if old_size == size else root(())
        return old_size in (0, size) and size >= 0 and not proof and old_root == expected
    path = [old_root] * (old_size.bit_count() == 1) + split(proof)
    shift = (old_size & -old_size).bit_length() - 1
    index = (old_size - 1) >> shift
    last = (size - 1) >> shift
    old = new = path[0] if path else b""
    used = 1
    while last:
        if index & 1 or index < last:
            if used >= len(path):
                return False
            sibling = path[used]
            used = used + 1
            old = sha256(_NODE + sibling + old).digest() if index & 1 else old
            new = sha256(_NODE + sibling + new if index & 1 else _NODE + new + sibling).digest()
        index >>= 1
        last >>= 1
    return used == len(path) and (old, new) == (old_root, new_root)


def _siblings(left: Edge, size: int, subtree: Subtree, is_end: Callable[[int, int], bool]) -> list[bytes]:
    """From the root down towards leaf number `left.size`, as far as the node that `is_end` names."""
    siblings = []
    start = 0
    end = size
    while not is_end(start, end):
        middle = start + (1 << (end - start - 1).bit_length() - 1)
        if left.size < middle:
            siblings.append(subtree(middle, end))
            end = middle
        else:
            siblings.append(left.hashes[start.bit_count()])
            start = middle
    return siblings


def _fold(lefts: Sequence[bytes], node: bytes) -> bytes:
    for left in reversed(lefts):
        node = sha256(_NODE + left + node).digest()
    return node


def split(joined: bytes) -> list[bytes]:
    """The hashes of a proof, or of any other joined hashes."""
    return [joined[at : at + _HASH_SIZE] for at in range(0, len(joined), _HASH_SIZE)]


def _leaf_hashes(leaves: Sequence[bytes]) -> list[bytes]:
    return [sha256(_LEAF + leaf).digest() for leaf in leaves]


def _parents(level: list[bytes]) -> list[bytes]:
    above = [sha256(_NODE + level[i] + level[i + 1]).digest() for i in range(0, len(level) - 1, 2)]
    if len(level) & 1:
        above.append(level[-1])
    return above
