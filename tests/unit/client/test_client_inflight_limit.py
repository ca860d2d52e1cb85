"""No slot is lost or granted twice, no matter when callers give up."""

import asyncio

import pytest

from bft.client._inflight_limit import InflightLimit
from bft.errors import Timeout


async def reached_limit(waiting: int) -> tuple[InflightLimit, list[asyncio.Task[None]]]:
    limit = InflightLimit(1)
    assert limit.try_acquire()
    calls = [asyncio.create_task(limit.acquire(asyncio.get_running_loop().time() + 60)) for _ in range(waiting)]
    await asyncio.sleep(0)
    return limit, calls


async def test_a_slot_goes_to_the_call_that_has_waited_longest():
    limit, (first, second) = await reached_limit(2)
    limit.release()
    assert not limit.try_acquire()
    await first
    assert not second.done()
    limit.release()
    await second


@pytest.mark.parametrize("order", [1, -1], ids=["cancelled first", "served first"])
async def test_a_slot_granted_to_a_cancelled_call_passes_to_the_next_call(order):
    limit, (first, second) = await reached_limit(2)
    for step in (first.cancel, limit.release)[::order]:
        step()
    await second
    limit.release()
    assert [limit.try_acquire(), limit.try_acquire()] == [True, False]


async def test_a_call_that_times_out_waiting_for_a_slot_leaves_the_queue():
    limit, _ = await reached_limit(0)
    with pytest.raises(Timeout) as raised:
        await limit.acquire(asyncio.get_running_loop().time())
    assert not raised.value.ambiguous
    assert not limit._waiting
