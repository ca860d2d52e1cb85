"""The saved state: blocks, and a head that names the snapshot of one stable checkpoint, with the certificate.

    head    u32 format version, u64 seq, 40 bytes name of the top block, u32 replica, u32 length of the cluster's name,
            the cluster's name, the certificate as in the WAL

The head is written like a block, after the snapshot's blocks and before any block of the previous snapshot is deleted.
So after a crash the file has the whole snapshot that its head names.  Integers are big endian.
"""

import asyncio
import shutil
import struct
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bft.codec import Limits
from bft.core.effects import Stable
from bft.errors import DataDirectoryError, ForeignDataError, StorageFailure
from bft.protocol.messages import CheckpointCertificate, Seq
from bft.protocol.parameters import Beginning
from bft.scheduling.disk_guard import RESERVE_BYTES, DiskUse, lacking_for_copy
from bft.state.blocks import StateDamage
from bft.state.nodes import GENERATION_BYTES, NAME_BYTES
from bft.storage.block_file import BlockFile
from bft.storage.block_format import HEAD, INDEX_FILE, replace_files
from bft.storage.defragmentation import NotDefragmented, defragment
from bft.storage.disk_space import DiskSpace
from bft.storage.files import remove, touch
from bft.storage.records import RecordType, WalEntry, decode_record, encode_record
from bft.storage.salvage import Reading, read_all
from bft.storage.wal_format import Identity, other_format

FORMAT_VERSION: Final = 8
STATE: Final = "state"
DAMAGE_REPORT: Final = "damage"  # beside STATE; if not empty, the next start copies the sound blocks to a new file
_SALVAGED: Final = "salvaged"  # in STATE: the head's snapshot may lack blocks
_REWRITTEN: Final = "state.tmp"  # new files, until they replace the old files
_HEAD: Final = struct.Struct(f">IQ{NAME_BYTES}sII")
_REPAIR: Final = "run `bft replica repair` to discard it and rejoin from the others"


@dataclass(frozen=True, slots=True)
class Saved:
    """The saved state, whose blocks are in the store."""

    certificate: CheckpointCertificate
    name: bytes  # of the top block, whose hash is the certified root
    is_salvaged: bool  # blocks may be missing


def report_damage(directory: Path, damage: StateDamage) -> bool:
    """Have the next start salvage the state.  False if the last salvaged state is not replaced yet.  Raises OSError."""
    with DiskSpace(directory).reserve_in_use(), (directory / DAMAGE_REPORT).open("a") as report:
        report.write(f"{damage}\n")
    return not (directory / STATE / _SALVAGED).exists()


