"""Adding verified segments to an archive and publishing their tiles.  See `files.py` for the layout.

A new file is staged in `private/incoming` and is renamed only after its content is durable.  The list of ranges refers
to a file only after the rename is durable, and the public checkpoint is written last.  A crash at any point therefore
leaves the archive consistent, at worst with a few files that the next sync writes again.
"""

import json
import os
import shutil
from collections.abc import AsyncIterable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from bft.common.config import ClusterConfig, load_cluster
from bft.common.config.cluster import FILE_NAME
from bft.common.proofs.cosignatures import NoteKey, split_note
from bft.common.proofs.epochs import Epochs
from bft.common.proofs.journal import ProvenCheckpoint
from bft.common.proofs.journal_roots import ProvenRoot, TwoHistories
from bft.errors import ConfigurationError, VerificationFailed
from bft.journal.hashes import Run
from bft.journal.notes import origin_of, verifier_key
from bft.journal.segments import Head, NotKept
from bft.journal.tiles import WIDTH, Tile
from bft.ops.journal.archive.files import (
    CHECKPOINT,
    KEYS,
    LOST,
    OWN_KEY,
    PRIVATE,
    PUBLIC,
    RANGES,
    TWO_HISTORIES,
    ProvenRange,
    Published,
    Salvaged,
    encode_lost,
    encode_ranges,
    epoch_files,
    joined,
    load_lost,
    load_proofs,
    load_ranges,
    read_bounded,
    read_ranges,
    tiled_from,
    without,
)
from bft.ops.journal.archive.salvage import salvage_ranges
from bft.ops.journal.archive.segments import ArchivedSegments
from bft.ops.journal.archive.tiles import Content, known_hashes, lower_tiles, proven_leaves, upper_tiles
from bft.protocol.quorum import Quorums
from bft.storage import files
from bft.storage.hash_file import HASHES
from bft_crypto.keys import InvalidKey, PrivateKey

SIGNING_KEY: Final = "archive.key"
_WAITING_MAX: Final = 512  # files
_BUFFER_BYTES: Final = 256 << 10


def published_keys(epochs: Epochs) -> bytes:
    """Return the content of `keys.json`.

    For each epoch it lists the keys, the tree sizes that they may sign, and how many signatures a checkpoint requires.
    """
    origin = origin_of(epochs.current.cluster)
    begins = [config.parameters.begins.seq for config in epochs.configs]
    listed = [
        {
            "epoch": config.epoch,
            "first_size": first,
            "last_size": last,
            "signatures_needed": Quorums.of(len(config.replicas)).weak,
            "keys": [{"member": each.member, "key": verifier_key(origin, each.public_key)} for each in config.replicas],
        }
        for config, first, last in zip(epochs.configs, begins, [*begins[1:], None], strict=True)
    ]
    return json.dumps({"origin": origin, "epochs": listed}, indent=2).encode() + b"\n"


class _Incoming:
    """A staging area for new files, which are made durable together."""

    def __init__(self, archive: Path) -> None:
        self._archive = archive
        self._directory = archive / PRIVATE / "incoming"
        self.waiting: dict[Path, Path] = {}  # maps each final path to the staged file
        self._count = 0
        self.discard()

    def discard(self) -> None:
        self.waiting.clear()
        shutil.rmtree(self._directory, ignore_errors=True)
        self._directory.mkdir()

    def new_path(self) -> Path:
        self._count += 1
        return self._directory / str(self._count)

    def put(self, target: Path, content: bytes) -> None:
        path = self.new_path()
        with os.fdopen(files.create(path), "wb") as file:
            file.write(content)
        self.waiting[target] = path

    def write(self, target: Path, content: bytes) -> None:
        """Make a file durable now, together with those that are waiting."""
        self.put(target, content)
        self.flush()

    def flush(self) -> None:
        """Durably move the staged files into place.  The disk writes all of them while the first fsync is waiting."""
        directories: set[Path] = set()
        for target, path in self.waiting.items():
            descriptor = files.open_to_write(path)
            try:
                os.fchmod(descriptor, 0o600 if self._is_private(target) else 0o644)
                files.sync(descriptor)
            finally:
                os.close(descriptor)
        for target, path in self.waiting.items():
            if target.parent not in directories:
                self._make(target.parent)
                # Sync every ancestor, because an earlier run may have been killed before it synced a new directory.
                directories.update(target.parents[: len(target.relative_to(self._archive).parts)])
            files.rename(path, target)
        self.waiting.clear()
        for directory in directories:
            files.sync_directory(directory)

    def _make(self, directory: Path) -> None:
        if not directory.is_dir():
            self._make(directory.parent)
            directory.mkdir()
            directory.chmod(0o700 if self._is_private(directory) else 0o755)  # whatever the umask is

    def _is_private(self, path: Path) -> bool:
        return path.is_relative_to(self._archive / PRIVATE)


