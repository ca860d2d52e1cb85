"""Verifies a whole archive, or a copy of its `public` folder, offline.

The segments (or, for the public folder, the bundles) are proven by the signed end of their range.  Their hashes and the
proven hashes across the gaps are added to a tree in a temporary file, and the upper tiles are compared with that tree.
"""

import json
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from bft.common.proofs.cosignatures import NoteKey, split_note
from bft.common.proofs.envelope import FILE_BYTES_MAX
from bft.common.proofs.epochs import KNOWN_EPOCHS, Epochs
from bft.common.proofs.journal import ProvenCheckpoint, validate_entry, verify_checkpoint
from bft.common.proofs.journal_roots import ProvenRoot, TwoHistories, compare
from bft.errors import EnvironmentFailure, VerificationFailed
from bft.journal.entries import JournalEntry
from bft.journal.hashes import HashTree, Run
from bft.journal.segments import NotKept
from bft.journal.tiles import BUNDLES, TILE_BYTES_MAX, WIDTH, Tile
from bft.ops.journal.archive.files import (
    CHECKPOINT,
    EPOCHS,
    KEYS,
    OWN_KEY,
    PRIVATE,
    PUBLIC,
    TWO_HISTORIES,
    ProvenRange,
    Published,
    epoch_files,
    load_lost,
    load_own_key,
    load_proofs,
    naming,
    read_bounded,
    without,
)
from bft.ops.journal.archive.opening import ArchiveExtent, Progress
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.archive.segments import partial_widths, read_tile
from bft.ops.journal.archive.tiles import known_hashes, lower_tiles, proven_leaves, upper_tiles
from bft.ops.journal.archive.writer import published_keys
from bft.ops.progress import ignore
from bft.protocol.messages import ReplicaId, Seq
from bft.storage.hash_file import HASHES, SparseFile
from bft_crypto import merkle
from bft_crypto.files import read_text
from bft_crypto.merkle import Edge

_EPOCHS_ADVICE: Final = f"if the members have changed, put a member's {KNOWN_EPOCHS} beside your cluster.toml"


class VerifiedArchive(NamedTuple):
    """An archive that has passed verification."""

    coverage: ArchiveExtent
    has_records: bool  # False if only the public part was present
    retired: list[tuple[ProvenCheckpoint, tuple[ReplicaId, ...]]]  # the signers whose keys have left the cluster
    uncovered: int  # the number of tile files that nothing proves, and that were therefore not checked
    is_linked: bool  # whether the latest checkpoint proves every range, even across the gaps
    own_key: NoteKey | None  # the key with which the archive signed the checkpoint; None for archives of release 0.1


def verify_archive(
    path: Path,
    epochs: Epochs,
    progress: Progress = ignore,
    *,
    witnesses: Sequence[NoteKey] = (),
    checkpoints: Sequence[Path] = (),
) -> VerifiedArchive:
    """Verify an archive, a copy of its `public` folder, or a proof of two histories.

    Each of the `witnesses` must have cosigned the archive's checkpoint, and the archive must be consistent with the
    signed notes in the files `checkpoints`.  Raises TwoHistories for a valid proof of two histories, and another
    BftError if verification fails.
    """
    is_whole = (path / PUBLIC).is_dir() or (path / PRIVATE).is_dir()
    public = path / PUBLIC if is_whole else path
    proofs = epoch_files(path) if is_whole else [public / EPOCHS]
    try:
        if path.is_dir():
            for each in proofs:
                epochs = load_proofs(each, epochs)
        proof = path if path.is_file() else public / TWO_HISTORIES
        if proof.is_file():
            raise _two_histories(proof, epochs)
        if is_whole and not (path / PRIVATE).is_dir():
            raise VerificationFailed(
                f"{path / PRIVATE}, which holds all records, is missing; specify {public} to verify only the rest"
            )
        _require_epochs(public, epochs)
        readable = _readable(path, epochs) if is_whole else []  # first, because a sync only adds
        published = Published.load(public, epochs, proofs)
        if is_whole:
            _require_covered(path, published, readable, needs_witness=bool(witnesses))
        _verify_keys(public, published.epochs, published.checkpoint.size)
        own_key = _verify_lines(public, published, witnesses)
        with tempfile.TemporaryDirectory(prefix="bft-verify-") as scratch:
            verifier = _Verifier(path if is_whole else None, public, published, Path(scratch), progress)
            try:
                verdict = verifier.run(own_key)
            except VerificationFailed as error:
                if is_whole and type(error) is VerificationFailed:
                    error.args = (f"{error}; you can fix damage with `bft journal sync DIR --repair`",)
                raise
            for each in checkpoints:
                verifier.verify_continues(each)
            return verdict
    except OSError as error:
        raise EnvironmentFailure.of_file(path, error) from error


