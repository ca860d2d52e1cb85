"""Examining the data directory of a stopped replica, and setting damaged data aside.

Damage cannot be fixed in place, because a WAL with a hole has lost some unknown statement that the replica signed.
The replica therefore rejoins the cluster as if it had lost its disk.
"""

import shutil
import sys
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

from bft.common.codec import Limits
from bft.errors import DataDirectoryError, EnvironmentFailure, ForeignDataError, StorageFailure
from bft.state.blocks import Blocks, StateDamage
from bft.state.scrub import Scrub
from bft.state.snapshot import Snapshot
from bft.storage import wal_segments as segments
from bft.storage.block_format import INDEX_FILE
from bft.storage.directory import LOCK
from bft.storage.files import sync_directory
from bft.storage.journal import JOURNAL
from bft.storage.records import decode_records, of_epoch
from bft.storage.salvage import Reading, read_all
from bft.storage.snapshot import STATE, Saved, SnapshotStore
from bft.storage.wal import FileWal
from bft.storage.wal_format import Identity

ASIDE: Final = "discarded-"


class PartCondition(NamedTuple):
    """The condition of one part of the directory."""

    part: str
    sound: bool
    text: str


def is_lost(directory: Path) -> bool:
    """Return whether the WAL is missing, in which case there is nothing to repair.  Raises EnvironmentFailure."""
    try:
        return not FileWal.exists(directory)
    except OSError as error:
        raise EnvironmentFailure.of_file(directory, error) from error


def examine(directory: Path, identity: Identity, limits: Limits) -> list[PartCondition]:
    """Read the entire WAL and saved state, and report the condition of each.  The caller must hold the lock.

    Raises ForeignDataError, or StorageFailure if a read fails.
    """
    try:
        truncated = 0  # if the WAL cannot be read, any saved state is acceptable
        try:
            truncated, entries = segments.read(directory, identity)
            present = of_epoch(entries, limits.parameters.begins.seq) or ()
            for _ in decode_records(segments.load(present), limits, truncated=truncated):
                pass
            wal = PartCondition("wal", True, f"{len(present)} records for batches after {truncated}")
        except ForeignDataError:
            raise
        except DataDirectoryError as error:
            wal = PartCondition("wal", False, str(error))
        try:
            return [wal, PartCondition("state", True, _read_state(directory, identity, limits, truncated))]
        except ForeignDataError:
            raise
        except DataDirectoryError as error:
            return [wal, PartCondition("state", False, str(error))]
    except OSError as error:
        raise StorageFailure(f"{error.filename or directory}: {error.strerror}") from error


def set_aside(directory: Path, *, with_journal: bool = False) -> Path:
    """Durably move the directory's content into a new subdirectory, and return its path.  Raises StorageFailure.

    The WAL's base is moved last.  An interruption therefore leaves either no WAL or a WAL with missing segments, and a
    replica refuses to start from the latter.

    The journal normally stays, which is safe because the scrub verifies it.  Once set aside, it could no longer yield
    its space to the state.
    """
    number = 1
    while (aside := directory / f"{ASIDE}{number}").exists():
        number += 1
    staying = {LOCK, "lost+found"}  # the latter belongs to the file system
    if not with_journal or (directory / JOURNAL).is_mount():  # a mount point cannot be moved
        staying.add(JOURNAL)
    moving = [path for path in directory.iterdir() if path.name not in staying and not path.name.startswith(ASIDE)]
    try:
        aside.mkdir(mode=0o700)
        for path in sorted(moving, key=lambda path: (path.name.startswith(segments.BASE), path.name)):
            path.rename(aside / path.name)
        sync_directory(aside)
        sync_directory(directory)
    except OSError as error:
        raise StorageFailure(f"{error.filename or directory}: {error.strerror}") from error
    return aside


def discard(aside: Path) -> None:
    """Remove a directory that was set aside.  Raises StorageFailure."""
    try:
        shutil.rmtree(aside)
        sync_directory(aside.parent)
    except OSError as error:
        raise StorageFailure(f"{error.filename or aside}: {error.strerror}") from error


def _read_state(directory: Path, identity: Identity, limits: Limits, truncated: int) -> str:
    state = directory / STATE
    seq = 0
    if (state / INDEX_FILE).exists():
        if read_all(state) is Reading.DAMAGED:  # check this first, because a damaged page could crash this process
            raise DataDirectoryError(f"{state}: the saved state is damaged: its head or one of its blocks is corrupt")
        with closing(SnapshotStore(directory, identity, limits)) as store:
            saved = store.load()
            if saved is not None:
                _check_blocks(store, saved)
                seq = saved.certificate.seq
    if seq < truncated:
        raise DataDirectoryError(f"{state}: the state of checkpoint {truncated} or later is missing")
    return f"checkpoint {seq}, with the certified root" if seq else "no state has been saved yet"


def _check_blocks(store: SnapshotStore, saved: Saved) -> None:
    blocks = Blocks(store.blocks)
    blocks.is_spared = lambda _: True
    snapshot = Snapshot(blocks, saved.name)
    try:
        Scrub(blocks, lambda: [snapshot]).advance(sys.maxsize)
    except StateDamage as damage:
        raise DataDirectoryError(f"{store.path}: the saved state is damaged: {damage}") from damage
