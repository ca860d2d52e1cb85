"""Freeing disk space when the disk runs low, when unused space outgrows the state, or on an administrator's request."""

import asyncio
import time
from typing import Final

from bft.common.config.status import Defragmenting
from bft.consensus.scheduling.disk_guard import DiskUse, room_of, should_defragment
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.messages import DiskRoom
from bft.replica import logs
from bft.storage.defragmentation import NotDefragmented
from bft.storage.directory import DataDirectory
from bft.storage.disk_space import DiskFull
from bft.storage.snapshot import SnapshotStore

_TURN_S: Final = 0.5
_RETRY_S: Final = 2.0  # after this time a full disk may have free space
_UNASKED_RETRY_S: Final = 60.0
_log = logs.OWN


class DiskKeeper:
    """The background task that collects garbage and defragments the saved state.

    It does nothing if the replica saves no state (`durability = "memory"`).
    """

    def __init__(self, data: DataDirectory, state: ReplicatedState) -> None:
        self._data: Final = data
        self._state: Final = state
        self._is_asked = False
        self._failure = ""  # why the most recently requested defragmentation failed

    def _use(self, store: SnapshotStore) -> DiskUse:
        return store.disk_use(unstored_bytes=self._state.unstored_bytes)

    def ask_to_defragment(self) -> None:
        """Request a defragmentation.  It starts shortly, unless one is already in progress."""
        self._is_asked = self._data.snapshots is not None

    def document(self) -> Defragmenting:
        """Return the state of the requested defragmentation, for the status document."""
        return Defragmenting(is_running=self._is_asked, failure=self._failure)

    async def run(self) -> None:
        """Free space until cancelled.  Raises StorageFailure or StateDamage."""
        store = self._data.snapshots
        unasked_from_s = 0.0
        while store is not None:
            await asyncio.sleep(_TURN_S)
            is_asked = self._is_asked
            failure = ""
            use = self._use(store)
            is_due = is_asked or (time.monotonic() > unasked_from_s and should_defragment(use, is_asked=False))
            if not is_due and room_of(use) is DiskRoom.AMPLE:
                continue
            try:
                await self._delete_garbage(store)
                if should_defragment(self._use(store), is_asked=is_asked) and (
                    is_asked or time.monotonic() > unasked_from_s
                ):
                    await store.defragment()
                    _log.info("defragmented the state's file", bytes=store.blocks.sizes.files)
            except NotDefragmented as error:
                failure = str(error)
                unasked_from_s = time.monotonic() + _UNASKED_RETRY_S
                _log.warning("could not defragment the state's file", reason=failure)
            except DiskFull:
                failure = "there is not enough disk space for the state; free some space or enlarge the disk"
                await asyncio.sleep(_RETRY_S)
            if is_asked:
                self._is_asked = False
                self._failure = failure

    async def _delete_garbage(self, store: SnapshotStore) -> None:
        """Free all unused blocks now, which would otherwise only happen as further batches are executed."""
        while True:
            unsaved = store.blocks.unsaved_bytes
            self._state.checkpoints.collect_garbage()
            if store.blocks.unsaved_bytes == unsaved:
                break
            await asyncio.sleep(0)
        await store.commit()
