"""The small files of an archive: a copy of the journal outside the cluster.  None is believed without a proof.

    cluster.toml          the first one, which the first sync has pinned
    cluster.epochs        the epoch-change proofs
    public/checkpoint     the latest journal checkpoint whose batches have been stored
    public/tile/          the tree and the entries as `tlog-tiles`
    public/ranges         which batches the archive has, and a proof for the end of each range
    public/keys.json      the replicas' keys, for other verifiers
    public/archive.vkey   the archive's own key, likewise
    private/segments/     the segments, with the same bytes as at the replicas
    private/hashes        the upper levels of the tree, also over the gaps
    private/lost          the batches within the ranges that a repair has given up
    private/              also the archive's key, and a spare copy of `ranges` and of the epochs

A sync only adds.  It writes the segments and tiles, then the epochs, then `ranges`, and `checkpoint` last.  So a reader
that goes the other way needs no lock.  docs/reference/files.md has the formats.
"""

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple, Self

from bft.errors import EnvironmentFailure, InvalidMessage, OtherFormat, VerificationFailed
from bft.journal.notes import NOTE_BYTES_MAX
from bft.journal.tiles import Tile
from bft.messagepack import pack, typed_reader
from bft.proofs.cosignatures import NoteKey, split_note
from bft.proofs.envelope import ProofKind
from bft.proofs.epochs import KNOWN_EPOCHS, Epochs
from bft.proofs.journal import ProvenCheckpoint, verify_checkpoint
from bft.proofs.journal_roots import ProvenRoot, with_proofs
from bft_crypto.merkle import Edge

PUBLIC: Final = "public"
PRIVATE: Final = "private"
CHECKPOINT: Final = "checkpoint"
RANGES: Final = "ranges"
EPOCHS: Final = "epochs"
KEYS: Final = "keys.json"
OWN_KEY: Final = "archive.vkey"
LOST: Final = "lost"
TWO_HISTORIES: Final = "two-histories"
_RANGES: Final = ProofKind("an archive's list of ranges", "bft-archive-ranges", b"bft-archive-ranges-v1")
_LOST: Final = ProofKind("an archive's list of lost batches", "bft-archive-lost", b"bft-archive-lost-v1")
_read_ranges: Final = typed_reader(tuple[tuple[int, bytes, bytes, bytes], ...])
_read_lost: Final = typed_reader(tuple[tuple[int, int], ...])


class Stretch(NamedTuple):
    """A range of batches without a gap, and what proves it."""

    start: int  # the number of batches before it
    tiled: Edge  # the tree where its first tile begins; `end` if no tile begins in it
    end: Edge
    proof: ProvenRoot  # of `end`

    @property
    def batches(self) -> range:
        return range(self.start + 1, self.end.size + 1)


def encode_stretches(stretches: Sequence[Stretch]) -> bytes:
    """The file `ranges`."""
    rows = [(each.start, each.tiled.encode(), each.end.encode(), each.proof.encode()) for each in stretches]
    return _RANGES.wrap(pack(tuple(rows)))


def load_stretches(path: Path, epochs: Epochs, content: bytes) -> list[Stretch]:
    """Verify the end of each range in the content of the file `path`.  Raises VerificationFailed."""
    interval = epochs.current.parameters.checkpoint_interval
    stretches: list[Stretch] = []
    with naming(path):
        for start, tiled, end, proof in _read_ranges(_RANGES.unwrap(content, path)):
            each = Stretch(start, Edge.decode(tiled), Edge.decode(end), ProvenRoot.verify(proof, epochs))
            if (each.end.size, each.end.root) != (each.proof.size, each.proof.root):
                raise VerificationFailed("a range does not end with the root that its checkpoint proves")
            is_apart = start > (stretches[-1].end.size if stretches else -1)
            is_whole = start < each.end.size and not start % interval and not each.end.size % interval
            if not (is_apart and is_whole and each.tiled.size == tiled_from(start, each.end.size)):
                raise VerificationFailed("the ranges are not whole segments in ascending order")
            stretches.append(each)
    return stretches


def read_stretches(path: Path) -> bytes:
    """The content for `load_stretches`.  Raises VerificationFailed, or OSError."""
    try:
        return _RANGES.read(regular(path))
    except FileNotFoundError as error:
        raise VerificationFailed(f"{path} is missing") from error


def tiled_from(start: int, end: int) -> int:
    """Where the first tile of a range begins."""
    tile = Tile.last(0, start)
    return min(end, Tile(0, tile.number + bool(tile.width)).start)


def epoch_files(archive: Path) -> list[Path]:
    """Where an archive may have epoch-change proofs.  Release 0.1 wrote the last of these files, and not the first."""
    return [archive / KNOWN_EPOCHS, archive / PRIVATE / EPOCHS, archive / PUBLIC / EPOCHS]


def load_proofs(path: Path, epochs: Epochs) -> Epochs:
    """`epochs`, and the later ones that a file proves, if it exists.  Raises VerificationFailed, or OSError."""
    with naming(path):
        return with_proofs(epochs, Epochs.load(epochs.configs[0], regular(path)).proofs)


