"""Reading an archive, using every part of it that can be proven.  `files.py` describes the layout."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple, Self

from bft.common.proofs.epochs import Epochs
from bft.common.proofs.journal import JournalBatch, ProvenCheckpoint, validate_entry
from bft.common.proofs.journal_roots import ProvenRoot
from bft.errors import EnvironmentFailure, OtherFormat, VerificationFailed
from bft.journal.entries import JournalEntry
from bft.journal.segments import Head
from bft.ops.journal.archive.files import CHECKPOINT, PRIVATE, PUBLIC, ProvenRange, Salvaged, joined, load_lost, without
from bft.ops.journal.archive.salvage import salvage_ranges
from bft.ops.journal.archive.segments import ArchivedSegments, FalselySigned
from bft.protocol.messages import Digest, ReplicaId, Seq

REPAIR_ADVICE: Final = (
    "run `bft journal sync DIR --repair` to fetch the data again, or to mark it as a gap if it is no longer available"
)


class Damage(NamedTuple):
    """A range of batches that the archive should contain but that a reader found to be unusable."""

    batches: range
    reason: str


class Archive:
    """A view of an archive as it was when it was opened.  A sync may run concurrently.

    All data is verified against a signed checkpoint before it is returned.  Methods raise VerificationFailed if
    verification fails or a batch is not in the archive, and EnvironmentFailure if a file cannot be read.
    """

    def __init__(self, path: Path, epochs: Epochs, proven_ranges: Sequence[ProvenRange], lost: Sequence[range]) -> None:
        self.path: Final = path
        self.epochs: Final = epochs  #: The known epochs, including those that the archive proves.
        self.proven_ranges: Final = proven_ranges
        self.segments: Final = ArchivedSegments(path, epochs, proven_ranges)
        #: The sequence number of the last batch, even if that batch is lost.
        self.size: Final = proven_ranges[-1].end.size
        #: The sequence numbers that the archive is believed to contain.  Anything outside these ranges is a gap.
        self.ranges = without([each.batches for each in proven_ranges], lost)
        self.damage: Final[list[Damage]] = []  #: The damage that `read` and `read_entries` have encountered so far.

    @classmethod
    def open(cls, path: Path, epochs: Epochs) -> Self:
        """Open the archive and verify its checkpoints.  `epochs` must start with the cluster's first cluster.toml."""
        if not (path / PRIVATE).is_dir():
            raise EnvironmentFailure(
                f"{path} has no `{PRIVATE}` subdirectory: specify a directory that was created by `bft journal sync`"
            )
        try:
            found = Salvaged.load(path, epochs)
        except OSError as error:
            raise EnvironmentFailure.of_file(path, error) from error
        proven_ranges = salvage_ranges(path, found)
        if not proven_ranges and found.errors:
            raise found.errors[0]
        if not proven_ranges and found.note:
            raise VerificationFailed(f"the lists of ranges in {path} are missing: {REPAIR_ADVICE}")
        if not proven_ranges:
            raise EnvironmentFailure(f"{path} has no checkpoint yet: run `bft journal sync` until it succeeds")
        archive = cls(path, found.epochs, proven_ranges, load_lost(path))
        signed = found.checkpoint
        own = signed and archive.segments.edge_at(signed.size)
        if signed is not None and own is not None and own[1].root != signed.root:
            raise VerificationFailed(f"{path / PUBLIC / CHECKPOINT} does not match the archive's entries")
        return archive

    @property
    def checkpoints(self) -> list[ProvenCheckpoint]:
        """The signed checkpoints that prove the batches: the latest one, plus one for each range it does not cover."""
        latest = self.proven_ranges[-1].proof
        apart = [each.proof for each in self.proven_ranges[:-1] if self.segments.prove(each.end, latest) is None]
        return [each.checkpoint for each in (*apart, latest)]

    @property
    def retired(self) -> set[ReplicaId]:
        """The signers of `checkpoints` whose keys have left the cluster."""
        return {signer for each in self.checkpoints for signer in self.epochs.retired(each.config, each.signers)}

    def root_at(self, size: int) -> Digest:
        """Return the Merkle root of the first `size` batches.

        Raises VerificationFailed unless the archive contains batch `size`, the next batch, or the necessary hashes.
        """
        proven = self.proven_root(size)
        if proven is None:
            raise VerificationFailed(f"the archive does not contain batch {size}")
        return proven.root

    def proven_root(self, size: int) -> ProvenRoot | None:
        """Return the proven root of the first `size` batches, or None if the archive cannot prove it."""
        found = self.segments.edge_at(size)
        return None if found is None else found[1]

    def time_of(self, seq: Seq) -> int | None:
        """Return a batch's timestamp in nanoseconds, or None if its entry is missing from the archive."""
        try:
            return self.entry(seq).time_ns
        except VerificationFailed:
            return None

    # --- for readers that need every batch

    def entry(self, seq: Seq) -> JournalEntry:
        """Return the entry of one batch."""
        head, _ = self.segments.head(seq)
        return next(self._entries_of(head, seq, seq))

    def batches(self, first: Seq, last: Seq) -> Iterator[JournalBatch]:
        """Yield the batches from `first` to `last`, inclusive."""
        for item in self.read(first, last):
            if isinstance(item, range):
                advice = REPAIR_ADVICE
                if item.start > first:
                    advice = f"pass --until {item.start - 1} to stop before the damage, or {advice}"
                raise VerificationFailed(f"{self.damage[-1].reason}; {advice}")
            yield item

    # --- for readers that can skip damaged batches

    def read_entries(self, first: Seq, last: Seq) -> Iterator[JournalEntry | range]:
        """Yield the entries from `first` to `last`, inclusive, with a range in place of any damaged entries."""
        for part in self._heads(first, last):
            if isinstance(part, range):
                yield part
            else:
                yield from self._entries_of(part, first, last)

    def read(self, first: Seq, last: Seq) -> Iterator[JournalBatch | range]:
        """Yield the batches from `first` to `last`, inclusive, with a range in place of any damaged batches."""
        for part in self._heads(first, last):
            if isinstance(part, range):
                yield part
                continue
            for seq, batch in self.segments.batches(part, first, last):
                yield batch if isinstance(batch, JournalBatch) else self._note_damage(range(seq, seq + 1), batch)

    def require_no_damage(self) -> None:
        """Raise VerificationFailed if any read has encountered damage."""
        if self.damage:
            count = sum(map(len, joined([each.batches for each in self.damage])))
            raise VerificationFailed(f"{count} damaged batches were skipped: {self.damage[0].reason}; {REPAIR_ADVICE}")

    def _heads(self, first: Seq, last: Seq) -> Iterator[Head | range]:
        while first <= last:
            stop = min(last + 1, self.segments.batches_of(first).stop)
            try:
                head, _ = self.segments.head(first)
            except VerificationFailed as error:
                yield self._note_damage(range(first, stop), error)
            else:
                yield head
            first = stop

    def _entries_of(self, head: Head, first: Seq, last: Seq) -> Iterator[JournalEntry]:
        for seq, entry in enumerate(head.entries, head.first):
            if first <= seq <= last:
                validate_entry(entry, seq, self.epochs)
                yield entry

    def _note_damage(self, batches: range, error: VerificationFailed) -> range:
        if isinstance(error, OtherFormat | FalselySigned):
            raise error
        if self.damage and self.damage[-1] == (range(self.damage[-1].batches.start, batches.start), str(error)):
            self.damage[-1] = Damage(range(self.damage[-1].batches.start, batches.stop), str(error))
        else:
            self.damage.append(Damage(batches, str(error)))
        self.ranges = without(self.ranges, [batches])
        return batches
