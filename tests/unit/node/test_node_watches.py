"""Waiting queries at a replica: bounded in number, time and work; each answered once or replaced."""

import asyncio
import time
from types import SimpleNamespace
from typing import Any, cast

import pytest

from bft.codec import Limits, MessageType, Watch, WatchAnswer, decode_body
from bft.node import watches as module
from bft.node.watches import Watches
from bft.protocol.parameters import Parameters
from bft.scheduling.fair_share import FairShare
from bft.service import DENIED, Poll
from bft.service.results import Error, decode_result, encode_error


def connection(client: str = "c") -> Any:
    certificate = SimpleNamespace(subject_identity=SimpleNamespace(name=client))
    return SimpleNamespaceHash(is_open=True, certificate=certificate)


class SimpleNamespaceHash(SimpleNamespace):
    __hash__ = object.__hash__  # type: ignore[assignment]
    __eq__ = object.__eq__


class World:
    """The service echoes the operation, and has news once the operation is in `news`."""

    def __init__(self) -> None:
        self.sent: list[tuple[Any, WatchAnswer]] = []
        self.asked: list[bytes] = []
        self.news: set[bytes] = set()
        self.woken = asyncio.Event()
        self.shares = FairShare()
        self.watches = Watches(cast("Any", self), self.ask, self.woken.set, self.shares)

    def send_on(self, to: Any, frame: bytes) -> None:
        answer = decode_body(MessageType.WATCH_ANSWER, frame[6:], Limits.of(Parameters(n=4))).unverified
        self.sent.append((to, answer))

    def ask(self, to: Any, watch: Watch) -> Poll:
        operation = watch.operation
        self.asked.append(operation)
        return Poll(b"\0" + operation, None if operation in self.news else operation)

    def take(self, to: Any, watch: int, *, nonce: int = 0, wait_ms: int = 9000, operation: bytes = b"x") -> None:
        self.watches.take(to, Watch(watch, nonce, wait_ms, operation), 1, 1)

    def nonces(self) -> list[int]:
        return [answer.nonce for _, answer in self.sent]


@pytest.fixture
async def world():
    made = World()
    yield made
    made.watches.close()


async def test_news_answer_at_once_and_others_when_there_are_some(world):
    a = connection()
    world.news = {b"known"}
    world.take(a, 1, nonce=1, operation=b"known")
    world.take(a, 2, nonce=2, operation=b"later")
    assert world.nonces() == [1]
    assert not world.watches.is_behind(1)
    assert world.watches.is_behind(2)
    world.watches.serve(2)
    assert world.nonces() == [1]
    world.news.add(b"later")
    world.watches.serve(3)
    assert [(answer.nonce, answer.seq) for _, answer in world.sent] == [(1, 1), (2, 3)]
    assert len(world.watches) == 0


async def test_a_denial_waits_until_the_batches_that_were_prepared_are_executed(world):
    denial = encode_error(DENIED, "not yet")
    watches = Watches(world, lambda *_: Poll(denial), world.woken.set, world.shares)
    watches.take(connection(), Watch(1, 1, 9000, b"x"), 1, 1)
    watches.take(connection(), Watch(1, 2, 9000, b"x"), 1, 3)
    watches.serve(2)
    assert world.nonces() == [1]
    watches.serve(3)
    watches.close()
    assert [(answer.seq, answer.result) for _, answer in world.sent] == [(1, denial), (3, denial)]


async def test_the_next_watch_of_a_number_takes_the_place_of_the_earlier_and_without_patience_ends_it(world):
    a = connection()
    world.take(a, 1, nonce=1)
    world.take(a, 1, nonce=2)
    assert len(world.watches) == 1
    world.take(a, 1, nonce=3, wait_ms=0)
    assert (world.nonces(), len(world.watches)) == ([3], 0)


async def test_a_watch_on_an_unreadable_state_is_answered_once_the_state_is_readable(world):
    a, early = connection(), Watch(2, 2, 9000, b"early")
    world.take(a, 1, nonce=1, operation=b"waits")
    world.watches.hold(a, early, 1)
    assert world.asked == [b"waits"]
    world.news = {b"early"}
    assert world.watches.is_behind(1)  # though nothing was executed since the other was asked
    world.watches.serve(1)
    assert (world.nonces(), len(world.watches)) == ([2], 1)


async def test_a_watch_on_an_unreadable_state_counts_towards_the_limit_until_ended(world, monkeypatch):
    monkeypatch.setattr(module, "WATCHES_PER_CONNECTION_MAX", 1)
    a = connection()
    world.watches.hold(a, Watch(1, 1, 9000, b"x"), 1)
    world.watches.hold(a, Watch(2, 2, 9000, b"x"), 1)
    assert len(world.watches) == 1
    world.watches.hold(a, Watch(1, 0, 0, b"x"), 1)
    assert len(world.watches) == 0
    assert world.sent == []  # a replica with an unreadable state sends nothing


async def test_while_the_state_may_not_be_read_no_watch_gives_its_place_to_another(world, monkeypatch):
    monkeypatch.setattr(module, "WATCHES_MAX", 3)
    greedy = connection("greedy")
    for number in range(3):
        world.watches.hold(greedy, Watch(number, number, 9000, b"x"), 1)
    world.watches.hold(connection("modest"), Watch(1, 9, 9000, b"x"), 1)
    assert (world.sent, len(world.watches)) == ([], 3)


