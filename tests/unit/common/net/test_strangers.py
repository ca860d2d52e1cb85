"""Unauthenticated connections (*strangers*) share a small budget, and an attacker evicts and slows only its own."""

from collections.abc import Iterable
from typing import Any

import pytest

from bft.common.net.strangers import STRANGER_BYTES, STRANGERS_BYTES_MAX, Strangers, network_of
from bft.protocol.parameters import MS, SECOND

PLACES = STRANGERS_BYTES_MAX // STRANGER_BYTES


class Port:
    """A set of unauthenticated connections with a fake clock."""

    def __init__(self) -> None:
        self.now_ns = 100 * SECOND
        self.strangers = Strangers(self, lambda: None)

    def monotonic_ns(self) -> int:
        return self.now_ns

    time_ns = thread_time_ns = monotonic_ns

    def serve(self, for_ns: int) -> None:
        until_ns = self.now_ns + for_ns
        while self.now_ns < until_ns and (due_ns := self.strangers.serve()) is not None:
            self.now_ns = max(self.now_ns, due_ns)


class Caller:
    """A fake connection whose turns take a millisecond. If `floods` is set, it always has more input."""

    def __init__(
        self, port: Port, address: str, *, is_silent: bool = True, floods: bool = False, to: int = 7001
    ) -> None:
        self._port, self._floods = port, floods
        self.is_silent, self.is_closed = is_silent, False
        self.buffered_bytes = self.turns = 0
        port.strangers.add(self, address, to)
        if not is_silent:
            port.strangers.on_readable(self)

    def advance(self) -> None:
        self.turns += 1
        self._port.now_ns += MS
        if self._floods:
            self._port.strangers.on_readable(self)

    def close(self, reason: str = "") -> None:
        self.is_closed = True


def crowd(port: Port, addresses: Iterable[str], **options: Any) -> list[Caller]:
    return [Caller(port, address, **options) for address in addresses]


def test_a_flood_on_one_port_does_not_evict_connections_on_another():
    port = Port()
    probe = Caller(port, "10.0.0.1", to=7002)
    crowd(port, ["10.0.0.1"] * 1000, is_silent=False)
    assert not probe.is_closed


def test_a_new_connection_evicts_the_oldest_when_the_table_is_full():
    port = Port()
    callers = crowd(port, [f"10.{number}.0.1" for number in range(256)] + ["11.0.0.1"])
    assert [caller.is_closed for caller in callers] == [True] + [False] * PLACES


@pytest.mark.parametrize(
    "addresses",
    [
        ["10.0.0.2"] * 1000,
        [f"10.0.1.{number % 256}" for number in range(1000)],
        [f"2001:db8:1:{number:x}::1" for number in range(1000)],
    ],
    ids=["one address of the same network", "a network", "an IPv6 site"],
)
def test_an_active_attacker_evicts_only_its_own_connections(addresses):
    port = Port()
    client = Caller(port, "10.0.0.1")
    crowd(port, addresses, is_silent=False)
    assert not client.is_closed
    assert len(port.strangers) == PLACES


def test_silent_sockets_from_many_networks_cannot_evict_a_handshake_in_progress():
    port = Port()
    client = Caller(port, "10.0.0.1", is_silent=False)
    crowd(port, [f"11.{number // 256}.{number % 256}.1" for number in range(1000)])
    assert not client.is_closed


def test_unsent_answers_count_towards_the_limit():
    port = Port()
    callers = crowd(port, ["10.0.0.2"] * 100, is_silent=False)
    for caller in callers:
        caller.buffered_bytes = 1 << 20
    port.serve(SECOND)
    assert 10 < sum(not caller.is_closed for caller in callers) <= STRANGERS_BYTES_MAX >> 20


def test_an_answer_buffered_between_turns_counts_towards_the_limit_immediately():
    port = Port()
    callers = crowd(port, ["10.0.0.2"] * 100)
    for caller in callers:
        caller.buffered_bytes = 1 << 20
        port.strangers.on_buffered(caller)
    assert 10 < len(port.strangers) <= STRANGERS_BYTES_MAX >> 20


def test_the_buffers_of_a_closed_connection_no_longer_count():
    port = Port()
    caller = Caller(port, "10.0.0.1")
    caller.buffered_bytes = 1 << 20
    port.strangers.on_buffered(caller)
    port.strangers.remove(caller)
    port.strangers.on_buffered(caller)
    crowd(port, ["10.0.0.2"] * 1000)
    assert len(port.strangers) == PLACES


def test_eviction_does_not_scan_every_unauthenticated_connection():
    """The scan was not charged to anyone, and during a flood it used up much of the time needed for clients."""
    questions = []

    class Questioned(Caller):
        def __getattribute__(self, name: str) -> Any:
            if name in ("is_silent", "buffered_bytes"):
                questions.append(name)
            return super().__getattribute__(name)

    port = Port()
    for number in range(PLACES + 1):
        Questioned(port, f"10.0.{number % 16}.{number // 16}")
    assert questions == ["is_silent"]


def test_unauthenticated_floods_are_limited_to_an_eighth_of_the_time():
    port = Port()
    callers = crowd(port, ["10.0.0.2"] * 10, is_silent=False, floods=True)
    port.serve(10 * SECOND)
    before = sum(caller.turns for caller in callers)
    port.serve(8 * SECOND)
    assert sum(caller.turns for caller in callers) - before == pytest.approx(1000, abs=5)


def test_a_flood_from_one_network_barely_delays_a_connection_from_another():
    port = Port()
    crowd(port, [f"10.0.1.{number}" for number in range(200)], is_silent=False, floods=True)
    port.serve(10 * SECOND)
    probe = Caller(port, "10.0.0.1", is_silent=False)
    port.serve(3 * 8 * MS)
    assert probe.turns == 1


def test_a_removed_connection_is_not_served():
    port = Port()
    port.strangers.remove(caller := Caller(port, "10.0.0.1", is_silent=False))
    assert (port.strangers.serve(), caller.turns, len(port.strangers)) == (None, 0, 0)


def test_a_connection_that_becomes_readable_during_eviction_is_not_served():
    class Reset(Caller):
        def close(self, reason: str = "") -> None:
            port.strangers.on_readable(self)
            super().close(reason)

    port = Port()
    caller = Reset(port, "10.0.0.2")
    crowd(port, ["10.0.0.2"] * PLACES)
    port.serve(SECOND)
    assert caller.is_closed
    assert caller.turns == 0


def test_ipv4_mapped_and_scoped_ipv6_addresses_are_grouped_by_network():
    assert network_of("::ffff:10.0.0.1") == network_of("::ffff:10.0.0.2") != network_of("::ffff:10.0.1.1")
    assert network_of("fe80::1%eth0") == network_of("fe80::2") != network_of("2001:db8::1")
