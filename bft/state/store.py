"""The replicated working state: application keys, events, system keys, their Merkle root, and the kept snapshots."""

import sys
from copy import copy
from hashlib import sha256
from typing import Final, Self

from bft.invariants import invariant
from bft.rules.limits import OPERATION_WORK_MAX
from bft.state.blocks import Blocks
from bft.state.garbage import GarbageCollector
from bft.state.keyspace import KeySpace
from bft.state.nodes import GENERATION_BYTES, TreeNode, record_outline
from bft.state.overlay import Overlay
from bft.state.remnants import Remnants
from bft.state.scrub import Scrub
from bft.state.snapshot import Snapshot
from bft.state.working_tree import WorkingTree

_APPLICATION_PREFIX: Final = b"a"
_EVENT_PREFIX: Final = b"e"
_SYSTEM_PREFIX: Final = b"s"
# A changed node waits as long as it can, because the node may change again.  But the checkpoint must not stall the
# clients, so only as many nodes wait as the remaining batches can hash at this rate, besides their own changes.
_HASHED_A_BATCH: Final = 640


def application_key(key: bytes) -> bytes:
    """Return the key in the tree, for proofs, of a service's `key`."""
    return _APPLICATION_PREFIX + key


def event_key(key: bytes) -> bytes:
    """Return the key in the tree of the event log's `key`."""
    return _EVENT_PREFIX + key


def system_key(key: bytes) -> bytes:
    """Return the key in the tree of the framework's record `key`."""
    return _SYSTEM_PREFIX + key


