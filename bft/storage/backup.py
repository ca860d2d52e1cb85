"""The backup file format.

A backup contains the state at a stable checkpoint and the batches after it.  Each comes with its certificate, so the
file can be verified offline.

    header   "bft-back", u32 format version, u32 length of the proof, the proof
    proof    MessagePack [cluster, epoch, epoch-change proofs, certificate, later proofs]: the first three as in a
             receipt (docs/reference/files.md), the certificate as the body of the frame STABLE-CHECKPOINT, and the
             proofs that lead to the epochs of the batches.  The proof is empty in the genesis file of a restored
             cluster, whose root is specified in cluster.toml
    blocks   each with u32 length, in the order of `Snapshot.export`; then u32 0xFFFFFFFF
    batches  each with u32 length; then u32 0xFFFFFFFF.  A batch is [epoch, "", body of the frame BATCHES] if it
             committed, and otherwise [epoch, prepared certificate, body of the frame BODIES]
    end      u32 CRC of all preceding bytes

A backup with an empty certificate contains either the genesis state of a restored cluster or no blocks at all.
Integers are big endian.  The checksum detects accidental damage; the Merkle root and certificates prove the content.
"""

import os
import struct
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple
from zlib import crc32

from bft.authenticator import Authenticator
from bft.common.codec import Limits, MessageType, encode_body
from bft.common.codec.shapes import SIGNED, Shape, array
from bft.common.codec.statements import Decoder, prepared_fields
from bft.common.codec.wire import blob, natural
from bft.common.config import ClusterConfig
from bft.common.output_files import publish_output
from bft.common.proofs.envelope import Provenance, blobs, flat_items
from bft.common.proofs.epochs import Epochs, keys_of
from bft.errors import DataDirectoryError, EnvironmentFailure, InvalidMessage, OtherFormat, VerificationFailed
from bft.protocol.messagepack import pack
from bft.protocol.messages import (
    Batch,
    Batches,
    Bodies,
    CertifiedBatch,
    CheckpointCertificate,
    Digest,
    PreparedCertificate,
    ReplicaId,
    Seq,
    StableCheckpoint,
    View,
)
from bft.protocol.quorum import Quorums
from bft.state.blocks import Blocks
from bft.state.nodes import GENERATION_BYTES
from bft.state.snapshot import Snapshot, named_blocks
from bft.storage.scratch import scratch_directory

FORMAT_VERSION: Final = 8
_MAGIC: Final = b"bft-back"
_HEADER: Final = struct.Struct(">8sII")
_NUMBER_BYTES: Final = 4
_END: Final = 0xFFFFFFFF
_CHUNK: Final = 256 << 10
_BLOCK_BYTES_MAX: Final = 1 << 26  # larger than any real block
_LATER_PROOFS_MAX: Final = 1 << 16


class PreparedBatch(NamedTuple):
    """A batch that is not known to have committed."""

    batch: Batch
    certificate: PreparedCertificate


class LaterBatch(NamedTuple):
    """A batch after a backup's checkpoint."""

    epoch: int
    proven: CertifiedBatch | PreparedBatch

    def encode(self) -> bytes:
        if isinstance(self.proven, CertifiedBatch):
            return pack((self.epoch, b"", encode_body(Batches((self.proven,)))[1]))
        batch, certificate = self.proven
        return pack((self.epoch, pack(prepared_fields(certificate)), encode_body(Bodies((batch,)))[1]))


class StoredBatch(NamedTuple):
    """A verified batch whose requests are left in the file, because a backup may not fit in memory."""

    path: Path
    place: tuple[int, int]  # start and length
    config: ClusterConfig  # for the epoch that signed the certificate
    seq: Seq
    view: View
    digest: Digest
    is_committed: bool
    signers: tuple[ReplicaId, ...]

    def load(self) -> Batch:
        """Read the batch from the file.  Raises VerificationFailed if the file has changed since it was verified."""
        with self.path.open("rb") as file, suppress(InvalidMessage):
            file.seek(self.place[0])
            batch = _open_batch(file.read(self.place[1]), [self.config])[1].batch
            if batch.digest == self.digest:
                return batch
        raise VerificationFailed(f"{self.path}: the file has changed since it was verified")


@dataclass(frozen=True, slots=True)
class Backup:
    """A verified backup."""

    path: Path
    certificate: CheckpointCertificate
    root: Digest | None  # None if the backup contains only batches
    batches: tuple[StoredBatch, ...]
    config: ClusterConfig  # for the epoch that signed the certificate
    epochs: Epochs  # all that the verifier knew or the backup proves

    def load(self, blocks: Blocks) -> Snapshot:
        """Read the state into `blocks`.  Raises VerificationFailed if the file has changed since it was verified."""
        with self.path.open("rb") as file, suppress(ValueError):
            snapshot = Snapshot.from_export(blocks, _Reader(file, self.path).section())
            if snapshot.root == self.root:
                return snapshot
        raise VerificationFailed(f"{self.path}: the file has changed since it was verified")


