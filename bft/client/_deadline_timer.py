"""A single timer for a moving deadline, optimised for deadlines that are usually postponed before they expire."""

import asyncio
from collections.abc import Callable
from typing import Final


class DeadlineTimer:
    """A timer that calls `callback` at the earliest deadline that was set. It may fire early, which is harmless."""

    def __init__(self, callback: Callable[[], None]) -> None:
        self._callback: Final = callback
        self._timer: asyncio.TimerHandle | None = None
        self._at = 0.0  # loop time; kept here because a uvloop handle that is due cannot report the time

    def set(self, deadline: float, loop: asyncio.AbstractEventLoop) -> None:
        """Arrange to fire no later than ``deadline``, on the loop's clock. Infinity means never."""
        if self._timer is not None:
            if self._at <= deadline:
                return
            self.stop()
        if deadline != float("inf"):
            self._timer = loop.call_at(deadline, self._fire)
            self._at = deadline

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _fire(self) -> None:
        self._timer = None
        self._callback()
