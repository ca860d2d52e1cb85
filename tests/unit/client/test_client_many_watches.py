"""Thousands of watches from the past do not hold up a lease renewal on the same connections, in virtual time."""

import asyncio
from collections.abc import Callable
from contextlib import aclosing
from typing import Any, cast

from bft.client._feeds import TopicFeed
from bft.client._watch import ASKED_MAX, PROGRESS_S, ClientWatches
from bft.common.codec.sizes import WATCHES
from bft.protocol.quorum import Quorums
from tests.unit.client.test_client_subscriptions import SubscriberConnections, simulate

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
        async with aclosing(self.watches.follow(TopicFeed(topic, 1), 1, progress=False)) as events:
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
