"""Saves the state of stable checkpoints, in a separate thread, while the protocol goes on."""

import asyncio
import contextlib
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import structlog

from bft.errors import StorageFailure
from bft.protocol.messages import GENESIS, CheckpointCertificate, Seq
from bft.state.trie import MerkleTrie
from bft.storage.disk_space import DiskFull
from bft.storage.snapshot import SnapshotStore

# After a save the writer is throttled for this many times the save's duration, and so needs at most a fifth of a core.
# Meanwhile only the truncation of the WAL waits.
_THROTTLE_FACTOR: Final = 4.0
_RETRY_S: Final = 10.0  # after this time a full disk may have free space
_SCRUB_EVERY_S: Final = 3600.0  # the saved state is read again, in at most a fiftieth of the time
_SCRUB_SHARE: Final = 50.0
_log = structlog.get_logger()


class SnapshotWriter:
    """Saves the latest stable checkpoint that the core asked for, and calls `on_saved` once the snapshot is durable.

    The writer saves certified states only, so recovery can start from any snapshot.
    """

    def __init__(self, store: SnapshotStore | None, on_saved: Callable[[Seq], None]) -> None:
        self._store = store
        self._on_saved = on_saved
        self._worker = ThreadPoolExecutor(1, thread_name_prefix="snapshot")
        self._saved: MerkleTrie | None = None  # in the store; the next save writes the difference
        self._saved_certificate: CheckpointCertificate = GENESIS
        self.scrubs = 0  # of the saved state, completed
        self.damaged = 0  # saved states that were damaged and rewritten
        self._certificate: CheckpointCertificate = GENESIS  # the latest known
        self._wanted: dict[Seq, MerkleTrie] = {}  # from the latest certified on: at most a window's checkpoints
        self._asked = asyncio.Event()
        self._hurried = asyncio.Event()

    def recovered(self, saved: MerkleTrie, certificate: CheckpointCertificate) -> None:
        """Note the state that was in the store at the start."""
        self._saved = saved
        self._saved_certificate = certificate
        self._certificate = certificate

    @property
    def saved_seq(self) -> Seq:
        """The sequence number of the snapshot; 0 if there is no snapshot."""
        return self._saved_certificate.seq

    def hurry(self) -> None:
        """Save quickly and stop throttling, because the replica waits for the next state to be on disk."""
        self._hurried.set()

    def want(self, seq: Seq, state: MerkleTrie) -> None:
        """Save the state at checkpoint `seq` soon after `seq` is stable, unless a later checkpoint overtakes `seq`."""
        if self._store is None:
            self._on_saved(seq)
            return
        self._wanted[seq] = state
        self._advance()

    def certified(self, certificate: CheckpointCertificate) -> None:
        """A checkpoint is stable."""
        if certificate.seq > self._certificate.seq:
            self._certificate = certificate
            self._advance()

    def _advance(self) -> None:
        stable = self._certificate.seq
        self._wanted = {seq: state for seq, state in self._wanted.items() if seq >= stable}
        if stable in self._wanted:
            self._asked.set()

    async def run(self) -> None:
        """Save states and scrub the snapshot, until cancelled. Raises StorageFailure."""
        scrub_at = time.monotonic() + _SCRUB_EVERY_S
        while True:
            # Not wait_for, which in Python 3.11 loses a cancellation that comes together with the event.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(max(0.0, scrub_at - time.monotonic())):
                    await self._asked.wait()
            if time.monotonic() >= scrub_at:  # also when there is always a state to save
                began = time.monotonic()
                await self._scrub()
                ended = time.monotonic()
                scrub_at = ended + max(_SCRUB_EVERY_S, _SCRUB_SHARE * (ended - began))
                continue
            self._asked.clear()
            certificate = self._certificate
            state = self._wanted.pop(certificate.seq, None)
            if state is None or state.root != certificate.root:  # only the certified state is saved
                continue
            began = time.monotonic()
            try:
                await asyncio.get_running_loop().run_in_executor(self._worker, self._save, certificate, state)
            except DiskFull as error:
                _log.warning("no snapshot saved, and the WAL grows: delete data, or free disk space", error=str(error))
                self._wanted.setdefault(certificate.seq, state)  # there may be no later one: an epoch can end here
                asyncio.get_running_loop().call_later(_RETRY_S, self._advance)
                continue
            self._saved = state
            self._saved_certificate = certificate
            self._on_saved(certificate.seq)
            took = time.monotonic() - began
            _log.debug("snapshot saved", seq=certificate.seq, seconds=round(took, 3))
            with contextlib.suppress(TimeoutError):  # as above
                async with asyncio.timeout(took * _THROTTLE_FACTOR):
                    await self._hurried.wait()

    async def _scrub(self) -> None:
        """Read the snapshot from the disk, and rewrite a damaged snapshot from memory."""
        store, saved, certificate = self._store, self._saved, self._saved_certificate
        if store is None or saved is None:
            return
        loop = asyncio.get_running_loop()
        damage = await loop.run_in_executor(self._worker, store.verify)
        self.scrubs += 1
        if damage is None:
            return
        self.damaged += 1
        _log.error("the snapshot on disk is damaged: rewriting it", path=str(store.path), damage=damage)
        await loop.run_in_executor(self._worker, store.replace_damaged, certificate, saved)
        damage = await loop.run_in_executor(self._worker, store.verify)
        if damage is not None:
            raise StorageFailure(f"{store.path}: damaged again as soon as it was written ({damage}): replace the disk")
        _log.warning("snapshot rewritten", seq=certificate.seq)

    def close(self) -> None:
        """Wait for a save to end."""
        if self._store is not None:
            self._store.interrupt()
        self._worker.shutdown(wait=True)

    def _save(self, certificate: CheckpointCertificate, state: MerkleTrie) -> None:
        if self._store is not None:
            self._store.save(certificate, state, since=self._saved, defer_sweep=self._hurried.is_set())
