"""The client's one timer, on the event loop that a fast program uses."""

import asyncio

import uvloop

from bft.client._deadline_timer import DeadlineTimer


def test_a_timer_that_is_already_due_can_be_set_again_under_uvloop() -> None:
    """uvloop's `call_at` with a time in the past returns a handle that cannot tell its time.

    Found by the benchmark: the connection that was being read closed on it, reconnected, and closed again until calls
    timed out.
    """

    async def set_twice() -> int:
        loop = asyncio.get_running_loop()
        rung: list[float] = []
        timer = DeadlineTimer(lambda: rung.append(loop.time()))
        timer.set(loop.time() - 1.0, loop)
        timer.set(loop.time() - 1.0, loop)
        await asyncio.sleep(0.01)
        return len(rung)

    assert uvloop.run(set_twice()) == 1
