"""An in-memory history of a replica's last ten minutes, so that a dashboard started after an incident can show it."""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from typing import Final

from bft.protocol.parameters import SECOND
from bft.protocol.samples import INTERVAL_S, SAMPLES_MAX, Sample, Standing


class Timeline:
    """Aggregates the executed batches into one sample per interval."""

    def __init__(self) -> None:
        self.samples: Final[deque[Sample]] = deque(maxlen=SAMPLES_MAX)  # oldest first
        self._began_ns = time.monotonic_ns()  # the start of the current interval, which the sums below cover
        self._operations = self._batches = self._sum_ns = self._longest_ns = 0

    def on_executed(self, operations: int, latency_ns: int) -> None:
        """Add an executed batch that contained requests to the current interval."""
        self._operations += operations
        self._batches += 1
        self._sum_ns += latency_ns
        self._longest_ns = max(self._longest_ns, latency_ns)

    async def run(self, standing: Callable[[], Standing]) -> None:
        """Take samples until cancelled.  Intervals are aligned to the wall clock, so they match across replicas."""
        while True:
            await asyncio.sleep(INTERVAL_S - time.time() % INTERVAL_S)
            self.take_sample(standing())

    def take_sample(self, standing: Standing) -> None:
        """End the current interval.  A replica that was paused has no samples for the pause."""
        ends = round(time.time() / INTERVAL_S) * INTERVAL_S
        now_ns = time.monotonic_ns()
        if self.samples and self.samples[-1].time == ends:  # the timer was early or late, so the interval continues
            return
        throughput = round(self._operations * SECOND / max(1, now_ns - self._began_ns), 1)
        mean_us = self._sum_ns // max(1, self._batches) // 1000
        self.samples.append(Sample(ends, throughput, mean_us, self._longest_ns // 1000, *standing))
        self._began_ns = now_ns
        self._operations = self._batches = self._sum_ns = self._longest_ns = 0
