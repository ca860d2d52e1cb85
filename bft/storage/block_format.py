"""The two files of a state: `blocks` has the blocks one after the other, and LMDB's `data.mdb` says where.

    row      the content, and the CRC-32C of the row's name and content (4 bytes)
    place    the content of a block's row: u64 start, u32 bytes taken, u32 length, u32 CRC-32C of name and bytes
    bytes    u32 length of the block (little endian), and the block in LZ4's block format; zeros fill the place

Other integers are big endian.  The rows in `INLINE` are no blocks, and hold their content themselves.  LMDB
has no checksums, so a row or a block that does not match its CRC counts as absent.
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
    """The checksum of a row or a block.  It covers the name, so no other content can stand in."""
    return _crc32c(name + content)


def row_of(name: bytes, content: bytes) -> bytes:
    """The row with this content."""
    return content + _crc32c(name + content).to_bytes(_CRC_BYTES)


def checked(name: bytes, row: bytes | None) -> bytes | None:
    """The content in a row; None unless the row matches its CRC."""
    if row is None:
        return None
    content = row[:-_CRC_BYTES]
    return content if row[-_CRC_BYTES:] == _crc32c(name + content).to_bytes(_CRC_BYTES) else None


# --- blocks


def packed(block: bytes) -> tuple[bytes, int]:
    """The bytes of a block in the file, and the space that they take.

    Neighbouring records have much of their keys and headers in common.  But a block takes at least half its length,
    because the disk guard counts lengths: otherwise a client could store zeros, and replace them on a full disk.
    """
    compressed: bytes = lz4.block.compress(block, mode="fast", acceleration=_ACCELERATION)
    taken = max(len(compressed), len(block) // 2)
    return compressed, taken + -taken % _UNIT_BYTES


def read_content(blocks: int, name: bytes, row: bytes | None) -> bytes | None:
    """What was put under a name, given its row and the descriptor of the file of blocks; None if that is damaged.

    A block of any length is one read, so the caller waits for the disk once.  Raises OSError.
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

    After a crash and `finish_replacing`, the directory has both old files or both new files.
    """
    rename(copy, directory / _NEXT)
    finish_replacing(directory)


def present_file(directory: Path, name: str) -> Path:
    """Where one of the files is, for a reader that may not call `finish_replacing`."""
    new = directory / _NEXT / name
    return new if new.exists() else directory / name


def finish_replacing(directory: Path) -> None:
    """To be called before the files are opened.  Raises OSError."""
    new = directory / _NEXT
    if new.exists():
        sync_directory(directory.parent)  # otherwise half of the copy might come back under its old name
        sync_directory(directory)
        for file in sorted(new.iterdir()):
            rename(file, directory / file.name)
        sync_directory(directory)
        new.rmdir()
        sync_directory(directory)
