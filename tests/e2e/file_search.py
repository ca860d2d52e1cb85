"""Searches files for bytes, in every encoding and compression that bft writes."""

import contextlib
import io
import re
import zipfile
import zlib
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

from bft.storage.block_format import _UNIT_BYTES, BLOCKS_FILE

_BLOCK_BYTES_MAX = 4 << 20
_ZEROS = bytes(4096)


def files_with(folder: Path, *wanted: bytes) -> set[Path]:
    """Return the files whose name or content contains any of `wanted`, relative to the folder."""
    spellings = {spelling for each in wanted for spelling in _spellings(each)}
    found = set()
    for path in filter(Path.is_file, folder.rglob("*")):
        if any(spelling in content for content in _contents(path) for spelling in spellings):
            found.add(path.relative_to(folder))
    return found


def _spellings(wanted: bytes) -> Iterator[bytes]:
    yield wanted
    yield wanted.hex().encode()
    yield quote(wanted).encode()
    for skipped in range(3):  # base64 encodes groups of three bytes, which may begin anywhere
        rest = wanted[skipped:]
        yield b64encode(rest[: len(rest) // 3 * 3])


def _contents(path: Path) -> Iterator[bytes]:
    data = path.read_bytes()
    end = len(data)
    while data.endswith(_ZEROS * 2, 0, end):  # much of a replica's space is only reserved
        end -= len(_ZEROS)
    data = data[:end]
    yield bytes(path)
    yield data
    for header in re.finditer(rb"\x78[\x01\x5e\x9c\xda]", data):
        with contextlib.suppress(zlib.error):
            yield zlib.decompress(memoryview(data)[header.start() :])
    if path.suffix == ".zip":
        with zipfile.ZipFile(path) as archive:
            yield from map(archive.read, archive.namelist())
    if path.name == BLOCKS_FILE:
        stream = io.BytesIO(data)
        for start in range(0, len(data), _UNIT_BYTES):  # the index no longer lists the blocks that were freed
            stream.seek(start)
            yield _lz4_block(stream)


def _lz4_block(stream: io.BytesIO) -> bytes:
    """Decompress as much as is valid.  The library would need the compressed length, and an intact block."""
    size = int.from_bytes(stream.read(4), "little")
    block = bytearray()
    while len(block) < size <= _BLOCK_BYTES_MAX:
        literals, repeated = divmod(int.from_bytes(stream.read(1)), 16)
        block += stream.read(_lz4_length(stream, literals))
        distance = int.from_bytes(stream.read(2), "little")
        if not 0 < distance <= len(block):
            break
        for _ in range(4 + _lz4_length(stream, repeated)):
            block.append(block[-distance])
    return bytes(block)


def _lz4_length(stream: io.BytesIO, length: int) -> int:
    has_more = length == 15
    while has_more:
        added = int.from_bytes(stream.read(1))
        length += added
        has_more = added == 255
    return length
