"""A round runs when there is work to do, and never concurrently with another round."""

import asyncio
import time
from collections.abc import AsyncIterator

import pytest

from bft.common.net.schedule import Schedule


class Rounds:
    """Counts rounds; each is due again at the next time in `due_ns`, or when somebody wakes it."""

    def __init__(self) -> None:
        self.count = 0
        self.due_ns: list[int] = []
        self.schedule = Schedule(self.run)

    def run(self) -> int | None:
        self.count += 1
        return self.due_ns.pop(0) if self.due_ns else None


@pytest.fixture
async def rounds() -> AsyncIterator[Rounds]:
    rounds = Rounds()
    serving = asyncio.ensure_future(rounds.schedule.serve())
    await asyncio.sleep(0)
    assert rounds.count == 1, "the first one needs no reason"
    yield rounds
    serving.cancel()
    await asyncio.gather(serving, return_exceptions=True)


async def until(rounds: Rounds, count: int) -> None:
    async with asyncio.timeout(100):
        while rounds.count < count:  # noqa: ASYNC110 - no event signals a round
            await asyncio.sleep(0)


async def test_simultaneous_wakeups_are_coalesced_into_one_round(rounds):
    for _ in range(3):
        rounds.schedule.wake()
    for _ in range(5):
        await asyncio.sleep(0)
    assert rounds.count == 2


async def test_a_round_with_remaining_work_schedules_another_round(rounds):
    rounds.due_ns = [0, 0]
    rounds.schedule.wake()
    await until(rounds, 4)


async def test_a_round_runs_when_it_is_due(rounds):
    due_ns = time.monotonic_ns() + 5_000_000
    rounds.due_ns = [due_ns]
    rounds.schedule.wake()
    await until(rounds, 3)
    assert time.monotonic_ns() >= due_ns


@pytest.mark.parametrize("error", [KeyError, BaseException])
async def test_an_exception_in_a_round_stops_the_scheduler(error):
    def fail() -> int | None:
        raise error("a bug")

    schedule = Schedule(fail)
    with pytest.raises(error, match="a bug"):
        await schedule.serve()
    schedule.wake()


async def test_no_round_runs_before_the_scheduler_starts():
    rounds = Rounds()
    rounds.schedule.wake()
    await asyncio.sleep(0)
    assert rounds.count == 0
