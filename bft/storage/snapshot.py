"""The saved state: the blocks, and a head that identifies one stable checkpoint's snapshot and holds its certificate.

    head    u32 format version, u64 seq, 40 bytes name of the top block, u32 replica, u32 length of the cluster's name,
            the cluster's name, the certificate as in the WAL

The head is written like a block, after the snapshot's blocks and before any block of the previous snapshot is deleted.
After a crash, the file therefore contains the entire snapshot that its head refers to.  Integers are big endian.
"""

import asyncio
import shutil
import struct
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bft.common.codec import Limits
from bft.common.quantities import size_text
from bft.consensus.effects import Stable
from bft.consensus.scheduling.disk_guard import RESERVE_BYTES, DiskUse, lacking_for_copy
from bft.errors import DataDirectoryError, ForeignDataError
from bft.protocol.messages import CheckpointCertificate, Seq
from bft.protocol.parameters import Beginning
from bft.state.blocks import StateDamage
from bft.state.nodes import GENERATION_BYTES, NAME_BYTES
from bft.storage.block_file import BlockFile
from bft.storage.block_format import HEAD, INDEX_FILE, replace_files
from bft.storage.defragmentation import NotDefragmented, defragment
from bft.storage.disk_space import DiskSpace
from bft.storage.files import remove, stopping_on_error, touch
from bft.storage.records import RecordType, WalEntry, decode_record, encode_record
from bft.storage.salvage import Reading, read_all
from bft.storage.wal_format import Identity, other_format

FORMAT_VERSION: Final = 8
STATE: Final = "state"
DAMAGE_REPORT: Final = "damage"  # next to STATE; if not empty, the next start copies the intact blocks to a new file
_SALVAGED: Final = "salvaged"  # in STATE; means that blocks may be missing from the head's snapshot
_REWRITTEN: Final = "state.tmp"  # new files, until they replace the old files
_HEAD: Final = struct.Struct(f">IQ{NAME_BYTES}sII")
_REPAIR: Final = "run `bft replica repair` to discard it and rejoin the cluster from the other replicas"


@dataclass(frozen=True, slots=True)
class Saved:
    """The saved state, whose blocks are in the store."""

    certificate: CheckpointCertificate
    name: bytes  # identifies the top block, whose hash is the certified root
    is_salvaged: bool  # blocks may be missing


def report_damage(directory: Path, damage: StateDamage) -> bool:
    """Record damage so that the next start salvages the state.  Raises OSError.

    Returns False if the state was already salvaged and has not been replaced since.
    """
    with DiskSpace(directory).reserve_in_use(), (directory / DAMAGE_REPORT).open("a") as report:
        report.write(f"{damage}\n")
    return not (directory / STATE / _SALVAGED).exists()


def salvage_if_reported(directory: Path) -> str | None:
    """Salvage the intact blocks if damage was reported, and return the first line of the report.

    If there is no space for a full copy, a damaged file is replaced with a partial copy, because the peers have the
    rest.  An intact file is kept in that case, because an unrelated crash may have written a report on every replica.

    The caller must hold the directory's lock.  Raises OSError or EnvironmentFailure.
    """
    report = directory / DAMAGE_REPORT
    state = directory / STATE
    copy = directory / _REWRITTEN
    report.touch(mode=0o600)
    text = report.read_text(errors="replace")
    if not text:
        return None
    if (state / INDEX_FILE).exists():
        shutil.rmtree(copy, ignore_errors=True)
        with DiskSpace(directory).reserve_in_use():
            touch(state / _SALVAGED)
            if read_all(state, copy) is not Reading.NO_SPACE or read_all(state) is Reading.DAMAGED:
                replace_files(state, copy)
            else:
                shutil.rmtree(copy)
    report.write_bytes(b"")
    return text.partition("\n")[0]


