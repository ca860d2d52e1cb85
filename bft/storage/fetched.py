"""Keeps the nodes that a state transfer has received, so that the transfer resumes after a restart.

    fetched    records, each: u8 kind, u32 length of the rest.  Kind 1: the root of the nodes that follow, 32 bytes.
               Kind 2: u8 length of a path, the path, the node's encoding

Integers are big endian.  The file is never synced, and nothing depends on the file: reading stops at the first record
that is cut off, and each node is verified like a node from a peer.
"""

import struct
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

import structlog

from bft.state.trie import DEPTH_MAX, HASH_BYTES

FETCHED: Final = "fetched"
_HEAD: Final = struct.Struct(">BI")
_TARGET: Final = 1
_NODE: Final = 2
_RECORD_BYTES_MAX: Final = 4 << 20  # above that of any node
_BYTES_MAX: Final = 16 << 30  # of the file: one that is so large is given up
_log = structlog.get_logger()


class FetchedNodes:
    """The file in a data directory.  If the disk fails here, the replica goes on without the file."""

    def __init__(self, directory: Path) -> None:
        self.path: Final = directory / FETCHED
        self._file: BinaryIO | None = None
        self._size = 0  # up to the end of the last whole record
        self._disabled = False

    def held(self) -> Iterator[tuple[bytes | None, bytes]]:
        """Yield the records of an earlier process, in order: (None, root) or (path, encoding)."""
        try:
            with self.path.open("rb") as file:
                self._size = 0
                while (record := _read(file)) is not None:
                    self._size = file.tell()
                    yield record
        except FileNotFoundError:
            return
        except OSError as error:
            _log.warning("the fetched nodes cannot be read and are fetched again", error=error.strerror)

    def target(self, root: bytes) -> None:
        """Note that the nodes from here on belong to this root."""
        self._write(_TARGET, root)

    def node(self, path: bytes, encoding: bytes) -> None:
        """Keep a verified node of the latest root."""
        self._write(_NODE, bytes((len(path),)) + path + encoding)

    def forget(self) -> None:
        """Remove the file: the state is complete, or no longer wanted."""
        self.close()
        self._size = 0
        self._disabled = False
        try:
            self.path.unlink(missing_ok=True)
        except OSError as error:
            _log.warning("the fetched nodes cannot be removed", error=error.strerror)

    def close(self) -> None:
        """Keep the file for the next process."""
        file, self._file = self._file, None
        try:
            if file is not None:
                file.close()
        except OSError as error:
            _log.warning("the fetched nodes are not kept", error=error.strerror)

    def _write(self, kind: int, content: bytes) -> None:
        if self._disabled:
            return
        try:
            if self._file is None:
                self.path.touch(mode=0o600)
                self._file = self.path.open("r+b")
                self._file.truncate(self._size)  # without the record that was cut off
                self._file.seek(self._size)
            self._file.write(_HEAD.pack(kind, len(content)) + content)
        except OSError as error:
            _log.warning("the fetched nodes are not kept for a restart", error=error.strerror)
            self._disable()
            return
        self._size += _HEAD.size + len(content)
        if self._size > _BYTES_MAX:
            self._disable()

    def _disable(self) -> None:
        self.forget()
        self._disabled = True


def _read(file: BinaryIO) -> tuple[bytes | None, bytes] | None:
    """The next record; None at the end of the file or of the readable part."""
    head = file.read(_HEAD.size)
    if len(head) < _HEAD.size:
        return None
    kind, length = _HEAD.unpack(head)
    if length > _RECORD_BYTES_MAX:
        return None
    content = file.read(length)
    if len(content) < length:
        return None
    if kind == _TARGET and length == HASH_BYTES:
        return None, content
    if kind == _NODE and content and content[0] <= min(DEPTH_MAX, length - 1):
        end = 1 + content[0]
        return content[1:end], content[end:]
    return None
