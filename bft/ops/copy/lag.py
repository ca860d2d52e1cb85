"""Tracks how far a copy is behind its cluster, and decides when to request a checkpoint."""

from collections import deque
from math import inf
from typing import Final

_OBSERVATIONS_MAX: Final = 10_000
_REQUESTS_PER_WAIT: Final = 4  # a migration that is stuck must not fill the journal with no-op requests


class Lag:
    """Compares the cluster's progress with the copy's.  Times are seconds on the monotonic clock."""

    def __init__(self, wait_s: float) -> None:
        self._wait_s = wait_s
        self._observations: deque[tuple[float, int]] = deque(maxlen=_OBSERVATIONS_MAX)
        self._requested_at = -inf
        self.current_at = -inf  #: the copy contains every write that was acknowledged before this time

    def on_observed(self, seq: int, asked_at: float) -> None:
        """Note that the cluster had not passed batch `seq` at that time."""
        self._observations.append((asked_at, seq))

    def on_copied(self, seq: int) -> None:
        """Note that the copy contains the state after batch `seq`."""
        while self._observations and self._observations[0][1] <= seq:
            self.current_at, _ = self._observations.popleft()

    def needs_checkpoint(self, now: float) -> bool:
        """Return whether a batch has waited too long for the cluster to take a checkpoint by itself."""
        is_overdue = bool(self._observations) and now - self.current_at >= self._wait_s
        return is_overdue and now - self._requested_at >= self._wait_s / _REQUESTS_PER_WAIT

    def on_checkpoint_requested(self, now: float) -> None:
        self._requested_at = now
