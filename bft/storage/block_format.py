"""The format of the saved state: `blocks` contains the blocks, and LMDB's `data.mdb` is an index of their positions.

    row      the content, and the CRC-32C of the row's name and content (4 bytes)
    place    the content of a block's row: u64 start, u32 bytes taken, u32 length, u32 CRC-32C of name and bytes
    bytes    u32 length of the block (little endian), and the block in LZ4's block format; zeros fill the place

All other integers are big endian.  The rows in `INLINE` are not blocks; they hold their content directly.  LMDB has no
checksums of its own, so a row or block that does not match its CRC is treated as absent.
"""

import errno
import os
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Final

import google_crc32c
import lz4.block

from bft.state.blocks import REMNANTS
from bft.storage.files import rename, sync_directory
from bft.storage.gaps import SPACE

INDEX_FILE: Final = "data.mdb"
BLOCKS_FILE: Final = "blocks"
HEAD: Final = b"head"
INLINE: Final = (HEAD, REMNANTS, SPACE)
PLACE: Final = struct.Struct(">QIII")
_NEXT: Final = "next"  # a directory with files that replace those beside it
_crc32c: Final[Callable[[bytes], int]] = google_crc32c.value
_CRC_BYTES: Final = 4
_ACCELERATION: Final = 4  # a third less time than LZ4's default, for 2 % more bytes
_UNIT_BYTES: Final = 64  # so that a gap often fits the next block exactly


# --- rows


def crc_of(name: bytes, content: bytes) -> int:
    """Return the checksum of a row or block.  It covers the name too, so content stored under another name fails."""
    return _crc32c(name + content)


def row_of(name: bytes, content: bytes) -> bytes:
    """Return the row that stores `content` under `name`."""
    return content + _crc32c(name + content).to_bytes(_CRC_BYTES)


def checked(name: bytes, row: bytes | None) -> bytes | None:
    """Return the content of a row, or None if the row is missing or does not match its CRC."""
    if row is None:
        return None
    content = row[:-_CRC_BYTES]
    return content if row[-_CRC_BYTES:] == _crc32c(name + content).to_bytes(_CRC_BYTES) else None


# --- blocks


def packed(block: bytes) -> tuple[bytes, int]:
    """Compress a block.  Return the compressed bytes and the amount of space to allocate for them.

    Neighbouring state records compress well because their keys and headers are similar.  However, a block is always
    allocated at least half its length, because the disk guard counts uncompressed lengths.  Otherwise a client could
    store zeros and then overwrite them with incompressible data on a full disk.
    """
    compressed: bytes = lz4.block.compress(block, mode="fast", acceleration=_ACCELERATION)
    taken = max(len(compressed), len(block) // 2)
    return compressed, taken + -taken % _UNIT_BYTES


def read_content(blocks: int, name: bytes, row: bytes | None) -> bytes | None:
    """Return the content stored under `name`, or None if it is missing or damaged.

    `row` is its row in the index, and `blocks` is the descriptor of the block file.  A block of any length needs only
    one read, so the caller waits for the disk only once.  Raises OSError.
    """
    content = checked(name, row)
    if content is None or name in INLINE:
        return content
    start, _, length, crc = PLACE.unpack(content)
    try:
        found = os.pread(blocks, length, start)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return None  # an unreadable sector
    if crc_of(name, found) != crc:
        return None
    block: bytes = lz4.block.decompress(found)
    return block


# --- replacing both files


def replace_files(directory: Path, copy: Path) -> None:
    """Move the durable files in `copy` to `directory`, and remove `copy`.  Raises OSError.

    After a crash followed by `finish_replacing`, the directory contains either both old files or both new files.
    """
    rename(copy, directory / _NEXT)
    finish_replacing(directory)


def present_file(directory: Path, name: str) -> Path:
    """Return the current path of one of the two files, for readers that must not call `finish_replacing`."""
    new = directory / _NEXT / name
    return new if new.exists() else directory / name


def finish_replacing(directory: Path) -> None:
    """Complete an interrupted `replace_files`.  Call this before opening the files.  Raises OSError."""
    new = directory / _NEXT
    if new.exists():
        sync_directory(directory.parent)  # otherwise half of the copy might come back under its old name
        sync_directory(directory)
        for file in sorted(new.iterdir()):
            rename(file, directory / file.name)
        sync_directory(directory)
        new.rmdir()
        sync_directory(directory)
