"""Splits a byte stream into frames, in linear time regardless of how small the chunks are."""

import sys
from collections.abc import Mapping
from typing import Final

from bft.common.codec.frames import FRAME_HEAD
from bft.common.codec.sizes import VERSION_AND_TYPE
from bft.common.codec.versions import FIRST_WIRE_VERSION, INTRODUCED_IN, UPGRADE_ADVICE
from bft.errors import InvalidMessage

_LENGTH_BYTES: Final = 4
_HEAD_BYTES: Final = FRAME_HEAD.size


class FrameSplitter:
    """Splits the bytes received on a connection into frames.

    A bad length, version or type is rejected before the rest of the frame is buffered.  `bounds` maps each frame type
    that the connection accepts to its maximum size, excluding the length field (for example, `Limits.peer`).  Close the
    connection if InvalidMessage is raised.
    """

    __slots__ = ("_bounds", "_buffer", "_longest", "_wanted", "has_more", "unfinished_bytes", "wire_version")

    def __init__(self, bounds: Mapping[int, int], wire_version: int = FIRST_WIRE_VERSION) -> None:
        self.wire_version = wire_version  # the newest accepted version; a connection raises it after its handshake
        self._bounds = bounds
        self._longest = max(bounds.values())
        self._buffer = bytearray()  # always starts at the beginning of a frame
        self._wanted = _LENGTH_BYTES  # the number of bytes needed to make progress
        self.has_more = False  # whether `feed` may return frames without further data, because it stopped at `most`
        self.unfinished_bytes = 0  # the total length of the frame whose head has arrived but whose end has not

    @property
    def buffered(self) -> int:
        """The number of bytes that are currently buffered."""
        return len(self._buffer)

    def feed(self, data: bytes, most: int = sys.maxsize) -> list[tuple[int, bytes]]:
        """Add received data, and return the type and body of up to `most` complete frames, in order.

        Raises InvalidMessage if a frame has an unacceptable length, version or type.
        """
        if not self._buffer:  # whole frames are not copied into the buffer
            frames, used = self._split(data, most)
            self._buffer += data[used:]
        else:
            self._buffer += data
            if len(self._buffer) < self._wanted:
                return []
            with memoryview(self._buffer) as stream:
                frames, used = self._split(stream, most)
            del self._buffer[:used]
        self.has_more = len(self._buffer) >= self._wanted
        self.unfinished_bytes = self._wanted if self._wanted > _HEAD_BYTES else 0
        return frames

    def _split(self, stream: bytes | memoryview, most: int) -> tuple[list[tuple[int, bytes]], int]:
        """Return the complete frames at the start of `stream` and the bytes consumed, and update `_wanted`."""
        frames: list[tuple[int, bytes]] = []
        position = 0
        size = len(stream)
        self._wanted = _LENGTH_BYTES
        while size >= position + _HEAD_BYTES:
            if len(frames) == most:
                return frames, position
            length, version, frame_type = FRAME_HEAD.unpack_from(stream, position)
            self._check_head(length, version, frame_type)
            end = position + _LENGTH_BYTES + length
            if size < end:
                self._wanted = end - position
                return frames, position
            frames.append((frame_type, bytes(stream[position + _HEAD_BYTES : end])))
            position = end
        if size >= position + _LENGTH_BYTES:
            self._check_length(int.from_bytes(stream[position : position + _LENGTH_BYTES], "big"))
            self._wanted = _HEAD_BYTES
        return frames, position

    def _check_length(self, length: int) -> None:
        if not VERSION_AND_TYPE < length <= self._longest:
            raise InvalidMessage(
                f"frame length must be between {VERSION_AND_TYPE + 1} and {self._longest} bytes, got {length}"
            )

    def _check_head(self, length: int, version: int, frame_type: int) -> None:
        self._check_length(length)
        if version > self.wire_version:
            raise InvalidMessage(
                f"the other end uses wire version {version}, but this connection allows at most version "
                f"{self.wire_version}: {UPGRADE_ADVICE}"
            )
        bound = self._bounds.get(frame_type)
        if bound is None:
            raise InvalidMessage(f"frames of type {frame_type} are not allowed on this connection")
        if version != INTRODUCED_IN[frame_type]:
            expected = INTRODUCED_IN[frame_type]
            raise InvalidMessage(
                f"a frame of type {frame_type} must have wire version {expected}, got version {version}"
            )
        if length > bound:
            raise InvalidMessage(f"a frame of type {frame_type} must be at most {bound} bytes, got {length}")