def salvage_if_reported(directory: Path) -> str | None:
    """If damage was reported, replace the file by a file with the sound blocks, and return the report's first line.

    Without space for the whole copy, a damaged file is replaced by a part, because the peers have the rest.  A sound
    file stays then: a crash with another cause may have written a report at every replica.

    The caller holds the directory's lock.  Raises OSError or EnvironmentFailure.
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
    """The saved state in a data directory, for one thread."""

    def __init__(self, directory: Path, identity: Identity, limits: Limits, *, sync: bool = True) -> None:
        """Open or create.  Raises DataDirectoryError, StorageFailure or EnvironmentFailure."""
        self.path: Final = directory / STATE
        self.limits = limits  # of the epoch whose certificates are read
        self._identity = identity
        self._disk_space = DiskSpace(directory)
        self._scratch = directory / _REWRITTEN
        shutil.rmtree(self._scratch, ignore_errors=True)
        try:
            self.blocks: Final = BlockFile(self.path, self._disk_space, sync=sync)
        except StateDamage as damage:
            raise _damaged(self.path, "LMDB cannot open its file") from damage

    def load(self) -> Saved | None:
        """The saved state, if there is one; reads no block.  Raises DataDirectoryError."""
        try:
            head = self.blocks.get(HEAD)
        except StateDamage as damage:
            raise _damaged(self.path, "its head is not what was written") from damage
        return None if head is None else decode_head(head, self.path, self._identity, self.limits)

    def save(self, certificate: CheckpointCertificate, name: bytes) -> None:
        """Make the certified snapshot the saved state; durable with the writes so far.  Raises as `BlockFile.put`."""
        cluster = self._identity.cluster.encode()
        fields = (FORMAT_VERSION, certificate.seq, name, self._identity.replica, len(cluster))
        self.blocks.put(HEAD, _HEAD.pack(*fields) + cluster + encode_record(Stable(certificate)).payload)

    async def commit(self) -> None:
        """Return once all writes so far are durable.  Raises as `BlockFile.flush`."""
        blocks = self.blocks
        enough = blocks.commits_until_saved
        while blocks.commits < enough and (commit := blocks.begin_commit()) is not None:
            with suppress(Exception):  # `end_commit` raises the failure, in our words
                await asyncio.shield(asyncio.wrap_future(commit))
            if blocks.is_under_way(commit):  # otherwise a write has ended the commit meanwhile
                blocks.end_commit()

    def on_durable(self) -> None:
        """A saved state is durable.  Raises StorageFailure."""
        try:
            if (self.path / _SALVAGED).exists():
                remove(self.path / _SALVAGED)
            self._disk_space.keep_reserve()
        except OSError as error:
            raise StorageFailure.of_file(self.path, error) from error

    def disk_use(self, *, unstored_bytes: int = 0) -> DiskUse:
        """The disk's numbers; `unstored_bytes` are not blocks yet.  Raises StorageFailure or StateDamage."""
        try:
            self.blocks.is_committing()  # so that a finished commit does not count twice
            size, used, slivers = self.blocks.sizes
            free = self._disk_space.available_bytes - RESERVE_BYTES
            free_files = self._disk_space.free_files
        except OSError as error:
            raise StorageFailure.of_file(self.path, error) from error
        return DiskUse(free, size - used, used, self.blocks.unsaved_bytes + unstored_bytes, slivers, free_files)

    async def defragment(self) -> None:
        """Give the gaps back to the file system.  Raises as `bft.storage.defragmentation.defragment`."""
        lacking = lacking_for_copy(self.disk_use())
        if lacking > 0:
            raise NotDefragmented(
                f"a copy of the state needs {(lacking >> 20) + 1} MiB more than the disk has left: delete more data, "
                "or enlarge the disk"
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
    """The checkpoint in the head of the state at `path`.  Raises ForeignDataError."""
    return _fields(row, path)[1]


def top_name_in(row: bytes, path: Path) -> bytes:
    """The name of the top block in the head of the state at `path`.  Raises ForeignDataError."""
    return _fields(row, path)[2]


def decode_head(row: bytes, path: Path, identity: Identity, limits: Limits) -> Saved:
    """Read the head of the state at `path`.  Raises DataDirectoryError."""
    _, seq, name, replica, cluster_bytes = _fields(row, path)
    certificate_at = _HEAD.size + cluster_bytes
    cluster = row[_HEAD.size : certificate_at].decode("utf-8", "replace")
    if (cluster, replica) != (identity.cluster, identity.replica):
        raise ForeignDataError(  # the WAL was read before, and is this replica's
            f"{path}: belongs to replica {replica} of cluster {cluster}, not to replica "
            f"{identity.replica} of {identity.cluster}, whose WAL is beside it: put its own state "
            "back, or run `bft replica repair --force` to set both aside and rejoin from the others"
        )
    root = name[GENERATION_BYTES:]
    is_salvaged = (path / _SALVAGED).exists()
    if 0 < seq <= limits.parameters.begins.seq:  # certified by an earlier epoch's replicas
        return Saved(CheckpointCertificate((), Beginning(seq, root)), name, is_salvaged)
    record = decode_record(WalEntry(RecordType.STABLE, seq, row[certificate_at:]), limits)
    if not isinstance(record, Stable) or (record.certificate.seq, record.certificate.root) != (seq, root):
        raise _damaged(path, "its certificate is of another state")
    return Saved(record.certificate, name, is_salvaged)
