"""A member's names share one tenant's places, queue, memory and warnings at the clients' port."""

from itertools import count
from types import SimpleNamespace
from typing import Any, cast

import pytest
from structlog.testing import capture_logs

from bft.codec import MessageType
from bft.config import Address
from bft.net import clients
from bft.net.clients import ClientPort
from bft.net.connection import ConnectionRefused
from bft.net.inbox import Inbox
from bft.net.warning_log import CHANGES_MAX, WarningLog
from bft_crypto.certificates import Role

_SERIALS = count(1)


class Connected:
    """An admitted connection of a name, with a key of its own."""

    receiving_ns = waiting_bytes_max = 0

    def __init__(self, port: ClientPort, name: str) -> None:
        serial = next(_SERIALS)
        subject, key = SimpleNamespace(name=name, role=Role.CLIENT), SimpleNamespace(raw=serial.to_bytes(32))
        self.certificate = SimpleNamespace(subject_identity=subject, public_key=key, serial=serial, authority=b"")
        self.is_open = True
        self._port = port
        port.admit(cast("Any", self))

    def ask(self) -> None:
        self._port.received(cast("Any", self), [(MessageType.QUERY, b"")])

    def abort(self, reason: str) -> None:
        self.is_open = False
        self._port.closed(cast("Any", self), reason)


@pytest.fixture
def inbox() -> Inbox:
    return Inbox(lambda: None)


@pytest.fixture
def port(inbox) -> ClientPort:
    return ClientPort(
        listen=Address("127.0.0.1", 0),
        server_context=cast("Any", None),
        settings=cast("Any", SimpleNamespace(traffic=None, waiting_bytes_max=clients.OUTBOUND_BYTES_MAX)),
        inbox=inbox,
        warning_log=WarningLog(),
        on_closed=lambda _: None,
    )


def north(port: ClientPort, names: int) -> list[Connected]:
    return [Connected(port, f"north/{number}") for number in range(names)]


def test_a_member_that_fills_the_port_with_names_does_not_keep_another_member_out(port, monkeypatch):
    monkeypatch.setattr(clients, "CONNECTIONS_MAX", 100)
    north(port, 100)
    south = [Connected(port, "south/ada") for _ in range(50)]
    with pytest.raises(ConnectionRefused):
        Connected(port, "north/fresh")
    assert all(each.is_open for each in south)


def test_the_member_with_most_connections_loses_a_connection_of_its_name_with_most(port, monkeypatch):
    monkeypatch.setattr(clients, "CONNECTIONS_MAX", 7)
    connections = [Connected(port, name) for name in [*["south/a"] * 3, "north/a", "north/b", *["north/many"] * 2]]
    Connected(port, "west/a")
    assert [each for each in connections if not each.is_open] == [connections[5]]


def test_a_member_with_a_hundred_names_has_one_turn(port, inbox):
    for each in (*north(port, 100), Connected(port, "south/ada")):
        each.ask()
    served = [frame.source.name for _ in range(2) for frame in inbox.take(from_replicas=0, from_clients=1)]
    assert served == ["north/", "south/"]


def test_the_connections_of_one_member_take_no_memory_for_answers_from_another_member(port):
    south, others = Connected(port, "south/ada"), north(port, 100)
    assert south.waiting_bytes_max == clients.OUTBOUND_BYTES_MAX
    assert sum(each.waiting_bytes_max for each in (south, *others)) <= clients.OUTBOUND_ALL_BYTES_MAX


def test_a_member_with_a_hundred_names_does_not_fill_the_log(port):
    with capture_logs() as logged:
        for each in north(port, 100):
            each.abort("nonsense")
    assert len(logged) == CHANGES_MAX
