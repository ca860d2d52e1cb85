"""The saved state: the items of one stable checkpoint in LMDB, with the checkpoint's certificate.

    head              "head": u32 CRC of the rest; u32 format version, u64 seq, 32 bytes Merkle root, u64 rows of items,
                      u64 rows of changes, u64 sweep, u32 replica, u32 length of the cluster's name, the name, the
                      certificate as in the WAL
    items, changes    as in `bft.storage.overlay`

A save writes the changes since the last save, in one synced transaction.  After a crash the file has the state before
or the state after the save, with the matching certificate.  LMDB's pages have no checksums, so the caller of `load`
compares the root of the items with the certified root.  Integers are big endian.
"""

import shutil
import struct
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from zlib import crc32

import lmdb

from bft.codec import Limits
from bft.core.effects import Stable
from bft.errors import BftError, DataDirectoryError, EnvironmentFailure, ForeignDataError, StorageFailure
from bft.invariants import invariant
from bft.protocol.messages import CheckpointCertificate
from bft.protocol.parameters import Beginning
from bft.state.trie import MerkleTrie
from bft.storage import disk_scrub
from bft.storage.damage import find_damage
from bft.storage.disk_space import AMPLE_BYTES, DiskFull, DiskSpace
from bft.storage.files import sync_directory
from bft.storage.overlay import Items
from bft.storage.records import RecordType, WalEntry, decode_record, encode_record
from bft.storage.wal_format import Identity, other_format

FORMAT_VERSION: Final = 3
STATE: Final = "state"
_REWRITTEN: Final = "state.tmp"  # a new file, until it replaces the old file
_HEAD_KEY: Final = b"head"
_CHECKSUM: Final = struct.Struct(">I")
_HEAD: Final = struct.Struct(">IQ32sQQQII")
# Of address space, or twice the file; doubled as needed.  The file is only as large as the content.
_MAP_BYTES: Final = 64 << 20
_SLACK: Final = 4  # file size over item size when all items change with each save
_SLACK_BYTES: Final = 8 << 20  # less is not worth writing the file anew
_REPAIR: Final = "run `bft replica repair` to discard it and rejoin from the others"


@dataclass(frozen=True, slots=True)
class Saved:
    """The saved state.  The items are read while the caller iterates, once and before the next save."""

    certificate: CheckpointCertificate
    items: Iterable[tuple[bytes, bytes]]  # sorted by path; the caller compares the root


