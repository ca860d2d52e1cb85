"""Scheduling a replica's rounds, or the strangers' turns, on the event loop."""

import asyncio
import time
from collections.abc import Callable
from typing import Final

# If a timer fires this late, the process was stopped or starved.  The peers' messages are still waiting in the sockets
# and must be read first.  Otherwise a pause would look like a silent primary.
_PAUSED_NS: Final = 200_000_000
_READING_S: Final = 0.001


class Schedule:
    """Runs a round when the round is due or when `wake` is called.

    A round is a plain callback of the event loop, because a task and a future for each round would cost a tenth of an
    operation.
    """

    def __init__(self, run: Callable[[], int | None]) -> None:
        """`run` returns the monotonic time of the next round: 0 for immediately, or None to wait for `wake`."""
        self._run = run
        self._loop = asyncio.get_running_loop()
        self._end: asyncio.Future[None] = self._loop.create_future()  # receives the exception of a failed round
        self._is_next_due = True  # the next round is scheduled; no round runs before `serve`
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due_ns = 0

    async def serve(self) -> None:
        """Run rounds until cancelled.  If a round raises an exception, it is re-raised here."""
        self._begin()
        try:
            await self._end
        finally:
            if self._timer is not None:
                self._timer.cancel()

    def wake(self) -> None:
        """Schedule a round to run after the sockets that are ready have been read."""
        if not self._is_next_due:
            self._is_next_due = True
            self._loop.call_soon(self._begin)

    def _begin(self) -> None:
        if self._end.done():
            return
        self._is_next_due = False
        try:
            due_ns = self._run()
        except BaseException as error:  # noqa: BLE001 - `serve` raises it; the loop must not continue after half a round
            self._end.set_exception(error)
            return
        if due_ns == 0:
            self.wake()
        elif due_ns is not None and (self._timer is None or due_ns < self._timer_due_ns):
            self._arm(due_ns)

    def _arm(self, due_ns: int) -> None:
        """Set the timer.  Callers leave an earlier timer in place, since deadlines mostly move later; it fires idly."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer_due_ns = due_ns
        self._timer = self._loop.call_later(max(0, due_ns - time.monotonic_ns()) / 1e9, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if time.monotonic_ns() - self._timer_due_ns > _PAUSED_NS:
            self._loop.call_later(_READING_S, self.wake)
        else:
            self.wake()