class SnapshotStore:
    """The saved state in a data directory.  It is not thread-safe."""

    def __init__(self, directory: Path, identity: Identity, limits: Limits, *, sync: bool = True) -> None:
        """Open or create the store.  Raises DataDirectoryError, StorageFailure or EnvironmentFailure."""
        self.path: Final = directory / STATE
        self.limits = limits  # for the epoch whose certificates are read
        self._identity = identity
        self._disk_space = DiskSpace(directory)
        self._scratch = directory / _REWRITTEN
        shutil.rmtree(self._scratch, ignore_errors=True)
        try:
            self.blocks: Final = BlockFile(self.path, self._disk_space, sync=sync)
        except StateDamage as damage:
            raise _damaged(self.path, "LMDB could not open its index file") from damage

    def load(self) -> Saved | None:
        """Return the saved state, or None if there is none.  No blocks are read.  Raises DataDirectoryError."""
        try:
            head = self.blocks.get(HEAD)
        except StateDamage as damage:
            raise _damaged(self.path, "its head is corrupt") from damage
        return None if head is None else decode_head(head, self.path, self._identity, self.limits)

    def save(self, certificate: CheckpointCertificate, name: bytes) -> None:
        """Make a certified snapshot the saved state.

        The change becomes durable together with the writes so far.  Raises the same errors as `BlockFile.put`.
        """
        cluster = self._identity.cluster.encode()
        fields = (FORMAT_VERSION, certificate.seq, name, self._identity.replica, len(cluster))
        self.blocks.put(HEAD, _HEAD.pack(*fields) + cluster + encode_record(Stable(certificate)).payload)

    async def commit(self) -> None:
        """Wait until all writes so far are durable.  Raises the same errors as `BlockFile.flush`."""
        blocks = self.blocks
        enough = blocks.commits_until_saved
        while blocks.commits < enough and (commit := blocks.begin_commit()) is not None:
            with suppress(Exception):  # `end_commit` raises the translated failure
                await asyncio.shield(asyncio.wrap_future(commit))
            if blocks.is_under_way(commit):  # otherwise a write has already finished the commit
                blocks.end_commit()

    def on_durable(self) -> None:
        """Clear the salvage marker and restore the reserve once a saved state is durable.  Raises StorageFailure."""
        with stopping_on_error(self.path):
            if (self.path / _SALVAGED).exists():
                remove(self.path / _SALVAGED)
            self._disk_space.keep_reserve()

    def disk_use(self, *, unstored_bytes: int = 0) -> DiskUse:
        """Return the current disk usage.  Raises StorageFailure or StateDamage.

        `unstored_bytes` is the amount of data that has not been written as blocks yet.
        """
        with stopping_on_error(self.path):
            self.blocks.is_committing()  # so that a finished commit does not count twice
            size, used, slivers = self.blocks.sizes
            free = self._disk_space.available_bytes - RESERVE_BYTES
            free_files = self._disk_space.free_files
        return DiskUse(free, size - used, used, self.blocks.unsaved_bytes + unstored_bytes, slivers, free_files)

    async def defragment(self) -> None:
        """Return unused space to the file system.  See `defragmentation.defragment` for the errors."""
        lacking = lacking_for_copy(self.disk_use())
        if lacking > 0:
            raise NotDefragmented(
                f"not enough disk space for a copy of the state, which needs {size_text(lacking, rounded=True)} more: "
                "delete more data or enlarge the disk"
            )
        await defragment(self.blocks, self._scratch, self._disk_space)
        self._disk_space.keep_reserve()

    def close(self) -> None:
        self.blocks.close()


def _damaged(path: Path, damage: str) -> DataDirectoryError:
    return DataDirectoryError(f"{path}: the saved state is damaged: {damage}: {_REPAIR}")


def _fields(row: bytes, path: Path) -> tuple[int, Seq, bytes, int, int]:
    version = int.from_bytes(row[:4])
    if version != FORMAT_VERSION:
        raise ForeignDataError(other_format(path, version, FORMAT_VERSION))
    return _HEAD.unpack_from(row)


def seq_in(row: bytes, path: Path) -> Seq:
    """Return the checkpoint's sequence number from the head of the state at `path`.  Raises ForeignDataError."""
    return _fields(row, path)[1]


def top_name_in(row: bytes, path: Path) -> bytes:
    """Return the name of the top block from the head of the state at `path`.  Raises ForeignDataError."""
    return _fields(row, path)[2]


def decode_head(row: bytes, path: Path, identity: Identity, limits: Limits) -> Saved:
    """Decode the head of the state at `path`.  Raises DataDirectoryError."""
    _, seq, name, replica, cluster_bytes = _fields(row, path)
    certificate_at = _HEAD.size + cluster_bytes
    cluster = row[_HEAD.size : certificate_at].decode("utf-8", "replace")
    if (cluster, replica) != (identity.cluster, identity.replica):
        raise ForeignDataError(  # the WAL was read before, and is this replica's
            f"{path}: belongs to replica {replica} of cluster {cluster}, not to replica "
            f"{identity.replica} of {identity.cluster}, whose WAL is in the same directory: move this replica's "
            "own state back, or run `bft replica repair --force` to set both aside and rejoin from the other replicas"
        )
    root = name[GENERATION_BYTES:]
    is_salvaged = (path / _SALVAGED).exists()
    if 0 < seq <= limits.parameters.begins.seq:  # certified by an earlier epoch's replicas
        return Saved(CheckpointCertificate((), Beginning(seq, root)), name, is_salvaged)
    record = decode_record(WalEntry(RecordType.STABLE, seq, row[certificate_at:]), limits)
    if not isinstance(record, Stable) or (record.certificate.seq, record.certificate.root) != (seq, root):
        raise _damaged(path, "its certificate belongs to a different state")
    return Saved(record.certificate, name, is_salvaged)
