"""Verifying an archive's segments against its signed checkpoints, using whichever files are intact.

An archive stores the tree three times: in the hash file, in the segments' heads, and in the public tiles.  Each source
is tried in turn until one yields a valid proof, so damage to one file does not make other segments unreadable.
"""

import errno
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from pathlib import Path
from typing import BinaryIO, Final

from bft.common.proofs.epochs import Epochs
from bft.common.proofs.journal import JournalBatch, ProvenCheckpoint, validate_entry, verify_batch
from bft.common.proofs.journal_roots import ProvenRoot
from bft.errors import EnvironmentFailure, OtherFormat, VerificationFailed
from bft.journal.entries import JournalEntry
from bft.journal.hashes import HashTree
from bft.journal.segments import Head, NotKept, Segments
from bft.journal.tiles import BUNDLES, HEIGHT, TILE_BYTES_MAX, WIDTH, Tile, index_path
from bft.ops.journal.archive.files import PRIVATE, PUBLIC, ProvenRange, naming, read_bounded
from bft.protocol.messages import Digest, Seq
from bft.storage.hash_file import HASHES, SparseFile
from bft_crypto import merkle
from bft_crypto.digests import sha256
from bft_crypto.merkle import Edge

_TILES_CACHED: Final = 32


class FalselySigned(VerificationFailed):
    """Raised when a journal record is invalid even though it has the hash that the replicas signed.

    This is evidence against the replicas, not a sign of damage to the archive.
    """


def read_tile(public: Path, tile: Tile) -> bytes:
    """Read a tile without verifying it.  Raises OSError.

    If a partial tile has been replaced by the full tile, its content is taken from the full tile.
    """
    if content := read_bounded(public / tile.path, TILE_BYTES_MAX):
        return content
    return tile.join(tile.split(read_bounded(public / tile.full.path, TILE_BYTES_MAX)))


def partial_widths(public: Path, tile: Tile) -> list[int]:
    """Return the widths for which a partial tile file exists, in ascending order."""
    try:
        names = set(os.listdir((public / tile.full.path).with_suffix(".p")))  # noqa: PTH208 (names alone)
    except OSError:
        return []
    return [width for width in range(1, WIDTH) if str(width) in names]


