"""A simulated replica's disk, containing an append-only WAL with a durable prefix, and the saved state.

The rules in `bft.storage.records` decide which entries survive a truncation and which are replayed at startup.
"""

import random
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from msgspec import Struct

from bft.common.codec import Limits
from bft.consensus.effects import Record, batch_in
from bft.protocol.invariants import InvariantViolated
from bft.protocol.messages import GENESIS, Batch, CheckpointCertificate, Digest, Seq
from bft.protocol.parameters import Beginning
from bft.sim.machine.journal import MemoryJournal
from bft.state.blocks import MemoryBlockStore
from bft.storage import records as wal
from bft.storage.release_note import ReleaseNote


@dataclass(frozen=True, slots=True)
class SavedState:
    """The name of a snapshot, and all blocks that the replica had when the commit began."""

    name: bytes
    blocks: MemoryBlockStore
    is_salvaged: bool = False  # blocks may be missing


type Saved = tuple[CheckpointCertificate, SavedState]


class Entry(Struct, frozen=True):
    """A WAL entry that holds the record itself instead of its encoding."""

    type: int
    seq: int
    record: Record | None  # None: an epoch begins


@dataclass(frozen=True, slots=True)
class DiskCopy:
    """The contents of a disk at one point in time."""

    entries: tuple[Entry, ...]
    saved: Saved | None
    is_marked_lost: bool
    journal: dict[Seq, bytes]
    history: tuple[tuple[Record, ...], ...]


class RecordedBatches:
    """The core's `WrittenBatches` for a list of WAL records.  A core that relies on a lost record fails."""

    def __init__(self, records: Callable[[], Iterable[Record]]) -> None:
        self._records = records

    def holds(self, seq: Seq, digest: Digest) -> bool:
        return self._find(seq, digest) is not None

    def read(self, seq: Seq, digest: Digest) -> Batch:
        batch = self._find(seq, digest)
        if batch is None:
            raise InvariantViolated(f"the WAL does not contain batch {seq}")
        return batch

    def _find(self, seq: Seq, digest: Digest) -> Batch | None:
        found = filter(None, map(batch_in, self._records()))
        return next((batch for at, batch in found if at == seq and batch.digest == digest), None)


