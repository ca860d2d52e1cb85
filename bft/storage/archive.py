"""Reads an archive, and uses all of it that can be proven.  `bft.storage.archive_files` has the layout."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple, Self

from bft.errors import EnvironmentFailure, OtherFormat, VerificationFailed
from bft.journal.entries import JournalEntry
from bft.journal.segments import Head
from bft.proofs.epochs import Epochs
from bft.proofs.journal import JournalBatch, ProvenCheckpoint, validate_entry
from bft.proofs.journal_roots import ProvenRoot
from bft.protocol.messages import Digest, ReplicaId, Seq
from bft.storage.archive_files import CHECKPOINT, PRIVATE, PUBLIC, Salvaged, Stretch, joined, load_lost, without
from bft.storage.archive_salvage import salvage_stretches
from bft.storage.archive_segments import ArchivedSegments, FalselySigned

REPAIR_ADVICE: Final = "`bft journal sync DIR --repair` fetches it again, or else turns it into a gap"


class Damage(NamedTuple):
    """Batches that the archive should have, and that a reader has found unusable."""

    batches: range
    reason: str


class Archive:
    """An archive as it was when it was opened; a sync may run meanwhile.

    Everything is proven against a signed checkpoint before it is returned.  Methods raise VerificationFailed, also for
    a batch that the archive does not have, or EnvironmentFailure about a file.
    """

    def __init__(self, path: Path, epochs: Epochs, stretches: Sequence[Stretch], lost: Sequence[range]) -> None:
        self.path: Final = path
        self.epochs: Final = epochs  #: with those that the archive proves
        self.stretches: Final = stretches
        self.segments: Final = ArchivedSegments(path, epochs, stretches)
        self.size: Final = stretches[-1].end.size  #: the last batch, unless that is lost
        #: The sequence numbers that the archive has, as far as is known.  A gap lies between two ranges, or outside.
        self.ranges = without([each.batches for each in stretches], lost)
        self.damage: Final[list[Damage]] = []  #: that `read` and `read_entries` have met

    @classmethod
    def open(cls, path: Path, epochs: Epochs) -> Self:
        """Verify the archive's checkpoints with `epochs`, which begin with the first cluster.toml."""
        if not (path / PRIVATE).is_dir():
            raise EnvironmentFailure(f"{path} has no folder `{PRIVATE}`: name a directory of `bft journal sync`")
        try:
            found = Salvaged.load(path, epochs)
        except OSError as error:
            raise EnvironmentFailure.of_file(path, error) from error
        stretches = salvage_stretches(path, found)
        if not stretches and found.errors:
            raise found.errors[0]
        if not stretches and found.note:
            raise VerificationFailed(f"{path} has lost its lists of ranges: {REPAIR_ADVICE}")
        if not stretches:
            raise EnvironmentFailure(f"{path} has no checkpoint yet: run `bft journal sync` until it succeeds")
        archive = cls(path, found.epochs, stretches, load_lost(path))
        signed = found.checkpoint
        own = signed and archive.segments.edge_at(signed.size)
        if signed is not None and own is not None and own[1].root != signed.root:
            raise VerificationFailed(f"{path / PUBLIC / CHECKPOINT} is not the checkpoint of the archive's entries")
        return archive

    @property
    def checkpoints(self) -> list[ProvenCheckpoint]:
        """The signed checkpoints that the batches rest on: the latest, and that of a range which it does not prove."""
        latest = self.stretches[-1].proof
        apart = [each.proof for each in self.stretches[:-1] if self.segments.prove(each.end, latest) is None]
        return [each.checkpoint for each in (*apart, latest)]

    @property
    def retired(self) -> set[ReplicaId]:
        """The signers of `checkpoints` whose keys have left the cluster."""
        return {signer for each in self.checkpoints for signer in self.epochs.retired(each.config, each.signers)}

    def root_at(self, size: int) -> Digest:
        """The root of the first `size` batches, if the archive has batch `size` or the next, or the hashes."""
        proven = self.proven_root(size)
        if proven is None:
            raise VerificationFailed(f"the archive does not have batch {size}")
        return proven.root

    def proven_root(self, size: int) -> ProvenRoot | None:
        """As `root_at`; None if the archive cannot tell."""
        found = self.segments.edge_at(size)
        return None if found is None else found[1]

    def time_of(self, seq: Seq) -> int | None:
        """The time of a batch; None if the archive lacks its entry."""
        try:
            return next(self.entries(seq, seq)).time_ns
        except VerificationFailed:
            return None

    # --- for a reader that needs every batch

    def entries(self, first: Seq, last: Seq) -> Iterator[JournalEntry]:
        """The entries from `first` to `last`, both included."""
        while first <= last:
            head, _ = self.segments.head(first)
            yield from self._entries_of(head, first, last)
            first = head.after.size + 1

    def batches(self, first: Seq, last: Seq) -> Iterator[JournalBatch]:
        """The batches from `first` to `last`, both included."""
        for item in self.read(first, last):
            if isinstance(item, range):
                before = f"--until {item.start - 1} ends before that, and " if item.start > first else ""
                raise VerificationFailed(f"{self.damage[-1].reason}; {before}{REPAIR_ADVICE}")
            yield item

    # --- for a reader that can do without some

    def read_entries(self, first: Seq, last: Seq) -> Iterator[JournalEntry | range]:
        """As `entries`, with a range in place of what is damaged."""
        for part in self._heads(first, last):
            if isinstance(part, range):
                yield part
            else:
                yield from self._entries_of(part, first, last)

    def read(self, first: Seq, last: Seq) -> Iterator[JournalBatch | range]:
        """As `batches`, with a range in place of what is damaged."""
        for part in self._heads(first, last):
            if isinstance(part, range):
                yield part
                continue
            for seq, batch in self.segments.batches(part, first, last):
                yield batch if isinstance(batch, JournalBatch) else self._note_damage(range(seq, seq + 1), batch)

    def require_no_damage(self) -> None:
        """Raises VerificationFailed if a reader has met damage."""
        if self.damage:
            count = sum(map(len, joined([each.batches for each in self.damage])))
            raise VerificationFailed(f"{count} damaged batches were left out: {self.damage[0].reason}; {REPAIR_ADVICE}")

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
