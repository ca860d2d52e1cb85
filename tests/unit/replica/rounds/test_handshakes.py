"""A herd of clients gets in although a handshake takes 16 ms, and no handshakes harm consensus.  Time is virtual."""

import heapq
from collections.abc import Callable
from itertools import count
from random import Random

import pytest

from bft.common.net.strangers import Strangers
from bft.protocol.parameters import MS, SECOND
from bft.replica.rounds.interruptions import Interruptions

ROUND_TRIP_NS = 100 * MS
PATIENCE_NS = 6 * SECOND
HANDSHAKE = (14 * MS, 2 * MS)  # the replica's turns
PEER = "12.0.0.1"
STALLED = (16 * MS,)


class Process:
    """A replica's event loop with its strangers."""

    def __init__(self) -> None:
        self.now_ns = 100 * SECOND
        self.random = Random(0)
        self.interruptions = Interruptions()
        self.strangers = Strangers(self, lambda: None, other_work=self.interruptions)
        self.handshakes_ns = 0
        self._events: list[tuple[int, int, Callable[[], object]]] = []
        self._numbers = count()

    def monotonic_ns(self) -> int:
        return self.now_ns

    time_ns = thread_time_ns = monotonic_ns

    def after(self, delay_ns: int, event: Callable[[], object]) -> None:
        heapq.heappush(self._events, (self.now_ns + delay_ns, next(self._numbers), event))

    def run(self, seconds: int) -> None:
        until_ns = self.now_ns + seconds * SECOND
        self.after(seconds * SECOND, lambda: None)
        while self.now_ns < until_ns:
            due_ns = self.strangers.serve()
            polled_ns = max(self.now_ns, min(until_ns if due_ns is None else due_ns, self._events[0][0]))
            self.now_ns = polled_ns
            while self._events and self._events[0][0] <= polled_ns:
                heapq.heappop(self._events)[2]()

    def keep_busy(self) -> None:
        self.now_ns += 10 * MS
        self.interruptions.note_work(self.now_ns - 10 * MS, self.now_ns)
        self.after(0, self.keep_busy)


class Caller:
    """Dials until it is connected, which only a whole `HANDSHAKE` achieves."""

    def __init__(self, process: Process, address: str, turns: tuple[int, ...] = HANDSHAKE) -> None:
        self.process = process
        self.address = address
        self.turns = turns
        self.is_connected = False
        Attempt(self)


class Attempt:
    """One connection of a caller, which hangs up when it hears nothing for too long."""

    is_silent = False
    buffered_bytes = 0

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._process = caller.process
        self._turns = list(caller.turns)
        self._is_over = False
        self._process.strangers.add(self, caller.address)
        self._send()

    def _send(self) -> None:
        self._heard_ns = self._process.now_ns
        self._process.after(PATIENCE_NS, self._give_up_if_silent)
        if self._turns:
            self._process.strangers.on_readable(self)

    def _give_up_if_silent(self) -> None:
        if self._process.now_ns >= self._heard_ns + PATIENCE_NS:
            self.close()

    def advance(self) -> None:
        process = self._process
        took_ns = self._turns.pop(0)
        process.now_ns += took_ns
        process.handshakes_ns += took_ns
        if self._caller.turns == HANDSHAKE and not self._turns:
            self._caller.is_connected = self._is_over = True
            process.strangers.on_identified(self, 1 if self._caller.address == PEER else None)
            process.strangers.remove(self)
        else:
            process.after(ROUND_TRIP_NS, self._send)

    def close(self, reason: str = "") -> None:
        if not self._is_over:
            self._is_over = True
            self._process.strangers.remove(self)
            self._process.after(self._process.random.randrange(SECOND, 2 * SECOND), lambda: Attempt(self._caller))


def crowd(process: Process, size: int, networks: int = 1, turns: tuple[int, ...] = HANDSHAKE) -> list[Caller]:
    return [Caller(process, "10.{}.{}.1".format(*divmod(number % networks, 256)), turns) for number in range(size)]


@pytest.mark.parametrize("networks", [1, 40, 500])
def test_a_herd_gets_in_using_idle_time_and_hardly_any_handshake_is_wasted(networks):
    process = Process()
    herd = crowd(process, 500, networks)
    process.run(20)  # the strangers' share alone would need 52 s
    assert all(client.is_connected for client in herd)
    assert process.handshakes_ns < 1.05 * len(herd) * sum(HANDSHAKE)


def test_a_herd_gets_into_a_busy_replica_at_the_pace_of_the_strangers_share():
    process = Process()
    process.keep_busy()
    herd = crowd(process, 400)
    process.run(10)
    before = sum(client.is_connected for client in herd)
    process.run(16)
    assert sum(client.is_connected for client in herd) - before == pytest.approx(2 * SECOND / sum(HANDSHAKE), rel=0.05)


def test_callers_that_arrive_faster_than_they_are_served_are_not_served_just_before_they_give_up():
    process = Process()
    process.keep_busy()
    clients: list[Caller] = []
    for number in range(600):
        process.after(number * 50 * MS, lambda: clients.extend(crowd(process, 1)))
    process.run(30)
    assert process.handshakes_ns < 1.05 * sum(client.is_connected for client in clients) * sum(HANDSHAKE)


@pytest.mark.parametrize("turns", [STALLED, (4 * MS,) * 100], ids=["stalling", "trickling"])
def test_a_flood_from_many_networks_gets_no_idle_time_and_does_not_keep_a_newcomer_waiting(turns):
    process = Process()
    crowd(process, 300, 48, turns)
    process.run(8)
    before_ns = process.handshakes_ns
    for _ in range(8):
        newcomer = Caller(process, "11.0.0.1")
        process.run(1)
        assert newcomer.is_connected
    assert process.handshakes_ns - before_ns - 8 * sum(HANDSHAKE) < 1.05 * SECOND


def test_stalled_handshakes_do_not_lock_out_clients_at_the_same_address():
    process = Process()
    crowd(process, 256, turns=(MS // 10,))
    process.run(1)
    clients = crowd(process, 20)
    process.run(1)
    assert all(client.is_connected for client in clients)


def test_attackers_that_are_alone_in_their_networks_do_not_starve_a_larger_network():
    process = Process()
    crowd(process, 5, 5, (16 * MS,) * 1000)
    process.run(8)
    clients = [Caller(process, "11.0.0.1") for _ in range(5)]
    process.run(10)
    assert all(client.is_connected for client in clients)


def test_a_flood_of_stalled_handshakes_does_not_lock_out_a_peer():
    process = Process()
    Caller(process, PEER)
    process.run(1)
    crowd(process, 100, 100, STALLED)
    process.run(30)
    peer = Caller(process, PEER)
    process.run(10)
    assert peer.is_connected


def test_the_rounds_get_as_much_time_as_a_turn_took_before_the_next_one():
    interruptions = Interruptions()
    interruptions.on_interrupted(0, 16 * MS)
    assert interruptions.wait_ns(16 * MS) == 16 * MS
