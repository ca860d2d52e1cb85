"""Ports for short-lived clusters."""

import socket

import pytest

from bft.ops.free_addresses import free_base_port


def test_a_reserved_port_looks_taken_but_a_server_can_bind_it() -> None:
    port = free_base_port(1, kinds=1)
    with socket.socket() as seeker, pytest.raises(OSError, match="in use"):
        seeker.bind(("127.0.0.1", port))
    with socket.create_server(("127.0.0.1", port)) as server:
        assert server.getsockname()[1] == port


def test_a_port_stays_reserved_until_the_process_has_reserved_256_newer_ones() -> None:
    port = free_base_port(1, kinds=1)
    with socket.create_server(("127.0.0.1", port)):
        pass
    with socket.socket() as seeker:
        with pytest.raises(OSError, match="in use"):
            seeker.bind(("127.0.0.1", port))
        for _ in range(256):
            free_base_port(1, kinds=1, host="127.0.0.2")
        seeker.bind(("127.0.0.1", port))
