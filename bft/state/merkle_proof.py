"""Proofs that a key has a certain value in a snapshot, or that it is absent.

A *path* is the outlines (`bft.state.nodes`) of the blocks from the top to a record.  A proof is

    of a value     the path to the key's record, and the value
    of absence     the paths to the records before and after the key, as far as such records exist

A proof therefore reveals no other values, although a proof of absence reveals the two neighbouring keys.
"""

from hashlib import sha256
from typing import Final, NamedTuple, Protocol

from bft.state.nodes import HASH_BYTES, INNER, LEAF, NAME_BYTES, RECORD

_HEIGHT_MAX: Final = 32  # after 2^64 insertions
PROOF_PARTS_MAX: Final = 2 * (_HEIGHT_MAX + 2)
_LINK_BYTES: Final = {LEAF: HASH_BYTES, INNER: NAME_BYTES}


class ProvableState(Protocol):
    """The part of a `Snapshot` that creates proofs.  Verifying one does not require the tree's code."""

    def get(self, key: bytes) -> bytes | None: ...

    def prove(self, key: bytes) -> tuple[bytes, ...]: ...


class _Path(NamedTuple):
    """A verified path."""

    key: bytes
    value_hash: bytes
    places: list[tuple[int, int]]  # in each node, from the top: how many links are before and after the path's link


def verify_proof(root: bytes, key: bytes, proof: tuple[bytes, ...]) -> bytes | None:
    """Verify a proof and return the value of `key` in the snapshot with `root`, or None if the key is absent.

    The proof is untrusted; ValueError is raised if it is invalid.  The keys can be assumed to be in order, because a
    quorum has certified `root`.
    """
    if len(proof) == 1 and proof[0][:-HASH_BYTES] == LEAF and sha256(proof[0]).digest() == root:
        return None  # the snapshot is empty
    first, rest = _read_path(root, proof)
    if first.key == key:
        if len(rest) == 1 and sha256(rest[0]).digest() == first.value_hash:
            return rest[0]
    elif not rest:
        if _is_first(first.places) if key < first.key else _is_last(first.places):
            return None
    else:
        second, rest = _read_path(root, rest)
        if not rest and first.key < key < second.key and _are_neighbours(first, second):
            return None
    raise ValueError("the proof is for a different key or value")


def _read_path(root: bytes, parts: tuple[bytes, ...]) -> tuple[_Path, tuple[bytes, ...]]:
    """Verify the path at the start of `parts`, and return it with the remaining parts.  Raises ValueError."""
    hashes = [root]
    places = []
    for depth, outline in enumerate(parts):
        at = hashes.index(sha256(outline).digest())
        places.append((at, len(hashes) - 1 - at))
        kind = outline[:1]
        shown = outline[1:-HASH_BYTES]
        if kind == RECORD:
            return _Path(shown, outline[-HASH_BYTES:], places), parts[depth + 1 :]
        width = _LINK_BYTES.get(kind, len(outline) + 1)
        hashes = [shown[end - HASH_BYTES : end] for end in range(width, len(shown) + 1, width)]
    raise ValueError("the proof does not lead to a key")


def _is_first(places: list[tuple[int, int]]) -> bool:
    return not any(before for before, _ in places)


def _is_last(places: list[tuple[int, int]]) -> bool:
    return not any(after for _, after in places)


def _are_neighbours(left: _Path, right: _Path) -> bool:
    """Return whether two paths diverge at adjacent links and stay adjacent from there on."""
    for depth, ((at, _), (other_at, _)) in enumerate(zip(left.places, right.places, strict=False)):
        if at != other_at:
            return at + 1 == other_at and _is_last(left.places[depth + 1 :]) and _is_first(right.places[depth + 1 :])
    return False
