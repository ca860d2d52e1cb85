"""The metadata files of an archive, which is a copy of the journal kept outside the cluster.

None of these files is trusted without a proof.

    cluster.toml          the cluster's first configuration, pinned by the first sync
    cluster.epochs        the epoch-change proofs
    public/checkpoint     the latest journal checkpoint whose batches have been stored
    public/tile/          the tree and the entries as `tlog-tiles`
    public/ranges         which batches the archive contains, and a proof for the end of each range
    public/keys.json      the replicas' keys, for other verifiers
    public/archive.vkey   the archive's own public key, for other verifiers
    private/segments/     the segments, byte for byte as the replicas store them
    private/hashes        the upper levels of the tree, including those above gaps
    private/lost          the batches within the ranges that `--repair` could not recover
    private/declarations  the service's declared types, which only decide how an export shows values
    private/              also holds the archive's private key, and spare copies of `ranges` and the epochs

A sync only adds data.  It writes the segments and tiles, then the epochs, then `ranges`, and finally `checkpoint`, so a
reader that reads them in the opposite order needs no lock.  The formats are described in docs/reference/files.md.
"""

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple, Self

from bft.common.proofs.cosignatures import NoteKey, split_note
from bft.common.proofs.envelope import ProofKind
from bft.common.proofs.epochs import KNOWN_EPOCHS, Epochs
from bft.common.proofs.journal import ProvenCheckpoint, verify_checkpoint
from bft.common.proofs.journal_roots import ProvenRoot, with_proofs
from bft.errors import EnvironmentFailure, InvalidMessage, OtherFormat, VerificationFailed
from bft.journal.sizes import NOTE_BYTES_MAX
from bft.journal.tiles import Tile
from bft.protocol.messagepack import pack, typed_reader
from bft_crypto import files
from bft_crypto.merkle import Edge

PUBLIC: Final = "public"
PRIVATE: Final = "private"
CHECKPOINT: Final = "checkpoint"
RANGES: Final = "ranges"
EPOCHS: Final = "epochs"
KEYS: Final = "keys.json"
OWN_KEY: Final = "archive.vkey"
LOST: Final = "lost"
DECLARATIONS: Final = "declarations"
TWO_HISTORIES: Final = "two-histories"
_RANGES: Final = ProofKind("an archive's list of ranges", "bft-archive-ranges", b"bft-archive-ranges-v1")
_LOST: Final = ProofKind("an archive's list of lost batches", "bft-archive-lost", b"bft-archive-lost-v1")
_DECLARATIONS_BYTES_MAX: Final = 16 << 20
_read_ranges: Final = typed_reader(tuple[tuple[int, bytes, bytes, bytes], ...])
_read_lost: Final = typed_reader(tuple[tuple[int, int], ...])


class ProvenRange(NamedTuple):
    """A contiguous range of batches, together with its proof."""

    start: int  # the number of batches before it
    tiled: Edge  # the tree where its first tile begins; `end` if no tile begins in it
    end: Edge
    proof: ProvenRoot  # proves `end`

    @property
    def batches(self) -> range:
        return range(self.start + 1, self.end.size + 1)


def encode_ranges(proven_ranges: Sequence[ProvenRange]) -> bytes:
    """Return the content of the `ranges` file."""
    rows = [(each.start, each.tiled.encode(), each.end.encode(), each.proof.encode()) for each in proven_ranges]
    return _RANGES.wrap(pack(tuple(rows)))


def load_ranges(path: Path, epochs: Epochs, content: bytes) -> list[ProvenRange]:
    """Decode the `content` of the file at `path` and verify the end of each range.  Raises VerificationFailed."""
    interval = epochs.current.parameters.checkpoint_interval
    proven_ranges: list[ProvenRange] = []
    with naming(path):
        for start, tiled, end, proof in _read_ranges(_RANGES.unwrap(content, path)):
            each = ProvenRange(start, Edge.decode(tiled), Edge.decode(end), ProvenRoot.verify(proof, epochs))
            if (each.end.size, each.end.root) != (each.proof.size, each.proof.root):
                raise VerificationFailed("the root at the end of a range does not match its checkpoint")
            is_apart = start > (proven_ranges[-1].end.size if proven_ranges else -1)
            is_whole = start < each.end.size and not start % interval and not each.end.size % interval
            if not (is_apart and is_whole and each.tiled.size == tiled_from(start, each.end.size)):
                raise VerificationFailed("the ranges must consist of whole segments in ascending order")
            proven_ranges.append(each)
    return proven_ranges


