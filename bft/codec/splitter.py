"""Splits a stream of bytes into frames, in linear time however small the pieces are."""

import sys
from collections.abc import Mapping
from typing import Final

from bft.codec.frames import FRAME_HEAD
from bft.codec.sizes import VERSION_AND_TYPE
from bft.codec.versions import FIRST_WIRE_VERSION, INTRODUCED_IN, UPGRADE_ADVICE
from bft.errors import InvalidMessage

_LENGTH_BYTES: Final = 4
_HEAD_BYTES: Final = FRAME_HEAD.size


class FrameSplitter:
    """Splits the bytes of a connection; refuses a bad length, version or type before storing the rest of the frame.

    `bounds` has the types that the connection takes, and the most bytes after the length field (`Limits.peer` and so
    on). After InvalidMessage close the connection.
    """

    __slots__ = ("_bounds", "_buffer", "_longest", "_wanted", "wire_version")

    def __init__(self, bounds: Mapping[int, int], wire_version: int = FIRST_WIRE_VERSION) -> None:
        self.wire_version = wire_version  # the newest that is accepted; a connection raises it after its handshake
        self._bounds = bounds
        self._longest = max(bounds.values())
        self._buffer = bytearray()  # begins with a frame
        self._wanted = _LENGTH_BYTES  # bytes without which nothing can be done

    @property
    def buffered(self) -> int:
        """The bytes that are held."""
        return len(self._buffer)

    @property
    def has_more(self) -> bool:
        """Whether `feed` may return frames without further data, because the last call stopped at `most`."""
        return len(self._buffer) >= self._wanted

    @property
    def unfinished_bytes(self) -> int:
        """The whole length of the frame whose head has come but whose end has not; otherwise 0."""
        return self._wanted if self._wanted > _HEAD_BYTES else 0

    def feed(self, data: bytes, most: int = sys.maxsize) -> list[tuple[int, bytes]]:
        """The (type, body) of the next complete frames, in order and at most `most`.  Raises InvalidMessage."""
        if not self._buffer:  # whole frames are not copied into the buffer
            frames, used = self._split(data, most)
            self._buffer += data[used:]
            return frames
        self._buffer += data
        if len(self._buffer) < self._wanted:
            return []
        with memoryview(self._buffer) as stream:
            frames, used = self._split(stream, most)
        del self._buffer[:used]
        return frames

    def _split(self, stream: bytes | memoryview, most: int) -> tuple[list[tuple[int, bytes]], int]:
        """The complete frames at the start of `stream` and the bytes consumed; sets `_wanted` for the remainder."""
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
            raise InvalidMessage(f"a frame of {length} bytes, where {self._longest} are the most")

    def _check_head(self, length: int, version: int, frame_type: int) -> None:
        self._check_length(length)
        if version > self.wire_version:
            raise InvalidMessage(
                f"the other end uses wire version {version}, but this connection allows at most version "
                f"{self.wire_version}: {UPGRADE_ADVICE}"
            )
        bound = self._bounds.get(frame_type)
        if bound is None:
            raise InvalidMessage(f"a frame of type {frame_type}, which this connection does not take")
        if version != INTRODUCED_IN[frame_type]:
            expected = INTRODUCED_IN[frame_type]
            raise InvalidMessage(
                f"a frame of type {frame_type} must have wire version {expected}, got version {version}"
            )
        if length > bound:
            raise InvalidMessage(f"a frame of type {frame_type} and {length} bytes, where {bound} are the most")