class SimulatedDisk:
    """An in-memory disk that also serves as the core's `WrittenBatches`.

    Entries [0, synced) survive a crash, and so does a random prefix of the later entries (a torn tail).  A state is
    durable as soon as `save` is called, so the caller is responsible for delaying that call.
    """

    def __init__(self) -> None:
        self.appended = 0  # entries ever appended
        self.synced = 0  # how many of the appended entries are durable
        self.saved: Saved | None = None
        self.journal = MemoryJournal()
        self.is_marked_lost = False  # the file LOST of a data directory
        self.blank_id = ""  # the file BLANK
        self.losses = 0
        self.release_note = ReleaseNote()
        # For the checks only: the records that each process of this epoch made durable, including truncated ones.
        self.history: list[list[Record]] = [[]]
        self.truncated: Seq = 0  # also for the checks
        self._durable: list[Entry] = []
        self._tail: list[Entry] = []  # the entries [synced, appended)
        self._begins: Seq = 0  # the checkpoint after which the current epoch began
        self.first_blocks = MemoryBlockStore()  # as of the last pause; only read until a state has been saved
        self._index = wal.BatchIndex()
        self.read = RecordedBatches(self.records).read

    def append(self, record: Record) -> None:
        self._index.note(record)
        self._append(Entry(*wal.head_of(record), record))

    def _append(self, entry: Entry) -> None:
        self.appended += 1
        self._tail.append(entry)

    def sync(self, upto: int) -> list[Record]:
        """Make the entries before index `upto` durable, and return the records that became durable."""
        count = max(0, upto - self.synced)
        entries = self._tail[:count]
        del self._tail[:count]
        self.synced += len(entries)
        self._durable += entries
        records = _records_in(entries)
        self.history[-1] += records
        return records

    def durable_records(self) -> list[Record]:
        """Return the records of the current epoch that would survive a crash now."""
        return _records_in(list(wal.of_epoch(self._durable, self._begins) or ()))

    def records(self) -> list[Record]:
        """Return the records that a running process can read, whether or not they are durable."""
        return _records_in(self._durable + self._tail)

    def holds(self, seq: Seq, digest: Digest) -> bool:
        return (seq, digest) in self._index

    def save(self, certificate: CheckpointCertificate, state: SavedState) -> None:
        self.saved = certificate, state

    @property
    def saved_seq(self) -> Seq:
        """The sequence number of the saved state's checkpoint, or 0 if no state has been saved."""
        return 0 if self.saved is None else self.saved[0].seq

    def crash(self, chance: random.Random) -> list[Record]:
        """Discard the entries that are not durable, except for a random prefix, and return that prefix's records."""
        survivors = self.sync(self.synced + chance.randint(0, len(self._tail)))
        self._tail = []
        self.appended = self.synced
        return survivors

    def truncate(self, seq: Seq) -> None:
        """Drop the entries that are no longer needed once the state at checkpoint `seq` has been saved."""
        self._durable = wal.still_needed(self._durable, seq)
        self.truncated = seq

    def recover(
        self, begins: Seq = 0, limits: Limits | None = None
    ) -> tuple[list[Record], CheckpointCertificate, SavedState | None]:
        """Open the disk in the epoch that began after checkpoint `begins`, as `DataDirectory.open` does.

        Returns the records to replay, the checkpoint certificate and the saved state (None for the empty state).  If
        `limits` is given, the records are also encoded and decoded, which requires real signatures.
        """
        entries = wal.of_epoch(self._durable, begins)
        self._begins = begins
        self.history.append([])
        if entries is None:
            self.history = [[]]
            marker = wal.epoch_begins(begins)
            self._append(Entry(marker.type, marker.seq, None))
            entries = ()
        if wal.has_noted_loss(entries):
            self.is_marked_lost = False
        certificate, state = self.saved or (GENESIS, None)
        if state is not None:
            entries = wal.still_needed(entries, certificate.seq)
        if 0 < certificate.seq <= begins:  # its votes belong to an earlier epoch and are not valid in this one
            certificate = CheckpointCertificate((), Beginning(certificate.seq, certificate.root))
        records = _records_in(list(entries))
        if limits is not None:
            records = [wal.decode_record(wal.encode_record(record), limits) for record in records]
        self._index = wal.BatchIndex()
        return list(wal.with_batches(records, truncated=certificate.seq, index=self._index)), certificate, state

    # --- faults of the disk itself

    def lose(self) -> None:
        """Erase the entire disk.  Call this only while the process is down."""
        self.release_note = ReleaseNote()
        self._durable = []
        self.history = [[]]
        self.saved = None
        self.is_marked_lost = True
        self.journal.replace({})
        self.losses += 1
        self.blank_id = f"volume {self.losses}"

    def begin(self) -> None:
        """Discard a blank volume's WAL, as `Volume.begin` does.  Call this only while the process is down."""
        self._durable = []
        self.history = [[]]
        self.is_marked_lost = False
        self.blank_id = ""

    def lose_block(self) -> None:
        """Damage one block of the saved state, so that the next start has to salvage the others."""
        if self.saved is not None:
            certificate, state = self.saved
            blocks = state.blocks.copy()
            names = blocks.names(b"", sys.maxsize)
            blocks.delete(names[certificate.seq % len(names)])
            self.saved = certificate, SavedState(state.name, blocks, is_salvaged=True)

    def copy(self) -> DiskCopy:
        """Return a copy of the durable contents, like a backup or a virtual machine snapshot."""
        history = tuple(map(tuple, self.history))
        return DiskCopy(tuple(self._durable), self.saved, self.is_marked_lost, dict(self.journal.sealed), history)

    def roll_back(self, copy: DiskCopy) -> list[Record]:
        """Restore an older copy, and return the records lost as a result.  Call this only while the process is down."""
        kept = {id(entry) for entry in copy.entries}
        lost = [entry for entry in self._durable if id(entry) not in kept]
        self._durable = list(copy.entries)
        self.history = [list(records) for records in copy.history]
        self.saved = copy.saved
        self.is_marked_lost = copy.is_marked_lost
        self.journal.replace(copy.journal)
        return _records_in(lost)


def _records_in(entries: list[Entry]) -> list[Record]:
    return [entry.record for entry in entries if entry.record is not None]
