"""A client with expensive requests, or with many, leaves the others their share of the time."""

from bft.scheduling.fair_share import EXPENSIVE_THROTTLE_MAX_NS, QUIET_NS, THROTTLE_MAX_NS, FairShare
from tests.paper.stage import Stage
from tests.unit.core.requests import register

MS = 1_000_000
SECOND = 1000 * MS


def time_shares(a: tuple[int, int], b: tuple[int, int], *, expensive: bool = False) -> tuple[float, float]:
    """Which share of ten seconds each of two clients gets, served in turn, one request at a time.

    A client is (what a request costs, how long after the answer the next one comes), in milliseconds.
    """
    waiting: list[bytes] = []
    shares, now, last = FairShare(waiting), SECOND, 1
    clients, ready, used = (a, b), [SECOND, SECOND], [0, 0]
    while now < 11 * SECOND:
        waiting[:] = [b"%d" % client for client in (0, 1) if ready[client] <= now]
        free = [max(ready[client], shares.throttled_until_ns(b"%d" % client)) for client in (0, 1)]
        able = [client for client in (0, 1) if free[client] <= now]
        if not able:
            now = min(free)
            continue
        last = able[0] if len(able) == 1 else 1 - last
        cost, pause = clients[last]
        now += cost * MS
        used[last] += cost * MS
        if expensive and cost >= 50:
            shares.delayed_others(b"%d" % last, since_ns=now - cost * MS)
        shares.charge(b"%d" % last, cost * MS, now_ns=now)
        ready[last] = now + pause * MS
    return used[0] / (10 * SECOND), used[1] / (10 * SECOND)


def test_beside_requests_that_cost_much_more_a_client_keeps_most_of_what_it_has_beside_its_like():
    beside_its_like, _ = time_shares((2, 1), (2, 1))
    for cost in (20, 50, 100):
        assert time_shares((2, 1), (cost, 0))[0] > 0.5 * beside_its_like


def test_a_client_that_was_crowded_out_gets_its_share_back():
    """The less it had got, the less was it thought to want, so that it never got more."""
    shares = FairShare([b"a"])
    shares.charge(b"b", 200 * MS, now_ns=SECOND)
    shares.charge(b"a", MS, now_ns=SECOND)
    shares.charge(b"b", 10 * MS, now_ns=SECOND + 210 * MS)
    assert shares.throttled_until_ns(b"b") == SECOND + 240 * MS


def test_clients_that_cost_the_same_are_never_throttled():
    assert sum(time_shares((2, 1), (2, 1))) > 0.98


def test_beside_a_client_that_asks_now_and_then_another_one_keeps_most():
    assert time_shares((2, 100), (20, 0))[1] > 0.7


def test_throttling_ends_when_the_others_have_wanted_nothing_for_a_moment():
    """A client that loads large values is not held up by one that asks ten times in a second."""
    waiting = [b"a"]
    shares = FairShare(waiting)
    shares.charge(b"a", MS, now_ns=SECOND)
    shares.delayed_others(b"b", since_ns=SECOND)
    shares.charge(b"b", 100 * MS, now_ns=SECOND + 100 * MS)
    assert shares.throttled_until_ns(b"b") == SECOND + 300 * MS
    waiting.clear()
    assert shares.throttled_until_ns(b"b") == SECOND + QUIET_NS
    assert time_shares((2, 100), (50, 0), expensive=True)[1] > 0.7


def test_a_client_that_waits_behind_a_long_request_counts_as_one_that_asks():
    """A request that held up the others for a second made its client look alone, so that its next one followed at once.

    So did its own throttling, while the others had their answers and had not asked for more yet.
    """
    waiting = [b"a", b"b"]
    shares = FairShare(waiting)
    shares.charge(b"a", MS, now_ns=SECOND)
    shares.delayed_others(b"b", since_ns=SECOND)
    shares.charge(b"b", SECOND, now_ns=2 * SECOND)
    assert shares.throttled_until_ns(b"b") == 2 * SECOND + EXPENSIVE_THROTTLE_MAX_NS
    waiting.remove(b"a")
    for now in range(2 * SECOND, 4 * SECOND, 10 * MS):
        shares.charge(b"a", MS, now_ns=now)
        assert shares.is_contended


def test_a_client_is_not_throttled_for_watches_that_are_told_of_its_writes():
    shares = FairShare()
    for now in range(SECOND, 2 * SECOND, 100 * MS):
        shares.charge(b"watching", MS, now_ns=now, asked=False)
        shares.delayed_others(b"writing", since_ns=now - 100 * MS)
        shares.charge(b"writing", 50 * MS, now_ns=now)
        assert shares.throttled_until_ns(b"writing") <= now


def test_a_client_alone_is_never_throttled():
    shares = FairShare()
    for now in range(1, 100):
        shares.delayed_others(b"a", since_ns=now * SECOND - SECOND)
        shares.charge(b"a", 10 * SECOND, now_ns=now * SECOND)
    assert shares.throttled_until_ns(b"a") == 0


def test_no_throttling_is_longer_than_the_timeout_of_a_backup():
    shares = FairShare(waiting=[b"a"])
    shares.charge(b"a", SECOND, now_ns=SECOND)
    for _ in range(100):
        shares.charge(b"b", 10 * SECOND, now_ns=SECOND)
    assert shares.throttled_until_ns(b"b") == SECOND + THROTTLE_MAX_NS
    shares.delayed_others(b"b", since_ns=0)
    shares.charge(b"b", 0, now_ns=SECOND)
    assert shares.throttled_until_ns(b"b") == SECOND + EXPENSIVE_THROTTLE_MAX_NS


def test_two_clients_with_equally_expensive_requests_leave_little_time_unused():
    assert sum(time_shares((50, 0), (50, 0), expensive=True)) > 0.8


def test_beside_expensive_requests_a_client_keeps_most_of_what_it_has_beside_its_like():
    beside_its_like, _ = time_shares((2, 1), (2, 1))
    assert time_shares((2, 1), (100, 0), expensive=True)[0] > 0.6 * beside_its_like


def test_a_replica_that_relays_requests_under_invented_keys_gets_no_client_throttled():
    """Each key counted as one more client that wants a share, and two clients that were served in turn kept 2 %."""
    stage = Stage(n=4, me=0)
    for value in range(100):
        stage.receive(3, register(client=bytes([value]) * 32))
    shares = stage.replica.shares
    for now in range(0, SECOND, 2 * MS):
        for name in ("a", "b"):
            shares.charge(name, MS, now_ns=now)
    assert shares.throttled(now) == {}
