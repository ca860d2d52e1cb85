"""Dialling peers that do not behave."""

import asyncio

from bft.config import Address
from bft.net.dialer import BACKOFF_MIN_S
from bft.net.inbox import Inbox
from tests.integration.harness import make_cluster, replica_identity
from tests.integration.rude_server import rude_server
from tests.unit.net.test_connection import hello_of, peer_network


async def test_a_peer_that_resets_after_its_handshake_does_not_end_the_dialling(tmp_path):
    cluster = make_cluster(tmp_path)
    context = replica_identity(tmp_path, 1).server_context()
    dialer = peer_network(tmp_path, 0, Inbox(lambda: None)).dialers[1]
    with rude_server(cluster.replicas[1].peer, context) as server:
        dialling = asyncio.create_task(dialer.run())
        try:
            async with asyncio.timeout(10):
                while server.connections < 12 and not dialling.done():
                    dialer.hurry()
                    await asyncio.sleep(0.01)
            assert not dialling.done()
        finally:
            dialling.cancel()
            await asyncio.gather(dialling, return_exceptions=True)


async def test_it_ends_when_it_is_cancelled_in_the_very_moment_in_which_the_peer_dials_us(tmp_path):
    """`asyncio.wait_for` of Python 3.11 swallowed this cancellation, and the replica never stopped."""
    make_cluster(tmp_path)
    dialer = peer_network(tmp_path, 0, Inbox(lambda: None)).dialers[1]
    dialer._backoff_s = 100.0  # once it was refused
    dialling = asyncio.create_task(dialer.run())
    await asyncio.sleep(0.5)
    dialer.hurry()
    dialling.cancel()
    done, _ = await asyncio.wait([dialling], timeout=5)
    assert done == {dialling}


async def test_a_peer_that_hangs_up_after_its_hello_is_dialled_ever_more_slowly(tmp_path):
    """Each connection costs a handshake and a line in the log."""
    cluster = make_cluster(tmp_path)
    context = replica_identity(tmp_path, 1).server_context()
    dialer = peer_network(tmp_path, 0, Inbox(lambda: None)).dialers[1]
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
        async with asyncio.timeout(10):
            while connections < 5:  # noqa: ASYNC110 (the condition is not ours to signal)
                await asyncio.sleep(0.01)
        assert dialer._backoff_s >= 8 * BACKOFF_MIN_S
        dialling.cancel()
        await asyncio.gather(dialling, return_exceptions=True)


async def test_a_host_that_the_resolver_cannot_encode_does_not_end_the_dialling(tmp_path):
    """A reconfiguration can name such a host, and every replica would dial the host."""
    make_cluster(tmp_path)
    dialer = peer_network(tmp_path, 0, Inbox(lambda: None)).dialers[1]
    dialer._address = Address.parse("a..b:1")
    assert "unexpected Unicode" in await dialer._dial_once()
