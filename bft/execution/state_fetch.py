"""The receiving side of a state transfer, which fetches a certified state to replace an outdated or wrong one."""

from collections.abc import Callable, Iterable
from hashlib import sha256
from itertools import islice
from typing import Final

from bft.state.nodes import HASH_BYTES
from bft.state.snapshot import Snapshot
from bft.state.store import Store
from bft.state.transfer import StateSync


class StateFetch:
    """Runs at most one state transfer at a time.  `bft.consensus.recovery.state_transfer` decides whom to ask and when.

    `adopt` has the same meaning as for `HeldCheckpoints`.  Any method may raise StateDamage.
    """

    def __init__(self, store: Store, adopt: Callable[[int, Snapshot], None]) -> None:
        self._store: Final = store
        self._adopt: Final = adopt
        self._sync: tuple[int, StateSync] | None = None

    @property
    def is_syncing(self) -> bool:
        return self._sync is not None

    def begin_sync(self, seq: int, root: bytes) -> None:
        """Start fetching checkpoint `seq` with the certified `root`.  The local state is unchanged in the meantime.

        If a sync is already in progress, this changes its target and keeps the nodes received so far.
        """
        if self._sync is None:
            self._store.retire()
            sync = StateSync(root, self._store.remnants)
        else:
            sync = self._sync[1].towards(root)
        self._sync = seq, sync

    def begin_repair(self, seq: int, root: bytes) -> bytes:
        """Start fetching checkpoint `seq` to replace a wrong local state.

        Returns the root of the local state, or zeros if there is none.  The checkpoints from `seq` onwards are
        released, because they may be wrong too.
        """
        store = self._store
        store.retire()
        store.remnants.distrust()
        store.suspect = store.pinned.get(seq, store.latest)
        store.pinned = {at: snapshot for at, snapshot in store.pinned.items() if at < seq}
        self._sync = seq, StateSync(root, store.remnants)
        return bytes(HASH_BYTES) if store.suspect is None else store.suspect.root

    def differences(self, limit: int) -> list[tuple[bytes, bytes | None, bytes | None]]:
        """Return the first keys whose values were wrong, each with the SHA-256 of the wrong and the correct value.

        Call this right after a wrong state has been replaced.  The list is empty if there was no local state, and on
        any later call.
        """
        suspect = self._store.suspect
        self._store.suspect = None
        repaired = self._store.latest
        if suspect is None or repaired is None:
            return []
        keys = {
            *islice(repaired.keys_differing_in(suspect), limit),
            *islice(suspect.keys_differing_in(repaired), limit),
        }
        return [(key, _digest(suspect.get(key)), _digest(repaired.get(key))) for key in sorted(keys)[:limit]]

    def missing_nodes(self, limit: int, bytes_max: int) -> dict[bytes, int]:
        """Return the names of the next nodes to request.  See `StateSync.missing`."""
        return {} if self._sync is None else self._sync[1].missing(limit, bytes_max)

    def wants_node(self, name: bytes) -> bool:
        return self._sync is not None and self._sync[1].wants(name)

    def accept_node(self, name: bytes, block: bytes) -> bool:
        """Store a node from a peer.  Return False, changing nothing, if its hash does not match the certified tree."""
        return self._sync is not None and self._sync[1].accept(name, block)

    def requeue_nodes(self, names: Iterable[bytes]) -> None:
        if self._sync is not None:
            self._sync[1].requeue(names)

    def collect_garbage(self) -> None:
        """Delete some blocks that the received nodes replace."""
        self._store.collect_garbage()

    def sync_complete(self) -> bool:
        return self._sync is not None and self._sync[1].complete

    def sync_progress(self) -> tuple[int, int]:
        """Return the number of nodes received and the number known to be missing, or (0, 0) if not syncing."""
        return (0, 0) if self._sync is None else self._sync[1].progress

    def finish_sync(self) -> None:
        """Adopt the fetched state and hold it as a checkpoint.  Raises RuntimeError if the sync is not complete."""
        if self._sync is None:
            raise RuntimeError("no state is being fetched")
        seq, sync = self._sync
        fetched = sync.result()
        self._store.retire()
        self._adopt(seq, fetched)
        self._sync = None


def _digest(value: bytes | None) -> bytes | None:
    return None if value is None else sha256(value).digest()
