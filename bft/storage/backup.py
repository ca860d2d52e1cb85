"""Backups: the state of one stable checkpoint and the checkpoint's certificate in a file, verifiable offline.

    header   "bft-back", u32 format version, u32 length of the proof, the proof
    proof    MessagePack [cluster, epoch, epoch-change proofs, certificate]: the first three as in a receipt
             (docs/reference/files.md), the certificate as the body of the frame STABLE-CHECKPOINT.  The proof is empty
             in the genesis file of a restored cluster, whose root cluster.toml names
    blocks   each with u32 length, in the order of `Snapshot.export`
    end      u32 0xFFFFFFFF, u32 CRC of all preceding bytes

Integers are big endian.  The checksum finds accidental damage.  The Merkle root proves the content.
"""

import errno
import os
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final
from zlib import crc32

from bft.codec import Limits, MessageType
from bft.codec.auth import Authenticator
from bft.codec.wire import blob
from bft.config import ClusterConfig
from bft.core.quorum import Quorums
from bft.errors import DataDirectoryError, EnvironmentFailure, InvalidMessage, OtherFormat, VerificationFailed
from bft.messagepack import pack
from bft.proofs.envelope import Provenance, flat_items
from bft.proofs.epochs import Epochs, keys_of
from bft.protocol.messages import CheckpointCertificate, StableCheckpoint
from bft.state.blocks import Blocks
from bft.state.nodes import GENERATION_BYTES, decode_node
from bft.state.snapshot import Snapshot, named_blocks
from bft.storage.files import sync_directory

FORMAT_VERSION: Final = 6
_MAGIC: Final = b"bft-back"
_HEADER: Final = struct.Struct(">8sII")
_NUMBER_BYTES: Final = 4
_END: Final = 0xFFFFFFFF
_CHUNK: Final = 256 << 10
_NO_LINKS: Final = frozenset({errno.EPERM, errno.EOPNOTSUPP})  # FAT, exFAT and some network shares: no hard links
_BLOCK_BYTES_MAX: Final = 1 << 26  # no state has such a block


@dataclass(frozen=True, slots=True)
class Backup:
    """A verified backup."""

    path: Path
    certificate: CheckpointCertificate
    count: int  # of the records
    config: ClusterConfig  # of the epoch that signed the certificate
    epochs: Epochs  # all that the verifier knew or the backup proves

    def load(self, blocks: Blocks) -> Snapshot:
        """Read the file again, into `blocks`.  Raises VerificationFailed if the file has changed."""
        with self.path.open("rb") as file, suppress(ValueError):
            snapshot = Snapshot.from_export(blocks, _Reader(file, self.path).blocks())
            if snapshot.root == self.certificate.root:
                return snapshot
        raise VerificationFailed(f"{self.path}: the file has changed since it was verified")


def open_certificate(body: bytes, config: ClusterConfig) -> CheckpointCertificate:
    """Decode a certificate and verify that a quorum of the cluster signed.  Raises VerificationFailed."""
    authenticator = Authenticator(config.domain, config.replica_keys, Limits.of(config.parameters))
    try:
        message = authenticator.open_peer(0, MessageType.STABLE_CHECKPOINT, body)
    except InvalidMessage as error:
        raise VerificationFailed(f"the certificate is not one of {config.cluster}: {error}") from error
    if not isinstance(message, StableCheckpoint) or not Quorums.of(len(config.replicas)).proves_stable(
        message.certificate
    ):
        raise VerificationFailed("the certificate lacks a quorum of equal checkpoints")
    return message.certificate


def write(path: Path, provenance: Provenance, certificate: bytes, blocks: Iterable[bytes]) -> int:
    """Write a backup atomically and durably; returns the size.  Raises OSError, also if `path` exists."""
    return _create(path, pack((*provenance.fields(), certificate)), blocks)


def _create(path: Path, proof: bytes, blocks: Iterable[bytes]) -> int:
    temporary = path.with_name(f".{path.name}.{os.getpid()}.tmp")
    try:
        with temporary.open("xb") as file:
            os.fchmod(file.fileno(), 0o600)
            size = _write(file, proof, blocks)
            file.flush()
            os.fsync(file.fileno())
        _rename_exclusively(temporary, path)
        sync_directory(path.absolute().parent)
    finally:
        temporary.unlink(missing_ok=True)
    return size


