"""Taking, saving and adopting checkpoints of the replicated state, and holding them for peers and proofs."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from bft.state.blocks import BlockStore
from bft.state.scrub import Scrub
from bft.state.snapshot import Snapshot
from bft.state.store import Store
from bft.state.transfer import answer_for


class HeldCheckpoints:
    """The checkpoints that peers may still ask for, and the blocks that they consist of.

    `record_position` must write to the store whatever execution keeps only in memory.  `adopt` must make execution
    continue from a snapshot and hold it as a checkpoint.  Any method may raise StateDamage.
    """

    def __init__(
        self, store: Store, record_position: Callable[[], None], adopt: Callable[[int, Snapshot], None]
    ) -> None:
        self._store: Final = store
        self._record_position: Final = record_position
        self._adopt: Final = adopt
        self._is_replaying = False
        self._batches_left: int | None = None  # until the next checkpoint, after the last batch

    def take(self, seq: int) -> bytes:
        """Take checkpoint `seq` and return its root.  The checkpoint stays readable until it is released.

        This affects later roots, so all replicas must take the same checkpoints.
        """
        self._record_position()
        self._store.pinned[seq] = snapshot = self._store.checkpoint()
        return snapshot.root

    def hash_ahead(self, batches_left: int) -> None:
        """Do a batch's share of the work for the next checkpoint, which is `batches_left` batches away."""
        if not self._is_replaying:
            self._store.hash_ahead(batches_left)
        self._batches_left = batches_left
        self.collect_garbage()

    @contextmanager
    def replaying(self) -> Iterator[None]:
        """Postpone hashing until the `with` block ends.  No client is waiting, and it avoids hashing a node twice."""
        self._is_replaying = True
        try:
            yield
        finally:
            self._is_replaying = False
        if self._batches_left is not None:
            self._store.hash_ahead(self._batches_left)

    def release_below(self, seq: int, *, keep: frozenset[int] = frozenset()) -> None:
        """Release the checkpoints before `seq`, except those in `keep`."""
        pinned = self._store.pinned
        self._store.pinned = {held: snapshot for held, snapshot in pinned.items() if held >= seq or held in keep}

    def root_at(self, seq: int) -> bytes | None:
        snapshot = self.snapshot_at(seq)
        return None if snapshot is None else snapshot.root

    def roots(self) -> dict[int, bytes]:
        """Return the root of each checkpoint that is held, oldest first."""
        return {seq: self._store.pinned[seq].root for seq in sorted(self._store.pinned)}

    def snapshot_at(self, seq: int) -> Snapshot | None:
        """Return the snapshot of checkpoint `seq`, or None if it is not held.

        The snapshot is readable until it is released.  Its keys include their prefixes (`bft.state.store`).
        """
        return self._store.pinned.get(seq)

    def read_nodes(self, seq: int, names: Sequence[bytes], bytes_max: int) -> list[tuple[bytes, bytes]] | None:
        """Return (name, block) pairs from checkpoint `seq`, in the order requested, up to about `bytes_max` in total.

        Unknown names are skipped, but at least one node is returned if any of `names` exists.  Returns None if the
        checkpoint is not held.  The names come from a peer and may be arbitrary bytes; the caller limits their number.
        """
        snapshot = self.snapshot_at(seq)
        if snapshot is None:
            return None
        nodes: list[tuple[bytes, bytes]] = []
        size = 0
        for name in names:
            block = answer_for(snapshot, name)
            if block is None:
                continue
            size += len(name) + len(block)
            if nodes and size > bytes_max:
                break
            nodes.append((name, block))
        return nodes

    def restore(self, seq: int, exported: Iterable[bytes]) -> bytes:
        """Adopt the output of `Snapshot.export` as checkpoint `seq`, and return the root for the caller to verify.

        Raises ValueError and changes nothing if the blocks do not form a snapshot.
        """
        snapshot = Snapshot.from_export(self._store.blocks, exported)
        self._adopt(seq, snapshot)
        return snapshot.root

    # --- the blocks

    def keep_blocks_in(self, blocks: BlockStore) -> None:
        """Store blocks in `blocks` instead of in memory.  Call this before anything is executed, hashed or adopted."""
        self._store.blocks.store = blocks
        self._store.remnants.load()

    def save(self, seq: int) -> bytes:
        """Mark checkpoint `seq` as saved and return its name for `open`.  Its blocks are kept until the next `save`."""
        self._store.saved = snapshot = self._store.pinned[seq]
        return snapshot.name

    def open(self, seq: int, name: bytes) -> bytes:
        """Adopt a saved checkpoint and return the root for the caller to verify.  Raises ValueError if malformed."""
        snapshot = Snapshot(self._store.blocks, name)
        self._adopt(seq, snapshot)
        self._store.saved = snapshot
        return snapshot.root

    def open_salvaged(self, seq: int, name: bytes) -> bytes | None:
        """Adopt a saved checkpoint after damaged blocks were dropped.  Return its root, or None if it is incomplete."""
        is_complete = Snapshot(self._store.blocks, name).is_complete()
        if not is_complete:
            self._store.remnants.add(name)
        self._store.remnants.distrust()
        return self.open(seq, name) if is_complete else None

    def collect_garbage(self) -> bool:
        """Delete some unused blocks, and return whether a state transfer may have left more."""
        return self._store.collect_garbage()

    def scrub(self) -> Scrub:
        """Start a pass that checks for damaged blocks."""
        return self._store.scrub()