class Store:
    """Three key spaces in one Merkle tree.

    A service gets `application` alone, and that key space puts a prefix before every key.  So no key that a service or
    a client chooses reaches a record of the framework in `system`, or an event in `events`.

    The tree gets the service's writes and events after each operation, and the system records at agreed points.  So the
    root does not depend on the order of the writes within an operation, or on when the framework writes a record.

    The snapshots `latest`, `pinned`, `saved` and `suspect` stay readable.  Any other may lose blocks at any time.
    """

    def __init__(self, uncounted: tuple[bytes, ...] = ()) -> None:
        self.blocks: Final = Blocks()
        self.latest: Snapshot | None = None  # the working tree's last snapshot
        self.pinned: dict[int, Snapshot] = {}  # checkpoints by sequence number
        self.saved: Snapshot | None = None  # the snapshot that the next start would find
        self.suspect: Snapshot | None = None  # the wrong state, during a repair
        self.remnants: Final = Remnants(self.blocks, self._tops)
        self._outlines: dict[bytes, tuple[bytes | None, bytes]] = {}  # so that `digest` hashes a value only once
        self._garbage: Final = GarbageCollector(self.blocks)
        self._tree = WorkingTree(self.blocks, None, self._garbage.on_drop)
        self._overlay: Overlay | None = None  # of a scratch copy
        self.application = KeySpace(_APPLICATION_PREFIX, self._tree, work_max=OPERATION_WORK_MAX, uncounted=uncounted)
        self.events = KeySpace(_EVENT_PREFIX, self._tree, work_max=sys.maxsize)
        self.system = KeySpace(_SYSTEM_PREFIX, self._tree, work_max=sys.maxsize)

    def scratch(self) -> Self:
        """A copy for a dry run of the next batch, of which only the key spaces may be used."""
        scratch: Self = copy(self)
        scratch._overlay = overlay = Overlay(self._tree)
        scratch.application = self.application.scratch(overlay)
        scratch.events = self.events.scratch(overlay)
        scratch.system = KeySpace(_SYSTEM_PREFIX, self._tree, work_max=sys.maxsize)  # never committed
        scratch.begin_batch()
        return scratch

    def get(self, tree_key: bytes) -> bytes | None:
        """The value that the working tree has under a key with its prefix."""
        return self._tree.get(tree_key)

    # --- work

    def begin_batch(self) -> None:
        """See `KeySpace.begin_batch`."""
        self.application.begin_batch(is_even=self._tree.is_even)

    def begin_query(self) -> None:
        """See `KeySpace.begin_query`."""
        self.application.begin_query(is_even=self._tree.is_even)

    @property
    def long_keys(self) -> int:
        """How many long keys the tree has: a number that `load` needs again."""
        return self._tree.long_keys

    # --- space

    @property
    def tally(self) -> tuple[int, int, int]:
        """`WorkingTree.grown`, `WorkingTree.replaced` and `KeySpace.key_credit`; of a scratch copy, as foreseen.

        Deferred writes count as made.
        """
        grown, replaced = (0, 0) if self._overlay is None else self._overlay.foresee()
        grown += self.application.deferred_bytes
        return self._tree.grown + grown, self._tree.replaced + replaced, self.application.key_credit

    @property
    def unstored_bytes(self) -> int:
        """See `WorkingTree.unstored_bytes`."""
        return self._tree.unstored_bytes

    # --- hashing

    def hash_ahead(self, batches_left: int) -> None:
        """Hash the changes that cannot wait for the checkpoint, which is `batches_left` batches away."""
        self._tree.store_nodes(_HASHED_A_BATCH * batches_left)

    def commit_system(self) -> None:
        """Give the system records to the tree.  Later roots depend on the call, as on `checkpoint`."""
        invariant(not self.application.deferred, "a batch has not ended")
        self.system.commit()
        self._outlines.clear()

    def checkpoint(self) -> Snapshot:
        """Return the state as a snapshot.  Later roots depend on the call, so all replicas call at the same points."""
        self.commit_system()
        self.latest = self._tree.snapshot()
        self.remnants.outdated_until = self.latest.generation
        return self.latest

    def digest(self) -> bytes:
        """Return a hash of the whole state: right after a checkpoint, the root.  Nothing depends on the call."""
        digest = self._tree.top_name()[GENERATION_BYTES:]
        for key, value in self.system.changes():
            if key not in self._outlines or self._outlines[key][0] is not value:
                self._outlines[key] = value, key if value is None else record_outline(key, value)
            digest = sha256(digest + self._outlines[key][1]).digest()
        return digest

    # --- another state

    def retire(self) -> None:
        """A fetched state is going to replace the working tree: make remnants of all trees in use.

        The garbage collector knows only the blocks that the working tree has dropped, and forgets them in a `load`.
        """
        self._garbage.collect({snapshot.generation for snapshot in self.kept()}, at_once=True)
        for top in (self._tree.top_name(), *[snapshot.name for snapshot in self.kept()]):
            self.remnants.add(top)

    def load(self, snapshot: Snapshot, *, long_keys: int = 0) -> None:
        """Replace everything by `snapshot`; ValueError, and nothing changed, if a key has no space."""
        spaces = (self.application, self.events, self.system)
        if sum([space.count_in(snapshot) for space in spaces]) != snapshot.usage().keys:
            raise ValueError("a key belongs to no key space")
        self.latest = snapshot
        # The blocks of later generations are the working tree's from now on.
        self.pinned = {seq: each for seq, each in self.pinned.items() if each.generation <= snapshot.generation}
        self.remnants.target = None
        self.remnants.outdated_until = snapshot.generation
        self.blocks.clear_cache()
        self._garbage.clear()
        self._tree = WorkingTree(self.blocks, snapshot, self._garbage.on_drop)
        self._tree.long_keys = long_keys
        for space in spaces:
            space.load(self._tree)

    # --- upkeep

    def collect_garbage(self) -> bool:
        """Delete some blocks that no snapshot in use holds; return whether the remnants may have more."""
        self._garbage.collect({snapshot.generation for snapshot in self.kept()})
        return self.remnants.sweep()

    def scrub(self) -> Scrub:
        """Begin a pass over all blocks.  The cache is emptied, so that no value lives long in memory unchecked."""
        self.blocks.clear_cache()
        return Scrub(self.blocks, self.kept)

    def kept(self) -> list[Snapshot]:
        """The snapshots that stay readable, `latest` first."""
        snapshots = (self.latest, *self.pinned.values(), self.saved, self.suspect)
        return list({each.name: each for each in snapshots if each is not None}.values())

    def _tops(self) -> list[bytes | TreeNode]:
        return [self._tree.top, *[snapshot.name for snapshot in self.kept()]]