class Salvaged(NamedTuple):
    """All that the copies of an archive's small files prove."""

    epochs: Epochs
    copies: list[list[Stretch]]  # of the list of ranges
    checkpoint: ProvenCheckpoint | None  # the public one
    note: bytes  # the same with all its lines, unchecked
    errors: list[VerificationFailed]  # about the lists of ranges

    @classmethod
    def load(cls, archive: Path, epochs: Epochs) -> Self:
        """Raises OtherFormat, or OSError."""
        note = read_bounded(archive / PUBLIC / CHECKPOINT, NOTE_BYTES_MAX)
        errors: list[VerificationFailed] = []
        contents = {}
        for path in filter(Path.exists, [archive / PUBLIC / RANGES, archive / PRIVATE / RANGES]):
            with _collecting(errors):
                contents[path] = read_stretches(path)
        for path in epoch_files(archive):
            with _collecting([]):
                epochs = load_proofs(path, epochs)
        copies = []
        for path, content in contents.items():
            with _collecting(errors):
                copies.append(load_stretches(path, epochs, content))
        checkpoint = None
        with _collecting([]):
            checkpoint = _verify_public_note(archive / PUBLIC, note, epochs)
        if errors and not copies and checkpoint is None and isinstance(errors[0], OtherFormat):
            raise errors[0]
        return cls(epochs, [copy for copy in copies if copy], checkpoint, note, errors)


class Published(NamedTuple):
    """What the folder `public` says about the archive; the signatures and proofs are verified."""

    epochs: Epochs
    checkpoint: ProvenCheckpoint
    stretches: list[Stretch]  # may reach beyond the checkpoint while a sync is unfinished
    note: bytes  # the checkpoint with all its lines

    @classmethod
    def load(cls, public: Path, epochs: Epochs, proofs: Iterable[Path]) -> Self:
        """`proofs` are files with epoch-change proofs.  Raises VerificationFailed or EnvironmentFailure."""
        try:
            if not (public / CHECKPOINT).exists():
                raise EnvironmentFailure(
                    f"{public / CHECKPOINT}: no such file: `bft journal sync` writes it at its end"
                )
            note = read_bounded(public / CHECKPOINT, NOTE_BYTES_MAX)
            ranges = read_stretches(public / RANGES)
            for path in proofs:
                epochs = load_proofs(path, epochs)
            checkpoint = _verify_public_note(public, note, epochs)
        except OSError as error:
            raise EnvironmentFailure.of_file(public, error) from error
        stretches = load_stretches(public / RANGES, epochs, ranges)
        if not any(checkpoint.size in each.batches for each in stretches):
            raise VerificationFailed(f"{public / RANGES} lacks batch {checkpoint.size}, where the checkpoint ends")
        return cls(epochs, checkpoint, stretches, note)


def _verify_public_note(public: Path, note: bytes, epochs: Epochs) -> ProvenCheckpoint:
    """Without the archive's own line, which a replica could spoil by choosing a key with the same short id."""
    with _collecting([]):
        own = load_own_key(public)
        if own is not None:
            note = note.replace(own.signed_line(*split_note(note)), b"")
    with naming(public / CHECKPOINT):
        return verify_checkpoint(note, epochs)


def load_own_key(public: Path) -> NoteKey | None:
    """The key that the archive publishes; None in an archive of 0.1.  Raises VerificationFailed, or OSError."""
    if not (public / OWN_KEY).exists():
        return None
    with naming(public / OWN_KEY):
        return NoteKey.parse(read_bounded(public / OWN_KEY, 1024).decode().removesuffix("\n"), is_witness=False)


# --- lost batches


def encode_lost(lost: Sequence[range]) -> bytes:
    """The file `lost`."""
    return _LOST.wrap(pack(tuple([(each.start, each.stop - 1) for each in lost])))


def load_lost(archive: Path) -> list[range]:
    """The batches that a repair has given up.  Without a sound list they merely show as damage again."""
    path = archive / PRIVATE / LOST
    try:
        rows = _read_lost(_LOST.unwrap(_LOST.read(regular(path)), path))
    except (OSError, ValueError, InvalidMessage, VerificationFailed):
        return []
    return joined([range(first, last + 1) for first, last in rows if 0 < first <= last < 1 << 62])


def joined(ranges: Iterable[range]) -> list[range]:
    """The same numbers as ascending ranges that do not touch."""
    result: list[range] = []
    for each in sorted(filter(None, ranges), key=lambda each: each.start):
        if result and each.start <= result[-1].stop:
            result[-1] = range(result[-1].start, max(result[-1].stop, each.stop))
        else:
            result.append(each)
    return result


def without(ranges: Sequence[range], others: Sequence[range]) -> list[range]:
    """The numbers of `ranges` that are not in `others`.  Both are in ascending order."""
    result = []
    for each in ranges:
        start = each.start
        for other in others:
            result.append(range(start, min(other.start, each.stop)))
            start = max(start, other.stop)
        result.append(range(start, each.stop))
    return list(filter(None, result))


# --- reading files that anybody may have made


def regular(path: Path) -> Path:
    """Somebody else's archive may have a pipe, which would never open.  Raises VerificationFailed."""
    if path.exists() and not path.is_file():
        raise VerificationFailed(f"{path} is no regular file")
    return path


def read_bounded(path: Path, bytes_max: int) -> bytes:
    """A file's content, cut after one byte too many; empty if it is missing.  Raises OSError."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except (FileNotFoundError, NotADirectoryError):
        return b""
    try:
        return os.read(descriptor, bytes_max + 1)
    finally:
        os.close(descriptor)


@contextmanager
def naming(path: Path) -> Iterator[None]:
    """Put the file's name before the reason why it fails."""
    try:
        yield
    except OtherFormat:
        raise
    except (VerificationFailed, InvalidMessage, ValueError) as error:
        raise VerificationFailed(str(error) if str(path) in str(error) else f"{path}: {error}") from error


@contextmanager
def _collecting(errors: list[VerificationFailed]) -> Iterator[None]:
    try:
        yield
    except VerificationFailed as error:
        errors.append(error)
