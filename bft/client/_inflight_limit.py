"""Limits how many operations are under way at the same time, such as a client's proofs or a process's handshakes."""

import _thread
import asyncio
import time
from collections import OrderedDict
from contextlib import suppress
from typing import Final

from bft.common.net.forks import unpatched
from bft.errors import Timeout

RENEWAL_S: Final = 1.0
LAPSE_S: Final = 3.0


class Claim:
    """One task's place in the queue, and later its slot."""

    def __init__(self) -> None:
        self.loop: Final = asyncio.get_running_loop()
        self.has_slot = False
        self.may_begin: Final = asyncio.Event()  # set by the claim's own loop, once `has_slot` is true
        self.renewed_at = 0.0  # monotonic
        self.renewal: asyncio.TimerHandle

    def has_lapsed(self, running: asyncio.AbstractEventLoop) -> bool:
        """Check whether the claim's loop seems to have stopped.  The `running` loop has not, however late it is."""
        return self.loop is not running and time.monotonic() > self.renewed_at + LAPSE_S


class InflightLimit:
    """A fixed number of slots for tasks on any event loops and threads, granted in first-come, first-served order.

    A loop that is closed, paused or blocked cannot release anything, so each loop keeps renewing its claims, and a
    claim that is not renewed lapses.  If the loop resumes, its holders count again, and its waiters queue at the back.
    """

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self._lock = unpatched(_thread, "allocate_lock")()
        self._holders: OrderedDict[Claim, None] = OrderedDict()  # each renewal moves a claim to the end
        self._waiting: OrderedDict[Claim, None] = OrderedDict()

    async def acquire(self, deadline: float | None = None) -> Claim:
        """Acquire a slot. Raises Timeout if none is free by `deadline`, in seconds on the event loop's clock."""
        claim = Claim()
        try:
            self._renew(claim)
            async with asyncio.timeout_at(deadline):
                await claim.may_begin.wait()
        except TimeoutError:
            self.release(claim)
            text = (
                f"timed out waiting for one of the {self._slots} calls in flight to finish; the operation was not sent"
            )
            raise Timeout(text, ambiguous=False) from None
        except BaseException:
            self.release(claim)
            raise
        return claim

    def release(self, claim: Claim) -> None:
        """Give up a claim in the loop's next iteration.

        The garbage collector calls this for an abandoned task, possibly while the same thread holds the lock.
        """
        claim.renewal.cancel()
        with suppress(RuntimeError):  # the loop is closed, so the claim lapses
            claim.loop.call_soon(self._remove, claim)

    def _remove(self, claim: Claim) -> None:
        with self._lock:
            self._holders.pop(claim, None)
            self._waiting.pop(claim, None)
        self._grant(claim.loop)

    def _renew(self, claim: Claim) -> None:
        claim.renewal = claim.loop.call_later(RENEWAL_S, self._renew, claim)
        with self._lock:
            claim.renewed_at = time.monotonic()
            if claim.has_slot:
                self._holders[claim] = None
                self._holders.move_to_end(claim)
            else:
                self._waiting[claim] = None
        self._grant(claim.loop)

    def _grant(self, running: asyncio.AbstractEventLoop) -> None:
        """Hand the free slots, and those that have lapsed, to the claims that have waited longest."""
        granted = []
        with self._lock:
            while self._holders and next(iter(self._holders)).has_lapsed(running):
                self._holders.popitem(last=False)
            while self._waiting and len(self._holders) < self._slots:
                claim, _ = self._waiting.popitem(last=False)
                if not claim.has_lapsed(running):
                    claim.has_slot = True
                    self._holders[claim] = None
                    granted.append(claim)
        for claim in granted:
            if claim.loop is running:
                claim.may_begin.set()
            else:
                with suppress(RuntimeError):  # as in `release`
                    claim.loop.call_soon_threadsafe(claim.may_begin.set)
