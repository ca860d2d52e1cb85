"""Estimating how much spare time the protocol's thread has.

A thread with time to spare writes to the disk directly, which is cheaper than handing the write to another one.
"""

import time
from typing import Final

_PERIOD_NS: Final = 100_000_000
# For a busy thread that is momentarily idle: a sync this short costs less than switching threads.
SPARE_NS: Final = 500_000
# For a mostly idle thread, where everything is waiting for the sync anyway.  A longer sync is handed to the other
# thread, so that connections are served meanwhile.
SPARE_WHEN_LIGHT_NS: Final = 20_000_000


class SpareTime:
    """Predicts the thread's spare time from its load during the last tenth of a second.

    A thread that used less than half of a core is unlikely to need more soon.  The prediction is based on CPU time,
    because waiting for the disk, or for a core that other processes are using, is not work.
    """

    def __init__(self) -> None:
        self._since_ns = time.monotonic_ns()
        self._used_ns = time.thread_time_ns()
        self._is_light = False  # the thread used less than half of a core

    def expected_ns(self) -> int:
        """Return how long the thread can expect to stay idle, given that it has nothing to do right now."""
        now_ns = time.monotonic_ns()
        took_ns = now_ns - self._since_ns
        if took_ns >= _PERIOD_NS:
            used_ns = time.thread_time_ns()
            self._is_light = 2 * (used_ns - self._used_ns) < took_ns
            self._since_ns = now_ns
            self._used_ns = used_ns
        return SPARE_WHEN_LIGHT_NS if self._is_light else SPARE_NS
