"""The client's deadline timer on uvloop."""

import asyncio

import uvloop

from bft.client._deadline_timer import DeadlineTimer


def test_a_timer_that_is_already_due_can_be_set_again_under_uvloop() -> None:
    """For a time in the past, uvloop's `call_at` returns a handle that cannot report its scheduled time.

    Found by the benchmark: the resulting error closed the connection being read, which then reconnected and closed
    repeatedly until calls timed out.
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
