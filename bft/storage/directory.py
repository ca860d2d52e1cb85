"""A replica's data directory, which is locked by one process and recovered at every start.

A replica without a WAL has either never run or lost its signed statements; `first_start` tells these cases apart.

A replica that has no WAL and is not starting for the first time is an amnesiac (docs/consensus.md, Restart).  This is
recorded durably, before any other write, in the file LOST.  The file remains until a WAL record says the same.
"""

import asyncio
import fcntl
import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from bft.common.codec import Limits
from bft.common.config.replica import FIRST_START, Durability
from bft.consensus.effects import Record
from bft.errors import DataDirectoryError, EnvironmentFailure
from bft.execution.kept_journal import HEADROOM_FILES
from bft.storage import log
from bft.storage.disk_space import DiskSpace
from bft.storage.files import remove, stopping_on_error, touch
from bft.storage.first_start import LOST, Marker, Volume
from bft.storage.journal import JournalWriter, give_way
from bft.storage.records import (
    WalEntry,
    decode_records,
    encode_record,
    epoch_begins,
    has_noted_loss,
    is_rejoining,
    of_epoch,
    still_needed,
)
from bft.storage.snapshot import Saved, SnapshotStore, salvage_if_reported
from bft.storage.wal import SEGMENT_BYTES, FileWal, MemoryWal, Wal
from bft.storage.wal_batches import WalBatches
from bft.storage.wal_format import Identity
from bft.storage.wal_segments import load

LOCK: Final = "LOCK"
_NEXT_SEGMENTS_BYTES: Final = 2 * SEGMENT_BYTES
_log = log.OWN


def begin(home: Path) -> None:
    """Prepare the replica in `home` for its first start.  Called by `bft cluster init`."""
    (home / "data").mkdir(mode=0o700)
    (home / FIRST_START).touch(mode=0o600)


def _ignore(written: asyncio.Future[None]) -> None:
    """Discard the result of a write.  This is safe because, if it failed, every later write fails too."""
    written.exception()


def _end_first_start(marker: Marker, volume: Volume) -> None:
    """Use up the first start, so that from now on a missing WAL is treated as lost."""
    if volume.is_begun:
        volume.mark_used()
    marker.spend()


def note_lost(path: Path, *, lost: bool) -> None:
    """Durably note whether the replica of this data directory may have forgotten statements that it signed.

    Call this between two epochs, because the WAL records of one epoch do not apply to the next.
    """
    if lost:
        touch(path / LOST)
    else:
        remove(path / LOST)


