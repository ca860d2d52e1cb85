"""A replica's disk: an append-only WAL with a durable prefix, and the saved state.

The rules of `bft.storage.records` decide which entries a truncation keeps and which a start replays.
"""

from __future__ import annotations

import random
import sys
from dataclasses import dataclass

from msgspec import Struct

from bft.codec import Limits
from bft.core.effects import Record
from bft.protocol.messages import GENESIS, CheckpointCertificate, Digest, Seq
from bft.protocol.parameters import Beginning
from bft.sim.machine.journal import MemoryJournal
from bft.sim.machine.recorded_batches import RecordedBatches
from bft.state.blocks import MemoryBlockStore
from bft.storage import records as wal


@dataclass(frozen=True, slots=True)
class SavedState:
    """A snapshot's name, and all blocks that the replica had when the commit began."""

    name: bytes
    blocks: MemoryBlockStore
    is_salvaged: bool = False  # blocks may be missing


Saved = tuple[CheckpointCertificate, SavedState]


class Entry(Struct, frozen=True):
    """An entry of the WAL that holds its record instead of the record's bytes."""

    type: int
    seq: int
    record: Record | None  # None: an epoch begins


@dataclass(frozen=True, slots=True)
class DiskCopy:
    """The contents of a disk at some time."""

    entries: tuple[Entry, ...]
    saved: Saved | None
    is_marked_lost: bool
    journal: dict[Seq, bytes]


class SimulatedDisk:
    """Entries [0, synced) survive a crash, and so does a random prefix of the later entries (a torn tail).

    A state is durable when `save` is called; the caller delays that call.  The disk is also the core's
    `WrittenBatches`.
    """

    def __init__(self) -> None:
        self.appended = 0  # entries ever appended
        self.synced = 0  # how many of the appended entries are durable
        self.saved: Saved | None = None
        self.journal = MemoryJournal()
        self.is_marked_lost = False  # the file LOST of a data directory
        self._durable: list[Entry] = []
        self._tail: list[Entry] = []  # the entries [synced, appended)
        self._index = wal.BatchIndex()
        self.read = RecordedBatches(self.records).read

    def append(self, record: Record) -> None:
        self._index.note(record)
        self._append(Entry(*wal.head_of(record), record))

    def _append(self, entry: Entry) -> None:
        self.appended += 1
        self._tail.append(entry)

    def sync(self, upto: int) -> list[Record]:
        """Make the entries before number `upto` durable; returns the newly durable records."""
        count = max(0, upto - self.synced)
        entries = self._tail[:count]
        del self._tail[:count]
        self.synced += len(entries)
        self._durable += entries
        return _records_in(entries)

    def records(self) -> list[Record]:
        """The records that a running process can read, durable or not."""
        return _records_in(self._durable + self._tail)

    def holds(self, seq: Seq, digest: Digest) -> bool:
        return (seq, digest) in self._index

    def save(self, certificate: CheckpointCertificate, state: SavedState) -> None:
        self.saved = certificate, state

    @property
    def saved_seq(self) -> Seq:
        """The checkpoint of the saved state; 0: there is none."""
        return 0 if self.saved is None else self.saved[0].seq

    def crash(self, chance: random.Random) -> list[Record]:
        """Lose the entries that are not durable, except for a random prefix; returns the prefix's records."""
        survivors = self.sync(self.synced + chance.randint(0, len(self._tail)))
        self._tail = []
        self.appended = self.synced
        return survivors

    def truncate(self, seq: Seq) -> None:
        """Drop the entries that the saved state of checkpoint `seq` makes needless."""
        self._durable = wal.still_needed(self._durable, seq)

    def recover(
        self, begins: Seq = 0, limits: Limits | None = None
    ) -> tuple[list[Record], CheckpointCertificate, SavedState | None]:
        """Open the disk in the epoch that began after checkpoint `begins`, as `DataDirectory.open` does.

        Returns the records to replay, and the saved state (None: the empty state).  With `limits` the records are
        encoded and decoded, which requires real signatures.
        """
        entries = wal.of_epoch(self._durable, begins)
        if entries is None:
            marker = wal.epoch_begins(begins)
            self._append(Entry(marker.type, marker.seq, None))
            entries = ()
        if wal.has_noted_loss(entries):
            self.is_marked_lost = False
        certificate, state = self.saved or (GENESIS, None)
        if state is not None:
            entries = wal.still_needed(entries, certificate.seq)
        if 0 < certificate.seq <= begins:  # its votes are of an earlier epoch, and count for nothing in this one
            certificate = CheckpointCertificate((), Beginning(certificate.seq, certificate.root))
        records = _records_in(list(entries))
        if limits is not None:
            records = [wal.decode_record(wal.encode_record(record), limits) for record in records]
        self._index = wal.BatchIndex()
        return list(wal.with_batches(records, truncated=certificate.seq, index=self._index)), certificate, state

    # --- faults of the disk itself

    def lose(self) -> None:
        """Everything is gone; to be called while the process is down."""
        self._durable = []
        self.saved = None
        self.is_marked_lost = True
        self.journal.replace({})

    def lose_block(self) -> None:
        """A block of the saved state is damaged, and the next start salvages the others."""
        if self.saved is not None:
            certificate, state = self.saved
            blocks = state.blocks.copy()
            names = blocks.names(b"", sys.maxsize)
            blocks.delete(names[certificate.seq % len(names)])
            self.saved = certificate, SavedState(state.name, blocks, is_salvaged=True)

    def copy(self) -> DiskCopy:
        """A copy of the durable contents, like a backup or a virtual machine's snapshot."""
        return DiskCopy(tuple(self._durable), self.saved, self.is_marked_lost, dict(self.journal.sealed))

    def roll_back(self, copy: DiskCopy) -> list[Record]:
        """Put an older copy in place, while the process is down; returns the records that were lost by that."""
        kept = {id(entry) for entry in copy.entries}
        lost = [entry for entry in self._durable if id(entry) not in kept]
        self._durable = list(copy.entries)
        self.saved = copy.saved
        self.is_marked_lost = copy.is_marked_lost
        self.journal.replace(copy.journal)
        return _records_in(lost)


def _records_in(entries: list[Entry]) -> list[Record]:
    return [entry.record for entry in entries if entry.record is not None]
