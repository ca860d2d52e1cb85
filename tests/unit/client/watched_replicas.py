"""A client's watches in front of replicas with real state, on a simulated clock and network."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, cast

from bft.client._feeds import Feed, Progress, TopicFeed
from bft.client._stream import Stream
from bft.client._watch import ClientWatches
from bft.common.codec import Limits, MessageType, Watch, WatchAnswer, WatchProgress, decode_body
from bft.common.net.remote import Remote
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.events import Subscription
from bft.protocol.parameters import Parameters
from bft.protocol.quorum import Quorums
from bft.replica.rounds.watches import Watches
from bft.service import Context, ReadContext, ServiceEvent
from bft_crypto.certificates import Role, Subject
from tests.helpers.services.emitter import Emitter
from tests.helpers.simulated_clock import skip_waits

LIMITS = Limits.of(Parameters(n=4))
DELAY_S = 0.001
Lie = Callable[[bytes, int], bytes | None]  # maps the true result and the requested offset to an answer, or None


class Club(Emitter):
    """Clients may subscribe between the operations `open` and `close`."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        if operation in (b"open", b"close"):
            ctx.store.put(b"door", operation)
        return super().apply(ctx, operation)

    def may_subscribe(self, ctx: ReadContext, topic_prefix: bytes) -> bool:
        return ctx.store.get(b"door") == b"open"


def simulate(main: Coroutine[Any, Any, None]) -> None:
    with asyncio.Runner() as runner:
        skip_waits(runner.get_loop())
        runner.run(main)


class Connection:
    """The replica's end of the client's connection."""

    is_open, account = True, None
    remote = Remote(Subject(Role.CLIENT, "ada"), b"", b"", 0, None)


class Replica:
    """A real replica's watches, with this class standing in for its core, accounts and outgoing frames.

    A lying replica answers immediately and claims that the subscription will never have new events.
    """

    readable, last_prepared = True, 0

    def __init__(self, answer: Callable[[WatchAnswer | WatchProgress], None]) -> None:
        self.lie: Lie | None = None
        self.last_executed = self.questions = 0
        self.connection: Any = Connection()
        self.state = ReplicatedState(Club())
        self._answer = answer
        ports: Any = self
        self.watches = Watches(ports, self.state, accounts=ports, outgoing=ports)
        self._sweep()

    def execute(self, operations: list[bytes]) -> None:
        for operation in operations[self.last_executed :]:
            self.last_executed += 1
            self.state.apply(operation, client=b"", client_name="ada", seq=self.last_executed, time_ns=_now_ns())
        self.watches.announce(_now_ns(), sweep=False)

    def take(self, watch: Watch) -> None:
        self.questions += 1
        if self.lie is None or not watch.operation:
            self.watches.on_watch(self.connection, watch, _now_ns())
            return
        true = self.state.reads.poll_events(watch.operation, client=b"", client_name="ada").answer
        if (result := self.lie(true, Subscription.decode(watch.operation).since)) is not None:
            self._answer(WatchProgress(tuple(range(max(0, watch.nonce - 9), watch.nonce + 9)), 1 << 60, 1 << 60))
            self._answer(WatchAnswer(watch.nonce, self.last_executed, result))

    def _sweep(self) -> None:
        self.watches.announce(_now_ns(), sweep=True)
        asyncio.get_running_loop().call_later(0.25, self._sweep)

    def has_room(self, *_: object) -> bool:
        return True

    def add(self, *_: object) -> None:
        pass

    def make_ready(self, connection: Any) -> None:
        while self.watches.answer_due(connection):
            pass

    def answer_at_once(self, connection: Any, message: WatchAnswer | WatchProgress) -> None:
        self._answer(message)


def _now_ns() -> int:
    return round(asyncio.get_running_loop().time() * 1e9)


class SubscriberConnections:
    """The connections of one client."""

    def __init__(self, n: int = 4, delay_s: Callable[[int], float] = lambda _: DELAY_S) -> None:
        self.history: list[bytes] = []
        self.replicas = [self._replica(number) for number in range(n)]
        self.watches = ClientWatches(Quorums.of(n), cast("Any", self), watches_max=100)
        self.is_full = False
        self.told = 0  # the offset of the last `Progress`
        self.events: list[ServiceEvent] = []
        self._delay_s = delay_s
        self._connections: list[list[Callable[[], None]]] = [[] for _ in range(n)]  # the frames in flight

    def execute(self, *operations: bytes, at: tuple[int, ...] | None = None) -> None:
        self.history += operations
        for number in range(len(self.replicas)) if at is None else at:
            self.replicas[number].execute(self.history)

    async def subscribe(self, count: int, since: int = 1, *, progress: bool = False) -> None:
        """Receive events on topic `a` until there are `count` of them."""
        feed: Feed[ServiceEvent | Progress] = TopicFeed(b"a", since)
        async with Stream(self.watches.follow(feed, since, progress=progress)) as items:
            while len(self.events) < count:
                if isinstance(item := await anext(items), Progress):
                    self.told = item.offset
                else:
                    assert item.offset > self.told
                    self.events.append(item)

    def reconnect(self, number: int) -> None:
        self._connections[number].clear()
        self._connections[number] = []
        replica = self.replicas[number]
        replica.connection.is_open, replica.connection = False, Connection()
        self.watches.on_connected(number)

    def enter_epoch(self, n: int) -> None:
        self.replicas = [self._replica(number) for number in range(n)]
        for connection in self._connections:
            connection.clear()
        self._connections = [[] for _ in range(n)]
        self.watches.enter_epoch(Quorums.of(n))

    def is_up(self, number: int) -> bool:
        return True

    def has_room(self, number: int) -> bool:
        return not self.is_full

    def send(self, number: int, frame: bytes) -> None:
        watch = decode_body(MessageType.WATCH, frame[6:], LIMITS).unverified
        if not self.is_full:
            self._carry(number, lambda: self.replicas[number].take(watch))

    def _replica(self, number: int) -> Replica:
        def answer(message: Any) -> None:
            take = self.watches.on_answer if isinstance(message, WatchAnswer) else self.watches.on_progress
            if replica in self.replicas:
                self._carry(number, lambda: take(number, message))

        replica = Replica(answer)
        return replica

    def _carry(self, number: int, arrive: Callable[[], None]) -> None:
        """Deliver a frame in order, unless the connection closes first."""
        connection = self._connections[number]
        connection.append(arrive)
        loop = asyncio.get_running_loop()
        loop.call_later(self._delay_s(number), lambda: connection.pop(0)() if connection else None)