def open_certificate(body: bytes, config: ClusterConfig) -> CheckpointCertificate:
    """Decode a certificate and verify that a quorum of the cluster signed it.  Raises VerificationFailed."""
    authenticator = Authenticator(config.domain, config.replica_keys, Limits.of(config.parameters))
    try:
        message = authenticator.open_peer(0, MessageType.STABLE_CHECKPOINT, body)
    except InvalidMessage as error:
        raise VerificationFailed(f"the certificate is not valid for cluster {config.cluster}: {error}") from error
    if not isinstance(message, StableCheckpoint) or not Quorums.of(len(config.replicas)).proves_stable(
        message.certificate
    ):
        raise VerificationFailed("the certificate does not contain a quorum of matching checkpoints")
    return message.certificate


def write(
    path: Path,
    provenance: Provenance,
    certificate: bytes,
    blocks: Iterable[bytes],
    batches: Iterable[LaterBatch] = (),
    later_proofs: Sequence[bytes] = (),
    *,
    overwrite: bool = False,
) -> int:
    """Write a backup atomically and durably, and return its size.  Raises OSError, for example if `path` exists."""
    proof = pack((*provenance.fields(), certificate, pack(tuple(later_proofs))))
    return _create(path, proof, blocks, map(LaterBatch.encode, batches), overwrite=overwrite)


def _create(path: Path, proof: bytes, blocks: Iterable[bytes], batches: Iterable[bytes], *, overwrite: bool) -> int:
    with scratch_directory(path.parent) as scratch:
        temporary = scratch / path.name
        with temporary.open("xb") as file:
            os.fchmod(file.fileno(), 0o600)
            size = _write(file, proof, blocks, batches)
        publish_output(temporary, path, overwrite=overwrite)
    return size


def verify(path: Path, cluster: ClusterConfig | Epochs) -> Backup:
    """Read a backup and verify it using only the public keys in `cluster`.  Raises VerificationFailed."""
    with path.open("rb") as file:
        reader = _Reader(file, path)
        provenance, body, later = _decode_proof(reader.proof, path)
        try:
            config, epochs = keys_of("a backup", provenance, cluster)
            epochs = epochs.including(Provenance(config.cluster, config.epoch + len(later), later))
            certificate = open_certificate(body, config)
            epochs.validate_seq(config, certificate.seq, is_checkpoint=True)
        except VerificationFailed as error:
            raise VerificationFailed(f"{path}: {error}") from error
        try:
            root = _root_of(reader.section())
            batches = [_stored(entry, path, file.tell(), epochs) for entry in reader.section()]
        except (ValueError, InvalidMessage) as error:
            raise VerificationFailed(f"{path}: the file is damaged: {error}") from error
        reader.end()
    allowed = (certificate.root,) if certificate.checkpoints else (config.genesis_root, None)
    if root not in allowed:
        found, certified = [each.hex()[:16] if each else "none" for each in (root, allowed[0])]
        raise VerificationFailed(f"{path}: its content has root {found}, but the certificate requires {certified}")
    return Backup(path, certificate, root, tuple(batches), config, epochs)


def _decode_proof(proof: bytes, path: Path) -> tuple[Provenance, bytes, tuple[bytes, ...]]:
    try:
        *provenance, certificate, later = flat_items(proof, "the header", at_least=5, at_most=5)
        proofs = blobs(later, "epoch-change proofs", at_least=0, at_most=_LATER_PROOFS_MAX)
        return Provenance.decode(*provenance), blob(certificate, "the certificate", len(proof)), proofs
    except InvalidMessage as error:
        raise VerificationFailed(f"{path}: the file is damaged or is not a backup: {error}") from error


def _root_of(blocks: Iterator[bytes]) -> Digest | None:
    """Verify all blocks against the first one and return the root, or None if there are none.  Raises ValueError."""
    top = next(blocks, None)
    if top is None:
        return None
    named = named_blocks(chain([top], blocks))
    name, _ = next(named)
    for _ in named:
        pass
    return name[GENERATION_BYTES:]


def _stored(entry: bytes, path: Path, end: int, epochs: Epochs) -> StoredBatch:
    config, proven = _open_batch(entry, epochs.configs)
    if isinstance(proven, CertifiedBatch):
        seq = proven.seq
        view = proven.view
        signers = [vote.message.replica for vote in proven.commits]
    else:
        header = proven.certificate.header.message
        seq = header.seq
        view = header.view
        signers = [header.replica, *[vote.message.replica for vote in proven.certificate.prepares]]
    place = (end - len(entry), len(entry))
    is_committed = isinstance(proven, CertifiedBatch)
    return StoredBatch(
        path=path,
        place=place,
        config=config,
        seq=seq,
        view=view,
        digest=proven.batch.digest,
        is_committed=is_committed,
        signers=tuple(signers),
    )


