"""A stream ends only by its caller's wish, at its real end, or with an error."""

import asyncio
import gc
from collections.abc import AsyncGenerator

import pytest

import bft
from bft.client._starts import find_start, unknown_starts


class Source:
    """Yields the pages that a test provides, and raises the errors.  None is the end."""

    def __init__(self, *pages: list[int] | Exception | None) -> None:
        self.queue: asyncio.Queue[list[int] | Exception | None] = asyncio.Queue()
        self.ended = asyncio.Event()
        for page in pages:
            self.queue.put_nowait(page)

    async def pages(self) -> AsyncGenerator[list[int]]:
        try:
            while (page := await self.queue.get()) is not None:
                if isinstance(page, Exception):
                    raise page
                yield page
        finally:
            self.ended.set()


async def pass_turns(turns: int) -> None:
    for _ in range(turns):
        await asyncio.sleep(0)


@pytest.mark.parametrize("turns", range(8))
async def test_a_wait_that_is_cancelled_at_any_moment_loses_nothing(turns):
    stream = bft.Stream(Source([], [1, 2], [3], None).pages())
    waiting = asyncio.create_task(anext(stream))
    await pass_turns(turns)
    first = [] if waiting.cancel() else [waiting.result()]
    await asyncio.wait([waiting])
    assert first + [number async for number in stream] == [1, 2, 3]


async def test_an_error_is_raised_after_the_earlier_items_and_until_the_stream_is_closed():
    stream = bft.Stream(Source([1], bft.Compacted(7)).pages())
    assert await anext(stream) == 1
    for _ in range(2):
        with pytest.raises(bft.Compacted):
            await anext(stream)
    await stream.aclose()
    assert await anext(stream, None) is None


async def test_a_caller_that_ignores_timeouts_learns_that_the_stream_has_failed():
    stream = bft.Stream(Source(bft.Timeout("no answer", ambiguous=False)).pages())
    with pytest.raises(bft.Timeout):
        await anext(stream)
    with pytest.raises(bft.BftError, match="no answer") as repeated:
        await anext(stream)
    assert not isinstance(repeated.value, TimeoutError)


async def test_tasks_that_wait_together_share_the_items_and_see_the_stream_close():
    source = Source([1], [2])
    async with bft.Stream(source.pages()) as stream:
        assert sorted(await asyncio.gather(anext(stream), anext(stream))) == [1, 2]
        waiting = asyncio.create_task(anext(stream, None))
        await pass_turns(3)
    assert await waiting is None
    assert source.ended.is_set()


async def test_a_stream_that_is_abandoned_after_a_timeout_is_closed():
    source = Source()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(anext(bft.Stream(source.pages())), 0.01)
    await pass_turns(1)
    gc.collect()
    await asyncio.wait_for(source.ended.wait(), 20)


async def test_the_stream_of_a_cancelled_loop_is_closed_although_its_task_is_kept():
    source = Source([1])

    async def follow() -> None:
        async for _ in bft.Stream(source.pages()):
            pass

    task = asyncio.create_task(follow())
    await pass_turns(20)
    task.cancel()
    await pass_turns(20)
    assert (task.cancelled(), source.ended.is_set()) == (True, True)


async def test_cancelling_all_tasks_does_not_look_like_the_end():
    before = asyncio.all_tasks()
    stream = bft.Stream(Source().pages())
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(anext(stream), 0.01)
    for task in asyncio.all_tasks() - before:
        task.cancel()
    with pytest.raises(bft.ClientClosed):
        await anext(stream)


async def test_a_write_waits_for_all_earlier_starts_of_its_cluster_and_for_no_later_one():
    loop = asyncio.get_running_loop()
    positions: list[asyncio.Queue[int]] = [asyncio.Queue() for _ in range(3)]
    _ = find_start("a", positions[0].get())
    _ = find_start("a", positions[1].get())
    earlier = unknown_starts(loop, "a")
    _ = find_start("a", positions[2].get())
    assert earlier is not None
    assert unknown_starts(loop, "b") is None
    positions[1].put_nowait(1)
    await pass_turns(10)
    assert not earlier.done()
    positions[0].put_nowait(1)
    await earlier
    positions[2].put_nowait(1)
    await pass_turns(10)
    assert unknown_starts(loop, "a") is None


async def test_the_turns_that_a_write_waits_do_not_grow_with_the_number_of_starts():
    for _ in range(1000):
        _ = find_start("a", asyncio.sleep(0, 1))
    starts = unknown_starts(asyncio.get_running_loop(), "a")
    assert starts is not None
    await pass_turns(10)
    assert starts.done()