class DirectoryLock:
    """An exclusive lock on a data directory, held until `release` is called or the process exits."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor: Final = descriptor

    @classmethod
    def acquire(cls, directory: Path, *, rule: str = "only one instance of a replica may run at a time") -> Self:
        """Lock the directory.  Raises EnvironmentFailure, for example if another process holds the lock."""
        path = directory / LOCK
        try:
            if directory.parent.is_dir():
                directory.mkdir(mode=0o700, exist_ok=True)  # if deleted: the replica starts as an amnesiac
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except FileNotFoundError as error:
            raise EnvironmentFailure(
                f"{directory.parent}: no such directory; run `bft cluster init` to create it"
            ) from error
        except OSError as error:
            raise EnvironmentFailure.of_file(path, error) from error
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            holder = os.read(descriptor, 16).decode("ascii", "replace").strip() or "unknown"
            os.close(descriptor)
            raise EnvironmentFailure(
                f"{directory}: in use by process {holder}; {rule}: stop that process first"
            ) from error
        with suppress(OSError):  # on a full disk the lock works, and only the pid is missing
            os.ftruncate(descriptor, 0)
            os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)
        return cls(descriptor)

    def duplicate(self) -> DirectoryLock:
        """Return a copy.  The directory stays locked until both are released."""
        return DirectoryLock(os.dup(self.descriptor))

    def release(self) -> None:
        os.close(self.descriptor)

    def __enter__(self) -> None:
        """The end of a `with` block releases the lock."""

    def __exit__(self, *_: object) -> None:
        self.release()


@dataclass(frozen=True, slots=True)
class Recovered:
    """The state of a replica at the time it last stopped."""

    # In write order.  They are read lazily and only once, which may raise the same errors as `DataDirectory.open`.
    records: Iterable[Record]
    record_count: int
    saved: Saved | None  # None: nothing was saved yet
    amnesiac: bool = False  # the replica lost its signed statements
    rejoining: bool = False  # its WAL has noted such a loss, and it may not have saved a recent state since


class DataDirectory:
    """A replica's WAL and saved state, held under a lock.

    Create it with `open`, which also returns the recovered content and requires a running event loop.
    """

    def __init__(
        self,
        path: Path,
        lock: DirectoryLock,
        wal: Wal,
        snapshots: SnapshotStore | None,
        batches: WalBatches | None = None,
        *,
        sync: bool = False,
    ) -> None:
        self.journal: Final = JournalWriter(path, sync=sync)
        if snapshots is not None:
            snapshots.blocks.before_commit = self.journal.sync
        self.batches = batches  # None with `durability = "memory"`
        self._disk_space = DiskSpace(path)
        self.lock: Final = lock
        self.wal = wal
        self.snapshots = snapshots  # None with `durability = "memory"`

    def encode(self, record: Record) -> WalEntry:
        """Encode a record as the next entry to append to `wal`."""
        entry = encode_record(record)
        if self.batches is not None:
            self.batches.note(record, entry)
        return entry

    def enter_epoch(self, limits: Limits) -> None:
        """Start accepting the records of the next epoch, which begins at the saved state."""
        if isinstance(self.wal, FileWal):
            self.batches = WalBatches(self.wal, limits)
        self.wal.append((epoch_begins(limits.parameters.begins.seq),)).add_done_callback(_ignore)
        if self.snapshots is not None:
            self.snapshots.limits = limits

    @property
    def free_bytes(self) -> int:
        """The disk space that is left for the replica."""
        return self._disk_space.free_bytes

    @classmethod
    def open(
        cls,
        path: Path,
        marker: Path,
        identity: Identity,
        durability: Durability,
        limits: Limits,
        lock: DirectoryLock | None = None,
    ) -> tuple[DataDirectory, Recovered]:
        """Lock the directory, check it and recover its content.  `marker` is the path of the first-start marker.

        Pass `lock` if it is already held.  Raises EnvironmentFailure, DataDirectoryError or StorageFailure.
        """
        lock = lock or DirectoryLock.acquire(path)
        try:
            with stopping_on_error(path):
                return cls._open(lock, path, Marker(marker), identity, durability, limits)
        except BaseException:
            lock.release()
            raise

    @classmethod
    def _open(
        cls,
        lock: DirectoryLock,
        path: Path,
        marker: Marker,
        identity: Identity,
        durability: Durability,
        limits: Limits,
    ) -> tuple[DataDirectory, Recovered]:
        volume = Volume(path)
        lost = not (FileWal.exists(path) or marker.is_unused or volume.is_begun)
        if lost:
            touch(path / LOST)
        if durability is Durability.MEMORY:
            if FileWal.exists(path):
                raise DataDirectoryError(
                    f'{path}: contains a WAL, but durability = "memory" would ignore it and forget the votes already '
                    'cast: set durability to "fsync" or "os"'
                )
            _end_first_start(marker, volume)
            return cls(path, lock, MemoryWal(), None), Recovered((), 0, None, lost)
        disk_space = DiskSpace(path)
        give_way(path, lambda: _has_room_to_start(disk_space))
        if disk_space.free_bytes < _NEXT_SEGMENTS_BYTES and disk_space.use_reserve():
            _log.warning("the disk is full and the reserve is in use: delete data from the store, or enlarge the disk")
        sync = durability is Durability.FSYNC
        wal, found = FileWal.open(path, identity, sync=sync)
        begins_after = limits.parameters.begins.seq
        entries = of_epoch(found, begins_after)
        if entries is None:
            wal.append((epoch_begins(begins_after),)).add_done_callback(_ignore)  # precedes all statements
            entries = ()
        _end_first_start(marker, volume)
        damage = salvage_if_reported(path)
        if damage is not None:
            _log.warning("copied the state's intact blocks to a new file", damage=damage)
        snapshots = SnapshotStore(path, identity, limits, sync=sync)
        try:
            disk_space.keep_reserve()
            if has_noted_loss(entries):
                remove(path / LOST)
            amnesiac = (path / LOST).exists()
            saved = snapshots.load()
            rejoining = is_rejoining(entries)
            seq = 0 if saved is None else saved.certificate.seq
            if seq < wal.truncated:
                raise DataDirectoryError(
                    f"{path}: the saved state of checkpoint {wal.truncated} or later is missing: run "
                    "`bft replica repair` to rejoin the cluster from the other replicas"
                )
            if saved is not None:
                entries = still_needed(entries, seq)
            batches = WalBatches(wal, limits)
            records = decode_records(load(entries), limits, truncated=seq, index=batches.index)
        except BaseException:
            snapshots.close()
            raise
        recovered = Recovered(records, len(entries), saved, amnesiac, rejoining)
        return cls(path, lock, wal, snapshots, batches, sync=sync), recovered

    async def close(self) -> None:
        """Write any pending entries, close the files and release the lock."""
        await self.wal.close()
        if self.snapshots is not None:
            await asyncio.to_thread(self.snapshots.close)  # may be slow, and must not delay closing the connections
        self.journal.close()
        self.lock.release()


def _has_room_to_start(disk_space: DiskSpace) -> bool:
    free_files = disk_space.free_files
    return disk_space.free_bytes >= _NEXT_SEGMENTS_BYTES and (free_files is None or free_files >= HEADROOM_FILES)
