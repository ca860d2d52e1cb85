"""Copying the data for a backup out of a replica's data directory, whether or not the replica is running.

Nothing in the directory is written or locked.  A running replica changes its files during the copy, so a failed read is
retried, and only repeated failures are reported as damage.
"""

import shutil
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from bft.common.codec import Limits
from bft.common.config import ClusterConfig
from bft.consensus.effects import Committed, Fetched, Prepared, batch_in
from bft.errors import DataDirectoryError, ForeignDataError
from bft.protocol.messages import Authenticated, Batch, CertifiedBatch, Commit, Digest, PreparedCertificate, Seq
from bft.state.blocks import Blocks
from bft.state.nodes import GENERATION_BYTES
from bft.state.remnants import Remnants
from bft.state.snapshot import Snapshot
from bft.state.transfer import TOP, StateSync
from bft.storage import wal_segments as segments
from bft.storage.backup import LaterBatch, PreparedBatch
from bft.storage.block_format import HEAD, INDEX_FILE, present_file
from bft.storage.records import BATCH_TYPES, RecordType, decode_record
from bft.storage.row_reader import RowReader
from bft.storage.snapshot import STATE, top_name_in
from bft.storage.wal_format import Identity
from bft.storage.wal_segments import StoredEntry

_ATTEMPTS: Final = 20
_PAUSE_S: Final = 0.02
_NAMES_MAX: Final = 256  # per read
_BYTES_MAX: Final = 4 << 20
_WANTED: Final = BATCH_TYPES | {RecordType.PREPARED, RecordType.COMMITTED}


def copy_wal(data: Path, identity: Identity, copy: Path) -> tuple[Seq, list[StoredEntry]] | None:
    """Copy the WAL to the new directory `copy` and read it from there.

    Returns the same as `wal_segments.read`, or None if the WAL is damaged.  Raises ForeignDataError or OSError.
    """
    for _ in range(_ATTEMPTS):
        shutil.rmtree(copy, ignore_errors=True)
        copy.mkdir()
        bases = segments.numbered(data, segments.BASE)
        try:
            # The newest segment first: if it has entries, the earlier segments are complete.
            for _, path in (*bases[-1:], *reversed(segments.numbered(data, segments.SEGMENT))):
                with suppress(FileNotFoundError):
                    shutil.copyfile(path, copy / path.name)
            if segments.numbered(data, segments.BASE) == bases:  # files are only reused after a new base is written
                return segments.read(copy, identity)
        except ForeignDataError as error:
            raise ForeignDataError(str(error).replace(str(copy), str(data))) from error
        except DataDirectoryError:
            time.sleep(_PAUSE_S)
    return None


def copy_state(data: Path, blocks: Blocks) -> tuple[bytes, Snapshot] | None:
    """Copy the saved state into `blocks`.  Return its head and its snapshot, or None if no state has been saved.

    When the replica saves a later state, it deletes blocks of the earlier one.  The copy then switches to the later
    state and keeps the blocks it already has, just like a state transfer.

    Raises DataDirectoryError, ForeignDataError or OSError.
    """
    state = data / STATE
    if not present_file(state, INDEX_FILE).exists():
        return None
    remnants = Remnants(blocks)
    head = b""
    failures = 0
    found: list[bytes] | None = None
    with closing(RowReader(state)) as rows:
        while failures < _ATTEMPTS:
            found = rows.read([HEAD])
            if found and found[0]:
                if found[0] != head:
                    head = found[0]
                    failures = 0
                snapshot = copy_tree(top_name_in(head, state), rows, remnants)
                if snapshot is not None:
                    return head, snapshot
            failures += 1
    if found == [b""] and not head:
        return None
    raise DataDirectoryError(f"{state}: the saved state is damaged")


def copy_tree(top: bytes, rows: RowReader, remnants: Remnants) -> Snapshot | None:
    """Copy the tree below the block `top` from files that are in use.  Return None if a block is gone or wrong."""
    sync = StateSync(top[GENERATION_BYTES:], remnants)
    while not sync.complete:
        names = list(sync.missing(_NAMES_MAX, _BYTES_MAX))
        contents = rows.read([top if name == TOP else name for name in names]) if names else []
        if contents is None:
            return None
        for name, content in zip(names, contents, strict=True):
            if content:
                sync.accept(name, content)
        if any(map(sync.wants, names)):
            return None
        remnants.sweep()
    return sync.result()


def later_batches(entries: Sequence[StoredEntry], configs: Sequence[ClusterConfig], after: Seq) -> Iterator[LaterBatch]:
    """Yield the committed batch for each sequence number above `after`, or failing that, the latest prepared batch.

    Raises ForeignDataError or StorageFailure.
    """
    for config in configs:
        limits = Limits.of(config.parameters)
        begins = config.parameters.begins.seq
        by_seq: dict[Seq, list[StoredEntry]] = {}
        for entry in _of_epoch(entries, begins):
            if entry.type in _WANTED and entry.seq > max(after, begins):
                by_seq.setdefault(entry.seq, []).append(entry)
        for seq in sorted(by_seq):
            best = _best(by_seq[seq], limits)
            if best is not None:
                yield LaterBatch(config.epoch, best)


def _of_epoch(entries: Sequence[StoredEntry], begins: Seq) -> Iterator[StoredEntry]:
    """Yield the entries of one epoch, even one that has ended: its batches lead from the saved state to the next."""
    present = 0
    for entry in entries:
        if entry.type == RecordType.EPOCH:
            present = entry.seq
        elif present == begins:
            yield entry


def _best(entries: Sequence[StoredEntry], limits: Limits) -> CertifiedBatch | PreparedBatch | None:
    bodies: dict[Digest, Batch] = {}
    commits: tuple[Authenticated[Commit], ...] = ()
    prepared: list[PreparedCertificate] = []
    for entry in segments.load(entries):
        record = decode_record(entry, limits)
        found = batch_in(record)
        if found is not None:
            bodies[found[1].digest] = found[1]
        if isinstance(record, Fetched):
            return record.certified
        if isinstance(record, Committed):
            commits = record.commits
        elif isinstance(record, Prepared):
            prepared.append(record.certificate)
    if commits:
        batch = bodies.get(commits[0].message.digest)
        if batch is not None:
            return CertifiedBatch(batch, commits)
    highest = max(prepared, key=lambda certificate: certificate.view, default=None)
    if highest is not None:
        batch = bodies.get(highest.digest)
        if batch is not None:
            return PreparedBatch(batch, highest)
    return None
