"""A replica pays for the time that its useless frames take, as far as this process had a core."""

import time

import pytest

from bft.net.inbox import READING_NS, Sender
from bft.node.useless_frames import UselessFrames

MS = 1_000_000


@pytest.fixture
def cpu(monkeypatch) -> list[int]:
    """The CPU time of this process."""
    used = [0]
    monkeypatch.setattr(time, "process_time_ns", lambda: used[0])
    return used


class Peer(Sender):
    """Records the charges."""

    __slots__ = ("charges",)

    def __init__(self, replica: int) -> None:
        super().__init__(replica=replica, name="", items_max=1, bytes_max=1)
        self.charges: list[tuple[int, int]] = []

    def charge(self, took_ns: int, *, size: int, senders: int) -> None:
        self.charges.append((took_ns, size))


def test_each_is_charged_once_for_what_it_demanded_since_the_last_time(cpu):
    peers = [Peer(1), Peer(2), Peer(3)]
    useless = UselessFrames(peers)
    peers[0].demanded_ns, peers[0].demanded_bytes = 4 * MS, 100
    for _ in range(2):
        cpu[0] += 10 * MS
        assert useless.worked(10 * MS)
        useless.charge(primary=3, clients_served_ns=0)
    peers[0].demanded_ns += MS
    cpu[0] += 10 * MS
    assert useless.worked(10 * MS)
    useless.charge(primary=3, clients_served_ns=0)
    assert [peer.charges for peer in peers] == [[(4 * MS, 100), (MS, 0)], [], []]


def test_nobody_pays_for_the_time_in_which_other_processes_had_the_core(cpu):
    peer = Peer(1)
    useless = UselessFrames([peer])
    peer.demanded_ns = 80 * MS
    cpu[0] += 25 * MS
    assert useless.worked(100 * MS)
    useless.charge(primary=0, clients_served_ns=0)
    assert peer.charges == [(20 * MS, 0)]


def test_the_primary_is_not_charged_then_or_later(cpu):
    peer = Peer(1)
    useless = UselessFrames([peer])
    peer.demanded_ns = 8 * MS
    for primary in (1, 2):
        cpu[0] += 10 * MS
        assert useless.worked(10 * MS)
        useless.charge(primary=primary, clients_served_ns=0)
    assert peer.charges == []


def test_bytes_alone_are_charged_too(cpu):
    """Answers of a megabyte to no question take hardly any time but that of reading them."""
    peer = Peer(1)
    useless = UselessFrames([peer])
    peer.demanded_bytes = 10 * MS // READING_NS
    cpu[0] += 10 * MS
    assert useless.worked(10 * MS)
    useless.charge(primary=0, clients_served_ns=0)
    assert peer.charges == [(0, 10 * MS // READING_NS)]


@pytest.mark.parametrize(("had_ms", "slowdown"), [(100, 1), (25, 4), (0, 8)])
def test_the_slowdown_approaches_the_time_of_the_work_over_its_cpu_time_up_to_a_limit(cpu, had_ms, slowdown):
    useless = UselessFrames([])
    for _ in range(50):
        cpu[0] += had_ms * MS
        useless.worked(100 * MS)
        useless.charge(primary=0, clients_served_ns=0)
    assert useless.slowdown == pytest.approx(slowdown, rel=0.01)


@pytest.mark.parametrize(("idle_s", "senders"), [(0, 3), (60, 1)])
def test_a_peer_shares_its_time_with_the_other_peers_only_while_clients_are_served(cpu, monkeypatch, idle_s, senders):
    peers = [Peer(1), Peer(2), Peer(3)]
    shared_by = []
    monkeypatch.setattr(Peer, "charge", lambda *_, size, senders: shared_by.append(senders))
    useless = UselessFrames(peers)
    peers[0].demanded_ns = MS
    useless.worked(10 * MS)
    useless.charge(primary=3, clients_served_ns=time.monotonic_ns() - idle_s * 1000 * MS)
    assert shared_by == [senders]
