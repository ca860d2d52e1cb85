"""The replicated working state: application keys, events, system keys, their Merkle root, and the kept snapshots."""

import sys
from collections.abc import Iterator
from hashlib import sha256
from typing import Final, NamedTuple

from msgspec import Struct

from bft.protocol.contract.stores import prefix_end
from bft.protocol.invariants import invariant
from bft.protocol.rules.limits import OPERATION_WORK_MAX, STORE_KEY_OVERHEAD_BYTES
from bft.state.blocks import Blocks
from bft.state.garbage import GarbageCollector
from bft.state.keyspace import KeySpace
from bft.state.nodes import GENERATION_BYTES, TreeNode, record_outline
from bft.state.overlay import Overlay
from bft.state.remnants import Remnants
from bft.state.scrub import Scrub
from bft.state.snapshot import Snapshot
from bft.state.system_records import SystemRecord
from bft.state.tree_keys import APPLICATION_PREFIX, EVENT_PREFIX, SYSTEM_PREFIX
from bft.state.working_tree import WorkingTree

# A changed node is hashed as late as possible, because it may change again.  But the checkpoint must not stall clients,
# so only as many nodes wait as the remaining batches can hash at this rate, in addition to their own changes.
_HASHED_A_BATCH: Final = 640


class Tally(Struct, frozen=True):
    """Counters of bytes, whose change during a request gives its disk cost."""

    grown: int  # see `WorkingTree.grown`
    replaced: int  # see `WorkingTree.replaced`
    credit: int  # see `KeySpace.key_credit`


class PausedStore(NamedTuple):
    """A `Store` between two batches.  Each tree is represented by the name of its top block."""

    top: bytes  # of the working tree, as are the next three fields
    generation: int
    long_keys: int
    replaced: int
    system_changes: list[tuple[bytes, bytes | None]]  # not in the tree yet
    latest: bytes | None
    saved: bytes | None
    pinned: dict[int, bytes]


class KeySpaces:
    """The part of a `Store` that operations use.  A dry run has its own, which writes to an `overlay` of the tree."""

    def __init__(
        self, tree: WorkingTree, application: KeySpace, events: KeySpace, overlay: Overlay | None = None
    ) -> None:
        self._tree = tree
        self._overlay: Final = overlay
        self.application: Final = application
        self.events: Final = events
        self.system: Final = KeySpace(SYSTEM_PREFIX, tree, work_max=sys.maxsize)  # a dry run never commits it

    def scratch(self) -> KeySpaces:
        """Return a copy for a dry run of the next batch."""
        overlay = Overlay(self._tree)
        scratch = KeySpaces(self._tree, self.application.scratch(overlay), self.events.scratch(overlay), overlay)
        scratch.begin_batch()
        return scratch

    def get(self, tree_key: bytes) -> bytes | None:
        """Return the value of a prefixed key in the working tree."""
        return self._tree.get(tree_key)

    def begin_batch(self) -> None:
        """Start counting the work of a batch.  See `KeySpace.begin_batch`."""
        self.application.begin_batch(is_even=self._tree.is_even)

    def begin_query(self) -> None:
        """Start counting the work of a query.  See `KeySpace.begin_query`."""
        self.application.begin_query(is_even=self._tree.is_even)

    @property
    def tally(self) -> Tally:
        """The current counters of disk space.

        For a scratch copy these are estimates.  Deferred writes are counted as if they had been made.
        """
        grown, replaced = (0, 0) if self._overlay is None else self._overlay.estimate_space()
        grown += self.application.deferred_bytes
        return Tally(
            grown=self._tree.grown + grown, replaced=self._tree.replaced + replaced, credit=self.application.key_credit
        )


