"""Waits for answers from all replicas, allowing for some that never answer."""

import asyncio
from collections.abc import Callable, Collection
from typing import Any, Final

STRAGGLERS_S: Final = 1.0


async def wait_for_answers(asking: Collection[asyncio.Task[Any]], has_quorum: Callable[[], bool]) -> None:
    """Wait until a quorum has answered, give the other tasks a little more time, and then cancel them.

    All tasks have finished when this returns, even if the caller is cancelled. If a task failed, its error is raised.
    """
    late = set(asking)
    if not late:
        return
    try:
        while late and not has_quorum():
            _, late = await asyncio.wait(late, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.wait(asking, timeout=STRAGGLERS_S)
    finally:
        for task in asking:
            task.cancel()
        await asyncio.wait(asking)
    for task in asking:
        if not task.cancelled():
            task.result()
