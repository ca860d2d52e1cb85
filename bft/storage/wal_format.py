r"""The format of the WAL's files: a header page, then groups on separate pages (docs/reference/files.md, WAL).

    header   "bft-log\0", u32 CRC of the rest, u32 length of the header, u32 format version, u32 replica, u32 kind
             (1 segment, 2 base), u64 number, u64 salt, u64 extent, cluster
    group    u32 CRC of the rest of this head, u32 CRC of the records, u32 kind (1 data, 2 seal, 3 end), u32 length of
             the records, u64 number (0, 1, 2, ... in this file), u64 salt, records
    record   u32 length of the payload, u8 type, u64 seq, payload

Integers are big endian; CRC is CRC-32C.  Each commit writes a group.  The group's checksums begin with the checksum of
the file's header, and the group's head repeats the header's salt, which is drawn at random for each use of a segment.
As a result, neither bytes chosen by a client nor bytes left from an earlier use can be mistaken for a group.

A group is written only after the preceding group is on disk, and the two never share a page, so a power loss can tear
only the last group.  A bad group is a torn write if no group follows it; otherwise the file is damaged.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path
from typing import Final, NamedTuple

import google_crc32c as crc32c
from msgspec import Struct

from bft.errors import DataDirectoryError, ForeignDataError
from bft.storage.records import WalEntry

# Startup and repair check this before touching the state's files, so also increase it when their layout changes.
FORMAT_VERSION: Final = 12
PAGE: Final = 4096  # no write to a page can harm another page
_PADDING: Final = memoryview(bytes(PAGE))
_MAGIC: Final = b"bft-log\0"
_HEADER: Final = struct.Struct(">8sIIIIIQQQ")
_CHECKED_FROM: Final = 12  # the header's checksum covers the bytes from here on
_GROUP: Final = struct.Struct(">IIIIQQ")
_RECORD: Final = struct.Struct(">IBQ")
REPAIR: Final = "run `bft replica repair` to set this replica's data aside and rejoin from its peers"


def damaged(path: Path, offset: int, what: str) -> DataDirectoryError:
    """Return the error to raise for a damaged WAL file."""
    return DataDirectoryError(f"{path}: damaged at byte {offset}: {what}; {REPAIR}")


def other_format(path: Path, found: int, readable: int) -> str:
    """Return the error message for an intact file in a format that this version cannot read."""
    age = "an older" if found < readable else "a newer"
    return (
        f"{path}: the data has {age} format ({found}; this bft reads {readable}) and was left unchanged: "
        "run the version of bft that wrote it, or create a new cluster with `bft cluster init`"
    )


@dataclass(frozen=True, slots=True)
class Identity:
    """Identifies the replica that a set of files belongs to."""

    cluster: str
    replica: int

    def check(self, version: int, cluster: str, replica: int, path: Path) -> None:
        """Raise ForeignDataError if a file's header specifies a different replica or format version."""
        if version != FORMAT_VERSION:
            raise ForeignDataError(other_format(path, version, FORMAT_VERSION))
        if (cluster, replica) != (self.cluster, self.replica):
            raise ForeignDataError(
                f"{path}: belongs to replica {replica} of cluster {cluster}, not to replica {self.replica} of "
                f"{self.cluster}: move this replica's own data back or correct `data` in replica.toml; if its data is "
                "lost, run `bft replica repair --force` to set these files aside and rejoin from its peers"
            )


class FileKind(IntEnum):
    """The kind of a WAL file."""

    SEGMENT = 1  # groups in commit order
    BASE = 2  # the entries of earlier segments that are still needed


class GroupKind(IntEnum):
    """The kind of a group in a WAL file."""

    DATA = 1
    SEAL = 2  # the preceding groups are on disk
    END = 3  # like SEAL, and the WAL continues in the next segment


class Key(NamedTuple):
    """The values that bind a group to one particular use of one file."""

    salt: int
    seed: int  # the checksum of the file's header


class Header(NamedTuple):
    """The header of a WAL file, including the key for its groups."""

    kind: FileKind
    number: int  # the segment's number; for a base, that of the first segment that follows
    extent: int  # for a segment, its size; for a base, the sequence number up to which entries may be missing
    key: Key


class WalPosition(Struct, frozen=True, gc=False):
    """The position of an entry's payload in a WAL file."""

    type: int
    seq: int
    offset: int
    length: int


