"""Client subscriptions against lagging and lying replicas with real state, on a simulated clock and network."""

import asyncio
import random
from typing import cast

import pytest

from bft.client import EventsGone
from bft.client._watch import PAUSE_MAX_S, POLL_PAUSE_S
from bft.common.codec import WatchAnswer
from bft.errors import ApplicationError
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.events import EventPage, EventRetention, Subscription, decode_answer, encode_answer
from bft.protocol.contract.results import Ok, decode_result, encode_ok
from bft.protocol.quorum import Quorums
from bft.protocol.rules.limits import PAGE_EVENTS_MAX
from bft.service import DENIED, Offset, ServiceEvent
from tests.unit.client.watched_replicas import (
    DELAY_S,
    Club,
    Lie,
    SubscriberConnections,
    simulate,
)


def silence(true: bytes, since: int) -> None:
    return None


def refusal(true: bytes = b"", since: int = 0) -> bytes:
    """The exact bytes of a correct replica's refusal."""
    return (
        ReplicatedState(Club())
        .reads.poll_events(Subscription(1, 1, b"a").encode(), client=b"", client_name="ada")
        .answer
    )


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
            EventPage((ServiceEvent(Offset(since), b"a", b"lie"),), min(since + 1, 2**64 - 1)),
            EventPage((), rng.choice((0, since, min(since + 3, 2**64 - 1), 2**64 - 1))),
            rng.choice((-1, since, 2**63)),
        ]
        return rng.choice([*[encode_ok(encode_answer(each)) for each in lies], refusal(), refusal(), b"\xff", None])

    return lie


@pytest.mark.parametrize("seed", range(20))
def test_events_arrive_once_and_in_order_despite_faults_and_epoch_changes(seed):
    rng = random.Random(seed)
    operations = [b"emit %s" % b" ".join(rng.choices((b"a=%d" % at, b"b"), k=rng.randrange(4))) for at in range(30)]
    operations.append(b"emit a=last")
    state = ReplicatedState(Club())
    state.apply_all([b"open", *operations], client=b"", client_name="ada", seq=1, time_ns=1, budget=1 << 20)
    answer = state.reads.poll_events(Subscription(1, 1, b"a").encode(), client=b"", client_name="ada").answer
    true = cast("EventPage", decode_answer(answer[1:])).events

    def corrupt(cluster: SubscriberConnections) -> None:
        """Make f replicas lie, and leave f correct replicas with nothing executed yet."""
        n = len(cluster.replicas)
        numbers, f = rng.sample(range(n), n), Quorums.of(n).f
        for number in numbers[:f]:
            cluster.replicas[number].lie = random_lies(rng)
        cluster.execute(at=tuple(numbers[2 * f :]))

    async def main() -> None:
        cluster = SubscriberConnections(
            rng.choice((4, 5, 7)), lambda _: rng.choice((DELAY_S, 0.03, 0.3)) * rng.random()
        )
        cluster.history.append(b"open")
        corrupt(cluster)
        subscribed = asyncio.ensure_future(cluster.subscribe(len(true), progress=bool(seed % 2)))
        for operation in operations:
            n = len(cluster.replicas)
            await asyncio.sleep(rng.choice((0, 0.02, 0.5, 2)))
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


def test_refusals_from_one_faulty_and_one_lagging_replica_cannot_end_a_subscription():
    async def main() -> None:
        cluster = SubscriberConnections()
        cluster.replicas[0].lie = refusal
        cluster.execute(b"open", at=(2, 3))
        asyncio.get_running_loop().call_later(3, lambda: cluster.execute(b"emit a", at=(2, 3)))
        await cluster.subscribe(1)

    simulate(main())


def test_losing_permission_ends_a_subscription_even_with_one_replica_silent():
    async def main() -> None:
        cluster = SubscriberConnections()
        cluster.replicas[0].lie = silence
        cluster.execute(b"open")
        cluster.execute(b"emit a", at=(1,))
        asyncio.get_running_loop().call_later(1, cluster.execute, b"close")
        with pytest.raises(ApplicationError) as refused:
            await cluster.subscribe(1)
        assert refused.value.code == DENIED

    simulate(main())


def test_an_event_after_an_idle_period_is_delivered_immediately():
    async def main() -> None:
        cluster, loop = SubscriberConnections(), asyncio.get_running_loop()
        cluster.execute(b"open")
        emitted_s = 20.3
        loop.call_at(emitted_s, cluster.execute, b"emit a")
        await cluster.subscribe(1, since=2)
        assert loop.time() < emitted_s + 3 * DELAY_S

    simulate(main())


def test_a_replica_going_silent_delays_events_by_at_most_one_poll_interval():
    async def main() -> None:
        cluster, loop = SubscriberConnections(delay_s=lambda number: DELAY_S * (1 + number)), asyncio.get_running_loop()
        cluster.execute(b"open", b"emit a")
        cluster.replicas[0].lie = lambda true, since: true if since == 1 else None
        loop.call_at(10 * DELAY_S, cluster.execute, b"emit a")
        await cluster.subscribe(2)
        assert loop.time() < POLL_PAUSE_S + 20 * DELAY_S

    simulate(main())


