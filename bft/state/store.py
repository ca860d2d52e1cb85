"""The replicated working state: application keys, system keys, and the Merkle root over both."""

import sys
from typing import Final

from bft.service import OPERATION_WORK_MAX
from bft.state.keyspace import KeySpace
from bft.state.scrub import Scrub
from bft.state.trie import Leaf, MerkleTrie

_APPLICATION_PREFIX: Final = b"a"
_SYSTEM_PREFIX: Final = b"s"


def application_key(key: bytes) -> bytes:
    """Return the key in the trie, for proofs, of a service's `key`."""
    return _APPLICATION_PREFIX + key


def is_application_key(key: bytes) -> bool:
    """Whether a key of the trie is the service's."""
    return key.startswith(_APPLICATION_PREFIX)


def system_key(key: bytes) -> bytes:
    """Return the key in the trie of the framework's record `key`."""
    return _SYSTEM_PREFIX + key


class Store:
    """Two key spaces under one root.

    A service gets `application` alone, and that key space puts a prefix before every key.  So no key that a service or
    a client chooses reaches a record of the framework in `system`.
    """

    def __init__(self, uncounted: tuple[bytes, ...] = ()) -> None:
        self.application: Final = KeySpace(_APPLICATION_PREFIX, work_max=OPERATION_WORK_MAX, uncounted=uncounted)
        self.system: Final = KeySpace(_SYSTEM_PREFIX, work_max=sys.maxsize)
        self._trie = MerkleTrie()

    @property
    def trie(self) -> MerkleTrie:
        """The state as of the last checkpoint, perhaps with a part of the later changes."""
        return self._trie

    def hash_cold(self, at_least: int) -> None:
        """Fold the keys into the trie that have not changed since the last call, if there are `at_least` such keys."""
        self._trie = self._trie.update(self.application.take_cold_changes(at_least))

    def checkpoint(self) -> bytes:
        """Fold the changes since the last checkpoint into the trie and return the root; costs O(changed keys)."""
        self._trie = self._trie.update(self.application.take_changes() | self.system.take_changes())
        return self._trie.root

    def load(self, trie: MerkleTrie) -> None:
        """Replace everything by the content of `trie`; ValueError, and nothing changed, if a key has no space."""
        application: list[tuple[bytes, bytes]] = []
        system: list[tuple[bytes, bytes]] = []
        spaces = {_APPLICATION_PREFIX: application, _SYSTEM_PREFIX: system}
        for key, value in trie.items():
            items = spaces.get(key[:1])
            if items is None:
                raise ValueError("a key belongs to no key space")
            items.append((key, value))
        self.application.load(application)
        self.system.load(system)
        self._trie = trie

    def scrub(self) -> Scrub:
        """Begin a pass over the state as of the last checkpoint, together with the values that `get` returns."""
        spaces = {_APPLICATION_PREFIX: self.application, _SYSTEM_PREFIX: self.system}

        def in_use(leaf: Leaf) -> bytes | None:
            if self._trie.leaf(leaf.key) is not leaf:  # written since; the next pass checks the key
                return leaf.value
            return spaces[leaf.key[:1]].settled(leaf.key, leaf.value)

        return Scrub(self._trie, in_use)
