"""The inbox: no sender starves, and no queue grows without bound."""

from types import SimpleNamespace
from typing import cast

import pytest

from bft.codec import MessageType
from bft.net import inbox as module
from bft.net.connection import Connection
from bft.net.inbox import CLIENT_TURNS_NS, THROTTLE_MAX_NS, Inbox, Sender
from bft.scheduling.fair_share import FairShare


class FakeConnection:
    def __init__(self) -> None:
        self.reading = True
        self.receiving_ns = 0

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True


def source(
    replica: int | None, *, items: int = 10, size: int = 1000, name: str = ""
) -> tuple[Sender, Connection, FakeConnection]:
    connection = FakeConnection()
    return (
        Sender(replica=replica, name=name, items_max=items, bytes_max=size),
        cast("Connection", connection),
        connection,
    )


@pytest.fixture
def clock(monkeypatch):
    """The inbox's clocks, which stand still until a test advances the time; ``idle_ns`` of that took no CPU time."""
    clock = SimpleNamespace(now_ns=1 << 50, idle_ns=0)
    time = SimpleNamespace(monotonic_ns=lambda: clock.now_ns, thread_time_ns=lambda: clock.now_ns - clock.idle_ns)
    monkeypatch.setattr(module, "time", time)
    return clock


def make() -> Inbox:
    return Inbox(lambda: None)


def test_senders_are_served_in_turn():
    inbox = make()
    first, second = source(1), source(2)
    inbox.put(*first[:2], [(1, b"a"), (1, b"b"), (1, b"c")])
    inbox.put(*second[:2], [(1, b"x")])
    assert [frame.body for frame in inbox.take(from_replicas=3, from_clients=0)] == [b"a", b"x", b"b"]
    assert [frame.body for frame in inbox.take(from_replicas=3, from_clients=0)] == [b"c"]
    assert not inbox


def test_a_flood_of_clients_does_not_delay_replicas():
    inbox = make()
    for number in range(100):
        inbox.put(*source(None)[:2], [(1, b"%d" % number)])
    inbox.put(*source(1)[:2], [(3, b"vote")])
    assert b"vote" in [frame.body for frame in inbox.take(from_replicas=8, from_clients=8)]


def test_a_flood_of_one_replica_does_not_delay_another():
    inbox = make()
    inbox.put(*source(1, items=10_000)[:2], [(1, b"flood")] * 5_000)
    inbox.put(*source(2)[:2], [(3, b"vote")])
    assert [frame.body for frame in inbox.take(from_replicas=2, from_clients=0)] == [b"flood", b"vote"]


def test_whose_frames_take_long_has_no_more_turns_in_a_round(clock):
    """The answer to a question may take as long as hundreds of votes."""
    inbox = make()
    inbox.put(*source(1, items=10_000)[:2], [(MessageType.FETCH_BATCHES, b"question")] * 5_000)
    inbox.put(*source(2)[:2], [(MessageType.COMMIT, b"vote")] * 3)
    for votes in (3, 0):
        bodies = []
        for frame in inbox.take(from_replicas=128, from_clients=0):
            bodies.append(frame.body)
            clock.now_ns += 15_000_000 if frame.body == b"question" else 100_000
        assert sorted(bodies) == [b"question"] + votes * [b"vote"]


def test_a_replica_takes_no_more_than_its_share_of_the_time_for_long(clock):
    inbox = make()
    liar, connection, _ = source(1, items=100_000)
    inbox.put(liar, connection, [(MessageType.VIEW_CHANGE, b"")] * 10_000)
    took_ns = 0
    began_ns = clock.now_ns
    while clock.now_ns - began_ns < 60_000_000_000:
        for frame in inbox.take(from_replicas=128, from_clients=0):
            clock.now_ns += 30_000_000
            took_ns += 30_000_000
            frame.source.charge(30_000_000, size=0, senders=3)
        if not inbox:
            assert inbox.throttle_ns  # the node sleeps so long
            clock.now_ns += inbox.throttle_ns
    assert 5_000_000_000 <= took_ns <= 6_100_000_000, "a second at once, then a twelfth"


