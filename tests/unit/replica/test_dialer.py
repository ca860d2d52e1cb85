"""Dialling peers that misbehave."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

from bft.common.codec import Limits
from bft.common.config import Address
from bft.common.net.connection import ConnectionSettings
from bft.replica.dialer import BACKOFF_MAX_S, BACKOFF_MIN_S, Dialer
from bft.replica.warning_log import WarningLog
from tests.helpers.nodes.cluster import make_cluster, replica_config, replica_identity
from tests.helpers.nodes.rude_server import rude_server
from tests.unit.common.net.hellos import hello_of


def dialer_of(directory: Path, on_refused: Callable[[int], None] = lambda _: None) -> Dialer:
    """Replica 0's dialer for replica 1."""
    cluster, own = replica_config(directory, 0).cluster, replica_identity(directory, 0)
    limits = Limits.of(cluster.parameters)
    settings = ConnectionSettings(cluster, own.subject, limits, limits.peer)
    handler = Mock(on_readable=lambda connection: connection.close())
    return Dialer(
        1, cluster.replicas[1].peer, own.client_contexts, settings, handler, WarningLog(), on_refused=on_refused
    )


async def test_the_dialer_keeps_retrying_a_peer_that_resets_after_the_handshake(tmp_path):
    cluster = make_cluster(tmp_path)
    context = replica_identity(tmp_path, 1).server_context()
    dialer = dialer_of(tmp_path)
    with rude_server(cluster.replicas[1].peer, context) as server:
        dialling = asyncio.create_task(dialer.run())
        try:
            async with asyncio.timeout(100):
                while server.connections < 12 and not dialling.done():
                    dialer.hurry()
                    await asyncio.sleep(0.01)
            assert not dialling.done()
        finally:
            dialling.cancel()
            await asyncio.gather(dialling, return_exceptions=True)


async def test_cancelling_the_dialer_works_even_when_it_is_woken_simultaneously(tmp_path):
    """If this cancellation were lost, the replica would never stop."""
    make_cluster(tmp_path)
    dialer = dialer_of(tmp_path)
    dialer._backoff_s = 100.0  # applies after the first attempt is refused
    dialling = asyncio.create_task(dialer.run())
    await asyncio.sleep(0.5)
    dialer.hurry()
    dialling.cancel()
    done, _ = await asyncio.wait([dialling], timeout=60)
    assert done == {dialling}


async def test_the_dialer_backs_off_from_a_peer_that_disconnects_after_hello(tmp_path):
    """Each connection costs a handshake and a line in the log."""
    cluster = make_cluster(tmp_path)
    context = replica_identity(tmp_path, 1).server_context()
    dialer = dialer_of(tmp_path)
    connections = 0

    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal connections
        writer.write(hello_of(tmp_path, 1))
        await reader.read(1)
        connections += 1
        writer.close()

    address = cluster.replicas[1].peer
    async with await asyncio.start_server(hang_up, address.host, address.port, ssl=context):
        dialling = asyncio.create_task(dialer.run())
        async with asyncio.timeout(100):
            while connections < 5:  # noqa: ASYNC110 (the condition is not ours to signal)
                await asyncio.sleep(0.01)
        assert dialer._backoff_s >= 8 * BACKOFF_MIN_S
        dialling.cancel()
        await asyncio.gather(dialling, return_exceptions=True)


async def test_an_unencodable_host_name_does_not_crash_the_dialer(tmp_path):
    """A reconfiguration can specify such a host, and every replica would dial it."""
    make_cluster(tmp_path)
    dialer = dialer_of(tmp_path)
    dialer.address = Address("a..b", 1)
    assert "unexpected Unicode" in await dialer._dial_once()


async def test_a_closed_port_is_reported_but_a_peer_that_drops_the_handshake_is_not(tmp_path):
    """A healthy peer drops handshakes when strangers flood it."""
    address = make_cluster(tmp_path).replicas[1].peer
    refused: list[int] = []
    dialer = dialer_of(tmp_path, refused.append)
    async with await asyncio.start_server(lambda _, writer: writer.transport.abort(), address.host, address.port):
        await dialer._dial_once()
    assert refused == []
    await dialer._dial_once()
    assert refused == [1]


def test_a_peer_that_dies_just_after_connecting_is_dialled_again_promptly(tmp_path):
    make_cluster(tmp_path)
    dialer = dialer_of(tmp_path)
    dialer._backoff_s = BACKOFF_MAX_S
    dialer._on_lost(lasted_s=0.1)
    assert dialer._backoff_s == BACKOFF_MIN_S
