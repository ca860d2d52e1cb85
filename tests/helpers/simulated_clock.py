"""An event loop's clock that stands still while code runs, and jumps to the next timer instead of waiting for it.

Timers then fire in the order of their times on any machine.  It suits tests that use no sockets and no threads.
"""

import asyncio
from typing import Any

WAIT_MAX_S = 3600  # on the simulated clock


def skip_waits(loop: asyncio.AbstractEventLoop) -> None:
    """Give the loop a simulated clock, which begins at 0."""
    now = 0.0

    def select(timeout: float | None) -> list[Any]:
        nonlocal now
        assert timeout is not None, "the test waits, and no timer is set"
        now += timeout
        assert now < WAIT_MAX_S, "the test waits for ever"
        return []

    vars(loop)["time"] = lambda: now
    vars(loop)["_selector"].select = select
