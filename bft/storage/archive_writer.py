"""Adds proven segments to an archive, and publishes their tiles.  `bft.storage.archive` has the layout.

A new file waits in `private/incoming`, and gets its name only after its content is durable.  The list of ranges names a
file only after that name is durable, and the public checkpoint comes last.  So after a crash at any point the archive
is whole, and has at most some files that the next sync writes again.
"""

import json
import os
import shutil
from collections.abc import AsyncIterable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from bft.config.cluster import FILE_NAME
from bft.errors import VerificationFailed
from bft.journal.notes import NOTE_BYTES_MAX, origin_of, verifier_key
from bft.journal.segments import Head
from bft.journal.tiles import WIDTH, Tile, Tiler
from bft.proofs.epochs import Epochs
from bft.proofs.journal import ProvenCheckpoint, verify_checkpoint
from bft.proofs.journal_roots import ProvenRoot, TwoHistories
from bft.storage import files
from bft.storage.archive import (
    CHECKPOINT,
    EPOCHS,
    KEYS,
    PRIVATE,
    PUBLIC,
    RANGES,
    TWO_HISTORIES,
    ArchivedSegments,
    Published,
    Stretch,
    encode_stretches,
    load_archive_epochs,
    load_stretches,
    read_bounded,
    read_stretches,
    read_tile,
    tiled_from,
)

_WAITING_MAX: Final = 512  # files
_BUFFER_BYTES: Final = 256 << 10
_BOTH: Final = PUBLIC, PRIVATE  # have the epochs and the ranges, because the segments cannot replace these files


def published_keys(epochs: Epochs) -> bytes:
    """The file `keys.json`: for each epoch the sizes that its keys may sign, and how many lines a checkpoint takes."""
    origin, begins = origin_of(epochs.current.cluster), [config.parameters.begins.seq for config in epochs.configs]
    listed = [
        {
            "epoch": config.epoch,
            "first_size": first,
            "last_size": last,
            "signatures_needed": (len(config.replicas) - 1) // 3 + 1,
            "keys": [{"member": each.member, "key": verifier_key(origin, each.public_key)} for each in config.replicas],
        }
        for config, first, last in zip(epochs.configs, begins, [*begins[1:], None], strict=True)
    ]
    return json.dumps({"origin": origin, "epochs": listed}, indent=2).encode() + b"\n"


