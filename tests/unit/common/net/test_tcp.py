"""The options of our sockets."""

import errno
import socket
from contextlib import ExitStack
from unittest.mock import AsyncMock

import pytest

from bft.common.config import Address
from bft.common.net import tcp
from bft.common.net.resolver import resolve, try_last
from bft.common.net.tcp import connect, keep_little_unsent, listen

_TCP_NOTSENT_LOWAT = 25  # in linux/tcp.h


def test_unsent_bytes_are_limited_even_if_python_omits_the_socket_constant(monkeypatch):
    """conda-forge's Python 3.14.8 has no TCP_NOTSENT_LOWAT."""
    monkeypatch.delattr(socket, "TCP_NOTSENT_LOWAT", raising=False)
    with socket.socket() as sock:
        keep_little_unsent(sock, 4096)
        assert sock.getsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT) == 4096


@pytest.fixture
def two_addresses(monkeypatch):
    """Every name has the addresses 127.0.0.2 and 127.0.0.1, in this order."""
    real = socket.getaddrinfo

    def getaddrinfo(host, *more, **named):
        hosts = ["127.0.0.2", "127.0.0.1"] if host.endswith(".invalid") else [host]
        return [found for each in hosts for found in real(each, *more, **named)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


@pytest.mark.parametrize(
    "answers", [[["127.0.0.2", "127.0.0.1"]], [["127.0.0.2"], ["127.0.0.1"]]], ids=["a second address", "a new address"]
)
async def test_another_address_is_tried_while_the_first_drops_all_packets(monkeypatch, answers):
    """The second case is a pod that was replaced, for which nobody should wait until the attempt times out."""
    monkeypatch.setattr(tcp, "resolve", AsyncMock(side_effect=answers))
    with ExitStack() as stack:
        port = stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
        stack.enter_context(socket.create_server(("127.0.0.2", port), backlog=0))
        for _ in range(4):  # with its queue full, the kernel ignores further attempts
            filler = stack.enter_context(socket.socket())
            filler.setblocking(False)
            filler.connect_ex(("127.0.0.2", port))
        with await connect(Address("two.invalid", port)) as sock:
            assert sock.getpeername()[0] == "127.0.0.1"


@pytest.mark.usefixtures("two_addresses")
async def test_an_address_marked_as_failed_is_tried_last():
    address = Address("useless.invalid", 1)
    try_last(address, "127.0.0.2")
    assert await resolve(address) == ["127.0.0.1", "127.0.0.2"]
    try_last(address, "127.0.0.1")
    assert await resolve(address) == ["127.0.0.2", "127.0.0.1"]


def test_the_ipv6_wildcard_address_also_accepts_ipv4_connections():
    with listen(Address("::", 0)) as listening:
        socket.create_connection(("127.0.0.1", listening.getsockname()[1])).close()


def test_the_wildcard_address_falls_back_to_ipv4_without_ipv6_support(monkeypatch):
    real = socket.socket

    def without_ipv6(family, *more):
        if family == socket.AF_INET6:
            raise OSError(errno.EAFNOSUPPORT, "")
        return real(family, *more)

    monkeypatch.setattr(socket, "socket", without_ipv6)
    with listen(Address("::", 0)) as listening:
        assert listening.family == socket.AF_INET
