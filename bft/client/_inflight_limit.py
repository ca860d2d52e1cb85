"""Limits the number of proofs that a client asks for at the same time."""

import asyncio
from collections import OrderedDict

from bft.errors import Timeout


class InflightLimit:
    """A fixed number of slots for calls, granted in first-come, first-served order.

    `asyncio.Semaphore` is not used because it scans its whole queue for each cancelled waiter, and thousands of calls
    may be waiting.
    """

    __slots__ = ("_free", "_slots", "_waiting")

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self._free = slots  # always 0 while a call is waiting
        self._waiting: OrderedDict[asyncio.Future[None], None] = OrderedDict()

    def try_acquire(self) -> bool:
        """Acquire a slot if one is free, and return whether it succeeded."""
        if not self._free:
            return False
        self._free -= 1
        return True

    async def acquire(self, deadline: float) -> None:
        """Acquire a slot. Raises Timeout if none is free by `deadline`, in seconds on the event loop's clock."""
        if self.try_acquire():
            return
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting[turn] = None
        try:
            async with asyncio.timeout_at(deadline):
                await self._wait_for(turn)
        except TimeoutError:
            text = (
                f"timed out waiting for one of the {self._slots} calls in flight to finish; the operation was not sent"
            )
            raise Timeout(text, ambiguous=False) from None

    def release(self) -> None:
        """Hand the slot to the call that has waited longest, or free it if no call is waiting."""
        while self._waiting:
            turn, _ = self._waiting.popitem(last=False)
            if not turn.cancelled():
                turn.set_result(None)
                return
        self._free += 1

    async def _wait_for(self, turn: asyncio.Future[None]) -> None:
        try:
            await turn
        except asyncio.CancelledError:
            self._waiting.pop(turn, None)
            if not turn.cancelled():  # the slot was granted at the same moment
                self.release()
            raise
