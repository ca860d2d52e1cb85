"""Saves the state of stable checkpoints while the protocol goes on."""

import asyncio
import contextlib
import time
from collections.abc import Callable
from typing import Final

import structlog

from bft.execution.replicated_state import ReplicatedState
from bft.protocol.messages import GENESIS, CheckpointCertificate, Seq
from bft.storage.disk_space import DiskFull
from bft.storage.snapshot import SnapshotStore

_RETRY_S: Final = 2.0  # after this time a full disk may have free space
_FETCHED_EVERY_S: Final = 1.0  # a crash loses the blocks that a state transfer received in this time
_LAG_BYTES_MAX: Final = 64 << 20  # that the WAL may grow while a stable checkpoint is not durable
_log = structlog.get_logger()


class SnapshotWriter:
    """Saves the latest stable checkpoint that the core asked for, and calls `on_saved` once the snapshot is durable.

    The writer saves certified states only, so recovery can start from any snapshot.
    """

    def __init__(
        self,
        store: SnapshotStore | None,
        state: ReplicatedState,
        on_saved: Callable[[Seq], None],
        wake: Callable[[], None],
        wal_bytes: Callable[[], int],
    ) -> None:
        """`wake` is called when a full disk ends a lag.  `wal_bytes` returns the bytes that the WAL has written."""
        self._store = store
        self._state = state
        self._on_saved = on_saved
        self._wake = wake
        self._wal_bytes = wal_bytes
        self.saved_seq: Seq = 0  # of the durable snapshot, or without a store of the latest checkpoint; 0: none
        self._certificate: CheckpointCertificate = GENESIS  # the latest known
        self._wanted: set[Seq] = set()  # from the latest certified on: at most a window's checkpoints
        self._written: Seq | None = None  # the latest checkpoint that the store has, if that is not durable yet
        self._wal_bytes_then = 0  # when the first checkpoint that is not durable went to the store
        self._is_disk_full = False
        self._asked = asyncio.Event()

    def recovered(self, certificate: CheckpointCertificate) -> None:
        """Note the state that was in the store at the start."""
        self.saved_seq = certificate.seq
        self._certificate = certificate

    @property
    def lags(self) -> bool:
        """Whether the replica has to wait for a save, so that the WAL stays bounded.

        On a full disk the replica does not wait, because only further requests can free space.
        """
        if self._written is None or self._is_disk_full:
            return False
        return self._wal_bytes() - self._wal_bytes_then > _LAG_BYTES_MAX

    def want(self, seq: Seq) -> None:
        """Save the state at checkpoint `seq` soon after `seq` is stable, unless a later checkpoint overtakes `seq`."""
        if self._store is None:
            self.saved_seq = max(self.saved_seq, seq)
            self._on_saved(seq)
            return
        self._wanted.add(seq)
        self._advance()

    def certified(self, certificate: CheckpointCertificate) -> None:
        """A checkpoint is stable."""
        if certificate.seq > self._certificate.seq:
            self._certificate = certificate
            self._advance()

    def _advance(self) -> None:
        stable = self._certificate
        is_wanted = stable.seq in self._wanted
        self._wanted = {seq for seq in self._wanted if seq > stable.seq}
        if self._store is None or not is_wanted or self._state.root_at(stable.seq) != stable.root:
            return
        self._store.save(stable, self._state.save(stable.seq))
        if self._written is None:
            self._wal_bytes_then = self._wal_bytes()
        self._written = stable.seq
        self._asked.set()

    async def run(self) -> None:
        """Make the saved states durable, until cancelled. Raises StorageFailure or StateDamage."""
        store = self._store
        while store is not None:
            await _wait(self._asked, _FETCHED_EVERY_S)
            self._asked.clear()
            seq, wal_bytes, began = self._written, self._wal_bytes(), time.monotonic()
            if seq is None and not self._state.is_syncing:
                continue
            try:
                await _commit_all(store)
            except DiskFull as error:
                _log.warning("no snapshot saved, and the WAL grows: delete data, or free disk space", error=str(error))
                self._is_disk_full = True
                self._wake()
                await asyncio.sleep(_RETRY_S)
                continue
            self._is_disk_full = False
            if seq is None:
                continue
            self._wal_bytes_then = wal_bytes
            if not self._asked.is_set():
                self._written = None
            self.saved_seq = seq
            store.on_durable()
            self._on_saved(seq)
            _log.debug("snapshot saved", seq=seq, seconds=round(time.monotonic() - began, 3))


async def _commit_all(store: SnapshotStore) -> None:
    """Return once all writes so far are durable."""
    blocks = store.blocks
    enough = blocks.commits_until_saved
    while blocks.commits < enough and (commit := blocks.begin_commit()) is not None:
        with contextlib.suppress(Exception):  # `end_commit` raises the failure, in our words
            await asyncio.shield(asyncio.wrap_future(commit))
        if blocks.is_under_way(commit):  # otherwise a write has ended the commit meanwhile
            blocks.end_commit()


async def _wait(event: asyncio.Event, timeout_s: float) -> None:
    """Not wait_for, which in Python 3.11 loses a cancellation that comes together with the event."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