def read_ranges(path: Path) -> bytes:
    """Read a `ranges` file and return its content for `load_ranges`.  Raises VerificationFailed or OSError."""
    try:
        return _RANGES.read(regular(path))
    except FileNotFoundError as error:
        raise VerificationFailed(f"{path} is missing") from error


def tiled_from(start: int, end: int) -> int:
    """Return the tree size at which the first tile of a range begins."""
    tile = Tile.last(0, start)
    return min(end, Tile(0, tile.number + bool(tile.width)).start)


def epoch_files(archive: Path) -> list[Path]:
    """Return the paths at which an archive may store epoch-change proofs.

    Release 0.1 wrote the last of these files, but not the first.
    """
    return [archive / KNOWN_EPOCHS, archive / PRIVATE / EPOCHS, archive / PUBLIC / EPOCHS]


def load_proofs(path: Path, epochs: Epochs) -> Epochs:
    """Return `epochs` extended by the proofs in a file, if it exists.  Raises VerificationFailed or OSError."""
    with naming(path):
        return with_proofs(epochs, Epochs.load(epochs.configs[0], regular(path)).proofs)


class Salvaged(NamedTuple):
    """Everything that can be proven from the surviving copies of an archive's metadata files."""

    epochs: Epochs
    copies: list[list[ProvenRange]]  # the copies of the list of ranges
    checkpoint: ProvenCheckpoint | None  # the public one
    note: bytes  # the public checkpoint with all its signature lines, unverified
    errors: list[VerificationFailed]  # about the lists of ranges

    @classmethod
    def load(cls, archive: Path, epochs: Epochs) -> Self:
        """Read the metadata files of an archive, skipping damaged ones.  Raises OtherFormat or OSError."""
        note = read_bounded(archive / PUBLIC / CHECKPOINT, NOTE_BYTES_MAX)
        errors: list[VerificationFailed] = []
        contents = {}
        for path in filter(Path.exists, [archive / PUBLIC / RANGES, archive / PRIVATE / RANGES]):
            with _collecting(errors):
                contents[path] = read_ranges(path)
        for path in epoch_files(archive):
            with _collecting([]):
                epochs = load_proofs(path, epochs)
        copies = []
        for path, content in contents.items():
            with _collecting(errors):
                copies.append(load_ranges(path, epochs, content))
        checkpoint = None
        with _collecting([]):
            checkpoint = _verify_public_note(archive / PUBLIC, note, epochs)
        if errors and not copies and checkpoint is None and isinstance(errors[0], OtherFormat):
            raise errors[0]
        return cls(epochs, [copy for copy in copies if copy], checkpoint, note, errors)


class Published(NamedTuple):
    """The contents of an archive's `public` directory, with all signatures and proofs verified."""

    epochs: Epochs
    checkpoint: ProvenCheckpoint
    proven_ranges: list[ProvenRange]  # may reach beyond the checkpoint while a sync is unfinished
    note: bytes  # the checkpoint with all its lines

    @classmethod
    def load(cls, public: Path, epochs: Epochs, proofs: Iterable[Path]) -> Self:
        """Read and verify a `public` directory, using the files of epoch-change proofs listed in `proofs`.

        Raises VerificationFailed or EnvironmentFailure.
        """
        try:
            if not (public / CHECKPOINT).exists():
                raise EnvironmentFailure(
                    f"{public / CHECKPOINT}: no such file: it is created when `bft journal sync` completes"
                )
            note = read_bounded(public / CHECKPOINT, NOTE_BYTES_MAX)
            ranges = read_ranges(public / RANGES)
            for path in proofs:
                epochs = load_proofs(path, epochs)
            checkpoint = _verify_public_note(public, note, epochs)
        except OSError as error:
            raise EnvironmentFailure.of_file(public, error) from error
        proven_ranges = load_ranges(public / RANGES, epochs, ranges)
        if not any(checkpoint.size in each.batches for each in proven_ranges):
            raise VerificationFailed(
                f"{public / RANGES} does not include batch {checkpoint.size}, the last batch of the checkpoint"
            )
        return cls(epochs, checkpoint, proven_ranges, note)