def _readable(path: Path, epochs: Epochs) -> list[range]:
    """Return the batches that a reader would accept from the archive."""
    try:
        return Archive.open(path, epochs).ranges
    except TwoHistories:
        raise
    except VerificationFailed, EnvironmentFailure:  # the verification will say why
        return []


def _require_covered(path: Path, published: Published, readable: list[range], *, needs_witness: bool) -> None:
    """Check that the verification covers everything that a reader would accept."""
    if extra := without(readable, [each.batches for each in published.proven_ranges]):
        raise VerificationFailed(
            f"{path} contains batches {extra[0][0]} to {extra[0][-1]}, which its public part omits"
        )
    size = published.checkpoint.size
    end = published.proven_ranges[-1].end.size
    if needs_witness and end > size:
        raise VerificationFailed(
            f"{path} contains batches {size + 1} to {end} after its checkpoint, so no witness has cosigned them; let a "
            "sync with --witness finish, and then verify again"
        )


def _two_histories(path: Path, epochs: Epochs) -> TwoHistories:
    try:
        return TwoHistories.load(path, epochs)
    except VerificationFailed as error:
        error.args = (f"{error}; {_EPOCHS_ADVICE}",)
        raise


def _require_epochs(public: Path, epochs: Epochs) -> None:
    """Report missing epoch-change proofs explicitly, before their absence makes a signature check fail."""
    try:
        listed = json.loads(read_bounded(public / KEYS, FILE_BYTES_MAX))["epochs"][-1]["epoch"]
    except ValueError, LookupError, TypeError, RecursionError:
        return
    if type(listed) is int and listed > epochs.current.epoch:
        raise VerificationFailed(
            f"{public / KEYS} lists keys of a later epoch than {epochs.current.epoch}, for which there is no proof; "
            f"{_EPOCHS_ADVICE}"
        )


def _verify_keys(public: Path, epochs: Epochs, size: int) -> None:
    """Verify the published list of keys.

    It may omit epochs after batch `size`, because the verifier may know more of them, and a sync writes this file
    after the proofs.
    """
    found = read_bounded(public / KEYS, FILE_BYTES_MAX)
    configs = epochs.configs
    counts = range(len(configs), epochs.config_at(size).epoch - configs[0].epoch, -1)
    if not any(found == published_keys(Epochs(configs[:count])) for count in counts):
        raise VerificationFailed(f"{public / KEYS} does not list the keys of the cluster's replicas")


def _verify_lines(public: Path, published: Published, witnesses: Sequence[NoteKey]) -> NoteKey | None:
    """Verify the signatures of the archive and of the witnesses, and return the archive's own key."""
    text, lines = split_note(published.note)
    own = load_own_key(public)
    if own is not None and not own.signed_line(text, lines):
        raise VerificationFailed(f"the key in {public / OWN_KEY} has not signed {public / CHECKPOINT}; sync again")
    for witness in witnesses:
        if not witness.signed_line(text, lines):
            raise VerificationFailed(
                f"the witness {witness.name} has not cosigned {public / CHECKPOINT} with the given key, so other "
                "auditors may have a different history; sync with --witness"
            )
    return own


