"""Binary Merkle tree with inclusion proofs, shaped and hashed as in Certificate Transparency.  RFC 9162 §2.1

Built bottom-up: a level of odd length hands its last node up unchanged, which yields the RFC's tree (split at the
largest power of two).  Leaves and inner nodes are hashed under different prefixes, so neither passes for the other.
"""

from collections.abc import Sequence
from hashlib import sha256

_LEAF = b"\x00"
_NODE = b"\x01"
_HASH_SIZE = 32


def root(leaves: Sequence[bytes]) -> bytes:
    """The tree's root hash; of no leaves SHA-256 of nothing."""
    level = _leaf_hashes(leaves)
    if not level:
        return sha256().digest()
    while len(level) > 1:
        level = _parents(level)
    return level[0]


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


def _leaf_hashes(leaves: Sequence[bytes]) -> list[bytes]:
    return [sha256(_LEAF + leaf).digest() for leaf in leaves]


def _parents(level: list[bytes]) -> list[bytes]:
    above = [sha256(_NODE + level[i] + level[i + 1]).digest() for i in range(0, len(level) - 1, 2)]
    if len(level) & 1:
        above.append(level[-1])
    return above
