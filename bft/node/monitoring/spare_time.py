"""How much time the protocol's thread has to spare.

A thread with time to spare writes to the disk directly, which is cheaper than handing the write to another one.
"""

import time
from typing import Final

_PERIOD_NS: Final = 100_000_000
# The thread is busy, but has nothing to do at this moment: a sync this short costs less than a change of threads.
SPARE_NS: Final = 500_000
# The thread is mostly idle: everything waits for the sync anyway.  A sync that takes longer goes to the other thread,
# so that connections are served meanwhile.
SPARE_WHEN_LIGHT_NS: Final = 20_000_000


class SpareTime:
    """Predicts from the last tenth of a second: a thread that used less than half of a core will not need more soon.

    The prediction counts CPU time, because waiting for the disk, or for a core that other processes use, is no work.
    """

    def __init__(self) -> None:
        self._since_ns = time.monotonic_ns()
        self._used_ns = time.thread_time_ns()
        self._is_light = False  # the thread used less than half of a core

    def expected_ns(self) -> int:
        """How long a thread that has nothing to do now can expect to stay idle."""
        now_ns = time.monotonic_ns()
        took_ns = now_ns - self._since_ns
        if took_ns >= _PERIOD_NS:
            used_ns = time.thread_time_ns()
            self._is_light = 2 * (used_ns - self._used_ns) < took_ns
            self._since_ns = now_ns
            self._used_ns = used_ns
        return SPARE_WHEN_LIGHT_NS if self._is_light else SPARE_NS
