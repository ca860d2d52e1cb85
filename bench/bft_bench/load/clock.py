"""A clock that wakes the generator on time.  An event loop's timers round to milliseconds, which would add latency."""

import asyncio
import ctypes
import os
import time
from collections.abc import Callable
from typing import Final, Protocol

_ABSOLUTE: Final = 1  # TFD_TIMER_ABSTIME
_TimerSpec: Final = ctypes.c_long * 4  # the interval and the expiry, each as seconds and nanoseconds


class Clock(Protocol):
    """The generator's clock, which runs at the same rate as the event loop's."""

    now_ns: Callable[[], int]

    async def sleep_until(self, time_ns: int) -> None:
        """Return at `time_ns` or later.  Only one task may sleep at a time."""


class PreciseClock:
    """CLOCK_MONOTONIC with a timerfd(2), which lasts as long as the process.  Python wraps it only from 3.13 on."""

    def __init__(self) -> None:
        self.now_ns: Callable[[], int] = time.monotonic_ns
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._timer = self._libc.timerfd_create(time.CLOCK_MONOTONIC, os.O_CLOEXEC)
        if self._timer < 0:
            raise OSError(ctypes.get_errno(), "could not create a timer")
        self._expired = asyncio.Event()
        asyncio.get_running_loop().add_reader(self._timer, self._on_expired)

    async def sleep_until(self, time_ns: int) -> None:
        while self.now_ns() < time_ns:
            self._expired.clear()
            self._set(time_ns)
            await self._expired.wait()

    def _on_expired(self) -> None:
        self._set(0)  # disarms the timer, so that it is no longer readable
        self._expired.set()

    def _set(self, time_ns: int) -> None:
        self._libc.timerfd_settime(self._timer, _ABSOLUTE, _TimerSpec(0, 0, *divmod(time_ns, 10**9)), None)
