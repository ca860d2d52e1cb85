"""Tracking the large frames in transit on a connection, so that no copy is queued behind the original.

The protocol retransmits messages that may have been lost several times per second.  But TCP loses nothing while a
connection lasts, so on a congested connection a copy is useless and delays all later frames, including votes.
"""

from collections import OrderedDict, deque
from typing import Final

LARGE_BYTES: Final = 16 << 10  # smaller frames cost less to repeat than to remember
# The other end may have rejected a frame that arrived, so a copy is allowed, but only after a pause of `PAUSE` times
# the frame's transit time.  Copies therefore never use more than a fifth of a connection.
PAUSE: Final = 4
REMEMBERED_MAX: Final = 64


class InTransit:
    """The most recent large frames on one connection.

    A *position* is any measure that increases along the connection, such as a byte count.
    """

    def __init__(self) -> None:
        # Keyed by a hash with a different salt in each process, so an attacker cannot make two frames collide.
        self._queued_ns: dict[int, int] = {}  # for each frame in transit, when the frame was queued
        self._throttled_until_ns: OrderedDict[int, int] = OrderedDict()  # frames that arrived
        self.ends: deque[tuple[int, int]] = deque()  # the position at which each frame ends, and the hash

    def takes(self, frame: bytes, end: int, now_ns: int) -> bool:
        """Decide whether a large frame should be queued now.

        If so, the frame counts as in transit until position `end` has arrived.
        """
        key = hash(frame)
        if key in self._queued_ns or now_ns < self._throttled_until_ns.get(key, 0):
            return False
        self._queued_ns[key] = now_ns
        self.ends.append((end, key))
        return True

    def arrived(self, position: int, now_ns: int) -> None:
        """Record that the other end has received everything up to `position`."""
        while self.ends and self.ends[0][0] <= position:
            _, key = self.ends.popleft()
            self._throttled_until_ns[key] = now_ns + PAUSE * (now_ns - self._queued_ns.pop(key))
            self._throttled_until_ns.move_to_end(key)
            if len(self._throttled_until_ns) > REMEMBERED_MAX:
                self._throttled_until_ns.popitem(last=False)
