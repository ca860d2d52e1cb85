"""The rounds' `Disk`, backed by the data directory.  Threads do the writing and report back on the event loop."""

import asyncio
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NoReturn

from bft.consensus.effects import Record
from bft.consensus.scheduling.disk_guard import DiskUse
from bft.protocol.messages import CheckpointCertificate, Seq
from bft.replica import logs
from bft.replica.monitoring.spare_time import SpareTime
from bft.replica.rounds.saves import Saves
from bft.storage.directory import DataDirectory
from bft.storage.disk_space import DiskFull

_log = logs.OWN


class DataDisk:
    """An implementation of `Disk` on top of a data directory.

    `on_synced` is called with the number of each WAL write once it is durable, and `on_truncated` after each
    truncation.
    """

    def __init__(
        self, data: DataDirectory, on_synced: Callable[[int], None], on_truncated: Callable[[Seq], None]
    ) -> None:
        self._data: Final = data
        self._on_synced = on_synced
        self._on_truncated = on_truncated
        self._spare_time = SpareTime()
        self._last_write: asyncio.Future[None] | None = None
        self._is_commit_due = asyncio.Event()
        self._saved: Seq | None = None  # the new checkpoint in the next commit, if any

    @property
    def wal_bytes(self) -> int:
        return self._data.wal.bytes_written

    @property
    def unsaved_bytes(self) -> int:
        return 0 if self._data.snapshots is None else self._data.snapshots.blocks.unsaved_bytes

    def measure(self, *, unstored_bytes: int) -> DiskUse | None:
        """Measure the disk's space, or return None if no state is saved.  Raises StorageFailure."""
        return None if self._data.snapshots is None else self._data.snapshots.disk_use(unstored_bytes=unstored_bytes)

    # --- the WAL

    def append(self, records: Sequence[Record], number: int, *, is_idle: bool) -> None:
        """Append records to the WAL.  Raises StorageFailure if writing fails."""
        entries = [self._data.encode(record) for record in records]
        written = self._data.wal.append(entries, spare_ns=self._spare_time.expected_ns() if is_idle else 0)
        if written.done():
            written.result()
            self._on_synced(number)
        else:
            self._last_write = written
            written.add_done_callback(partial(self._on_written, number))

    def _on_written(self, number: int, written: asyncio.Future[None]) -> None:
        if written.exception() is None and not self._data.wal.failed.done():
            self._on_synced(number)

    def truncate(self, seq: Seq, *, saved: Seq) -> None:
        self._data.wal.truncate(seq, saved=saved)
        self._on_truncated(seq)

    async def drain(self) -> None:
        """Wait until all WAL writes so far have finished.  Raises StorageFailure if one of them failed."""
        if self._last_write is not None:
            await asyncio.shield(self._last_write)

    async def fail_with_wal(self) -> NoReturn:
        """Wait until the WAL fails and raise its StorageFailure, which might otherwise go unnoticed."""
        raise await asyncio.shield(self._data.wal.failed)

    # --- the saved state

    def save(self, certificate: CheckpointCertificate, name: bytes) -> None:
        if self._data.snapshots is not None:
            self._data.snapshots.save(certificate, name)
            self._saved = certificate.seq

    def commit(self) -> None:
        self._is_commit_due.set()

    async def run_commits(self, saves: Saves) -> NoReturn:
        """Commit the state whenever `saves` asks for it, until cancelled.  Raises StorageFailure or StateDamage."""
        store = self._data.snapshots
        while True:
            await self._is_commit_due.wait()
            self._is_commit_due.clear()
            seq = self._saved
            began = time.monotonic()
            try:
                if store is not None:
                    await store.commit()
            except DiskFull as error:
                _log.warning(
                    "could not save a snapshot, so the WAL keeps growing: delete data or free disk space",
                    error=str(error),
                )
                saves.on_disk_full(exceeds_quota=error.exceeds_quota)
                continue
            if store is not None and seq is not None:
                if self._saved == seq:
                    self._saved = None
                store.on_durable()
                _log.debug("snapshot saved", seq=seq, seconds=round(time.monotonic() - began, 3))
            saves.on_committed()