class _Incoming:
    """New files, which become durable together."""

    def __init__(self, archive: Path) -> None:
        self._archive = archive
        self._directory = archive / PRIVATE / "incoming"
        self.waiting: dict[Path, Path] = {}  # by the name that each file gets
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
        with os.fdopen(files.create(path := self.new_path()), "wb") as file:
            file.write(content)
        self.waiting[target] = path

    def flush(self) -> None:
        """Give the files their names, durably.  The disk writes all of them while the first sync waits."""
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
                # All of them, because a sync that was killed may have made a directory and not synced its name.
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
    """An archive whose folder `private` the caller has locked.  Methods raise VerificationFailed or OSError.

    With `repair` the archive opens although its public files are damaged, and the next commit writes them all again.
    """

    def __init__(self, path: Path, epochs: Epochs, cluster_file: bytes, *, repair: bool = False) -> None:
        self.path: Final = path
        self._public = path / PUBLIC
        self._cluster_file = cluster_file
        self.epochs = epochs
        self.checkpoint: ProvenCheckpoint | None = None  # the public one
        self.stretches: list[Stretch] = []  # the committed ones
        if repair:
            self._salvage()
        else:
            self._load()
        self._incoming = _Incoming(path)
        self._added: list[Stretch] = []  # since the last commit; `tiled` is not known yet
        self._has_tiles = not repair  # of the committed ranges
        self._saved_epochs: Epochs | None = None

    def _load(self) -> None:
        if (self._public / CHECKPOINT).exists():
            self.epochs, self.checkpoint, self.stretches = Published.load(self._public, self.epochs)
            return
        self.epochs = load_archive_epochs(self._public, self.epochs)
        if (ranges := self._public / RANGES).exists():
            self.stretches = load_stretches(ranges, self.epochs, read_stretches(ranges))
        elif (self.path / PRIVATE / RANGES).exists():
            raise VerificationFailed(f"{ranges} is missing")

    def _salvage(self) -> None:
        for folder in _BOTH:
            with suppress(VerificationFailed):
                self.epochs = load_archive_epochs(self.path / folder, self.epochs)
        with suppress(VerificationFailed):
            self.checkpoint = verify_checkpoint(read_bounded(self._public / CHECKPOINT, NOTE_BYTES_MAX), self.epochs)
        copies, errors = [], []
        for ranges in filter(Path.exists, [self.path / folder / RANGES for folder in _BOTH]):
            try:
                copies.append(load_stretches(ranges, self.epochs, read_stretches(ranges)))
            except VerificationFailed as error:
                errors.append(error)
        if errors and not copies:
            raise errors[0]
        self.stretches = max(copies, key=lambda copy: sum([each.end.size - each.start for each in copy]), default=[])

    @property
    def segments(self) -> ArchivedSegments:
        """A reader of the committed ranges."""
        return ArchivedSegments(self.path, self.epochs, self.stretches)

    @property
    def has_news(self) -> bool:
        """Whether a commit would change anything; also true if the last sync ended before its checkpoint."""
        is_behind = self._unpublished(self.stretches) is not None or self.epochs is not self._saved_epochs
        return bool(self._added or (self.stretches and is_behind))

    @property
    def is_commit_due(self) -> bool:
        return len(self._incoming.waiting) >= _WAITING_MAX

    # --- adding

    async def store(self, head: Head, records: AsyncIterable[bytes]) -> None:
        """Write a segment's file with the next commit, unless `records` raises."""
        with os.fdopen(files.create(path := self._incoming.new_path()), "wb", _BUFFER_BYTES) as file:
            try:
                async for record in records:
                    file.write(record)
            except BaseException:
                path.unlink()
                raise
            file.write(head.trailer())
        self._incoming.waiting[self.segments.path(head.first)] = path

    def add(self, head: Head, proof: ProvenRoot) -> None:
        """Count a stored segment in.  The caller has compared both of its ends with `root_at`."""
        self._added = _joined([*self._added, Stretch(head.before.size, head.before, head.after, proof)])

    def root_at(self, size: int) -> ProvenRoot | None:
        """The root that the archive has at this size, if any; of the added segments only the ends count."""
        added = next((each.proof for each in self._added if each.end.size == size), None)
        return added or self.segments.root_at(size)

    def flush(self) -> None:
        """Put the stored segments in place, without counting them in."""
        self._incoming.flush()

    def commit(self) -> None:
        """Make the added segments durable, and publish them."""
        self._incoming.flush()
        stretches = _joined([*self.stretches, *self._added])
        segments = ArchivedSegments(self.path, self.epochs, stretches)
        stretches = [self._tile(stretch, segments) for stretch in stretches]
        if self.epochs is not self._saved_epochs:
            if not (self.path / FILE_NAME).exists() or not self._has_tiles:
                self._incoming.put(self.path / FILE_NAME, self._cluster_file)
            for folder in _BOTH:
                self._incoming.put(self.path / folder / EPOCHS, self.epochs.encode())
            self._incoming.flush()
            self._incoming.put(self._public / KEYS, published_keys(self.epochs))
        self._incoming.flush()
        if self._added or not self._has_tiles:
            for folder in _BOTH:
                self._incoming.put(self.path / folder / RANGES, encode_stretches(stretches))
                self._incoming.flush()
        self.stretches, self._added, self._has_tiles, self._saved_epochs = stretches, [], True, self.epochs
        if (checkpoint := self._unpublished(stretches)) is not None:
            self._incoming.put(self._public / CHECKPOINT, checkpoint.note)
            self._incoming.flush()
            self.checkpoint = checkpoint

    def _unpublished(self, stretches: list[Stretch]) -> ProvenCheckpoint | None:
        """The highest checkpoint at the very end of a range, if it is later than the public one."""
        signed = [each.proof.checkpoint for each in stretches if not each.proof.steps]
        return signed[-1] if signed and (self.checkpoint is None or self.checkpoint.size < signed[-1].size) else None

    def _tile(self, stretch: Stretch, segments: ArchivedSegments) -> Stretch:
        """Write the tiles that a range has gained.  Returns it with the right `tiled`."""
        old = next((each for each in self.stretches if each.start == stretch.start and self._has_tiles), None)
        if old is not None and old.end == stretch.end:
            return old
        tiler = old and Tiler.resume(old.start, old.end, lambda tile: read_tile(self._public, tile))
        tiler = tiler or Tiler(stretch.start)
        while tiler.size < stretch.end.size:
            for leaf in segments.head(tiler.size + 1)[0].leaves:
                self._publish(tiler.add(leaf))
        self._publish(tiler.partial())
        self._flush_tiles()
        size = tiled_from(stretch.start, stretch.end.size)
        if old is not None and old.tiled.size == size:
            return stretch._replace(tiled=old.tiled)
        return stretch._replace(tiled=segments.head(max(size, stretch.start + 1))[0].edge_at(size))

    def _publish(self, tiles: Iterable[tuple[Tile, list[bytes]]]) -> None:
        for tile, items in tiles:
            self._incoming.put(self._public / tile.path, tile.join(items))
            if tile.width < WIDTH and not self._has_tiles:
                for narrower in [tile._replace(width=width) for width in range(1, tile.width)]:
                    if (self._public / narrower.path).exists():
                        self._incoming.put(self._public / narrower.path, narrower.join(items))
            if self.is_commit_due:
                self._flush_tiles()

    def _flush_tiles(self) -> None:
        """A partial tile goes once the full one is durable."""
        written = list(self._incoming.waiting)
        self._incoming.flush()
        for path in written:
            shutil.rmtree(path.with_suffix(".p"), ignore_errors=True)

    def save_proof(self, proof: TwoHistories) -> Path:
        """Forget what was added since the last commit, and keep the proof unless the archive has one."""
        self._added = []
        self._incoming.discard()
        target = self._public / TWO_HISTORIES
        try:
            TwoHistories.load(target, self.epochs)
        except (VerificationFailed, FileNotFoundError):
            if not (self.path / FILE_NAME).exists():
                self._incoming.put(self.path / FILE_NAME, self._cluster_file)
            self._incoming.put(target, proof.encode(self.epochs))
            self._incoming.flush()
        return target


def _joined(stretches: list[Stretch]) -> list[Stretch]:
    """In ascending order; of two that touch, the later one's proof covers both."""
    joined: list[Stretch] = []
    for each in sorted(stretches, key=lambda each: each.start):
        if joined and joined[-1].end.size == each.start:
            joined[-1] = joined[-1]._replace(end=each.end, proof=each.proof)
        else:
            joined.append(each)
    return joined
