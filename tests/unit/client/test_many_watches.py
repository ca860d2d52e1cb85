"""Thousands of watches from the past do not hold up a lease renewal on the same connections, in virtual time."""

import asyncio
from collections.abc import Callable
from typing import Any, cast
from unittest.mock import Mock

from bft.client._feeds import TopicFeed
from bft.client._stream import Stream
from bft.client._watch import ASKED_MAX, PROGRESS_S, ClientWatches
from bft.common.codec import MessageType, Watch, WatchAnswer, decode_body
from bft.common.codec.sizes import WATCHES
from bft.protocol.quorum import Quorums
from tests.unit.client.watched_replicas import LIMITS, SubscriberConnections, simulate

FRAME_S = 0.005  # to read a page of the history
TTL_S = 10


class BusyConnections(SubscriberConnections):
    """Each replica handles the frames of its connection in order, and each one takes time."""

    def __init__(self) -> None:
        super().__init__()
        self.watches = ClientWatches(Quorums.of(4), cast("Any", self), watches_max=WATCHES)
        self._busy_until = [0.0] * 4
        self.execute(b"open", b"emit a=past")

    def send(self, number: int, frame: bytes) -> None:
        deliver = super().send
        self.enqueue(number, lambda: deliver(number, frame))

    def enqueue(self, number: int, handle: Callable[[], None]) -> None:
        loop = asyncio.get_running_loop()
        self._busy_until[number] = max(self._busy_until[number], loop.time()) + FRAME_S
        loop.call_at(self._busy_until[number], handle)

    async def renew(self) -> float:
        """Send a renewal to the primary, and return how long it has waited."""
        began = asyncio.get_running_loop().time()
        handled = asyncio.Event()
        self.enqueue(0, handled.set)
        await handled.wait()
        return asyncio.get_running_loop().time() - began

    async def first_event(self, topic: bytes = b"a") -> object:
        async with Stream(self.watches.follow(TopicFeed(topic, 1), 1, progress=False)) as events:
            return await anext(events)


def test_renewals_are_on_time_while_three_thousand_watches_open():
    async def main() -> None:
        cluster = BusyConnections()
        opened = asyncio.gather(*[cluster.first_event() for _ in range(3000)])
        while not opened.done():
            await asyncio.sleep(1)
            assert await cluster.renew() < TTL_S / 10
        assert len(set(opened.result())) == 1

    simulate(main())


def test_quiet_watches_do_not_keep_later_ones_waiting_for_a_report_of_progress():
    async def main() -> None:
        cluster = BusyConnections()
        quiet = [asyncio.create_task(cluster.first_event(b"quiet")) for _ in range(2 * ASKED_MAX)]
        await asyncio.sleep(0)
        async with asyncio.timeout(PROGRESS_S):
            await cluster.first_event()
        assert not any(task.done() for task in quiet)

    simulate(main())


def test_a_replica_that_never_answers_a_fence_delays_no_watch():
    async def main() -> None:
        cluster = BusyConnections()
        cluster.replicas[0].take = lambda _: None  # type: ignore[method-assign, assignment]
        await asyncio.gather(*[cluster.first_event() for _ in range(3 * ASKED_MAX)])

    simulate(main())


def test_waiting_watches_are_sent_on_a_new_connection_if_the_fence_was_lost():
    async def main() -> None:
        cluster = BusyConnections()
        for replica in cluster.replicas:
            replica.take = lambda _: None  # type: ignore[method-assign, assignment]
        opened = asyncio.gather(*[cluster.first_event() for _ in range(3 * ASKED_MAX)])
        await asyncio.sleep(5)
        for number, replica in enumerate(cluster.replicas):
            del replica.take
            cluster.reconnect(number)
        await opened

    simulate(main())


async def test_the_watch_that_causes_the_next_fence_keeps_its_place():
    connections = Mock()
    watches = ClientWatches(Quorums.of(4), connections, watches_max=WATCHES)
    followers = [watches.follow(TopicFeed(b"%d" % at, 1), 1, progress=False) for at in range(2 * ASKED_MAX + 2)]
    waiting = [asyncio.ensure_future(anext(each)) for each in followers]
    await asyncio.sleep(0)

    def received() -> list[Watch]:
        frames = [call.args[1] for call in connections.send.call_args_list if call.args[0] == 0]
        return [decode_body(MessageType.WATCH, frame[6:], LIMITS).unverified for frame in frames]

    for _ in range(2):
        watches.on_answer(0, WatchAnswer(received()[-1].nonce, 1, b""))
    assert [each.watch for each in received() if each.watch != WATCHES] == list(range(len(followers)))
    for each in waiting:
        each.cancel()
    await asyncio.wait(waiting)
