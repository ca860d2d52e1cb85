"""The scrub: hashes a whole state again, slice by slice, to find a silently corrupted value."""

from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from bft.state.trie import Leaf, MerkleTrie, Node

_NODE_BYTES: Final = 512  # a visit to a node takes as long as hashing so many bytes


@dataclass(frozen=True, slots=True)
class Damage:
    """A node that does not match its hash, or a value in use that differs from the value in the tree."""

    key: bytes | None  # None: an inner node
    expected: bytes  # hash of the node
    found: bytes


class Scrub:
    """A pass over a snapshot of the tree; `in_use` returns the value in use for a leaf."""

    def __init__(self, trie: MerkleTrie, in_use: Callable[[Leaf], bytes | None]) -> None:
        self._in_use: Final = in_use
        self._stack: list[Node] = [] if trie.top is None else [trie.top]

    @property
    def done(self) -> bool:
        return not self._stack

    def advance(self, bytes_max: int) -> Damage | None:
        """Hash about `bytes_max` more, at least one node; return the first damage found."""
        left = bytes_max
        while self._stack and left > 0:
            node = self._stack.pop()
            encoding = node.encoding()
            left -= len(encoding) + _NODE_BYTES
            found = sha256(encoding).digest()
            key = node.key if isinstance(node, Leaf) else None
            if found != node.hash:
                return Damage(key, node.hash, found)
            if not isinstance(node, Leaf):
                self._stack.extend(node.children)
            elif (value := self._in_use(node)) != node.value:
                return Damage(key, node.hash, b"" if value is None else Leaf(node.key, value).hash)
        return None
