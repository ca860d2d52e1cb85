"""The client's side of a session: which request numbers are in use, and which have an outcome."""

from typing import Final

from bft.protocol.messages import SessionId

_RESERVED_PART: Final = 32


class SessionWindow:
    """Allocates the request numbers 1, 2, 3, ... of one session.

    Invariant: every number in use is at most ``acked + size``, so replicas never see a number outside the window.
    """

    def __init__(self, session: SessionId, size: int) -> None:
        if size < 1:
            raise ValueError(f"the size of a session window must be at least 1, got {size}")
        self.session = session
        self.acked = 0  # every number up to here has an accepted outcome
        self._size = size
        self.next_number = 1
        self._accepted: set[int] = set()  # above `acked`: at most `size` numbers

    @property
    def is_open(self) -> bool:
        return self.next_number <= self.acked + self._size

    @property
    def is_nearly_full(self) -> bool:
        """Whether only the numbers that are reserved for lease renewals are left."""
        return self.next_number > self.acked + self._size - self._size // _RESERVED_PART

    def allocate(self) -> int:
        """Allocate the next number. The caller must send it, because the replicas need every number in a session."""
        if not self.is_open:
            raise RuntimeError("the session window is full")
        number = self.next_number
        self.next_number += 1
        return number

    def accept(self, number: int) -> None:
        """Record that ``number`` has an outcome, and advance ``acked`` to the last number before a gap."""
        if not self.acked < number < self.next_number:
            return
        self._accepted.add(number)
        while self.acked + 1 in self._accepted:
            self.acked += 1
            self._accepted.remove(self.acked)
