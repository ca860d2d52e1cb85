"""The ends of a connection agree on a wire version, over real TLS on loopback."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from bft.authenticator import Authenticator
from bft.client._direct.admin_connection import connected
from bft.common.codec import MessageType, encode_frame
from bft.common.codec.signer import KeySigner
from bft.common.config import Address
from bft.protocol.messages import FetchBatches
from tests.helpers.nodes.cluster import identity_of, make_cluster, replica_config, running
from tests.helpers.nodes.fake_replicas import until
from tests.unit.common.codec.later_forms import SHORT_NEW_VIEW_BOUND, ShortNewView, add_later_forms
from tests.unit.common.net.ends import NEW, RELEASE_0_4, RELEASE_0_6, WITHOUT_ALPN, End

LATER = ("bft/16", "bft/15")
OLD_FORM = encode_frame(FetchBatches(7))


@pytest.fixture
def directory(tmp_path, monkeypatch):
    add_later_forms(monkeypatch)
    make_cluster(tmp_path, durability="memory")
    return tmp_path


@asynccontextmanager
async def pair(directory: Path, offered: Sequence[str], known: Sequence[str]) -> AsyncIterator[tuple[End, End]]:
    """Replica 0 has dialled replica 1, and both greetings have ended."""
    dialler = End(directory, 0, offered)
    listener = End(directory, 1, known)
    async with listener.listening() as address:
        try:
            await dialler.dial(address, 1)
            await listener.connection.begun
            yield dialler, listener
        finally:
            dialler.close()


def short_new_view(end: End) -> Any:
    message: Any = ShortNewView(4, (bytes(32),), end.config.id)
    return KeySigner(end.identity.key, end.config.cluster.domain).sign(message)


# --- agreeing


@pytest.mark.parametrize(
    ("offered", "known", "agreed"),
    [
        (NEW, NEW, 15),
        (NEW, RELEASE_0_6, 14),
        (RELEASE_0_6, NEW, 14),
        (LATER, NEW, 15),
        (NEW, LATER, 15),
        (NEW[::-1], NEW, 15),
    ],
)
async def test_both_ends_use_the_newest_version_that_both_speak(directory, offered, known, agreed):
    async with pair(directory, offered, known) as (dialler, listener):
        assert dialler.connection.wire_version == listener.connection.wire_version == agreed
        dialler.say(OLD_FORM)
        listener.say(OLD_FORM)
        await until(lambda: dialler.frames and listener.frames)


async def test_status_shows_that_peers_and_admins_negotiated_the_newest_version(directory):
    async with running(replica_config(directory, 0)) as node, running(replica_config(directory, 1)):
        await until(lambda: node.rounds.connections.is_connected(1))
        async with connected(node.config.cluster, 0, identity_of(directory, "admin")):
            await until(lambda: node.rounds.connections.of_clients)
            status = node.status()
    assert [peer["wire_version"] for peer in status["peers"]] == [15, None, None]
    assert status["client_wire_versions"] == {"15": 1}


async def test_a_peer_with_an_older_version_affects_only_its_own_connection(directory):
    listener = End(directory, 1, NEW)
    diallers = [End(directory, 0, NEW), End(directory, 3, RELEASE_0_6), End(directory, 2, NEW)]
    async with listener.listening() as address:
        for dialler in diallers:
            await dialler.dial(address, 1)
            await listener.connection.begun
        agreed = {each.remote.replica: each.wire_version for each in listener.connections}
        for dialler in diallers:
            dialler.close()
    assert agreed == {0: 15, 3: 14, 2: 15}


# --- a man in the middle


def _alpn_extension(hello: bytes) -> int:
    """Where the ALPN extension begins in a ClientHello: type, length, and length of the list precede the names."""
    return hello.index(b"\x06bft/15") - 6


def _without_offer(hello: bytes) -> bytes:
    """A well-formed ClientHello from which the ALPN extension has been removed."""
    start = _alpn_extension(hello)
    size = 4 + int.from_bytes(hello[start + 2 : start + 4])
    stripped = bytearray(hello[:start] + hello[start + size :])
    extensions = 43  # after the record and message headers, the version and the random value
    for width in (1, 2, 1):  # session id, cipher suites, compression methods
        extensions += width + int.from_bytes(hello[extensions : extensions + width])
    for at, width in ((3, 2), (6, 3), (extensions, 2)):  # the lengths of the record, the message and the extensions
        stripped[at : at + width] = (int.from_bytes(hello[at : at + width]) - size).to_bytes(width)
    return bytes(stripped)


def _with_lower_offer(hello: bytes) -> bytes:
    return hello.replace(b"bft/15", b"bft/09")


@asynccontextmanager
async def man_in_the_middle(target: Address, edit: Callable[[bytes], bytes]) -> AsyncIterator[Address]:
    """Forwards one connection, and edits the dialler's first record."""
    done = asyncio.Event()

    async def pump(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await source.read(1 << 16):
                sink.write(data)
        sink.close()

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readexactly(5)
        hello = head + await reader.readexactly(int.from_bytes(head[3:]))
        far_reader, far_writer = await asyncio.open_connection(target.host, target.port)
        far_writer.write(edit(hello))
        await asyncio.gather(pump(reader, far_writer), pump(far_reader, writer))
        done.set()

    async with await asyncio.start_server(forward, "127.0.0.1", 0) as server:
        yield Address(*server.sockets[0].getsockname())
        await done.wait()


@pytest.mark.parametrize(("edit", "selected"), [(_without_offer, None), (_with_lower_offer, "bft/14")])
async def test_the_handshake_fails_if_the_offered_versions_are_tampered_with(directory, edit, selected):
    dialler = End(directory, 0, NEW)
    listener = End(directory, 1, NEW)
    async with listener.listening() as target, man_in_the_middle(target, edit) as address:
        await dialler.dial(address, 1)
        await listener.connection.begun
        dialler.close()
    assert listener.connection._tls.selected_alpn_protocol() == selected  # so the edit itself has worked
    assert not dialler.connection.has_shaken_hands
    assert not listener.connection.has_shaken_hands


async def test_a_proxy_that_changes_nothing_does_not_lower_the_version(directory):
    dialler = End(directory, 0, NEW)
    async with End(directory, 1, NEW).listening() as target, man_in_the_middle(target, bytes) as address:
        await dialler.dial(address, 1)
        dialler.close()
    assert dialler.connection.was_open
    assert dialler.connection.wire_version == 15


async def test_a_replica_does_not_downgrade_its_offered_versions_after_failed_handshakes(directory):
    config = replica_config(directory, 0)
    offers: list[bytes] = []

    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        offers.append(await reader.read(1 << 16))
        writer.close()

    peer = config.cluster.replicas[1].peer
    async with await asyncio.start_server(hang_up, peer.host, peer.port), running(config):
        await until(lambda: len(offers) >= 3)
    assert all(b"\x06bft/15\x06bft/14" in offer for offer in offers[:3])


# --- a newer message type


async def test_upgraded_peers_can_exchange_and_verify_a_newer_message_type(directory, monkeypatch):
    async with pair(directory, NEW, NEW) as (dialler, listener):
        statement = short_new_view(dialler)
        dialler.say(encode_frame(statement))
        await until(lambda: listener.frames)
    cluster = listener.config.cluster
    monkeypatch.setitem(vars(listener.limits), "peer", {**listener.limits.peer, **SHORT_NEW_VIEW_BOUND})
    authenticator = Authenticator(cluster.domain, cluster.replica_keys, listener.limits)
    assert authenticator.open_peer(0, *listener.frames[0]) == statement
    assert authenticator.verifications == 1


async def test_a_newer_message_type_is_never_sent_to_an_older_peer(directory):
    async with pair(directory, NEW, RELEASE_0_6) as (dialler, listener):
        dialler.say(encode_frame(short_new_view(dialler)), OLD_FORM)
        await until(lambda: listener.frames or not listener.connection.is_open)
        assert [kind for kind, _ in listener.frames] == [MessageType.FETCH_BATCHES]


async def test_a_frame_above_the_agreed_version_closes_the_connection(directory):
    async with pair(directory, RELEASE_0_6, NEW) as (dialler, listener):
        dialler.connection._enqueue(encode_frame(short_new_view(dialler)))
        dialler.say(OLD_FORM)
        await until(lambda: listener.frames or not listener.connection.is_open)
        assert not listener.frames
        assert "wire version 15" in listener.connection.reason


# --- no common version


@pytest.mark.parametrize("port", ["listen_peer", "listen_client"])
@pytest.mark.parametrize("offered", [WITHOUT_ALPN, RELEASE_0_4, ("bft/99",)])
async def test_a_replica_rejects_and_logs_connections_without_a_common_version(tmp_path, offered, port):
    make_cluster(tmp_path, durability="memory")
    config = replica_config(tmp_path, 1)
    address = getattr(config, port)
    context = End(tmp_path, 0, offered).client_context
    with capture_logs() as logs:
        async with running(config):
            reader, writer = await asyncio.open_connection(address.host, address.port, ssl=context)
            heard = await reader.read(64)
            writer.transport.abort()
            assert not heard
            await until(lambda: any(each["event"] == "connection refused" for each in logs))
    (reason,) = [each["reason"] for each in logs if each["event"] == "connection refused"]
    assert "requires version 14, but the other end runs a release without it" in reason


@pytest.mark.parametrize("known", [WITHOUT_ALPN, RELEASE_0_4, ("bft/99",)])
async def test_dialling_a_peer_without_a_common_version_fails_and_suggests_upgrading(directory, known):
    async with pair(directory, NEW, known) as (dialler, _):
        assert not dialler.connection.was_open
        assert "no common wire version" in dialler.connection.reason
        assert "upgrade" in dialler.connection.reason