def test_a_replica_that_has_taken_its_share_is_served_many_small_frames_a_round_and_then_none(clock):
    """A round for each far COMMIT cost more than the COMMIT, and nobody was charged for it."""
    inbox = make()
    liar, connection, _ = source(1, items=100_000)
    inbox.put(liar, connection, [(MessageType.COMMIT, b"")] * 50_000)
    served = []
    for _ in range(1000):  # more than the burst allowance
        served.append(0)
        for frame in inbox.take(from_replicas=128, from_clients=0):
            clock.now_ns += 100_000
            served[-1] += 1
            frame.source.charge(100_000, size=0, senders=3)
        clock.now_ns += inbox.throttle_ns or 0
    assert served[-10:] == [20] * 10


def test_a_long_frame_that_nobody_looks_at_is_charged_for_its_bytes(clock):
    """Answers of a megabyte to no question took all of a replica's time, and only that of dropping them counted."""
    inbox = make()
    liar, connection, _ = source(1, items=100_000, size=1 << 40)
    inbox.put(liar, connection, [(MessageType.BATCHES, bytes(1 << 20))] * 1_000)
    taken = 0
    while inbox:
        for frame in inbox.take(from_replicas=128, from_clients=0):
            taken += 1
            frame.source.charge(0, size=len(frame.body), senders=3)
    assert taken < 300


def test_a_replica_that_was_idle_is_served_several_view_changes_at_once(clock):
    inbox = make()
    peer, connection, _ = source(1)
    inbox.put(peer, connection, [(MessageType.VIEW_CHANGE, b"")] * 6)
    for _ in range(6):
        assert len(list(inbox.take(from_replicas=1, from_clients=0))) == 1
        peer.charge(150_000_000, size=0, senders=3)


def test_a_throttled_replica_is_served_again_before_any_timeout(clock):
    inbox = make()
    peer, connection, _ = source(1)
    inbox.put(peer, connection, [(MessageType.NEW_VIEW, b"")])
    peer.charge(20_000_000_000, size=0, senders=12)
    assert not inbox
    assert inbox.throttle_ns == THROTTLE_MAX_NS
    clock.now_ns += THROTTLE_MAX_NS
    assert inbox


def test_a_full_queue_stops_reading_until_half_of_it_was_served():
    inbox = make()
    sender, connection, fake = source(1, items=4)
    inbox.put(sender, connection, [(1, b"")] * 3)
    assert fake.reading
    inbox.put(sender, connection, [(1, b"")])
    assert not fake.reading
    list(inbox.take(from_replicas=1, from_clients=0))
    assert not fake.reading
    list(inbox.take(from_replicas=1, from_clients=0))
    assert fake.reading


def test_bytes_fill_a_queue_as_items_do():
    inbox = make()
    sender, connection, fake = source(1, size=100)
    inbox.put(sender, connection, [(1, bytes(100))])
    assert not fake.reading
    list(inbox.take(from_replicas=1, from_clients=0))
    assert fake.reading


def test_a_frame_that_comes_wakes_the_node():
    woken = []
    inbox = Inbox(lambda: woken.append(True))
    inbox.put(*source(1)[:2], [(1, b"")])
    assert woken


def test_what_a_closed_connection_brought_is_forgotten_and_the_others_of_its_sender_are_read_again(clock):
    inbox = make()
    sender, connection, fake = source(None, items=4)
    other = cast("Connection", FakeConnection())
    inbox.put(sender, connection, [(1, b"kept")])
    inbox.put(sender, other, [(1, b"gone")] * 2)
    inbox.put(sender, connection, [(1, b"kept")])
    assert not fake.reading
    inbox.forget(sender, other)
    assert fake.reading
    assert [frame.body for frame in inbox.take(from_replicas=0, from_clients=9)] == [b"kept"] * 2
    inbox.put(sender, other, [(1, b"gone")])
    inbox.forget(sender, other)
    assert not inbox