class ArchiveWriter:
    """Writes to an archive.  The caller must hold the lock on its `private` directory.

    With `repair`, the archive can be opened even if its metadata files are damaged, and the next commit rewrites every
    file that is derived from the segments.  The first commit to an archive written by release 0.1 does the same.

    Methods raise BftError or OSError.
    """

    def __init__(self, path: Path, epochs: Epochs, cluster_file: bytes, *, repair: bool = False) -> None:
        self.path: Final = path
        self._public = path / PUBLIC
        self._cluster_file = cluster_file
        self.epochs = epochs
        self.checkpoint: ProvenCheckpoint | None = None  # the public one
        self.note = b""  # the public checkpoint with all its signature lines
        self.proven_ranges: list[ProvenRange] = []  # the committed ones
        self.lost = load_lost(path)  # the unrecoverable batches within `proven_ranges`
        self.trouble = ""  # describes non-fatal damage that the last commit encountered
        _require_pinned(path, epochs)
        self._added: list[ProvenRange] = []  # since the last commit; `tiled` is not known yet
        self._runs: list[Run] = []  # since the last commit
        self._healed: list[range] = []  # since the last commit
        if repair:
            self._salvage()
        else:
            self._load()
        self._incoming = _Incoming(path)
        self._key: PrivateKey | None = None
        *self._epoch_files, self._old_proofs = epoch_files(path)
        self._rewrites = repair or self._old_proofs.exists() or not (path / PRIVATE / HASHES).exists()
        self._saved_epochs: Epochs | None = None
        self._saved_lost = self.lost
        self._has_new_hashes = False

    def _load(self) -> None:
        if (self._public / CHECKPOINT).exists():
            published = Published.load(self._public, self.epochs, epoch_files(self.path))
            self.epochs, self.checkpoint, self.proven_ranges, self.note = published
            return
        for path in epoch_files(self.path):
            self.epochs = load_proofs(path, self.epochs)
        ranges = self._public / RANGES
        if ranges.exists():
            self.proven_ranges = load_ranges(ranges, self.epochs, read_ranges(ranges))
        elif (self.path / PRIVATE / RANGES).exists():
            raise VerificationFailed(f"{ranges} is missing")

    def _salvage(self) -> None:
        found = Salvaged.load(self.path, self.epochs)
        self.epochs = found.epochs
        self.proven_ranges = salvage_ranges(self.path, found)
        signed = found.checkpoint
        own = signed and self.segments.edge_at(signed.size)
        if signed is not None and own is not None and own[1].root == signed.root:
            self.checkpoint = signed
            self.note = found.note

    @property
    def segments(self) -> ArchivedSegments:
        """A reader for the committed ranges."""
        return ArchivedSegments(self.path, self.epochs, self.proven_ranges)

    @property
    def gaps(self) -> list[range]:
        """The batches before and between the committed ranges."""
        size = self.proven_ranges[-1].end.size if self.proven_ranges else 0
        return without([range(1, size + 1)], [each.batches for each in self.proven_ranges])

    @property
    def has_news(self) -> bool:
        """Whether a commit may change anything."""
        is_unsaved = self.epochs is not self._saved_epochs or self.lost != self._saved_lost or self._has_new_hashes
        return bool(self._added or (self.proven_ranges and is_unsaved))

    @property
    def is_commit_due(self) -> bool:
        return max(len(self._incoming.waiting), len(self._runs)) >= _WAITING_MAX

    # --- adding

    async def store(self, head: Head, records: AsyncIterable[bytes]) -> None:
        """Stage a segment's file for the next commit.  If `records` raises an exception, nothing is staged."""
        path = self._incoming.new_path()
        with os.fdopen(files.create(path), "wb", _BUFFER_BYTES) as file:
            try:
                async for record in records:
                    file.write(record)
            except BaseException:
                path.unlink()
                raise
            file.write(head.trailer())
        self._incoming.waiting[self.segments.path(head.first)] = path

    def restore_head(self, head: Head) -> None:
        """Replace the head of a damaged segment with the verified `head`, leaving its journal records unchanged."""
        target = self.segments.path(head.first)
        path = self._incoming.new_path()
        shutil.copyfile(target, path)
        os.truncate(path, sum([entry.record_bytes for entry in head.entries]))
        with path.open("ab") as file:
            file.write(head.trailer())
        self._incoming.waiting[target] = path

    def add(self, head: Head, proof: ProvenRoot) -> None:
        """Add a stored segment to the ranges.  The caller must have checked both of its ends against `root_at`."""
        self._added = _joined([*self._added, ProvenRange(head.before.size, head.before, head.after, proof)])
        self._runs.append(Run.of(head))

    def add_hashes(self, run: Run) -> None:
        """Store verified hashes for batches that lie in a gap."""
        self.segments.hashes.add(run)
        self._has_new_hashes = True

    def note_healed(self, head: Head) -> None:
        """Note that a segment within the ranges was stored again, so its hashes and tiles may need rewriting too."""
        self.add_hashes(Run.of(head))
        self._healed.append(range(head.first, head.after.size + 1))

    def set_lost(self, segment: range, lost: Iterable[range]) -> None:
        """Set which batches of a segment are treated as a gap.  The change takes effect with the next commit."""
        self.lost = joined([*without(self.lost, [segment]), *lost])

    def root_at(self, size: int) -> ProvenRoot | None:
        """Return the root that the archive can prove at `size`, or None.

        For ranges that were added but not yet committed, only the root at the end is available.
        """
        added = next((each.proof for each in self._added if each.end.size == size), None)
        found = None if added else self.segments.edge_at(size)
        return added if found is None else found[1]

    def flush(self) -> None:
        """Move the stored segments into place without adding them to the ranges."""
        self._incoming.flush()

    # --- committing

    def commit(self) -> None:
        """Make the added segments durable and publish their tiles."""
        self._incoming.flush()
        proven_ranges = _joined([*self.proven_ranges, *self._added])
        self._write_hashes(proven_ranges)
        segments = ArchivedSegments(self.path, self.epochs, proven_ranges)
        proven_ranges = [self._with_tiled(proven_range, segments) for proven_range in proven_ranges]
        self._write_tiles(self._changed_tiles(segments, proven_ranges), segments.interval)
        if self.epochs is not self._saved_epochs:
            self._write_epochs()
        if self._added or self._rewrites:
            for folder in (PUBLIC, PRIVATE):  # two copies, because this file cannot be rebuilt from the segments
                self._incoming.write(self.path / folder / RANGES, encode_ranges(proven_ranges))
        if self.lost != self._saved_lost:
            self._incoming.write(self.path / PRIVATE / LOST, encode_lost(self.lost))
        if self._rewrites:
            self._withdraw_old_proofs()
        self.proven_ranges = proven_ranges
        self._added = []
        self._runs = []
        self._healed = []
        self._saved_epochs = self.epochs
        self._saved_lost = self.lost
        self._rewrites = self._has_new_hashes = False

    def _write_hashes(self, proven_ranges: list[ProvenRange]) -> None:
        segments = ArchivedSegments(self.path, self.epochs, proven_ranges)
        for run in self._runs:
            segments.hashes.add(run)
        if self._rewrites:
            # Backwards, so that the proof of each head finds the later hashes.
            for proven_range in reversed(proven_ranges):
                for first in proven_range.batches[:: segments.interval][::-1]:
                    with suppress(VerificationFailed):
                        segments.hashes.add(Run.of(segments.head(first)[0]))
        with suppress(FileNotFoundError):
            descriptor = files.open_to_write(self.path / PRIVATE / HASHES)
            try:
                files.sync(descriptor)
            finally:
                os.close(descriptor)

    def _with_tiled(self, proven_range: ProvenRange, segments: ArchivedSegments) -> ProvenRange:
        size = tiled_from(proven_range.start, proven_range.end.size)
        if proven_range.tiled.size == size:
            return proven_range
        found = segments.edge_at(size)
        if found is None:
            raise VerificationFailed(f"{segments.path(size)} and the hashes above it are damaged")
        return proven_range._replace(tiled=found[0])

    def _changed_tiles(self, segments: ArchivedSegments, proven_ranges: list[ProvenRange]) -> Iterator[Content]:
        """Yield the tiles that need to be written.

        The first commit of a sync also checks the gaps, in case the previous sync stopped before writing their tiles.
        """
        size = proven_ranges[-1].end.size
        to_publish = proven_ranges if self._rewrites else self._added
        changed = [each.batches for each in to_publish]
        changed += joined([*self._healed, *without(self._saved_lost, self.lost)])
        for batches in changed:
            yield from lower_tiles(batches, partial(proven_leaves, segments))
        if self._has_new_hashes or self._saved_epochs is None:
            changed += without([range(1, size + 1)], [each.batches for each in proven_ranges])
        for tile in dict.fromkeys([tile for batches in changed for tile in upper_tiles(batches, size)]):
            if self._rewrites or not (self._public / tile.path).exists():
                known, hashes = known_hashes(tile, segments.hashes)
                if hashes and self._is_proven(known, hashes, segments, proven_ranges):
                    yield known, hashes

    def _is_proven(
        self, tile: Tile, hashes: list[bytes], segments: ArchivedSegments, proven_ranges: list[ProvenRange]
    ) -> bool:
        """Verify a tile before publishing it.  Tiles are immutable, so one must never be built from damaged hashes."""
        with suppress(NotKept):
            end = Run(segments.hashes.edge_at(tile.start), tile.span, tuple(hashes)).after
            if any(segments.prove(end, each.proof) for each in proven_ranges if each.end.size >= end.size):
                return True
        if any(
            each.start <= tile.start and tile.start + tile.width * tile.span <= each.end.size for each in proven_ranges
        ):
            self.trouble = f"could not publish {tile.path}: {self.path / PRIVATE / HASHES} is damaged"
        return False

    def _write_tiles(self, contents: Iterable[Content], interval: int) -> None:
        for tile, items in contents:
            for width in tile.widths_at_checkpoints(interval):
                narrower = tile._replace(width=width)
                content = narrower.join(items)
                if width == WIDTH or read_bounded(self._public / narrower.path, len(content)) != content:
                    self._incoming.put(self._public / narrower.path, content)
            if len(self._incoming.waiting) >= _WAITING_MAX:
                self._flush_tiles()
        self._flush_tiles()

    def _flush_tiles(self) -> None:
        """Flush the staged tiles, then remove the partial tiles whose full tile is now durable."""
        written = list(self._incoming.waiting)
        self._incoming.flush()
        for path in written:
            shutil.rmtree(path.with_suffix(".p"), ignore_errors=True)

    def _write_epochs(self) -> None:
        self._pin()
        for path in self._epoch_files:
            self._incoming.put(path, self.epochs.encode())
        self._incoming.flush()
        self._incoming.write(self._public / KEYS, published_keys(self.epochs))

    def _pin(self) -> None:
        if not (self.path / FILE_NAME).exists():
            self._incoming.put(self.path / FILE_NAME, self._cluster_file)

    def _withdraw_old_proofs(self) -> None:
        """Remove the epoch-change proofs that release 0.1 published, as they reveal members' reasons and addresses."""
        with suppress(VerificationFailed, FileNotFoundError):
            proof = TwoHistories.load(self._public / TWO_HISTORIES, self.epochs)
            self._incoming.write(self._public / TWO_HISTORIES, proof.encode())
        if self._old_proofs.exists():
            files.remove(self._old_proofs)

    # --- the public checkpoint

    @property
    def own_key(self) -> NoteKey:
        """The public key for the archive's own signatures.  The key pair is generated on first use."""
        return NoteKey(origin_of(self.epochs.current.cluster), self._signing_key().public.raw)

    def _signing_key(self) -> PrivateKey:
        path = self.path / PRIVATE / SIGNING_KEY
        if self._key is None and not path.exists():
            key = PrivateKey.generate()
            staged = self._incoming.new_path()
            key.save(staged)
            self._incoming.waiting[path] = staged
            self._incoming.flush()
        try:
            self._key = self._key or PrivateKey.load(path)
        except InvalidKey as error:
            raise ConfigurationError(
                f"{error}: restore {path} from a copy, or move it away and send the new key to the witnesses"
            ) from error
        return self._key

    def next_note(self) -> tuple[ProvenCheckpoint, bytes] | None:
        """Return the highest checkpoint that ends a range, and its note including the archive's own signature.

        If that checkpoint is already public, the note keeps its cosignatures.
        """
        signed = [each.proof.checkpoint for each in self.proven_ranges if not each.proof.steps]
        checkpoint = max(filter(None, [self.checkpoint, *signed]), key=lambda each: each.size, default=None)
        if checkpoint is None:
            return None
        text, _ = split_note(checkpoint.note)
        if checkpoint is self.checkpoint and self.own_key.signed_line(text, split_note(self.note)[1]):
            return checkpoint, self.note
        return checkpoint, checkpoint.note + self.own_key.line(self._signing_key().sign(text))

    def publish(self, checkpoint: ProvenCheckpoint, note: bytes) -> None:
        """Publish a note that was returned by `next_note`, possibly with cosignatures added."""
        if note != self.note:
            self._incoming.write(self._public / CHECKPOINT, note)
        self.checkpoint = checkpoint
        self.note = note
        key = f"{self.own_key}\n".encode()
        if read_bounded(self._public / OWN_KEY, len(key)) != key:
            self._incoming.write(self._public / OWN_KEY, key)

    def save_proof(self, proof: TwoHistories) -> Path:
        """Discard everything added since the last commit, and save `proof` unless the archive already has one."""
        self._added = []
        self._runs = []
        self._incoming.discard()
        target = self._public / TWO_HISTORIES
        try:
            TwoHistories.load(target, self.epochs)
        except VerificationFailed, FileNotFoundError:
            self._pin()
            self._incoming.write(self._epoch_files[0], self.epochs.encode())
            self._incoming.write(target, proof.encode())
        return target


