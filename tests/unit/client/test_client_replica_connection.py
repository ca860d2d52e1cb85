"""A client handles the frames of each connection in turns."""

import asyncio
from typing import cast

from bft.client._replica_connection import TURN_BYTES, TURN_FRAMES, FairReader, Frames
from bft.net.connection import Connection


class FakeConnection:
    def __init__(self) -> None:
        self.is_open = True
        self.reading = True

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True


def reader() -> tuple[FairReader, FakeConnection, Frames]:
    connection = FakeConnection()
    handled: Frames = []
    return FairReader(cast("Connection", connection), handled.extend, senders=4), connection, handled


FLOOD: Frames = [(32, b"%d" % number) for number in range(5 * TURN_FRAMES)]


async def test_a_connection_that_is_flooded_is_handled_in_turns_and_not_read_meanwhile():
    frames, connection, handled = reader()
    frames.add(FLOOD)
    assert handled == FLOOD[:TURN_FRAMES]
    assert not connection.reading


async def test_all_that_a_connection_brought_is_handled_in_its_order_and_then_it_is_read_again():
    frames, connection, handled = reader()
    frames.add(FLOOD)
    frames.add([(33, b"last")])
    async with asyncio.timeout(20):
        while not connection.reading:  # noqa: ASYNC110 (nobody signals it)
            await asyncio.sleep(0)
    assert handled == [*FLOOD, (33, b"last")]


async def test_nothing_is_handled_of_a_connection_after_its_end():
    frames, connection, handled = reader()
    frames.add(FLOOD)
    connection.is_open = False
    await asyncio.sleep(0.05)
    assert len(handled) == TURN_FRAMES


async def test_long_frames_are_fewer_at_a_time_and_one_that_is_longer_than_a_turn_has_a_turn_of_its_own():
    frames, _, handled = reader()
    long, longest = (32, bytes(TURN_BYTES // 2)), (32, bytes(2 * TURN_BYTES))
    frames.add([longest, long, long, long])
    assert handled == [longest]
    async with asyncio.timeout(20):
        while len(handled) == 1:  # noqa: ASYNC110 (nobody signals it)
            await asyncio.sleep(0)
    assert handled == [longest, long, long]