def test_what_a_sender_had_us_do_first_is_not_our_own_slowness(clock):
    """Otherwise a primary that asks a lot before each proposal delays them all, and is never found slow."""
    inbox = make()
    began_ns = clock.now_ns
    sender, connection, _ = source(1)
    inbox.put(sender, connection, [(1, b"useful"), (1, b"useless"), (1, b"useful")])
    waits_since_ns = []
    while inbox:
        for frame in inbox.take(from_replicas=8, from_clients=0):
            waits_since_ns.append(frame.waits_since_ns - began_ns)
            sender.was_useful = frame.body == b"useful"
            clock.now_ns += 5
    assert waits_since_ns == [0, 0, 5]


def test_a_client_has_longer_rounds_only_while_no_other_one_waits_or_was_served_lately(clock):
    inbox = Inbox(lambda: None)

    def next_round() -> int:
        return len(list(inbox.take(from_replicas=0, from_clients=2, longer_alone=4)))

    inbox.put(*source(None, items=100, name="busy")[:2], [(1, b"")] * 50)
    assert next_round() == 8
    inbox.put(*source(None, items=100, name="other")[:2], [(1, b"")])
    assert [next_round(), next_round()] == [2, 2]


def test_a_client_that_used_up_its_share_is_throttled_while_others_are_served(clock):
    shares = FairShare()
    inbox = Inbox(lambda: None, shares)
    greedy, modest = source(None, items=100, name="greedy"), source(None, items=100, name="modest")
    inbox.put(*greedy[:2], [(1, b"dear")] * 50)
    inbox.put(*modest[:2], [(1, b"cheap")])
    for _ in range(2):
        for frame in inbox.take(from_replicas=0, from_clients=2):
            clock.now_ns += 20_000_000 if frame.body == b"dear" else 1_000_000
    assert list(inbox.take(from_replicas=0, from_clients=9)) == []
    assert not inbox
    assert inbox.throttle_ns  # the node sleeps so long, unless somebody else comes
    inbox.put(*modest[:2], [(1, b"cheap")])
    assert [frame.body for frame in inbox.take(from_replicas=0, from_clients=1)] == [b"cheap"]
    clock.now_ns += inbox.throttle_ns or 0
    assert [frame.body for frame in inbox.take(from_replicas=0, from_clients=1)] == [b"dear"]


def test_all_tenants_together_have_one_budget_in_a_round_and_the_next_round_serves_the_others(clock):
    """Otherwise the replicas' votes would wait the longer the more tenants there are."""
    inbox = make()
    for name in "abcd":
        inbox.put(*source(None, name=name)[:2], [(1, b"")] * 5)
    for expected in (["a", "b"], ["c", "d"]):
        served = []
        for frame in inbox.take(from_replicas=0, from_clients=99):
            served.append(frame.source.name)
            clock.now_ns += CLIENT_TURNS_NS // 2
            clock.idle_ns += CLIENT_TURNS_NS // 2
        assert served == expected


def test_after_a_long_round_the_clients_get_as_long(clock):
    """Otherwise a primary with expensive batches has a client wait for one long round for each hostile tenant."""
    inbox = make()
    for name in "abcd":
        inbox.put(*source(None, name=name)[:2], [(1, b"")])
    inbox.put(*source(0)[:2], [(1, b"")])
    served = []
    for frame in inbox.take(from_replicas=1, from_clients=99):
        served.append(frame.source.name)
        clock.now_ns += CLIENT_TURNS_NS * (3 if frame.source.replica == 0 else 1)
    assert served == ["", "a", "b", "c"]


@pytest.mark.parametrize(
    ("size", "idle_ns", "is_throttled"), [(0, 0, True), (0, 20_000_000, False), (1 << 22, 20_000_000, True)]
)
def test_a_tenant_pays_for_cpu_time_and_bytes_but_not_for_the_time_of_other_processes(
    clock, size, idle_ns, is_throttled
):
    shares = FairShare()
    inbox = Inbox(lambda: None, shares)
    inbox.put(*source(None, name="served")[:2], [(1, bytes(size))])
    for _ in inbox.take(from_replicas=0, from_clients=1):
        clock.now_ns += 20_000_000
        clock.idle_ns += idle_ns
    shares.charge("modest", 1, now_ns=clock.now_ns)
    assert (shares.throttled_until_ns("served") > clock.now_ns) is is_throttled