class _Tiles:
    """Reads unverified hashes and entries from the public tiles.  Methods raise NotKept."""

    def __init__(self, public: Path) -> None:
        self._public = public
        self._items = lru_cache(_TILES_CACHED)(self._read)

    def node(self, start: int, width: int) -> Digest:
        level = (width.bit_length() - 1) // HEIGHT
        number, place = divmod(start >> HEIGHT * level, WIDTH)
        count = width >> HEIGHT * level
        hashes = self._items(Tile(level, number))[place : place + count]
        if len(hashes) < count:
            raise NotKept
        return merkle.root_above(hashes)

    def leaves(self, start: int, end: int) -> list[bytes]:
        numbers = range(start // WIDTH, (end - 1) // WIDTH + 1)
        leaves = [leaf for number in numbers for leaf in self._items(Tile(BUNDLES, number))]
        return leaves[start % WIDTH :][: end - start]

    def _read(self, tile: Tile) -> list[bytes]:
        for width in (WIDTH, *partial_widths(self._public, tile)[-1:]):
            with suppress(OSError):
                if content := read_bounded(self._public / tile._replace(width=width).path, TILE_BYTES_MAX):
                    return tile.split(content)
        return []


class _SegmentFiles(Mapping[Seq, int]):
    """An implementation of `SegmentFiles` that keeps no list of files, because an archive grows without bound.

    The object also serves as its own `sizes` mapping.
    """

    def __init__(self, archive: Path, interval: int) -> None:
        self._directory = archive / PRIVATE / "segments"
        self._interval = interval
        self.sizes: Final = self
        self.firsts: Final[list[Seq]] = []

    def path(self, first: Seq) -> Path:
        return self._directory / index_path((first - 1) // self._interval)

    def read(self, first: Seq, offset: int, length: int) -> bytes:
        with self.path(first).open("rb", buffering=0) as file:
            return os.pread(file.fileno(), length, offset)

    def __getitem__(self, first: Seq) -> int:
        try:
            return self.path(first).stat().st_size
        except FileNotFoundError, NotADirectoryError:
            raise KeyError(first) from None
        except OSError as error:
            raise EnvironmentFailure.of_file(self._directory, error) from error

    def __iter__(self) -> Iterator[Seq]:
        return iter(self.firsts)

    def __len__(self) -> int:
        return 0


class ArchivedSegments:
    """The archived segments within a set of ranges.

    Methods raise VerificationFailed, or EnvironmentFailure if a file cannot be read.
    """

    def __init__(self, archive: Path, epochs: Epochs, proven_ranges: Sequence[ProvenRange]) -> None:
        self.interval: Final = epochs.current.parameters.checkpoint_interval
        self.hashes: Final = HashTree(SparseFile(archive / PRIVATE / HASHES), self.interval)  # unchecked
        self._files = _SegmentFiles(archive, self.interval)
        self._segments = Segments(self._files, self.interval)
        self._tiles = _Tiles(archive / PUBLIC)
        self._nodes: Final[tuple[Callable[[int, int], Digest], ...]] = self.hashes.node, self._tiles.node
        self._epochs = epochs
        self._proven_ranges = proven_ranges

    def path(self, seq: Seq) -> Path:
        """Return the path of the segment that contains batch `seq`."""
        return self._files.path(seq)

    def batches_of(self, seq: Seq) -> range:
        """Return the sequence numbers of the segment that contains batch `seq`."""
        first = self._segments.first_of(seq)
        return range(first, first + self.interval)

    # --- the tree

    def head(self, seq: Seq) -> tuple[Head, ProvenRoot]:
        """Return the head of the segment that contains batch `seq`, and the proof of the segment's end."""
        proven_range = next((each for each in self._proven_ranges if seq in each.batches), None)
        if proven_range is None:
            raise VerificationFailed(f"the archive does not contain batch {seq}")
        for head in self._possible_heads(seq):
            proven = self.prove(head.after, proven_range.proof)
            if proven is not None:
                return head, proven
        self.unproven_head(seq)
        raise VerificationFailed(f"could not verify batch {seq}: {self.path(seq)} or the hashes above it are damaged")

    def edge_at(self, size: int, *, by: ProvenRoot | None = None) -> tuple[Edge, ProvenRoot] | None:
        """Return the tree at `size` together with its proof, or None if it cannot be proven.

        By default the proof starts from the end of the range that contains `size`, or of the next range.  If `by` is
        given, it starts from that root instead, whose size must be at least `size`.
        """
        proven_range = next((each for each in self._proven_ranges if size <= each.end.size), None)
        if proven_range is None:
            return None
        later = by or proven_range.proof
        if size == proven_range.end.size and later is proven_range.proof:
            return proven_range.end, later
        for node in self._nodes:
            with suppress(NotKept):
                edge = Edge(size, merkle.full_subtrees(0, size, node))
                proven = self.prove(edge, later)
                if proven is not None:
                    return edge, proven
        if size >= proven_range.start:
            with suppress(VerificationFailed):
                head, _ = self.head(min(size + 1, proven_range.end.size))
                proven = self.prove(head.after, later)
                if proven is not None:
                    return head.edge_at(size), proven.within(head, size)
        return None

    def prove(self, old: Edge, later: ProvenRoot) -> ProvenRoot | None:
        """Prove that `old` is a prefix of the tree of `later`.  Return None if it is not, or if hashes are missing."""
        for subtree in self._subtrees():
            with suppress(NotKept, VerificationFailed):
                return later.back_to(old.size, old.root, merkle.consistency_proof(old, later.size, subtree))
        return None

    def inclusion_proof(self, seq: Seq, checkpoint: ProvenCheckpoint) -> bytes | None:
        """Return the proof that the checkpoint's tree includes batch `seq`, or None if hashes are missing."""
        head, _ = self.head(seq)

        def subtree_with(beyond: merkle.Subtree, start: int, end: int) -> Digest:
            return head.subtree(start, end) if end <= head.after.size else beyond(start, end)

        for subtree in self._subtrees():
            with suppress(NotKept):
                proof = merkle.inclusion_proof(head.edge_at(seq - 1), checkpoint.size, partial(subtree_with, subtree))
                if merkle.verify_inclusion(
                    checkpoint.root, head.leaves[seq - head.first], seq - 1, checkpoint.size, proof
                ):
                    return proof
        return None

    def _subtrees(self) -> tuple[merkle.Subtree, ...]:
        def of_tiles(start: int, end: int) -> Digest:
            return Edge(end - start, merkle.full_subtrees(start, end, self._tiles.node)).root

        return self.hashes.subtree, self._segments.subtree, of_tiles

    def _possible_heads(self, seq: Seq) -> Iterator[Head]:
        with suppress(VerificationFailed):
            yield self.unproven_head(seq)
        start = self.batches_of(seq).start - 1
        leaves = tuple(self._tiles.leaves(start, start + self.interval))
        for node in self._nodes:
            with suppress(NotKept, ValueError):
                head = Head(Edge(start, merkle.full_subtrees(0, start, node)), leaves)
                yield Head.decode(head.encode(), self.interval)

    def unproven_head(self, seq: Seq) -> Head:
        """Read the head of the segment that contains batch `seq`, without verifying it."""
        try:
            return self._segments.head(seq)
        except NotKept as error:
            path = self.path(seq)
            batches = self.batches_of(seq)
            if isinstance(error.__cause__, OSError):
                raise EnvironmentFailure.of_file(path, error.__cause__) from error
            trouble = "damaged" if path.exists() else "missing"
            raise VerificationFailed(f"{path} (batches {batches[0]} to {batches[-1]}) is {trouble}") from error

    # --- the journal records

    def batches(self, head: Head, first: Seq, last: Seq) -> Iterator[tuple[Seq, JournalBatch | VerificationFailed]]:
        """Yield the batches of a verified segment from `first` to `last`, with an error in place of unusable ones."""
        path = self.path(head.first)
        wanted = range(max(first, head.first), min(last, head.after.size) + 1)
        if not path.is_file():
            missing = VerificationFailed(f"{path} (batches {head.first} to {head.after.size}) is missing")
            yield from [(seq, missing) for seq in wanted]
            return
        offset = 0
        try:
            with path.open("rb") as file:
                for seq, entry in enumerate(head.entries, head.first):
                    if seq in wanted:
                        yield seq, self._batch(file, offset, entry, seq)
                    offset += entry.record_bytes
        except OSError as error:
            raise EnvironmentFailure.of_file(path, error) from error

    def _batch(self, file: BinaryIO, offset: int, entry: JournalEntry, seq: Seq) -> JournalBatch | VerificationFailed:
        try:
            file.seek(offset)
            record = file.read(entry.record_bytes)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return VerificationFailed(f"{self.path(seq)}: could not read the record of batch {seq}: {error.strerror}")
        try:
            with naming(self.path(seq)):
                validate_entry(entry, seq, self._epochs)
                return verify_batch(entry, record, self._epochs)
        except VerificationFailed as error:
            is_intact = sha256(record) == entry.record and not isinstance(error, OtherFormat)
            return FalselySigned(str(error)) if is_intact else error
