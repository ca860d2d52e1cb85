"""Bounds the calls that a client has in flight."""

import asyncio
from collections import OrderedDict

from bft.errors import Timeout


class InflightLimit:
    """Slots for calls, granted first come, first served.

    `asyncio.Semaphore` searches the whole queue for each waiter that is cancelled, and thousands of calls may wait.
    """

    __slots__ = ("_free", "_slots", "_waiting")

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self._free = slots  # 0 while a call waits
        self._waiting: OrderedDict[asyncio.Future[None], None] = OrderedDict()

    def try_acquire(self) -> bool:
        """Take a free slot, if there is any."""
        if not self._free:
            return False
        self._free -= 1
        return True

    async def acquire(self, deadline: float) -> None:
        """Take a slot by `deadline`, in seconds of the event loop's clock. Raises Timeout."""
        if self.try_acquire():
            return
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting[turn] = None
        try:
            async with asyncio.timeout_at(deadline):
                await self._wait_for(turn)
        except TimeoutError:
            text = f"{self._slots} calls were in flight all the time; the operation was not sent"
            raise Timeout(text, ambiguous=False) from None

    def release(self) -> None:
        """Pass a slot on to the call that has waited longest, or free the slot."""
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