def test_an_idle_subscription_advances_with_only_one_request_per_replica():
    async def main() -> None:
        cluster = SubscriberConnections()
        cluster.execute(b"open")
        subscribed = asyncio.ensure_future(cluster.subscribe(1, progress=True))
        for _ in range(30):
            cluster.execute(b"emit b")
            await asyncio.sleep(3)
        assert (cluster.told, [replica.questions for replica in cluster.replicas]) == (31, [1] * 4)
        subscribed.cancel()

    simulate(main())


@pytest.mark.parametrize("is_new_epoch", [False, True])
def test_an_idle_subscription_resumes_after_events_at_its_start_offset_expire(is_new_epoch, monkeypatch):
    monkeypatch.setattr(Club, "event_retention", lambda *_: EventRetention(seconds=1))

    async def main() -> None:
        cluster = SubscriberConnections()
        cluster.execute(b"open")
        subscribed = asyncio.ensure_future(cluster.subscribe(1))
        for _ in range(10):
            await asyncio.sleep(3)
            cluster.execute(b"emit b")
        await asyncio.sleep(3)
        if is_new_epoch:
            replicas = cluster.replicas
            cluster.enter_epoch(4)
            cluster.replicas = replicas
        for number in range(4):
            cluster.reconnect(number)
        cluster.execute(b"emit a")
        await subscribed

    simulate(main())


def test_expired_events_are_reported_even_with_one_silent_and_one_lagging_replica(monkeypatch):
    monkeypatch.setattr(Club, "event_retention", lambda *_: EventRetention(seconds=1))

    async def main() -> None:
        cluster = SubscriberConnections()
        cluster.replicas[0].lie = silence
        cluster.execute(b"open", b"emit b", b"emit b")
        await asyncio.sleep(10)
        cluster.execute(b"emit b", at=(2, 3))
        asyncio.get_running_loop().call_later(5, cluster.execute)
        with pytest.raises(EventsGone):
            await cluster.subscribe(1)

    simulate(main())


def test_all_idle_subscriptions_end_when_the_service_withdraws_permission():
    async def main() -> None:
        cluster = SubscriberConnections()
        cluster.execute(b"open")
        asyncio.get_running_loop().call_later(5, cluster.execute, b"close")
        ends = await asyncio.gather(*[cluster.subscribe(1) for _ in range(20)], return_exceptions=True)
        assert [type(end) for end in ends] == [ApplicationError] * 20

    simulate(main())


def test_a_faulty_replica_cannot_hide_events_by_answering_for_other_replicas():
    async def main() -> None:
        cluster = SubscriberConnections(delay_s=lambda number: 5 if number else DELAY_S)
        cluster.execute(b"open", b"emit a")
        subscribed = asyncio.ensure_future(cluster.subscribe(1, progress=True))
        cluster.replicas[0].lie = silence
        await asyncio.sleep(1)
        for nonce in range(10):
            cluster.watches.on_answer(0, WatchAnswer(nonce, 0, encode_ok(encode_answer(EventPage((), 1 << 60)))))
        await subscribed

    simulate(main())


def test_the_client_backs_off_from_a_replica_that_sends_empty_answers():
    async def main() -> None:
        cluster = SubscriberConnections()
        cluster.execute(b"open")
        cluster.replicas[0].lie = lambda true, since: encode_ok(encode_answer(EventPage((), since)))
        subscribed = asyncio.ensure_future(cluster.subscribe(1))
        await asyncio.sleep(20 * PAUSE_MAX_S)
        assert cluster.replicas[0].questions < 30
        subscribed.cancel()

    simulate(main())


def test_a_subscription_request_waits_while_the_connection_is_full():
    async def main() -> None:
        cluster = SubscriberConnections()
        cluster.execute(b"open", b"emit a")
        cluster.is_full = True
        asyncio.get_running_loop().call_later(3, setattr, cluster, "is_full", False)
        await cluster.subscribe(1)

    simulate(main())


def test_an_answer_with_too_many_events_fails_to_decode():
    state = ReplicatedState(Club())
    state.apply_all([b"open", b"emit" + b" =" * 600], client=b"", client_name="", seq=1, time_ns=1, budget=1 << 30)
    fullest = state.reads.poll_events(Subscription(1, 1, b"").encode(), client=b"", client_name="").answer[1:]
    assert 0 < len(cast("EventPage", decode_answer(fullest)).events) < 600
    with pytest.raises(ValueError, match="length"):
        decode_answer(encode_answer(EventPage((ServiceEvent(Offset(1), b"", b""),) * (PAGE_EVENTS_MAX + 1), 2)))
