"""No place for a call is lost or given out twice, whenever callers give up."""

import asyncio

import pytest

from bft.client.room import Room
from bft.errors import Timeout


async def full_room(waiting: int) -> tuple[Room, list[asyncio.Task[None]]]:
    room = Room(1)
    assert room.try_enter()
    calls = [asyncio.create_task(room.enter(asyncio.get_running_loop().time() + 60)) for _ in range(waiting)]
    await asyncio.sleep(0)
    return room, calls


async def test_a_place_goes_to_the_call_that_has_waited_longest():
    room, (first, second) = await full_room(2)
    room.leave()
    assert not room.try_enter()
    await first
    assert not second.done()
    room.leave()
    await second


@pytest.mark.parametrize("order", [1, -1], ids=["cancelled first", "served first"])
async def test_a_call_that_is_cancelled_just_when_its_turn_comes_passes_the_place_on(order):
    room, (first, second) = await full_room(2)
    for step in (first.cancel, room.leave)[::order]:
        step()
    await second
    room.leave()
    assert [room.try_enter(), room.try_enter()] == [True, False]


async def test_a_call_that_gets_no_place_in_time_was_not_sent_and_is_forgotten():
    room, _ = await full_room(0)
    with pytest.raises(Timeout) as raised:
        await room.enter(asyncio.get_running_loop().time())
    assert not raised.value.ambiguous
    assert not room._waiting
