"""The client's side of a stream, without a port."""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from typing import Any

from tests.helpers.etcd.cluster import turns


class Stream:
    """Carries a test's requests to a handler, and the handler's responses back."""

    def __init__(self) -> None:
        self.requests: asyncio.Queue[Any] = asyncio.Queue()  # None ends the requests
        self.responses: asyncio.Queue[Any] = asyncio.Queue()
        self.is_reading = asyncio.Event()
        self.is_reading.set()

    async def asked(self):
        while (request := await self.requests.get()) is not None:
            yield request

    async def send(self, response):
        await self.is_reading.wait()
        self.responses.put_nowait(response)

    async def rest(self):
        """Return the responses that arrive before all tasks block."""
        await turns()
        return [self.responses.get_nowait() for _ in range(self.responses.qsize())]


@asynccontextmanager
async def running(call: Coroutine[Any, Any, Any]) -> AsyncIterator[None]:
    """Run a call until the block exits, then cancel it; an error in the call aborts the block."""
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(call)
        yield
        task.cancel()
