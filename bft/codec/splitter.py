"""Splits a stream of bytes into frames, in linear time however small the pieces are."""

from collections.abc import Mapping
from typing import Final

from bft.codec.frames import FRAME_HEAD, PROTOCOL_VERSION
from bft.errors import InvalidMessage

_LENGTH_BYTES: Final = 4
_HEAD_BYTES: Final = FRAME_HEAD.size


class FrameSplitter:
    """Splits the bytes of a connection; refuses a bad length or type before storing the rest of the frame.

    `bounds` has the types that the connection takes, and the most bytes after the length field (`Limits.peer` and so
    on). After InvalidMessage close the connection.  Holds at most one incomplete frame.
    """

    __slots__ = ("_bounds", "_buffer", "_longest", "_wanted")

    def __init__(self, bounds: Mapping[int, int]) -> None:
        self._bounds = bounds
        self._longest = max(bounds.values())
        self._buffer = bytearray()  # the beginning of a frame, shorter than `_wanted`
        self._wanted = _LENGTH_BYTES  # bytes without which nothing can be done

    @property
    def buffered(self) -> int:
        """Bytes held of a frame that is not complete."""
        return len(self._buffer)

    def feed(self, data: bytes) -> list[tuple[int, bytes]]:
        """The (type, body) of every frame that `data` completes, in order.  Raises InvalidMessage."""
        if not self._buffer:  # whole frames, which may have megabytes, are not copied into the buffer
            frames, used = self._split(data)
            self._buffer += data[used:]
            return frames
        self._buffer += data
        if len(self._buffer) < self._wanted:
            return []
        with memoryview(self._buffer) as stream:
            frames, used = self._split(stream)
        del self._buffer[:used]
        return frames

    def _split(self, stream: bytes | memoryview) -> tuple[list[tuple[int, bytes]], int]:
        """The complete frames at the start of `stream` and the bytes consumed; sets `_wanted` for the remainder."""
        frames: list[tuple[int, bytes]] = []
        position, size = 0, len(stream)
        while size >= position + _HEAD_BYTES:
            length, version, frame_type = FRAME_HEAD.unpack_from(stream, position)
            self._check_head(length, version, frame_type)
            end = position + _LENGTH_BYTES + length
            if size < end:
                self._wanted = end - position
                return frames, position
            frames.append((frame_type, bytes(stream[position + _HEAD_BYTES : end])))
            position = end
        self._wanted = _LENGTH_BYTES
        if size >= position + _LENGTH_BYTES:
            self._check_length(int.from_bytes(stream[position : position + _LENGTH_BYTES], "big"))
            self._wanted = _HEAD_BYTES
        return frames, position

    def _check_length(self, length: int) -> None:
        if not _HEAD_BYTES - _LENGTH_BYTES < length <= self._longest:
            raise InvalidMessage(f"a frame of {length} bytes, where {self._longest} are the most")

    def _check_head(self, length: int, version: int, frame_type: int) -> None:
        self._check_length(length)
        if version != PROTOCOL_VERSION:
            raise InvalidMessage(f"the other side speaks protocol version {version}, this one {PROTOCOL_VERSION}")
        bound = self._bounds.get(frame_type)
        if bound is None:
            raise InvalidMessage(f"a frame of type {frame_type}, which this connection does not take")
        if length > bound:
            raise InvalidMessage(f"a frame of type {frame_type} and {length} bytes, where {bound} are the most")
