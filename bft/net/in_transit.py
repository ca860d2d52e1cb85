"""Which large frames are still on their way on one connection, so that no copy is queued behind the first.

The protocol repeats what may have been lost, several times a second.  TCP loses nothing while a connection lasts: on a
full connection a copy brings nothing and delays everything behind it, the votes included.
"""

import socket
import struct
import time
from collections import OrderedDict, deque
from collections.abc import Iterable
from typing import Final

LARGE_BYTES: Final = 16 << 10  # smaller frames cost less to repeat than to remember
# The other end may have refused a frame that arrived, so a copy may follow, but only after a pause of so many times the
# time that the frame took.  Copies never take more than a fifth of a connection.
PAUSE: Final = 4
_REMEMBERED_MAX: Final = 256
_RECORD_BYTES: Final = 16 << 10  # of TLS, at most
_RECORD_OVERHEAD_BYTES: Final = 22  # header, type and tag
_BYTES_ACKED: Final = struct.Struct("Q")
_BYTES_ACKED_AT: Final = 120  # in Linux's `struct tcp_info`


class InTransit:
    """The latest large frames of one connection."""

    def __init__(self) -> None:
        # By hash, which is salted anew in each process: no attacker can make two frames that are taken for one.
        self._queued_ns: dict[int, int] = {}  # when; the frames that are on their way
        self._throttled_until_ns: OrderedDict[int, int] = OrderedDict()  # frames that arrived
        self.frames: deque[tuple[int, int]] = deque()  # with the transport or the network: (where it ends, frame)
        self._given_bytes = 0  # to the transport, as TLS sends them

    def takes(self, frame: bytes) -> bool:
        """Whether the frame is to be queued now; if so, it is on its way from now on."""
        if len(frame) < LARGE_BYTES:
            return True
        now_ns = time.monotonic_ns()
        key = hash(frame)
        if key in self._queued_ns or now_ns < self._throttled_until_ns.get(key, 0):
            return False
        self._queued_ns[key] = now_ns
        return True

    def dropped(self, frame: bytes) -> None:
        """The frame was given up before the transport got it."""
        self._queued_ns.pop(hash(frame), None)

    def given(self, frames: Iterable[bytes]) -> None:
        """The transport got these frames in one piece."""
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


def bytes_acknowledged(sock: socket.socket) -> int:
    """How many bytes the other end of a TCP connection acknowledged.  Raises OSError."""
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _BYTES_ACKED_AT + _BYTES_ACKED.size)
    return int(_BYTES_ACKED.unpack_from(info, _BYTES_ACKED_AT)[0])