def _require_pinned(archive: Path, epochs: Epochs) -> None:
    """Raise ConfigurationError unless the archive is new or belongs to this cluster.  Only addresses may differ."""
    path = archive / FILE_NAME
    trusted = epochs.configs[0]
    if not path.exists():
        found = Salvaged.load(archive, epochs)
        if (found.note or found.errors) and not (found.copies or found.checkpoint):
            raise ConfigurationError(
                f"{archive} has no {FILE_NAME}, and none of its checkpoints is signed by cluster {trusted.cluster}: "
                "pass --cluster with the cluster that the archive belongs to, or specify a new directory"
            )
        return
    remedy = f"if {path} is damaged, remove it and pass --cluster with the cluster's first cluster.toml"
    try:
        pinned = load_cluster(path)
    except ConfigurationError as error:
        raise ConfigurationError(f"{error}; {remedy}") from error
    if pinned.cluster != trusted.cluster:
        raise ConfigurationError(
            f"{archive} belongs to the cluster {pinned.cluster}, not to {trusted.cluster}: use a new directory for "
            "each cluster, including a restored one"
        )
    if _trust_in(pinned) != _trust_in(trusted):
        raise ConfigurationError(
            f"{archive} is pinned to a cluster.toml with the fingerprint {pinned.fingerprint}, but the one with the "
            f"fingerprint {trusted.fingerprint} contains different keys: compare both with a member's copy; {remedy}"
        )


def _trust_in(config: ClusterConfig) -> tuple[object, ...]:
    replicas = [(each.member, each.public_key) for each in config.replicas]
    return config.members, config.threshold, replicas, config.parameters.checkpoint_interval, config.genesis_root


def _joined(proven_ranges: list[ProvenRange]) -> list[ProvenRange]:
    """Sort the ranges and merge adjacent ones.  The proof of the later range covers both."""
    joined: list[ProvenRange] = []
    for each in sorted(proven_ranges, key=lambda each: each.start):
        if joined and joined[-1].end.size == each.start:
            joined[-1] = joined[-1]._replace(end=each.end, proof=each.proof)
        else:
            joined.append(each)
    return joined