class _Verifier:
    """Verifies the segments and tiles of an archive.  `archive` is None for a copy of the public folder."""

    def __init__(
        self, archive: Path | None, public: Path, published: Published, scratch: Path, progress: Progress
    ) -> None:
        self._public = public
        self._epochs = published.epochs
        self._checkpoint = published.checkpoint
        self._proven_ranges = published.proven_ranges
        self._has_records = archive is not None
        lost = [] if archive is None else load_lost(archive)
        self._archive = Archive(archive or public, published.epochs, published.proven_ranges, lost)
        self._segments = self._archive.segments
        self._proven = HashTree(SparseFile(scratch / HASHES), self._segments.interval)
        self._times: dict[Seq, int] = {}  # at the ends of the ranges, without records
        self._progress = progress
        self._done = 0
        self._files = 0
        self._total = sum([len(each.batches) for each in self._proven_ranges])

    def run(self, own_key: NoteKey | None) -> VerifiedArchive:
        if self._has_records:
            coverage, apart = self._verify_whole()
        else:
            coverage, apart = self._verify_public()
        size = self._proven_ranges[-1].end.size
        for tile in upper_tiles(range(1, size + 1), size):
            self._verify_upper_tile(tile)
        signed = {each.size: each for each in [*[each.proof.checkpoint for each in apart], self._checkpoint]}
        retired = [(each, self._epochs.retired(each.config, each.signers)) for each in signed.values()]
        files = sum([len(names) for _, _, names in (self._public / "tile").walk()])
        uncovered = max(0, files - self._files)
        retired = [each for each in retired if each[1]]
        return VerifiedArchive(coverage, self._has_records, retired, uncovered, not apart, own_key)

    def verify_continues(self, path: Path) -> None:
        """Check that the archive is consistent with the checkpoint in `path`.

        Raises TwoHistories if it is not, and VerificationFailed if the archive is insufficient to tell.
        """
        with naming(path):
            held = ProvenRoot(verify_checkpoint(read_text(path).encode(), self._epochs))
        if held.size > self._checkpoint.size:
            raise VerificationFailed(
                f"{path} covers {held.size} batches, but the archive covers only {self._checkpoint.size}"
            )
        found = self._segments.edge_at(held.size, by=ProvenRoot(self._checkpoint))
        if found is None:
            raise VerificationFailed(
                f"the archive is missing the hashes that link it to the {held.size} batches of {path}"
            )
        compare(found[1], held)

    # --- with the records

    def _verify_whole(self) -> tuple[ArchiveExtent, list[ProvenRange]]:
        """Verify an archive with its records.  Return its extent, and the ranges that the next range does not prove."""
        for proven_range in self._proven_ranges:
            for first in proven_range.batches[:: self._segments.interval]:
                self._verify_segment(first)
        own = self._archive.proven_root(self._checkpoint.size)
        if own is None or own.root != self._checkpoint.root:
            raise VerificationFailed(f"{self._public / CHECKPOINT} is not the checkpoint of the archive's entries")
        apart = []
        for before, proven_range in zip([None, *self._proven_ranges], self._proven_ranges, strict=False):
            self._verify_gap(0 if before is None else before.end.size, proven_range.start)
            if before is not None:
                later = self._segments.edge_at(before.end.size, by=proven_range.proof)
                if later is None:
                    apart.append(before)
                compare(before.proof, later and later[1])
            with suppress(NotKept):
                self._require_tiled(proven_range, self._proven.edge_at(proven_range.tiled.size))
        covered = 0  # two ranges may share a tile
        for proven_range in self._proven_ranges:
            for tile, items in lower_tiles(proven_range.batches, partial(proven_leaves, self._segments)):
                if tile.start >= covered:
                    self._verify_tile(tile, items)
            covered = proven_range.end.size
        return ArchiveExtent.of(self._archive, self._checkpoint), apart

    def _verify_segment(self, first: Seq) -> None:
        segments = self._segments
        batches = self._segments.batches_of(first)
        self._advance(len(batches))
        is_given_up = without([batches], self._archive.ranges) == [batches]
        try:
            head, _ = segments.head(first)
        except VerificationFailed:
            if is_given_up:
                return
            raise
        if not is_given_up and segments.unproven_head(first) != head:
            raise VerificationFailed(
                f"{segments.path(first)} does not contain the entries {first} to {batches[-1]} that the replicas signed"
            )
        for seq, batch in segments.batches(head, first, batches[-1]):
            if isinstance(batch, VerificationFailed) and any(seq in each for each in self._archive.ranges):
                raise batch
        self._take(Run.of(head))

    def _verify_gap(self, since: int, size: int) -> None:
        """Verify the hashes across a gap, working backwards for as long as the archive has them."""
        found = self._segments.edge_at(size)
        end = Edge() if found is None else found[0]
        with suppress(NotKept):
            while end.size > since:
                run = self._segments.hashes.run_before(end.size, since=since)
                if run.after != end:
                    raise self._damaged_hashes()
                self._take(run)
                end = run.before

    def _take(self, run: Run) -> None:
        if self._segments.hashes.contradicts(run):
            raise self._damaged_hashes()
        self._proven.add(run)

    def _damaged_hashes(self) -> VerificationFailed:
        return VerificationFailed(f"{self._archive.path / PRIVATE / HASHES} does not match the signed checkpoints")

    # --- without the records

    def _verify_public(self) -> tuple[ArchiveExtent, list[ProvenRange]]:
        """Verify the public folder.  Return its extent, and the ranges that the latest range does not prove.

        Without records, a range begins at its first tile.  The last one ends at the checkpoint, as it does for any
        reader of `tlog-tiles`: in a copy that was made during a sync, the list of ranges may be newer than the tiles.
        """
        size = self._checkpoint.size
        *earlier, last = [each for each in self._proven_ranges if each.start < size]
        if last.tiled.size >= size:
            raise VerificationFailed(
                f"no tile contains batch {size}: after a gap, tiles resume at a multiple of {WIDTH}, "
                "and until then only the whole archive can be verified"
            )
        for proven_range in earlier:
            self._verify_bundles(proven_range.tiled, proven_range.proof)
        latest = ProvenRoot(self._checkpoint)
        end = self._verify_bundles(last.tiled, latest)
        if last.end.size == size:
            compare(last.proof, latest)
        self._proven_ranges = [*earlier, last._replace(end=end, proof=latest)]
        self._verify_level_one(last.tiled)
        apart = [each for each in earlier if self._segments.prove(each.end, latest) is None]
        ranges = [range(each.tiled.size + 1, each.end.size + 1) for each in self._proven_ranges]
        return ArchiveExtent.of_ranges(list(filter(None, ranges)), self._checkpoint, self._times.get), apart

    def _verify_bundles(self, start: Edge, end: ProvenRoot) -> Edge:
        """Verify that the entries lead from `start` to the signed `end`, and return the tree there."""
        edge = start
        while edge.size < end.size:
            before = edge
            bundle = Tile(BUNDLES, edge.size // WIDTH, min(WIDTH, end.size - edge.size))
            leaves = bundle.split(read_tile(self._public, bundle))
            if len(leaves) != bundle.width:
                raise VerificationFailed(f"{self._public / bundle.path} is missing or incomplete")
            for leaf in leaves:
                edge = edge.extended(leaf)
                entry = self._verify_entry(leaf, edge)
                if edge.size in (start.size + 1, end.size):
                    self._times[edge.size] = entry.time_ns
            self._verify_tile(bundle, leaves)
            self._verify_tile(bundle._replace(level=0), list(map(merkle.leaf_hash, leaves)))
            if bundle.width == WIDTH:
                self._proven.add(Run(before, WIDTH, (merkle.root(leaves),)))
            self._advance(bundle.width)
        if edge.root != end.root:
            raise VerificationFailed(f"{self._public}: the entries up to {edge.size} are not those that were signed")
        return edge

    def _verify_entry(self, leaf: bytes, edge: Edge) -> JournalEntry:
        checkpoint = self._checkpoint
        if edge.size == checkpoint.size and edge.root != checkpoint.root:
            raise VerificationFailed(f"{self._public / CHECKPOINT} is not the checkpoint of the archive's entries")
        try:
            entry = JournalEntry.decode(leaf)
            validate_entry(entry, edge.size, self._epochs)
        except ValueError as error:
            raise VerificationFailed(f"{self._public}: batch {edge.size}: {error}") from error
        return entry

    def _verify_level_one(self, end: Edge) -> None:
        """Take the hashes across the gaps from the level-1 tiles, if they are all present.  `end` is trusted."""
        if not end.size or end.size % WIDTH:
            return
        runs = list(self._level_one(end.size))
        if sum([len(run.hashes) for run in runs]) * WIDTH < end.size:
            return
        if runs[-1].after != end:
            raise VerificationFailed(f"{self._public / 'tile/1'} does not match the entries")
        for run in runs:
            self._proven.add(run)

    def _level_one(self, size: int) -> Iterator[Run]:
        edge = Edge()
        while edge.size < size:
            tile = Tile(1, edge.size // WIDTH**2, min(WIDTH, (size - edge.size) // WIDTH))
            widest = [tile._replace(width=each) for each in partial_widths(self._public, tile)[-1:]]
            hashes = tile.split(
                read_tile(self._public, tile) or b"".join([read_tile(self._public, each) for each in widest])
            )
            if len(b"".join(hashes)) < tile.width * len(edge.root):
                return
            run = Run(edge, WIDTH, tuple(hashes))
            yield run
            edge = run.after

    # --- tiles

    def _require_tiled(self, proven_range: ProvenRange, edge: Edge) -> None:
        if edge != proven_range.tiled:
            raise VerificationFailed(f"{self._public}: the list of ranges contains an incorrect tree at {edge.size}")

    def _verify_upper_tile(self, tile: Tile) -> None:
        """Verify a tile above level 0.  A tile that spans a gap is optional, because release 0.1 wrote none."""
        known, hashes = known_hashes(tile, self._proven)
        end = known.start + known.width * known.span
        is_due = any(each.start <= known.start and end <= each.end.size for each in self._proven_ranges)
        if hashes:
            self._verify_tile(known, hashes, is_due=is_due)

    def _verify_tile(self, tile: Tile, items: list[bytes], *, is_due: bool = True) -> None:
        """Verify a tile, and the partial versions of it that were written for earlier checkpoints."""
        path = self._public / tile.path
        found = read_tile(self._public, tile)
        if found != tile.join(items) and (found or is_due):
            problem = "does not match the entries" if found else "is missing"
            raise VerificationFailed(f"{path} {problem}")
        if path.exists():
            self._files += 1
        for narrower in [tile._replace(width=each) for each in partial_widths(self._public, tile) if each < tile.width]:
            found = read_bounded(self._public / narrower.path, TILE_BYTES_MAX)
            if found and found != narrower.join(items):
                raise VerificationFailed(f"{self._public / narrower.path} does not match the entries")
            if found:
                self._files += 1

    def _advance(self, batches: int) -> None:
        self._done += batches
        self._progress(self._done, self._total)
