"""Connections that arrive at a bad moment."""

import asyncio
import gc
import socket
import ssl
import warnings
from unittest.mock import Mock

import pytest

from bft.config import Address
from bft.errors import EnvironmentFailure
from bft.net.connection import Connection
from bft.net.listener import Listener
from bft.net.tcp import explain
from bft.net.warning_log import WarningLog
from bft.node.monitoring_port import MonitoringServer


@pytest.mark.parametrize("turns", range(6))
async def test_a_connection_that_comes_just_when_the_listener_stops_is_closed(turns: int):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    listener = Listener("peer", Address("127.0.0.1", 0), lambda: context, lambda: Mock(Connection), WarningLog())
    address = listener.bind()
    serving = asyncio.ensure_future(listener.serve())
    await asyncio.sleep(0)
    with warnings.catch_warnings(record=True) as caught, socket.create_connection((address.host, address.port)):
        warnings.simplefilter("always")
        for _ in range(turns):
            await asyncio.sleep(0)
        serving.cancel()
        await asyncio.wait([serving])
        await asyncio.sleep(0)
        gc.collect()
    assert serving.cancelled()
    assert [str(warning.message) for warning in caught] == []


async def test_a_host_without_an_address_is_told_in_the_words_of_the_resolver():
    """Its errors have numbers of their own, of which `os.strerror` knows nothing."""
    with pytest.raises(socket.gaierror) as unknown:
        socket.getaddrinfo("no.such.host.invalid", 1)
    assert explain(unknown.value) == unknown.value.strerror
    server = MonitoringServer(Address("no.such.host.invalid", 1), dict)
    with pytest.raises(
        EnvironmentFailure, match=r"^admin port no\.such\.host\.invalid:1: .*: set listen_admin$"
    ) as told:
        await server.start()
    assert "Unknown error" not in str(told.value)
    await server.stop()
