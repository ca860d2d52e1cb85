"""Reading a batch back from the WAL after the core has evicted it from memory (`bft.consensus.held_batches`)."""

from contextlib import suppress
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

from bft.common.codec import Limits
from bft.consensus.effects import Record, batch_in
from bft.errors import DataDirectoryError, ForeignDataError
from bft.protocol.messages import Batch, Digest, Seq
from bft.storage.records import BATCH_TYPES, BatchIndex, WalEntry, decode_record
from bft.storage.wal import FileWal
from bft.storage.wal_format import REPAIR


class WalBatches:
    """The core's `WrittenBatches` for one epoch."""

    def __init__(self, wal: FileWal, limits: Limits) -> None:
        self._wal: Final = wal
        self._limits: Final = limits
        self.index: Final = BatchIndex()
        # Entries that are still on their way to the file.  The code that writes an entry keeps it alive until then.
        self._unwritten: Final[WeakValueDictionary[tuple[Seq, Digest], WalEntry]] = WeakValueDictionary()

    def note(self, record: Record, entry: WalEntry) -> None:
        """Register a record whose entry is about to be appended to the WAL."""
        place = self.index.note(record)
        if place is not None:
            self._unwritten[place] = entry

    def holds(self, seq: Seq, digest: Digest) -> bool:
        return (seq, digest) in self.index

    def read(self, seq: Seq, digest: Digest) -> Batch:
        """Read a batch from the WAL, using its digest as the checksum.

        Raises StorageFailure if the read fails, or DataDirectoryError if no entry contains the batch.
        """
        match = partial(self._batch_with, digest)
        entry = self._unwritten.get((seq, digest))
        batch = self._wal.search(BATCH_TYPES, seq, match) if entry is None else match(entry)
        if batch is None:
            raise DataDirectoryError(f"the WAL is damaged: batch {seq} does not match its digest; {REPAIR}")
        return batch

    def _batch_with(self, digest: Digest, entry: WalEntry) -> Batch | None:
        with suppress(ForeignDataError):
            found = batch_in(decode_record(entry, self._limits))
            if found is not None and found[1].digest == digest:
                return found[1]
        return None
