"""Connections that arrive at a bad moment."""

import asyncio
import errno
import socket
from unittest.mock import Mock

import pytest

from bft.common.config import Address
from bft.common.net.listener import Listener
from bft.common.net.tcp import explain, listen
from bft.errors import EnvironmentFailure
from bft.replica.monitoring.server import MonitoringServer


async def test_a_listener_without_file_descriptors_warns_once_and_recovers(caplog):
    accepted: asyncio.Queue[socket.socket] = asyncio.Queue()
    with listen(Address("127.0.0.1", 0)) as listening, socket.create_connection(listening.getsockname()):
        outcomes = iter([Mock(side_effect=OSError(errno.EMFILE, ""))] * 2)
        failing = Mock(wraps=listening, accept=lambda: next(outcomes, listening.accept)())  # noqa: PLW0108
        listener = Listener(failing, lambda sock, _: accepted.put_nowait(sock))
        listener.start()
        (await accepted.get()).close()
        listener.close()
    assert listener.refused == {"Too many open files": 2}
    assert caplog.text.count("ulimit -n") == 1


async def test_an_unresolvable_host_is_reported_with_the_resolver_error_message():
    """The resolver has its own error numbers, which `os.strerror` does not know."""
    with pytest.raises(socket.gaierror) as unknown:
        socket.getaddrinfo("no.such.host.invalid", 1)
    assert explain(unknown.value) == unknown.value.strerror
    server = MonitoringServer(Address("no.such.host.invalid", 1), Mock(), Mock())
    with pytest.raises(
        EnvironmentFailure, match=r"^could not listen on admin port no\.such\.host\.invalid:1: .*; set listen_admin "
    ) as told:
        await server.start()
    assert "Unknown error" not in str(told.value)
    await server.stop()
