"""Computes the root of a state from a stream of items in path order, without holding the state in memory."""

from collections.abc import Iterable
from hashlib import sha256
from typing import Final

from bft.state.trie import DEPTH_MAX, EMPTY_ROOT, Leaf, inner_encoding, path_of


def root_of(items: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Return `MerkleTrie().update(dict(items)).root`, with a single path of the trie in memory.

    Raises ValueError if the items are not in path order.
    """
    stream = _Stream()
    for key, value in items:
        stream.add(path_of(key), Leaf(key, value).hash)
    return stream.end()


class _Stream:
    """The latest leaf, whose depth depends on the next leaf, and the ancestors that may get more children."""

    def __init__(self) -> None:
        self._open: Final[list[list[tuple[int, bytes]]]] = [[] for _ in range(DEPTH_MAX)]  # nibble and hash, by depth
        self._path: bytes | None = None
        self._hash = b""
        self._shared = -1  # how many nibbles the latest path has in common with the previous path

    def add(self, path: bytes, leaf_hash: bytes) -> None:
        if self._path is not None:
            if path <= self._path:
                raise ValueError("an item is not in its place")
            shared = next(at for at in range(DEPTH_MAX) if path[at] != self._path[at])
            self._settle(self._path, shared)
            self._shared = shared
        self._path, self._hash = path, leaf_hash

    def end(self) -> bytes:
        if self._path is None:
            return EMPTY_ROOT
        if self._shared < 0:  # the only leaf
            return self._hash
        self._settle(self._path, 0)
        return _closed(self._open[0])

    def _settle(self, path: bytes, shared: int) -> None:
        """Place the latest leaf, and hash each inner node that can get no more children."""
        depth = max(self._shared, shared)
        self._open[depth].append((path[depth], self._hash))
        for at in range(depth, shared, -1):
            self._open[at - 1].append((path[at - 1], _closed(self._open[at])))


def _closed(children: list[tuple[int, bytes]]) -> bytes:
    bitmap = sum(1 << nibble for nibble, _ in children)
    digest = sha256(inner_encoding(bitmap, [child for _, child in children])).digest()
    children.clear()
    return digest