class SnapshotStore:
    """The saved state in a data directory.  Methods block; only one thread at a time may use the store."""

    def __init__(
        self, directory: Path, identity: Identity, limits: Limits, *, sync: bool = True, name: str = STATE
    ) -> None:
        """Open or create.  Raises DataDirectoryError, StorageFailure or EnvironmentFailure."""
        self.path: Final = directory / name
        self._identity = identity
        self._limits = limits
        self._sync = sync
        self._root: bytes | None = None  # of the saved state; None if no state was saved or loaded
        self._head = b""  # of the saved state
        self._sweep = 0  # see `Items`
        self._reader: subprocess.Popen[str] | None = None  # reads the file for `verify`
        self.disk_space: Final = DiskSpace(directory)
        shutil.rmtree(directory / _REWRITTEN, ignore_errors=True)
        self._open(check=True)

    def _open(self, *, check: bool) -> None:
        """Open the file; with `check`, look for damage first, and make the file's name durable.

        Raises DataDirectoryError, StorageFailure or EnvironmentFailure.
        """
        try:
            self.path.mkdir(mode=0o700, exist_ok=True)
            file = self.path / "data.mdb"
            size = file.stat().st_size if file.exists() else 0
            if check and size and (damage := find_damage(self.path)) is not None:
                raise self._damaged(damage)
            # Without a lock file: LOCK keeps other processes out of the directory.
            self._env: Any = lmdb.open(
                str(self.path),
                map_size=max(_MAP_BYTES, 2 * size),
                max_dbs=3,
                mode=0o600,
                sync=self._sync,
                metasync=self._sync,
                lock=False,
                readahead=False,
            )
        except (OSError, MemoryError, lmdb.Error) as error:
            raise self._failure(error) from error
        try:
            self._heads = self._env.open_db(b"head")
            self._items = Items(self._env)
            if check:
                sync_directory(self.path)
                sync_directory(self.path.parent)
        except (OSError, lmdb.Error) as error:
            self._env.close()
            raise self._failure(error) from error

    def load(self) -> Saved | None:
        """The saved state, if there is one.  Raises DataDirectoryError, also while the items are read."""
        with self._reading() as transaction:
            head = transaction.get(_HEAD_KEY, db=self._heads)
            rows = self._items.rows(transaction)
        if head is None:
            if any(rows):
                raise self._damaged("items without a head")
            return None
        certificate, saved, sweep = self._check(head)
        if rows != saved:
            raise self._damaged(
                f"{rows[0]} items and {rows[1]} rows of changes where {saved[0]} and {saved[1]} were saved"
            )
        self._root, self._head, self._sweep = certificate.root, bytes(head), sweep
        return Saved(certificate, self._read_items())

    def save(
        self,
        certificate: CheckpointCertificate,
        state: MerkleTrie,
        *,
        since: MerkleTrie | None,
        defer_sweep: bool = False,
    ) -> None:
        """Save the certified `state` durably, in place of the state `since` (None: in place of any).

        With `defer_sweep` the sweep is left to the next save.

        On a full disk the reserve is used, and a state that has become smaller is written anew.  Raises DiskFull if
        the state still does not fit; then the old state stays.  Raises StorageFailure when the disk fails.
        """
        invariant(since is None or since.root == self._root, "a saved state is brought up to date from another one")
        try:
            self._save_or_rewrite(certificate, state, since, defer_sweep=defer_sweep)
        finally:
            # LMDB keeps as much memory as the largest transaction wrote, until the file is closed.
            self._env.close()
            self._open(check=False)
        if self._needs_compaction(state):
            with self.disk_space.reserve_in_use(), suppress(DiskFull):
                self.rewrite(certificate, state)
        self.disk_space.keep_reserve()

    def _save_or_rewrite(
        self, certificate: CheckpointCertificate, state: MerkleTrie, since: MerkleTrie | None, *, defer_sweep: bool
    ) -> None:
        try:
            self._save(certificate, state, since, defer_sweep=defer_sweep)
        except DiskFull:
            with self.disk_space.reserve_in_use():
                try:
                    self._save(certificate, state, since)
                except DiskFull:
                    self.rewrite(certificate, state)

    def _save(
        self,
        certificate: CheckpointCertificate,
        state: MerkleTrie,
        since: MerkleTrie | None,
        *,
        defer_sweep: bool = False,
    ) -> None:
        while True:
            try:
                head, sweep = self._write(certificate, state, since, defer_sweep=defer_sweep)
            except lmdb.MapFullError:
                self._grow()
            except lmdb.Error as error:
                failure = self._failure(error)
                if isinstance(failure, DiskFull):
                    self._cut_off()
                raise failure from error
            else:
                self._root, self._head, self._sweep = certificate.root, head, sweep
                return

    def verify(self) -> str | None:
        """Let another process read the whole file from the disk; returns the damage, None if none was found.

        Blocks until then or until `interrupt`.  A damaged file stays closed, for `rewrite`.  Raises StorageFailure.
        """
        if self._root is None:
            return None
        self._env.close()  # pages that a process maps stay in memory, and the disk would not be asked
        try:
            self._reader = disk_scrub.begin(self.path, self._root, self._head)
            damage = disk_scrub.outcome(self._reader)
        except OSError as error:
            raise StorageFailure.of_file(self.path, error) from error
        finally:
            self._reader = None
        if damage is None:
            self._open(check=False)
        return damage

    def enter_epoch(self, limits: Limits) -> None:
        """The next certificates are of another epoch.  A `verify` that was interrupted left the file closed."""
        self._limits = limits
        self._env.close()
        self._open(check=False)

    def interrupt(self) -> None:
        """End a `verify` in another thread.  The result of that `verify` then means nothing."""
        reader = self._reader
        if reader is not None:
            reader.kill()

    def rewrite(self, certificate: CheckpointCertificate, state: MerkleTrie) -> None:
        """Save all of `state` in a new file, which replaces the old file once durable.

        Raises StorageFailure, as `save`.
        """
        directory = self.path.parent
        fresh = SnapshotStore(directory, self._identity, self._limits, sync=self._sync, name=_REWRITTEN)
        try:
            fresh._save(certificate, state, None)
        except DiskFull:
            shutil.rmtree(fresh.path, ignore_errors=True)
            raise
        finally:
            fresh.close()
        self._env.close()
        try:
            (fresh.path / "data.mdb").replace(self.path / "data.mdb")
            sync_directory(self.path)
            shutil.rmtree(fresh.path)
        except OSError as error:
            raise StorageFailure.of_file(self.path, error) from error
        self._open(check=False)
        self._root, self._head, self._sweep = fresh._root, fresh._head, fresh._sweep

    def replace_damaged(self, certificate: CheckpointCertificate, state: MerkleTrie) -> None:
        """As `rewrite`, after `verify` found damage.  On a full disk the useless damaged file is removed first."""
        try:
            self.rewrite(certificate, state)
        except DiskFull:
            (self.path / "data.mdb").unlink()
            self.rewrite(certificate, state)

    def close(self) -> None:
        self._env.close()

    def _write(
        self, certificate: CheckpointCertificate, state: MerkleTrie, since: MerkleTrie | None, *, defer_sweep: bool
    ) -> tuple[bytes, int]:
        """Write head and items in one transaction.  Returns the head and the sweep."""
        with self._env.begin(write=True) as transaction:
            if since is None:
                sweep = self._items.replace(transaction, state)
            else:
                changes = state.changes_since(since)
                sweep = self._items.update(transaction, state, changes, self._sweep, defer_sweep=defer_sweep)
            head = self._encode_head(certificate, self._items.rows(transaction), sweep)
            transaction.put(_HEAD_KEY, head, db=self._heads)
        return head, sweep

    def _needs_compaction(self, state: MerkleTrie) -> bool:
        """Whether a new file would free space that the disk needs: LMDB never shrinks a file."""
        size = (self.path / "data.mdb").stat().st_size
        if size < _SLACK_BYTES or size + AMPLE_BYTES < self.disk_space.free_bytes:
            return False
        return size > _SLACK_BYTES + _SLACK * sum(len(key) + len(value) for key, value in state.items())

    def _cut_off(self) -> None:
        """Free the disk space of a failed save, whose pages stand behind the last page in use."""
        with (self.path / "data.mdb").open("r+b") as file, self._reading() as transaction:
            page_bytes = transaction.stat(self._heads)["psize"]
            file.truncate((self._env.info()["last_pgno"] + 1) * page_bytes)

    def _grow(self) -> None:
        try:
            self._env.set_mapsize(2 * self._env.info()["map_size"])
        except lmdb.Error as error:
            raise self._failure(error) from error

    def _encode_head(self, certificate: CheckpointCertificate, rows: tuple[int, int], sweep: int) -> bytes:
        cluster = self._identity.cluster.encode()
        head = _HEAD.pack(
            FORMAT_VERSION, certificate.seq, certificate.root, *rows, sweep, self._identity.replica, len(cluster)
        )
        rest = head + cluster + encode_record(Stable(certificate)).payload
        return _CHECKSUM.pack(crc32(rest)) + rest

    def _check(self, head: bytes) -> tuple[CheckpointCertificate, tuple[int, int], int]:
        """Read a head: the certificate, the numbers of rows, and the sweep.  Raises DataDirectoryError."""
        rest = head[_CHECKSUM.size :]
        if len(rest) < _HEAD.size or head[: _CHECKSUM.size] != _CHECKSUM.pack(crc32(rest)):
            raise self._damaged("the checksum of its head does not match")
        version, seq, root, items, changes, sweep, replica, length = _HEAD.unpack_from(rest)
        if version != FORMAT_VERSION:
            raise ForeignDataError(other_format(self.path, version, FORMAT_VERSION))
        cluster = rest[_HEAD.size : _HEAD.size + length].decode("utf-8", "replace")
        if (cluster, replica) != (self._identity.cluster, self._identity.replica):
            raise ForeignDataError(  # the WAL was read before, and is this replica's
                f"{self.path}: belongs to replica {replica} of cluster {cluster}, not to replica "
                f"{self._identity.replica} of {self._identity.cluster}, whose WAL is beside it: put its own state "
                "back, or run `bft replica repair --force` to set both aside and rejoin from the others"
            )
        if 0 < seq <= self._limits.parameters.begins.seq:  # certified by an earlier epoch's replicas
            return CheckpointCertificate((), Beginning(seq, root)), (items, changes), sweep
        record = decode_record(WalEntry(RecordType.STABLE, seq, rest[_HEAD.size + length :]), self._limits)
        if not isinstance(record, Stable) or (record.certificate.seq, record.certificate.root) != (seq, root):
            raise self._damaged("its certificate is of another state")
        return record.certificate, (items, changes), sweep

    def _read_items(self) -> Iterator[tuple[bytes, bytes]]:
        with self._reading() as transaction:
            try:
                yield from self._items.read(transaction)
            except ValueError as error:
                raise self._damaged(str(error)) from error

    @contextmanager
    def _reading(self) -> Iterator[Any]:
        """A read transaction that raises a BftError in place of LMDB's errors."""
        try:
            transaction = self._env.begin()
            try:
                yield transaction
            finally:
                transaction.abort()
        except lmdb.Error as error:
            raise self._failure(error) from error

    def _damaged(self, damage: str) -> DataDirectoryError:
        return DataDirectoryError(f"{self.path}: the saved state is damaged: {damage}: {_REPAIR}")

    def _failure(self, error: Exception) -> BftError:
        """LMDB's error as a BftError.  Never reports damage: the next start looks for damage in the bytes."""
        if isinstance(error, MemoryError | lmdb.MemoryError):
            return EnvironmentFailure(
                f"{self.path}: could not be read: too little memory or address space (`ulimit -v`, LimitAS): give the "
                "replica more, then start it again"
            )
        if isinstance(error, lmdb.VersionMismatchError):
            return ForeignDataError(f"{self.path}: {error}: run the version of lmdb that wrote it")
        # On a full disk LMDB mostly reports "Input/output error", because LMDB takes a short write for an I/O error.
        if not isinstance(error, OSError) and self.disk_space.is_full:
            return DiskFull(f"{self.path}: the disk is full: the replica stops; free disk space, then start it again")
        if isinstance(error, OSError):
            return StorageFailure.of_file(self.path, error)
        return StorageFailure(
            f"{self.path}: {error}: the disk failed: the replica stops; replace the disk, then start it again"
        )
