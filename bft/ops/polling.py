"""Pacing for the loops that wait for replicas."""

import asyncio
import time
from collections.abc import Iterator
from typing import Final

from bft.common.escaping import plain
from bft.ops.progress import Report

_FIRST_REPORT_S: Final = 2.0
_REPORT_EVERY_S: Final = 10.0


def polling(timeout_s: float, pause_s: float) -> Iterator[None]:
    """Yield immediately, and again after each pause, until an attempt ends later than `timeout_s` from now."""
    deadline = time.monotonic() + timeout_s
    yield
    while time.monotonic() <= deadline:
        time.sleep(pause_s)
        yield


class Waiting:
    """Pauses a coroutine's polling loop, and reports the reason for the wait after a moment and then periodically."""

    def __init__(self, report: Report, pause_s: float = 0.1) -> None:
        self._report: Final = report
        self._pause_s: Final = pause_s
        self._next = time.monotonic() + _FIRST_REPORT_S

    async def say(self, text: str) -> None:
        if time.monotonic() >= self._next:
            self._report(plain(text))
            self._next = time.monotonic() + _REPORT_EVERY_S
        await asyncio.sleep(self._pause_s)