def _verify_public_note(public: Path, note: bytes, epochs: Epochs) -> ProvenCheckpoint:
    """Verify the public checkpoint, ignoring the archive's own signature line.

    A replica could otherwise make that line look invalid by choosing a key with the same short id.
    """
    with _collecting([]):
        own = load_own_key(public)
        if own is not None:
            note = note.replace(own.signed_line(*split_note(note)), b"")
    with naming(public / CHECKPOINT):
        return verify_checkpoint(note, epochs)


def load_own_key(public: Path) -> NoteKey | None:
    """Return the archive's published key, or None if release 0.1 wrote it.  Raises VerificationFailed or OSError."""
    if not (public / OWN_KEY).exists():
        return None
    with naming(public / OWN_KEY):
        return NoteKey.parse(read_bounded(public / OWN_KEY, 1024).decode().removesuffix("\n"), is_witness=False)


# --- declarations


def load_declarations(archive: Path) -> list[bytes]:
    """Return the JSON of each version's declarations that a sync has seen, latest first.  Raises OSError."""
    path = archive / PRIVATE / DECLARATIONS
    return read_bounded(path, _DECLARATIONS_BYTES_MAX).splitlines() if path.is_file() else []


def keep_declarations(archive: Path, encoded: bytes) -> None:
    """Add declarations.  The earlier ones stay, because later ones omit what callers may no longer send."""
    kept = load_declarations(archive)
    if encoded not in kept:
        files.replace(archive / PRIVATE / DECLARATIONS, b"\n".join([encoded, *kept, b""]), mode=0o600)


# --- lost batches


def encode_lost(lost: Sequence[range]) -> bytes:
    """Return the content of the `lost` file."""
    return _LOST.wrap(pack(tuple([(each.start, each.stop - 1) for each in lost])))


def load_lost(archive: Path) -> list[range]:
    """Return the batches that `bft journal sync --repair` could not recover.

    If the list is missing or damaged, the result is empty, and those batches are simply reported as damaged again.
    """
    path = archive / PRIVATE / LOST
    try:
        rows = _read_lost(_LOST.unwrap(_LOST.read(regular(path)), path))
    except OSError, ValueError, InvalidMessage, VerificationFailed:
        return []
    return joined([range(first, last + 1) for first, last in rows if 0 < first <= last < 1 << 62])


def joined(ranges: Iterable[range]) -> list[range]:
    """Merge overlapping and adjacent ranges, and return the result in ascending order."""
    result: list[range] = []
    for each in sorted(filter(None, ranges), key=lambda each: each.start):
        if result and each.start <= result[-1].stop:
            result[-1] = range(result[-1].start, max(result[-1].stop, each.stop))
        else:
            result.append(each)
    return result


def without(ranges: Sequence[range], others: Sequence[range]) -> list[range]:
    """Return the parts of `ranges` that are not covered by `others`.  Both must be in ascending order."""
    result = []
    for each in ranges:
        start = each.start
        for other in others:
            result.append(range(start, min(other.start, each.stop)))
            start = max(start, other.stop)
        result.append(range(start, each.stop))
    return list(filter(None, result))


# --- reading untrusted files


def regular(path: Path) -> Path:
    """Return `path`, raising VerificationFailed if it exists but is not a regular file.

    An untrusted archive could contain a named pipe, and opening that would block forever.
    """
    if path.exists() and not path.is_file():
        raise VerificationFailed(f"{path} is not a regular file")
    return path


def read_bounded(path: Path, bytes_max: int) -> bytes:
    """Read at most `bytes_max + 1` bytes of a file.  A missing file is treated as empty.  Raises OSError."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except FileNotFoundError, NotADirectoryError:
        return b""
    try:
        return os.read(descriptor, bytes_max + 1)
    finally:
        os.close(descriptor)


@contextmanager
def naming(path: Path) -> Iterator[None]:
    """Re-raise verification and decoding errors as VerificationFailed, with the file's path in the message."""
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
