"""The listener of both gateways probes its clients.  The kernel's timers are real, but shortened."""

import asyncio
import ctypes
import socket
import ssl
import struct
from contextlib import asynccontextmanager

import pytest
import uvloop

from bft.common.config import Address
from bft.common.net import tcp
from bft.gateways import limits
from bft.gateways.limits import Limited
from bft.gateways.listener import GatewayListener
from bft_crypto.ca import CertificateAuthority
from tests.helpers.etcd.served import free_address
from tests.helpers.nodes.fake_replicas import until
from tests.unit.gateways.etcd.certificates import credentials_for, written

SO_ATTACH_FILTER = 26
BPF_RET = 6
SEGMENTS_IN = struct.Struct("140xI")  # in Linux's `struct tcp_info`


class Accepted(asyncio.Protocol):
    """The gateway's end of a connection."""

    def __init__(self) -> None:
        self.is_open = False

    def connection_made(self, transport) -> None:
        self.transport = transport
        self.is_open = True

    def connection_lost(self, error) -> None:
        self.is_open = False


@pytest.fixture(params=["plain", "tls"])
def connected(request, tmp_path, monkeypatch):
    """A context manager that yields the client's socket and the gateway's end."""
    monkeypatch.setattr(tcp, "KEEPALIVE_S", 1)
    monkeypatch.setattr(tcp, "UNRESPONSIVE_S", 1)
    monkeypatch.setattr(limits, "IDLE_S", 3600)
    credentials = None
    context = None
    if request.param == "tls":
        ca = CertificateAuthority.create(tmp_path, "test")
        alice = ca.issue_gateway("alice", [], days=1)
        credentials = credentials_for(tmp_path, ca, alice[1])
        context = ssl.create_default_context(cadata=ca.gateway_pem.decode())
        context.load_cert_chain(*written(tmp_path, "client", alice))

    @asynccontextmanager
    async def connect():
        address = Address.parse(free_address())
        accepted = Accepted()
        stop = await GatewayListener(str(address), credentials).listen(lambda: accepted, {Limited.CONNECTION: 1})
        _, writer = await asyncio.open_connection(address.host, address.port, ssl=context)
        try:
            async with asyncio.timeout(30):
                await until(lambda: accepted.is_open)
                yield writer.get_extra_info("socket"), accepted
        finally:
            writer.transport.abort()
            accepted.transport.abort()
            stop()

    return connect


def disappear(sock: socket.socket) -> None:
    """Drop every packet that arrives for the socket, as if its machine had lost power."""
    program = ctypes.create_string_buffer(struct.pack("HBBI", BPF_RET, 0, 0, 0))
    sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(program)))


def packets_received(sock: socket.socket) -> int:
    return int(SEGMENTS_IN.unpack(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, SEGMENTS_IN.size))[0])


def test_a_quiet_client_is_probed_repeatedly_and_stays_connected(connected):
    async def stay_quiet() -> None:
        async with connected() as (client, accepted):
            before = packets_received(client)
            await until(lambda: packets_received(client) >= before + 3)
            assert accepted.is_open

    uvloop.run(stay_quiet())


@pytest.mark.parametrize("sent", [b"", b"an event"])
def test_a_dead_client_is_disconnected_without_logging_an_error(connected, sent, caplog):
    async def lose_client() -> None:
        async with connected() as (client, accepted):
            disappear(client)
            accepted.transport.write(sent)
            await until(lambda: not accepted.is_open)

    uvloop.run(lose_client())
    assert caplog.text == ""