def _rename_exclusively(temporary: Path, path: Path) -> None:
    """Rename the file, but never over an existing file.  Raises OSError."""
    try:
        os.link(temporary, path)
    except OSError as error:
        if error.errno not in _NO_LINKS:
            raise
        path.touch(exist_ok=False)  # a rename would replace an existing file
        temporary.replace(path)


def verify(path: Path, cluster: ClusterConfig | Epochs) -> Backup:
    """Read a backup and verify it with the public keys in `cluster` alone.  Raises VerificationFailed."""
    with path.open("rb") as file:
        reader = _Reader(file, path)
        provenance, body = _decode_proof(reader.proof, path)
        config, epochs = keys_of("a backup", provenance, cluster)
        certificate = open_certificate(body, config)
        epochs.validate_seq(config, certificate.seq, is_checkpoint=True)
        named = named_blocks(reader.blocks())
        try:
            name, top = next(named)
            if (root := name[GENERATION_BYTES:]) != certificate.root:
                raise VerificationFailed(
                    f"{path}: its content has root {root.hex()[:16]}, "
                    f"the certificate says {certificate.root.hex()[:16]}"
                )
            for _ in named:
                pass
        except ValueError as error:
            raise VerificationFailed(f"{path}: the file is damaged: {error}") from error
    return Backup(path, certificate, decode_node(top).count, config, epochs)


def _decode_proof(proof: bytes, path: Path) -> tuple[Provenance, bytes]:
    try:
        *provenance, certificate = flat_items(proof, "the header", at_least=4, at_most=4)
        return Provenance.decode(*provenance), blob(certificate, "the certificate", len(proof))
    except InvalidMessage as error:
        raise VerificationFailed(f"{path}: the file is damaged, or no backup: {error}") from error


def write_genesis(path: Path, blocks: Iterable[bytes]) -> None:
    """Write the first state of a restored cluster."""
    _create(path, b"", blocks)


def read_genesis(path: Path) -> Iterator[bytes]:
    """Read the first state of a restored cluster.  The caller compares the state's root with cluster.toml.

    Raises DataDirectoryError, or EnvironmentFailure if the file cannot be read.
    """
    try:
        with path.open("rb") as file:
            yield from _Reader(file, path).blocks()
    except OSError as error:
        raise EnvironmentFailure(
            f"{path}: {error.strerror}: the replica needs this file, because cluster.toml names a genesis_root"
        ) from error
    except VerificationFailed as error:
        raise DataDirectoryError(str(error)) from error


def _write(file: BinaryIO, proof: bytes, blocks: Iterable[bytes]) -> int:
    checksum, size = 0, 0
    buffer = bytearray(_HEADER.pack(_MAGIC, FORMAT_VERSION, len(proof)) + proof)
    for block in blocks:
        buffer += len(block).to_bytes(_NUMBER_BYTES)
        buffer += block
        if len(buffer) >= _CHUNK:
            checksum = crc32(buffer, checksum)
            size += file.write(buffer)
            buffer.clear()
    buffer += _END.to_bytes(_NUMBER_BYTES)
    return size + file.write(buffer + crc32(buffer, checksum).to_bytes(_NUMBER_BYTES))


class _Reader:
    """Reads the file sequentially.  A length field is not trusted before so many bytes were read."""

    def __init__(self, file: BinaryIO, path: Path) -> None:
        self._file = file
        self._path = path
        self._checksum = 0
        magic, version, length = _HEADER.unpack(self._take(_HEADER.size))
        if magic != _MAGIC:
            raise VerificationFailed(f"{path}: not a backup")
        if version != FORMAT_VERSION:
            raise OtherFormat(path, version, FORMAT_VERSION)
        self.proof = self._take(length)

    def blocks(self) -> Iterator[bytes]:
        while (length := int.from_bytes(self._take(_NUMBER_BYTES))) != _END:
            yield self._take(length)
        if self._checksum.to_bytes(_NUMBER_BYTES) != self._take(_NUMBER_BYTES) or self._file.read(1):
            raise VerificationFailed(f"{self._path}: the file is damaged: its checksum does not match")

    def _take(self, length: int) -> bytes:
        if length > _BLOCK_BYTES_MAX or len(data := self._file.read(length)) != length:
            raise VerificationFailed(f"{self._path}: the file is damaged: it ends too early")
        self._checksum = crc32(data, self._checksum)
        return data
