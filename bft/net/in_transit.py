"""Tracks the large frames in transit on a connection, so that no copy is queued behind the original.

The protocol retransmits possibly lost messages several times a second.  TCP loses nothing while a connection lasts: on
a congested connection a copy is useless and delays all later frames, the votes included.
"""

import socket
import struct
import time
from collections import OrderedDict, deque
from collections.abc import Iterable
from typing import Final, NamedTuple

LARGE_BYTES: Final = 16 << 10  # smaller frames cost less to repeat than to remember
# The other end may have refused a frame that arrived, so a copy may follow, but only after a pause of so many times the
# time that the frame took.  Copies never take more than a fifth of a connection.
PAUSE: Final = 4
_REMEMBERED_MAX: Final = 256
_RECORD_BYTES: Final = 16 << 10  # of TLS, at most
_RECORD_OVERHEAD_BYTES: Final = 22  # header, type and tag
_COUNTS: Final = struct.Struct("QQ")
_COUNTS_AT: Final = 120  # in Linux's `struct tcp_info`


class InTransit:
    """The latest large frames of one connection."""

    def __init__(self) -> None:
        # Keyed by a hash that each process salts anew, so an attacker cannot make two frames collide.
        self._queued_ns: dict[int, int] = {}  # for each frame in transit, when the frame was queued
        self._throttled_until_ns: OrderedDict[int, int] = OrderedDict()  # frames that arrived
        self.frames: deque[tuple[int, int]] = deque()  # handed to the transport: (end offset, frame hash)
        self._given_bytes = 0  # to the transport, including TLS overhead

    def takes(self, frame: bytes) -> bool:
        """Whether to queue the frame now; if so, the frame counts as in transit from now on."""
        if len(frame) < LARGE_BYTES:
            return True
        now_ns = time.monotonic_ns()
        key = hash(frame)
        if key in self._queued_ns or now_ns < self._throttled_until_ns.get(key, 0):
            return False
        self._queued_ns[key] = now_ns
        return True

    def dropped(self, frame: bytes) -> None:
        """The frame was dropped before reaching the transport."""
        self._queued_ns.pop(hash(frame), None)

    def given(self, frames: Iterable[bytes]) -> None:
        """The transport got the frames in a single write."""
        begin, size = self._given_bytes, 0
        for frame in frames:
            size += len(frame)
            self._given_bytes = begin + size + _RECORD_OVERHEAD_BYTES * (1 + size // _RECORD_BYTES)
            if len(frame) >= LARGE_BYTES:
                self.frames.append((self._given_bytes, hash(frame)))

    def arrived(self, count: int) -> None:
        """The other end acknowledged so many bytes of the connection."""
        now_ns = time.monotonic_ns()
        while self.frames and self.frames[0][0] <= count:
            _, key = self.frames.popleft()
            took_ns = now_ns - self._queued_ns.pop(key, now_ns)
            self._throttled_until_ns[key] = now_ns + PAUSE * took_ns
            self._throttled_until_ns.move_to_end(key)
            if len(self._throttled_until_ns) > _REMEMBERED_MAX:
                self._throttled_until_ns.popitem(last=False)


class TcpCounts(NamedTuple):
    """Bytes of a TCP connection, as the kernel counts them."""

    acknowledged: int  # by the other end
    received: int


def tcp_counts(sock: socket.socket) -> TcpCounts:
    """Raises OSError."""
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _COUNTS_AT + _COUNTS.size)
    return TcpCounts(*_COUNTS.unpack_from(info, _COUNTS_AT))
