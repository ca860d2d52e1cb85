"""Virtual time: a heap of calls, run in an order that only the seed decides."""

from __future__ import annotations

import random
from collections.abc import Callable
from heapq import heappop, heappush
from math import log
from typing import Any

MS = 1_000_000  # nanoseconds
SECOND = 1_000 * MS
WALL_EPOCH_NS = 1_800_000_000 * SECOND  # the wall clock time when virtual time begins


class Scheduler:
    """Calls at instants of virtual time (integer nanoseconds); calls at the same instant run in the order of `at`."""

    def __init__(self, seed: int) -> None:
        self.now_ns = 0
        self.random = random.Random(seed)
        self._instants: list[int] = []  # a heap
        self._calls: dict[int, list[tuple[Callable[..., None], tuple[Any, ...]]]] = {}  # by instant

    def at(self, at_ns: int, call: Callable[..., None], *args: Any) -> None:
        self.push(max(self.now_ns, at_ns), call, args)

    def push(self, at_ns: int, call: Callable[..., None], args: tuple[Any, ...]) -> None:
        """As `at`, for an instant that is not past."""
        calls = self._calls.get(at_ns)
        if calls is None:
            self._calls[at_ns] = [(call, args)]
            heappush(self._instants, at_ns)
        else:
            calls.append((call, args))

    def after(self, delay_ns: int, call: Callable[..., None], *args: Any) -> None:
        self.push(self.now_ns + delay_ns, call, args)

    def exponential(self) -> float:
        """A draw from the exponential distribution of mean 1, for events that happen now and then."""
        return -log(1.0 - self.random.random())

    def run_until(self, end_ns: int) -> None:
        """Run all calls up to `end_ns`, and advance the time to `end_ns`."""
        instants = self._instants
        while instants and instants[0] <= end_ns:
            self.now_ns = now_ns = heappop(instants)
            for call, args in self._calls.pop(now_ns):
                call(*args)
        self.now_ns = end_ns
