"""No slot is lost or granted twice, no matter when callers give up or what becomes of their loops."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor

import pytest

from bft.client import _inflight_limit
from bft.client._inflight_limit import Claim, InflightLimit
from bft.errors import Timeout

PATIENCE_S = 30


async def reached_limit(waiting: int) -> tuple[InflightLimit, Claim, list[asyncio.Task[Claim]]]:
    limit = InflightLimit(1)
    held = await limit.acquire()
    deadline = asyncio.get_running_loop().time() + PATIENCE_S
    calls = [asyncio.create_task(limit.acquire(deadline)) for _ in range(waiting)]
    await asyncio.sleep(0)
    return limit, held, calls


async def is_full(limit: InflightLimit, for_s: float = 0.0) -> bool:
    try:
        limit.release(await limit.acquire(asyncio.get_running_loop().time() + for_s))
    except Timeout:
        return True
    return False


@pytest.fixture
def quick_lapse(monkeypatch):
    monkeypatch.setattr(_inflight_limit, "RENEWAL_S", 0.01)
    monkeypatch.setattr(_inflight_limit, "LAPSE_S", 0.5)


async def test_a_slot_goes_to_the_call_that_has_waited_longest():
    limit, held, (first, second) = await reached_limit(2)
    limit.release(held)
    assert await is_full(limit)
    held = await first
    assert not second.done()
    limit.release(held)
    await second


@pytest.mark.parametrize("is_served_first", [False, True])
async def test_a_slot_granted_to_a_cancelled_call_passes_to_the_next_call(is_served_first):
    limit, held, (first, second) = await reached_limit(2)
    limit.release(held)
    if is_served_first:
        await asyncio.sleep(0)
    assert first.cancel()
    await second
    assert await is_full(limit)


async def test_a_call_that_times_out_waiting_for_a_slot_leaves_the_queue():
    limit, held, _ = await reached_limit(0)
    with pytest.raises(Timeout) as raised:
        await limit.acquire(asyncio.get_running_loop().time())
    assert not raised.value.ambiguous
    limit.release(held)
    assert not await is_full(limit, PATIENCE_S)


def test_the_limit_holds_across_threads(monkeypatch):
    monkeypatch.setattr(_inflight_limit, "RENEWAL_S", 3600)  # so that a lost wake-up is not repaired
    monkeypatch.setattr(_inflight_limit, "LAPSE_S", 7200)
    limit = InflightLimit(2)
    holders = set()
    counts = []

    async def take_turns() -> None:
        for _ in range(50):
            claim = await limit.acquire(asyncio.get_running_loop().time() + PATIENCE_S)
            holders.add(claim)
            await asyncio.sleep(0.001)
            counts.append(len(holders))
            holders.remove(claim)
            limit.release(claim)

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(asyncio.run, [take_turns() for _ in range(8)]))
    assert max(counts) == 2


@pytest.mark.usefixtures("quick_lapse")
def test_a_paused_loop_does_not_hold_up_others_and_its_calls_continue_when_it_resumes():
    with asyncio.Runner() as paused:
        limit, held, calls = paused.run(reached_limit(1000))
        assert not asyncio.run(is_full(limit, PATIENCE_S))

        async def resume() -> None:
            limit.release(held)
            for call in asyncio.as_completed(calls):
                limit.release(await call)

        paused.run(resume())


@pytest.mark.usefixtures("quick_lapse")
def test_a_closed_loop_does_not_hold_up_others():
    loop = asyncio.new_event_loop()
    loop.set_exception_handler(lambda *_: None)  # about the tasks that are destroyed
    limit = loop.run_until_complete(reached_limit(3))[0]
    loop.close()
    assert not asyncio.run(is_full(limit, PATIENCE_S))
    with limit._lock:  # the collector may run at any time
        gc.collect()


@pytest.mark.usefixtures("quick_lapse")
async def test_a_slot_does_not_lapse_while_its_loop_runs():
    limit, _, _ = await reached_limit(0)
    assert await asyncio.to_thread(asyncio.run, is_full(limit, 3 * _inflight_limit.LAPSE_S))


async def test_a_late_loop_does_not_take_its_own_slots_for_lapsed(monkeypatch):
    monkeypatch.setattr(_inflight_limit, "LAPSE_S", -1)
    limit, _, _ = await reached_limit(0)
    assert await is_full(limit)
