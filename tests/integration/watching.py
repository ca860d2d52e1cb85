"""Read the next changes of a watch."""

import asyncio

import bft


async def take(changes, count: int, seconds: float = 60) -> list[bft.Event]:
    """Return the events of the given number of upcoming changes."""
    taken: list[bft.Event] = []
    async with asyncio.timeout(seconds):
        async for change in changes:
            taken += change.events
            count -= 1
            if not count:
                break
    return taken
