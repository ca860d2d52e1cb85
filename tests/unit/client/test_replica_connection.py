"""A client reads each connection in time slices."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

from bft.client import _replica_connection
from bft.client._replica_connection import TURN_S, ReplicaConnection
from bft.common.net.connection import Frames, Traffic
from bft.errors import InvalidMessage


class Flooded:
    """A connection with a hundred frames, each of which uses a tenth of a time slice on the test's clock."""

    def __init__(self, monkeypatch) -> None:
        self.left, self.now_s, self.reason = 100, 0.0, ""
        self.handled: Frames = []
        monkeypatch.setattr(_replica_connection, "time", SimpleNamespace(monotonic=lambda: self.now_s))
        self.owner = Mock(on_frames=lambda _, frames: self.handled.extend(frames))
        settings: Any = SimpleNamespace(traffic=Traffic(), limits=SimpleNamespace(n=4))
        self.reader: Any = ReplicaConnection(Mock(located=[Mock()]), 0, list, settings, self.owner)

    @property
    def is_readable(self) -> bool:
        return self.left > 0 and not self.reason

    def read(self) -> Frames:
        self.left, self.now_s = self.left - 1, self.now_s + TURN_S / 9.5
        return [(32, b"%d" % self.left)]

    def close(self, reason: str) -> None:
        self.reason = reason


async def test_a_flooded_connection_is_read_in_time_slices_preserving_order(monkeypatch):
    flooded = Flooded(monkeypatch)
    flooded.reader.on_readable(flooded)
    await asyncio.sleep(0)
    assert len(flooded.handled) == 10
    async with asyncio.timeout(20):
        while flooded.left:  # noqa: ASYNC110 (nobody signals it)
            await asyncio.sleep(0.01)
    assert flooded.handled == [(32, b"%d" % number) for number in reversed(range(100))]


async def test_an_invalid_frame_closes_the_connection(monkeypatch):
    flooded = Flooded(monkeypatch)
    flooded.owner.on_frames = Mock(side_effect=InvalidMessage("nonsense"))
    flooded.reader.on_readable(flooded)
    assert (flooded.reason, flooded.left) == ("nonsense", 99)