class Store(KeySpaces):
    """Three key spaces in one Merkle tree.

    A service can only access `application`, which adds a prefix to every key.  No key chosen by a service or client
    can therefore reach the framework's records in `system` or the events in `events`.

    The service's writes and events are applied to the tree after each operation, and the system records at agreed
    points.  As a result, the root depends neither on the order of writes within an operation nor on when the framework
    writes a system record.

    The snapshots `latest`, `pinned`, `saved` and `suspect` stay readable.  Any other may lose blocks at any time.
    """

    def __init__(self, uncounted: tuple[bytes, ...] = ()) -> None:
        self.blocks: Final = Blocks()
        self.latest: Snapshot | None = None  # the working tree's last snapshot
        self.pinned: dict[int, Snapshot] = {}  # checkpoints by sequence number
        self.saved: Snapshot | None = None  # the snapshot that the next start would find
        self.suspect: Snapshot | None = None  # a wrong state, while it is being replaced
        self.remnants: Final = Remnants(self.blocks, self._tops)
        self._outlines: dict[bytes, tuple[bytes | None, bytes]] = {}  # so that `digest` hashes a value only once
        self._garbage: Final = GarbageCollector(self.blocks)
        tree = WorkingTree(self.blocks, None, self._garbage.on_drop)
        application = KeySpace(APPLICATION_PREFIX, tree, work_max=OPERATION_WORK_MAX, uncounted=uncounted)
        super().__init__(tree, application, KeySpace(EVENT_PREFIX, tree, work_max=sys.maxsize))

    @property
    def long_keys(self) -> int:
        """The number of long keys in the tree, which must be saved and passed back to `load`."""
        return self._tree.long_keys

    @property
    def unstored_bytes(self) -> int:
        """The approximate disk space that the changed nodes will need."""
        return self._tree.unstored_bytes

    # --- hashing

    def hash_ahead(self, batches_left: int) -> None:
        """Hash the changes that cannot wait for the checkpoint, which is `batches_left` batches away."""
        self._tree.store_nodes(_HASHED_A_BATCH * batches_left)

    def commit_system(self) -> None:
        """Apply the system records to the tree.  Like `checkpoint`, this affects all later roots."""
        invariant(not self.application.deferred, "a batch has not ended")
        self.system.commit()
        self._outlines.clear()

    def checkpoint(self) -> Snapshot:
        """Return a snapshot of the state.  This affects later roots, so all replicas must call it at the same point."""
        self.commit_system()
        self.latest = self._tree.snapshot()
        self.remnants.outdated_until = self.latest.generation
        return self.latest

    def digest(self) -> bytes:
        """Return a hash of the whole state, without affecting later roots.  Right after a checkpoint it is the root."""
        digest = self._tree.top_name()[GENERATION_BYTES:]
        for key, value in self.system.changes():
            if key not in self._outlines or self._outlines[key][0] is not value:
                self._outlines[key] = value, key if value is None else record_outline(key, value)
            digest = sha256(digest + self._outlines[key][1]).digest()
        return digest

    # --- another state

    def retire(self) -> None:
        """Turn all trees in use into remnants, before a fetched state replaces the working tree.

        The garbage collector only knows about blocks that the working tree has dropped, and `load` clears even those.
        """
        self._garbage.collect({snapshot.generation for snapshot in self.kept()}, at_once=True)
        for top in (self._tree.top_name(), *[snapshot.name for snapshot in self.kept()]):
            self.remnants.add(top)

    def load(self, snapshot: Snapshot, *, long_keys: int = 0) -> None:
        """Replace the state with `snapshot`.  Raises ValueError, changing nothing, if a key is in no key space."""
        spaces = (self.application, self.events, self.system)
        if sum([space.count_in(snapshot) for space in spaces]) != snapshot.usage().keys:
            raise ValueError("the state contains a key that belongs to no key space")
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

    def pause(self) -> PausedStore:
        """Store all changed nodes, and return the rest for `resume`.  This affects no root."""
        tree = self._tree
        return PausedStore(
            top=tree.top_name(),
            generation=tree.generation,
            long_keys=tree.long_keys,
            replaced=tree.replaced,
            system_changes=self.system.changes(),
            latest=None if self.latest is None else self.latest.name,
            saved=None if self.saved is None else self.saved.name,
            pinned={seq: snapshot.name for seq, snapshot in self.pinned.items()},
        )

    def resume(self, paused: PausedStore) -> None:
        """Continue a paused store that has the same blocks.  Its garbage is left to the scrub, as after a restart."""
        self.load(Snapshot(self.blocks, paused.top), long_keys=paused.long_keys)
        self._tree.generation = paused.generation
        self._tree.replaced = paused.replaced
        self.remnants.outdated_until = paused.generation - 1
        for key, value in paused.system_changes:
            self.system.set(key.removeprefix(SYSTEM_PREFIX), value)
        self.latest = None if paused.latest is None else Snapshot(self.blocks, paused.latest)
        self.saved = None if paused.saved is None else Snapshot(self.blocks, paused.saved)
        self.pinned = {seq: Snapshot(self.blocks, name) for seq, name in paused.pinned.items()}

    def delete_service_data(self) -> None:
        """Delete the service's keys and events, but keep the system records.  Only `bft dev` does this."""
        for key in [key for key, _ in self._tree.items() if not key.startswith(SYSTEM_PREFIX)]:
            self._tree.delete(key)
        self.application.load(self._tree)
        self.events.load(self._tree)

    # --- upkeep

    def collect_garbage(self) -> bool:
        """Delete some blocks that no snapshot in use contains, and return whether the remnants may have more."""
        self._garbage.collect({snapshot.generation for snapshot in self.kept()})
        return self.remnants.sweep()

    @property
    def left_to_scrub(self) -> int:
        """The number of dropped blocks that the garbage collector has had no room to remember."""
        return self._garbage.left_to_scrub

    def scrub(self) -> Scrub:
        """Start a pass over all blocks, clearing the cache so that no value stays in memory unchecked for long."""
        self.blocks.clear_cache()
        return Scrub(self.blocks, self.kept)

    def kept(self) -> list[Snapshot]:
        """Return the snapshots that stay readable, starting with `latest`."""
        snapshots = (self.latest, *self.pinned.values(), self.saved, self.suspect)
        return list({each.name: each for each in snapshots if each is not None}.values())

    def _tops(self) -> list[bytes | TreeNode]:
        return [self._tree.top, *[snapshot.name for snapshot in self.kept()]]


class SystemRecords:
    """The system records of one state.  They are covered by its Merkle root, but the service cannot access them."""

    def __init__(self, keys: KeySpace) -> None:
        self._keys: Final = keys

    def get(self, kind: SystemRecord, suffix: bytes = b"") -> bytes | None:
        return self._keys.get(kind.prefix + suffix)

    def put(self, kind: SystemRecord, value: bytes | None, suffix: bytes = b"") -> None:
        """Write a system record, or delete it if `value` is None."""
        self._keys.set(kind.prefix + suffix, value)

    def items(self, kind: SystemRecord, *, start: bytes = b"", reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the suffix and value of each record of a kind whose suffix is at least `start`, ordered by suffix."""
        for key, value in self._keys.range(kind.prefix + start, prefix_end(kind.prefix), reverse=reverse):
            yield key.removeprefix(kind.prefix), value

    def usage(self, kind: SystemRecord) -> tuple[int, int]:
        """Return the number of records of a kind, and the size of their tree keys and values, without reading them."""
        count, size = self._keys.count(kind.prefix, prefix_end(kind.prefix))
        return count, size - count * STORE_KEY_OVERHEAD_BYTES
