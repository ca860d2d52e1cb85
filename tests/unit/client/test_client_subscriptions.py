"""A client's subscriptions against real states that lag and against liars, on a simulated clock and network."""

import asyncio
import random
import selectors
from collections.abc import Callable, Coroutine
from contextlib import aclosing
from typing import Any, cast

import pytest

from bft.client._feeds import TopicFeed
from bft.client._watch import POLL_PAUSE_S, WAIT_S, ClientWatches
from bft.codec import Limits, MessageType, Watch, WatchAnswer, decode_body
from bft.core.quorum import Quorums
from bft.errors import ApplicationError
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.parameters import Parameters
from bft.service import DENIED, Context, ReadContext, ServiceEvent
from bft.service.events import PAGE_EVENTS_MAX, EventPage, Subscription, decode_answer, encode_answer
from bft.service.results import Ok, decode_result, encode_ok
from tests.emitter import Emitter

LIMITS = Limits.of(Parameters(n=4))
DELAY_S = 0.001
PATIENCE_S = 600  # of the simulated clock
Lie = Callable[[bytes, int], bytes | None]  # of the true result and the revision that was asked for; None: silence


class Club(Emitter):
    """Clients may subscribe between the operations `open` and `close`."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        if operation in (b"open", b"close"):
            ctx.store.put(b"door", operation)
        return super().apply(ctx, operation)

    def may_subscribe(self, ctx: ReadContext, topic_prefix: bytes) -> bool:
        return ctx.store.get(b"door") == b"open"


class SkippingSelector(selectors.SelectSelector):
    """Advances a clock instead of waiting."""

    now = 0.0

    def select(self, timeout: float | None = None) -> list[Any]:
        self.now += timeout or 0
        assert self.now < PATIENCE_S, "the subscriber waits for ever"
        return []


def simulate(main: Coroutine[Any, Any, None]) -> None:
    selector = SkippingSelector()
    loop = asyncio.SelectorEventLoop(selector)
    vars(loop)["time"] = lambda: selector.now
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(main)


class Replica:
    """Holds one watch as a node does.  A liar answers at once."""

    def __init__(self, answer: Callable[[WatchAnswer], None]) -> None:
        self.lie: Lie | None = None
        self.executed = 0
        self._answer = answer
        self._state = ReplicatedState(Club())
        self._waiting: Watch | None = None

    def execute(self, operations: list[bytes]) -> None:
        for operation in operations[self.executed :]:
            self.executed += 1
            self._state.apply(operation, client=b"", client_name="ada", seq=self.executed, time_ns=self.executed)
        if self._waiting is not None:
            self._poll(self._waiting)

    def take(self, watch: Watch) -> None:
        self._waiting = watch
        self._poll(watch)
        asyncio.get_running_loop().call_later(watch.wait_ms / 1000, lambda: self._poll(watch, is_last=True))

    def _poll(self, watch: Watch, *, is_last: bool = False) -> None:
        if watch is not self._waiting:
            return
        true, later = self._state.poll_events(watch.operation, client=b"", client_name="ada")
        if later is None or is_last or self.lie:
            self._waiting = None
            result = self.lie(true, Subscription.decode(watch.operation).since) if self.lie else true
            if result is not None:
                self._answer(WatchAnswer(watch.nonce, self.executed, result))


class Cluster:
    """The connections of one client."""

    def __init__(self, n: int = 4, delay_s: Callable[[int], float] = lambda _: DELAY_S) -> None:
        self.history: list[bytes] = []
        self.replicas = [self._replica(number) for number in range(n)]
        self.watches = ClientWatches(Quorums.of(n), cast("Any", self), watches_max=1)
        self.events: list[ServiceEvent] = []
        self._delay_s = delay_s
        self._connections = [object() for _ in range(n)]

    def execute(self, *operations: bytes, at: tuple[int, ...] | None = None) -> None:
        self.history += operations
        for number in range(len(self.replicas)) if at is None else at:
            self.replicas[number].execute(self.history)

    async def subscribe(self, count: int, since: int = 1) -> None:
        """Take so many events of the topic `a`."""
        async with aclosing(self.watches.follow(TopicFeed(b"a", since), since)) as items:
            while len(self.events) < count:
                if isinstance(item := await anext(items), ServiceEvent):
                    self.events.append(item)

    def reconnect(self, number: int) -> None:
        self._connections[number] = object()
        self.watches.on_connected(number)

    def enter_epoch(self, n: int) -> None:
        self.replicas = [self._replica(number) for number in range(n)]
        self._connections = [object() for _ in range(n)]
        self.watches.enter_epoch(Quorums.of(n))

    def is_up(self, number: int) -> bool:
        return True

    def send(self, number: int, frame: bytes) -> None:
        watch = decode_body(MessageType.WATCH, frame[6:], LIMITS).unverified
        self._carry(number, lambda: self.replicas[number].take(watch))

    def _replica(self, number: int) -> Replica:
        def answer(message: WatchAnswer) -> None:
            if replica in self.replicas:
                self._carry(number, lambda: self.watches.on_answer(number, message))

        replica = Replica(answer)
        return replica

    def _carry(self, number: int, arrive: Callable[[], None]) -> None:
        connection = self._connections[number]
        loop = asyncio.get_running_loop()
        loop.call_later(self._delay_s(number), lambda: arrive() if connection in self._connections else None)


def silence(true: bytes, since: int) -> None:
    return None


def refusal(true: bytes = b"", since: int = 0) -> bytes:
    """The very bytes with which a correct replica refuses."""
    return ReplicatedState(Club()).poll_events(Subscription(1, 1, b"a").encode(), client=b"", client_name="ada").answer


def random_lies(rng: random.Random) -> Lie:
    def lie(true: bytes, since: int) -> bytes | None:
        result = decode_result(true)
        page = decode_answer(result.value) if isinstance(result, Ok) else 0
        events, following = page if isinstance(page, EventPage) else ((), since)
        lies: list[EventPage | int] = [
            EventPage(events, following),
            EventPage(events[1:], following),
            EventPage(events[::-1], following),
            EventPage(events + events, following),
            EventPage(tuple(event._replace(data=b"lie") for event in events), following),
            EventPage((ServiceEvent(since, b"a", b"lie"),), min(since + 1, 2**64 - 1)),
            EventPage((), rng.choice((0, since, min(since + 3, 2**64 - 1), 2**64 - 1))),
            rng.choice((-1, since, 2**63)),
        ]
        return rng.choice([*[encode_ok(encode_answer(each)) for each in lies], refusal(), refusal(), b"\xff", None])

    return lie


@pytest.mark.parametrize("seed", range(20))
def test_a_subscriber_gets_each_event_once_and_in_order_through_lies_lag_lost_connections_and_epochs(seed):
    rng = random.Random(seed)
    operations = [b"emit %s" % b" ".join(rng.choices((b"a=%d" % at, b"b"), k=rng.randrange(4))) for at in range(30)]
    operations.append(b"emit a=last")
    state = ReplicatedState(Club())
    state.apply_all([b"open", *operations], client=b"", client_name="ada", seq=1, time_ns=1, budget=1 << 20)
    answer = state.poll_events(Subscription(1, 1, b"a").encode(), client=b"", client_name="ada").answer
    true = cast("EventPage", decode_answer(answer[1:])).events

    def corrupt(cluster: Cluster) -> None:
        """f liars, and f correct replicas that have executed nothing yet."""
        n = len(cluster.replicas)
        numbers, f = rng.sample(range(n), n), Quorums.of(n).f
        for number in numbers[:f]:
            cluster.replicas[number].lie = random_lies(rng)
        cluster.execute(at=tuple(numbers[2 * f :]))

    async def main() -> None:
        cluster = Cluster(rng.choice((4, 5, 7)), lambda _: rng.choice((DELAY_S, 0.03, 0.3)) * rng.random())
        cluster.history.append(b"open")
        corrupt(cluster)
        subscribed = asyncio.ensure_future(cluster.subscribe(len(true)))
        for operation in operations:
            n = len(cluster.replicas)
            await asyncio.sleep(rng.choice((0, 0.02, 0.5)))
            cluster.execute(operation, at=tuple(rng.sample(range(n), rng.randrange(n))))
            if rng.random() < 0.2:
                cluster.reconnect(rng.randrange(n))
            if rng.random() < 0.05:
                cluster.enter_epoch(rng.choice((4, 5, 7)))
                corrupt(cluster)
        cluster.execute()
        await subscribed
        assert tuple(cluster.events) == true

    simulate(main())


def test_a_liar_and_a_replica_that_has_not_executed_the_grant_end_no_subscription():
    async def main() -> None:
        cluster = Cluster()
        cluster.replicas[0].lie = refusal
        cluster.execute(b"open", at=(2, 3))
        asyncio.get_running_loop().call_later(3, lambda: cluster.execute(b"emit a", at=(2, 3)))
        await cluster.subscribe(1)

    simulate(main())


def test_a_subscription_ends_with_the_right_although_one_replica_is_silent_and_one_answered_before():
    async def main() -> None:
        cluster = Cluster()
        cluster.replicas[0].lie = silence
        cluster.execute(b"open")
        cluster.execute(b"emit a", at=(1,))
        asyncio.get_running_loop().call_later(1, cluster.execute, b"close")
        with pytest.raises(ApplicationError) as refused:
            await cluster.subscribe(1)
        assert refused.value.code == DENIED

    simulate(main())


def test_an_event_after_the_replicas_have_answered_without_news_waits_for_one_pause_at_most():
    async def main() -> None:
        cluster, loop = Cluster(), asyncio.get_running_loop()
        cluster.execute(b"open")
        emitted_s = WAIT_S + 0.3
        loop.call_at(emitted_s, cluster.execute, b"emit a")
        await cluster.subscribe(1, since=2)
        assert loop.time() < emitted_s + POLL_PAUSE_S + 3 * DELAY_S

    simulate(main())


def test_a_replica_that_answers_first_and_then_falls_silent_delays_an_event_for_one_pause_at_most():
    async def main() -> None:
        cluster, loop = Cluster(delay_s=lambda number: DELAY_S * (1 + number)), asyncio.get_running_loop()
        cluster.execute(b"open", b"emit a")
        cluster.replicas[0].lie = lambda true, since: true if since == 1 else None
        loop.call_at(10 * DELAY_S, cluster.execute, b"emit a")
        await cluster.subscribe(2)
        assert loop.time() < POLL_PAUSE_S + 20 * DELAY_S

    simulate(main())


def test_an_answer_with_more_events_than_a_correct_replica_gives_is_not_decoded():
    state = ReplicatedState(Club())
    state.apply_all([b"open", b"emit" + b" =" * 600], client=b"", client_name="", seq=1, time_ns=1, budget=1 << 30)
    fullest = state.poll_events(Subscription(1, 1, b"").encode(), client=b"", client_name="").answer[1:]
    assert 0 < len(cast("EventPage", decode_answer(fullest)).events) < 600
    with pytest.raises(ValueError, match="length"):
        decode_answer(encode_answer(EventPage((ServiceEvent(1, b"", b""),) * (PAGE_EVENTS_MAX + 1), 2)))