async def test_a_cluster_that_begins_with_a_state_tells_of_it_before_anything_is_executed(world):
    world.watches.hold(connection(), Watch(1, 1, 9000, b"restored"), 1)
    world.news = {b"restored"}
    assert world.watches.is_behind(0)
    world.watches.serve(0)
    assert world.nonces() == [1]


async def test_when_patience_ends_there_is_an_answer(world):
    world.take(connection(), 1, nonce=1, wait_ms=1)
    await asyncio.wait_for(world.woken.wait(), 20)
    assert world.watches.is_behind(1)
    world.watches.serve(1)
    assert (world.nonces(), len(world.watches)) == ([1], 0)
    assert not world.watches.is_behind(1)


async def test_nobody_waits_longer_than_a_replica_lets_him(world, monkeypatch):
    monkeypatch.setattr(module, "WAIT_MAX_S", 0.001)
    world.take(connection(), 1, nonce=1, wait_ms=1 << 60)
    await asyncio.wait_for(world.woken.wait(), 20)
    world.watches.serve(1)
    assert (world.nonces(), len(world.watches)) == ([1], 0)


async def test_watches_whose_time_is_over_together_do_not_hold_up_a_round(world, monkeypatch):
    monkeypatch.setattr(module, "SERVING_NS", 0)
    for number in range(10):
        world.take(connection(), number, nonce=number, wait_ms=1)
    await asyncio.wait_for(world.woken.wait(), 20)
    world.watches.serve(1)
    assert len(world.sent) < 10
    while world.watches.is_behind(1):
        monkeypatch.setattr(module, "SERVING_NS", 10_000_000)
        world.watches.serve(1)
    assert world.nonces() == list(range(10))


async def test_a_round_asks_a_bounded_number_and_the_next_goes_on_with_the_others(world):
    count = 2 * module.ASKED_AGAIN_MAX + 5
    for number in range(count):
        world.take(connection(str(number)), 1, operation=b"%d" % number)
    world.asked.clear()
    rounds = 0
    while world.watches.is_behind(2):
        world.watches.serve(2)
        rounds += 1
    assert rounds == 3
    assert sorted(world.asked) == sorted(b"%d" % number for number in range(count))


async def test_a_connection_a_client_and_a_replica_have_so_many_watches_and_no_more(world, monkeypatch):
    for limit, most in (("WATCHES_MAX", 70), ("WATCHES_PER_TENANT_MAX", 64), ("WATCHES_PER_CONNECTION_MAX", 16)):
        monkeypatch.setattr(module, limit, most)
    connections = [connection() for _ in range(6)]
    for a in connections:
        for number in range(20):
            world.take(a, number)
    assert len(world.watches) == module.WATCHES_PER_TENANT_MAX
    assert world.watches.refused == len(world.sent) == 120 - module.WATCHES_PER_TENANT_MAX
    others = [connection(str(number)) for number in range(20)]
    for other in others:
        world.take(other, 0)
    assert len(world.watches) == 70
    assert all(other in world.watches._of_connection for other in others), "who had most gave way"
    error = decode_result(world.sent[-1][1].result)
    assert isinstance(error, Error)
    assert error.code == "too_many_watches"
    for a in connections:
        world.watches.drop(a)
    assert len(world.watches) == 20
    assert len(world.watches._of_tenant) == 20


async def test_a_member_with_a_hundred_names_has_the_watches_of_one_tenant(world, monkeypatch):
    monkeypatch.setattr(module, "WATCHES_PER_TENANT_MAX", 3)
    for number in range(100):
        world.take(connection(f"north/{number}"), 1)
    assert len(world.watches) == 3


async def test_the_member_with_most_watches_loses_a_watch_of_its_name_with_most(world, monkeypatch):
    monkeypatch.setattr(module, "WATCHES_MAX", 7)
    south, north = connection("south/a"), connection("north/many")
    for number, each in enumerate([*[south] * 3, connection("north/a"), connection("north/b"), north, north]):
        world.take(each, number)
    world.take(connection("west/a"), 1)
    assert [to for to, _ in world.sent] == [north]


async def test_another_name_does_not_end_the_throttling_of_a_members_watches(world):
    world.take(connection("north/fresh"), 1, nonce=1)
    world.take(connection("south/a"), 1, nonce=2)
    now_ns = time.monotonic_ns()
    world.shares.charge("south/", 1_000_000, now_ns=now_ns)
    world.shares.charge("north/", 10_000_000_000, now_ns=now_ns)
    world.news = {b"x"}
    world.watches.serve(2)
    assert world.nonces() == [2]


async def test_a_closed_connection_takes_no_place(world):
    a = connection()
    a.is_open = False
    world.take(a, 1)
    assert (len(world.watches), world.sent) == (0, [])


async def test_the_watch_of_a_throttled_client_is_polled_last_and_still_answered(world):
    greedy, modest = connection("greedy"), connection("modest")
    world.take(greedy, 1, nonce=1, operation=b"x")
    world.take(modest, 1, nonce=2, operation=b"x")
    now_ns = time.monotonic_ns()
    world.shares.charge("modest", 1_000_000, now_ns=now_ns)
    world.shares.charge("greedy", 10_000_000_000, now_ns=now_ns)
    world.news = {b"x"}
    world.watches.serve(2)
    assert world.nonces() == [2]
    assert not world.watches.is_behind(2)
    while world.nonces() != [2, 1]:  # though nothing else is executed
        await asyncio.wait_for(world.woken.wait(), 20)
        world.woken.clear()
        world.watches.serve(2)