def _open_batch(entry: bytes, configs: Sequence[ClusterConfig]) -> tuple[ClusterConfig, CertifiedBatch | PreparedBatch]:
    """Decode a batch, and verify that a quorum of its epoch committed or prepared it.  Raises InvalidMessage."""
    epoch, prepared, body = flat_items(entry, "a batch", at_least=3, at_most=3)
    config = next((each for each in configs if each.epoch == natural(epoch, "epoch")), None)
    if config is None:
        raise InvalidMessage(f"a batch belongs to epoch {epoch}, but there is no epoch-change proof for that epoch")
    limits = Limits.of(config.parameters)
    authenticator = Authenticator(config.domain, config.replica_keys, limits)
    kind = MessageType.BODIES if blob(prepared, "a certificate", len(entry)) else MessageType.BATCHES
    match authenticator.open_peer(0, kind, blob(body, "a batch", len(entry))):
        case Batches((certified,)):
            return config, certified
        case Bodies((batch,)):
            shape = Shape("prepared certificate", header=SIGNED, prepares=array(SIGNED, 0, limits.n))
            certificate = Decoder(limits).prepared(*shape.read(prepared))
            if (
                certificate.digest == batch.digest
                and Quorums.of(limits.n).proves_prepared(certificate)
                and all(map(authenticator.is_genuine, (certificate.header, *certificate.prepares)))
            ):
                return config, PreparedBatch(batch, certificate)
    raise InvalidMessage("a batch has no valid proof that a quorum prepared it")


def write_genesis(path: Path, blocks: Iterable[bytes]) -> None:
    """Write the initial state of a restored cluster."""
    _create(path, b"", blocks, (), overwrite=False)


def read_genesis(path: Path) -> Iterator[bytes]:
    """Yield the blocks of a restored cluster's initial state.  The caller must check the root against cluster.toml.

    Raises DataDirectoryError, or EnvironmentFailure if the file cannot be read.
    """
    try:
        with path.open("rb") as file:
            reader = _Reader(file, path)
            yield from reader.section()
            for _ in reader.section():
                pass
            reader.end()
    except OSError as error:
        raise EnvironmentFailure(
            f"{path}: {error.strerror}: the replica needs this file because cluster.toml specifies a genesis_root"
        ) from error
    except VerificationFailed as error:
        raise DataDirectoryError(str(error)) from error


def _write(file: BinaryIO, proof: bytes, *sections: Iterable[bytes]) -> int:
    checksum = 0
    size = 0
    buffer = bytearray(_HEADER.pack(_MAGIC, FORMAT_VERSION, len(proof)) + proof)
    for section in sections:
        for item in section:
            buffer += len(item).to_bytes(_NUMBER_BYTES)
            buffer += item
            if len(buffer) >= _CHUNK:
                checksum = crc32(buffer, checksum)
                size += file.write(buffer)
                buffer.clear()
        buffer += _END.to_bytes(_NUMBER_BYTES)
    return size + file.write(buffer + crc32(buffer, checksum).to_bytes(_NUMBER_BYTES))


class _Reader:
    """Reads a backup file sequentially.  A length field is not trusted until that many bytes have been read."""

    def __init__(self, file: BinaryIO, path: Path) -> None:
        self._file = file
        self._path = path
        self._checksum = 0
        magic, version, length = _HEADER.unpack(self._take(_HEADER.size))
        if magic != _MAGIC:
            raise VerificationFailed(f"{path}: not a backup file")
        if version != FORMAT_VERSION:
            raise OtherFormat(path, version, FORMAT_VERSION)
        self.proof = self._take(length)

    def section(self) -> Iterator[bytes]:
        """Yield the items of the next section: the blocks on the first call, and the batches on the second."""
        while (length := int.from_bytes(self._take(_NUMBER_BYTES))) != _END:
            yield self._take(length)

    def end(self) -> None:
        if self._checksum.to_bytes(_NUMBER_BYTES) != self._take(_NUMBER_BYTES) or self._file.read(1):
            raise VerificationFailed(f"{self._path}: the file is damaged: its checksum does not match")

    def _take(self, length: int) -> bytes:
        data = self._file.read(length) if length <= _BLOCK_BYTES_MAX else b""
        if len(data) != length:
            raise VerificationFailed(f"{self._path}: the file is damaged: unexpected end of file")
        self._checksum = crc32(data, self._checksum)
        return data