def pages(size: int) -> int:
    """Round `size` up to a multiple of the page size."""
    return -(-size // PAGE) * PAGE


def size_of(entry: WalEntry) -> int:
    """Return the number of bytes that an entry occupies in a group."""
    return _RECORD.size + len(entry.payload)


def entry_capacity(size: int) -> int:
    """Return the number of bytes available for entries in a group of at most `size` bytes."""
    return size // PAGE * PAGE - _GROUP.size


def group_size(records: int) -> int:
    """Return the size of a group whose entries occupy `records` bytes."""
    return pages(_GROUP.size + records)


def encode_header(identity: Identity, kind: FileKind, number: int, salt: int, extent: int) -> tuple[bytes, Key]:
    """Return the first page of a file, and the key for the file's groups."""
    cluster = identity.cluster.encode()
    length = _HEADER.size + len(cluster)
    fields = (length, FORMAT_VERSION, identity.replica, kind, number, salt, extent)
    checked = _HEADER.pack(_MAGIC, 0, *fields)[_CHECKED_FROM:] + cluster
    seed = crc32c.value(checked)
    return _padded((_MAGIC, seed.to_bytes(4, "big"), checked)), Key(salt, seed)


def encode_group(
    key: Key, kind: GroupKind, number: int, entries: Iterable[WalEntry], offset: int
) -> tuple[bytes, list[WalPosition]]:
    """Encode a group that will be written at `offset`.  Return its pages and the positions of its entries."""
    parts: list[bytes] = []
    positions = []
    at = offset + _GROUP.size
    for entry in entries:
        size = len(entry.payload)
        parts += (_RECORD.pack(size, entry.type, entry.seq), entry.payload)
        at += _RECORD.size
        positions.append(WalPosition(entry.type, entry.seq, at, size))
        at += size
    records = b"".join(parts)
    head = _GROUP.pack(0, crc32c.extend(key.seed, records), kind, len(records), number, key.salt)[4:]
    return _padded((crc32c.extend(key.seed, head).to_bytes(4, "big"), head, records)), positions


class Content(NamedTuple):
    """The parsed content of a WAL file."""

    header: Header
    positions: list[WalPosition]
    groups: int
    last: int  # where the last good group begins
    size: int  # where the last good group ends; old bytes or a torn tail follow
    ended: bool  # the last good group is an END


def read_content(data: bytes, path: Path, identity: Identity) -> Content:
    """Parse a whole WAL file.  Raises DataDirectoryError if it is damaged or belongs to another replica."""
    header = _read_header(data, path, identity)
    positions: list[WalPosition] = []
    number = 0
    last = offset = PAGE
    ended = False
    while not ended:
        head = _read_head(data, offset, header.key)
        if head is None or head.number != number or not head.holds(data, offset, header.key):
            _refuse_later_groups(data, offset, path, header.key)
            break
        last = offset
        positions.extend(_read_records(data, offset + _GROUP.size, head.length, path))
        offset += group_size(head.length)
        number += 1
        ended = head.kind == GroupKind.END
    return Content(header, positions, number, last, offset, ended)


class _Head(NamedTuple):
    checksum: int
    kind: int
    length: int
    number: int

    def holds(self, data: bytes, offset: int, key: Key) -> bool:
        start = offset + _GROUP.size
        records = memoryview(data)[start : start + self.length]
        return len(records) == self.length and crc32c.extend(key.seed, records) == self.checksum


def _read_head(data: bytes, offset: int, key: Key) -> _Head | None:
    """Return the head of the group at `offset`, or None if the current use of the file wrote no group there."""
    if offset + _GROUP.size > len(data):
        return None
    head_checksum, checksum, kind, length, number, salt = _GROUP.unpack_from(data, offset)
    if salt != key.salt or crc32c.extend(key.seed, data[offset + 4 : offset + _GROUP.size]) != head_checksum:
        return None
    return _Head(checksum, kind, length, number)


def _refuse_later_groups(data: bytes, offset: int, path: Path, key: Key) -> None:
    """Raise an error if a later group exists, which shows that the bad group at `offset` is not a torn write."""
    for later in range(offset + PAGE, len(data), PAGE):
        if _read_head(data, later, key) is not None:
            raise damaged(path, offset, f"a group of records is corrupt, but valid groups follow at byte {later}")


def _read_header(data: bytes, path: Path, identity: Identity) -> Header:
    if len(data) < PAGE:
        raise damaged(path, len(data), "the file ends within its header")
    magic, seed, length, version, replica, kind, number, salt, extent = _HEADER.unpack_from(data)
    if magic != _MAGIC or not _HEADER.size <= length <= PAGE or crc32c.value(data[_CHECKED_FROM:length]) != seed:
        raise damaged(path, 0, "not a WAL file, or its header is corrupt")
    identity.check(version, data[_HEADER.size : length].decode("utf-8", "replace"), replica, path)
    if kind == FileKind.SEGMENT and len(data) < extent:
        raise damaged(path, len(data), f"the file is truncated (expected {extent} bytes)")
    return Header(FileKind(kind), number, extent, Key(salt, seed))


def _read_records(data: bytes, offset: int, length: int, path: Path) -> Iterator[WalPosition]:
    end = offset + length
    while offset < end:
        if offset + _RECORD.size > end:
            raise _unreadable(path, offset)
        size, type_, seq = _RECORD.unpack_from(data, offset)
        offset += _RECORD.size
        if offset + size > end:
            raise _unreadable(path, offset)
        yield WalPosition(type_, seq, offset, size)
        offset += size


def _unreadable(path: Path, offset: int) -> ForeignDataError:
    return ForeignDataError(
        f"{path}: the group at byte {offset} has a valid checksum but cannot be read: "
        "run the version of bft that wrote it"
    )


def _padded(parts: Sequence[bytes]) -> bytes:
    return b"".join((*parts, _PADDING[: -sum(map(len, parts)) % PAGE]))
