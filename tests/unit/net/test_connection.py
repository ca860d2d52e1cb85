"""Connections over real TLS on loopback: admission, bounds, and the cost of a garbage frame."""

import asyncio
import ssl
import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import cast
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from bft.codec import PROTOCOL_VERSION, EpochProofs, Hello, Limits, encode_frame
from bft.config import Address, load_replica
from bft.core.effects import Rejection
from bft.errors import EnvironmentFailure
from bft.governance.ports import RevokedCertificates
from bft.net.clients import ClientPort
from bft.net.connection import ALL_HAVE_TOO_MANY, CLIENT_HAS_TOO_MANY, Connection, ConnectionRefused, ConnectionSettings
from bft.net.inbox import Inbox
from bft.net.listener import Listener
from bft.net.peers import PeerNetwork
from bft.net.tcp import dial
from bft.net.warning_log import WarningLog
from bft.ops.ports import free_base_port
from bft.protocol.messages import Batch, Bodies, FetchBatches, Refusal, Status
from bft_crypto import asn1, tls
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import Certificate, Role, Subject, pem_of
from tests.integration.harness import add_client, give_new_key, home_of, identity_of, make_cluster, replica_identity
from tests.unit.crypto.test_crypto_certificates import CLAIMS, impersonation

HELLO = encode_frame(Hello("test-0badcafe", 0, Role.CLIENT, "test"))
QUERY = b"\0\0\0\x08%c\x31\x93\x01\x91\xc4\x00\xc3" % PROTOCOL_VERSION


@pytest.fixture
def directory(tmp_path):
    make_cluster(tmp_path)
    return tmp_path


def replica_contexts(directory: Path, replica: int) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    identity = replica_identity(directory, replica)
    return identity.server_context(), identity.client_contexts()[0]


def hello_of(directory: Path, replica: int) -> bytes:
    return encode_frame(Hello("test-0badcafe", 0, Role.REPLICA, replica_identity(directory, replica).subject.name))


def client_context(directory: Path, name: str = "test") -> ssl.SSLContext:
    """For any certificate, also one that a client would refuse to use."""
    home = directory / "clients" / name
    return tls.client_context(certificate=home / "client.crt", key=home / "client.key")


def peer_network(
    directory: Path, replica: int, inbox: Inbox, on_connected: Callable[[int], None] = lambda _: None
) -> PeerNetwork:
    config = load_replica(directory / f"replica-{replica}", {})
    cluster = config.cluster
    limits = Limits.of(cluster.parameters)
    identity = replica_identity(directory, replica)
    settings = ConnectionSettings(cluster, identity.subject, limits, limits.peer, waiting_bytes_max=1 << 20)
    return PeerNetwork(
        cluster,
        replica,
        listen=config.listen_peer,
        server_context=identity.server_context,
        client_contexts=identity.client_contexts,
        settings=settings,
        inbox=inbox,
        warning_log=WarningLog(),
        follow=lambda _: None,
        on_connected=on_connected,
    )


@asynccontextmanager
async def serving(*networks: PeerNetwork) -> AsyncIterator[None]:
    tasks = [asyncio.ensure_future(network.listener.serve()) for network in networks]
    tasks += [asyncio.ensure_future(dialer.run()) for network in networks for dialer in network.dialers.values()]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for network in networks:
            network.close()
        await asyncio.sleep(0.05)


@asynccontextmanager
async def client_port(directory: Path) -> AsyncIterator[tuple[ClientPort, Inbox, Address]]:
    config = load_replica(directory / "replica-0", {})
    limits = Limits.of(config.cluster.parameters)
    inbox = Inbox(lambda: None)
    port = ClientPort(
        listen=config.listen_client,
        server_context=replica_identity(directory, 0).server_context,
        settings=ConnectionSettings(
            config.cluster,
            replica_identity(directory, 0).subject,
            limits,
            limits.client,
            waiting_bytes_max=1 << 20,
        ),
        on_closed=lambda connection: None,
        inbox=inbox,
        warning_log=WarningLog(),
    )
    address = port.listener.bind()
    task = asyncio.ensure_future(port.listener.serve())
    try:
        yield port, inbox, address
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        port.close()
        await asyncio.sleep(0.05)


async def connect(address: Address, context: ssl.SSLContext) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    return await asyncio.open_connection(address.host, address.port, ssl=context)


async def until(condition, seconds: float = 10.0) -> None:
    async with asyncio.timeout(seconds):
        while not condition():  # noqa: ASYNC110 (the condition is not ours to signal)
            await asyncio.sleep(0.005)


async def read_to_end(reader: asyncio.StreamReader) -> bytes:
    """The bytes that came before the other side closed."""
    data = b""
    try:
        async with asyncio.timeout(10):
            while piece := await reader.read(1 << 16):
                data += piece
    except (ConnectionError, ssl.SSLError):
        pass
    return data


async def test_frames_reach_the_peer_in_order_and_one_write(directory):
    inbox = Inbox(lambda: None)
    sender, receiver = peer_network(directory, 0, Inbox(lambda: None)), peer_network(directory, 1, inbox)
    async with serving(sender, receiver):
        await until(lambda: sender.dialers[1].connection is not None)
        for seq in range(5):
            sender.send(1, encode_frame(Status(0, True, seq, 0, 0)))
        sender.flush()
        await until(lambda: len(inbox) == 5)
        frames = list(inbox.take(from_replicas=9, from_clients=0))
        assert [frame.body for frame in frames] == [encode_frame(Status(0, True, seq, 0, 0))[6:] for seq in range(5)]
        assert {frame.source.replica for frame in frames} == {0}


async def test_a_connection_comes_back_after_it_broke(directory):
    connected: list[int] = []
    one = peer_network(directory, 0, Inbox(lambda: None), connected.append)
    two = peer_network(directory, 1, Inbox(lambda: None))
    async with serving(one, two):
        await until(lambda: one.is_connected(1))
        assert connected == [1]
        before = one.dialers[1].connection
        two._inbound[0].close("test")
        await until(lambda: one.dialers[1].connection not in (None, before))


async def test_frames_for_a_peer_that_is_away_are_dropped_and_counted(directory):
    network = peer_network(directory, 0, Inbox(lambda: None))
    network.broadcast(encode_frame(Status(0, True, 0, 0, 1)))
    assert [network.dropped(peer) for peer in (1, 2, 3)] == [1, 1, 1]


async def test_what_a_connection_dropped_still_counts_when_it_is_gone(directory):
    one, two = peer_network(directory, 0, Inbox(lambda: None)), peer_network(directory, 1, Inbox(lambda: None))
    async with serving(one, two):
        await until(lambda: one.is_connected(1))
        before = one.dialers[1].connection
        assert before is not None
        before.pause_writing()  # as its transport says when too much is unsent
        for number in range(3):
            one.send(1, bytes([number]) * (1 << 20))
        dropped = one.dropped(1)
        assert dropped
        before.close("test")
        await until(lambda: one.dialers[1].connection not in (None, before))
        assert one.dropped(1) >= dropped


@pytest.mark.parametrize("is_pinned", [False, True], ids=["a new key", "the pinned key under another member's name"])
async def test_a_replica_counts_only_with_the_pinned_key_and_a_certificate_of_its_own_member(tmp_path, is_pinned):
    """A CA may certify any key as a replica of its member."""
    make_cluster(tmp_path, members=("north", "south"))
    if is_pinned:
        key = replica_identity(tmp_path, 1).key
        certificate = CertificateAuthority.load(tmp_path / "north" / "ca").issue_replica(key.public)
        (tmp_path / "replica-1" / "replica.crt").write_bytes(certificate)
    else:
        give_new_key(tmp_path, 1, "south")
    one, two = peer_network(tmp_path, 0, Inbox(lambda: None)), peer_network(tmp_path, 1, Inbox(lambda: None))
    async with serving(one, two):
        await until(lambda: "pinned" in one.dialers[1].last_error and one.listener.refused["identity"])
        assert not one.is_connected(1)
        assert not two.is_connected(0)


@pytest.mark.parametrize(("forger", "victim"), [("north", "south"), ("owner", "north"), ("north", "owner")])
async def test_no_member_connects_under_a_name_of_another_member(tmp_path, forger, victim):
    """TLS alone accepts a certificate of any member's CA."""
    make_cluster(tmp_path, n=1, members=(forger, victim))
    own, other = (CertificateAuthority.load(home_of(tmp_path, name) / "ca") for name in (forger, victim))
    home = home_of(tmp_path, forger)
    key, name = identity_of(home, "test").key, Subject.of(victim, Role.CLIENT, "alice").name
    async with client_port(tmp_path) as (port, inbox, address):

        async def ask(der: bytes) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
            (home / "clients" / "test" / "client.crt").write_bytes(pem_of(der))
            reader, writer = await connect(address, client_context(home))
            writer.write(encode_frame(Hello("test-0badcafe", 0, Role.CLIENT, name)) + QUERY)
            return reader, writer

        for claims in CLAIMS:
            reader, writer = await ask(impersonation(own, other, key.public, claims))
            assert await read_to_end(reader) == b""
            writer.transport.abort()
        assert not inbox
        assert port.listener.refused["identity"]
        _, writer = await ask(impersonation(other, other, key.public))
        await until(inbox.has_frames)
        writer.transport.abort()


REVOKED = encode_frame(Refusal(0, 0, Rejection.REVOKED))
PROOFS = encode_frame(EpochProofs(b"proofs"))


@pytest.mark.parametrize(
    ("cluster", "epoch", "frames", "followed"),
    [
        ("test-0badcafe", 0, REVOKED, []),
        ("test-0badcafe", 0, PROOFS, []),
        ("another", 1, PROOFS, []),
        ("test-0badcafe", 1, REVOKED + PROOFS, []),
        ("test-0badcafe", 1, PROOFS + REVOKED + PROOFS, [b"proofs"]),
    ],
    ids=["an answer", "proofs in the same epoch", "proofs of another cluster", "an answer first", "proofs first"],
)
async def test_a_listener_of_an_unknown_ca_gets_only_a_hello_and_is_heard_only_with_epoch_change_proofs(
    directory, cluster, epoch, frames, followed
):
    config, own = load_replica(directory / "replica-0", {}).cluster, identity_of(directory, "test")
    make_cluster(directory / "other", n=1)
    stranger = replica_identity(directory / "other", 0, config)
    heard: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    async def listen(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(encode_frame(Hello(cluster, epoch, Role.REPLICA, stranger.subject.name)) + frames)
        heard.set_result(await read_to_end(reader))
        writer.close()

    limits, handler, proofs = Limits.of(config.parameters), Mock(), list[bytes]()
    settings = ConnectionSettings(config, own.subject, limits, limits.sdk, waiting_bytes_max=1 << 20)
    connection = Connection(handler, settings, follow=proofs.append)
    async with await asyncio.start_server(listen, "127.0.0.1", 0, ssl=stranger.server_context()) as server:
        await dial(connection, Address(*server.sockets[0].getsockname()), own.context)
        connection.send(QUERY)
        connection.flush()
        await connection.lost
        assert await heard == HELLO
    assert (handler.mock_calls, proofs) == ([], followed)


async def test_a_client_is_refused_on_the_replicas_port(directory):
    network = peer_network(directory, 0, inbox := Inbox(lambda: None))
    address = network.listener.bind()
    async with serving(network):
        reader, writer = await connect(address, client_context(directory))
        writer.write(hello_of(directory, 1) + encode_frame(FetchBatches(0)))
        assert await read_to_end(reader) == b""
        assert not inbox
        writer.close()


async def test_a_replica_is_refused_on_the_clients_port(directory):
    async with client_port(directory) as (port, inbox, address):
        reader, writer = await connect(address, replica_contexts(directory, 1)[1])
        writer.write(HELLO + QUERY)
        assert await read_to_end(reader) == b""
        assert not inbox
        assert len(port) == 0
        writer.close()


async def test_no_byte_reaches_a_client_without_certificate(directory):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    async with client_port(directory) as (port, inbox, address):
        reader, writer = await connect(address, context)
        writer.write(HELLO + QUERY)
        assert await read_to_end(reader) == b""
        assert not inbox
        assert port.listener.refused["TLS handshake"] == 1
        writer.close()


async def test_a_client_of_another_ca_is_refused(directory, tmp_path):
    other = tmp_path / "other"
    other.mkdir()
    make_cluster(other)
    context = client_context(other)
    async with client_port(directory) as (_, inbox, address):
        reader, writer = await connect(address, context)
        assert await read_to_end(reader) == b""
        assert not inbox
        writer.close()


@pytest.mark.parametrize(
    "hello",
    [
        Hello("another", 0, Role.CLIENT, "test"),
        Hello("test-0badcafe", 1, Role.CLIENT, "test"),
        Hello("test-0badcafe", 0, Role.ADMIN, "test"),
        Hello("test-0badcafe", 0, Role.CLIENT, "somebody"),
    ],
    ids=["cluster", "epoch", "role", "name"],
)
async def test_a_hello_that_does_not_agree_with_certificate_and_cluster_ends_the_connection(directory, hello):
    async with client_port(directory) as (port, inbox, address):
        reader, writer = await connect(address, client_context(directory))
        writer.write(encode_frame(hello) + QUERY)
        await read_to_end(reader)
        assert not inbox
        await until(lambda: len(port) == 0)
        writer.close()


@pytest.mark.parametrize(
    "garbage",
    [
        b"\xff\xff\xff\xff%c\x01" % PROTOCOL_VERSION,
        b"\0\0\0\x04\x01\x01\x90\x90",
        b"\0\0\0\x03%c\x63\x90" % PROTOCOL_VERSION,
        b"GET / HTTP/1.1\r\n\r\n",
        QUERY,
    ],
    ids=["4 GiB", "version", "type", "http", "no hello"],
)
async def test_garbage_ends_its_connection_and_no_other(directory, garbage):
    add_client(directory, "good")
    async with client_port(directory) as (port, inbox, address):
        good_reader, good = await connect(address, client_context(directory, "good"))
        good.write(encode_frame(Hello("test-0badcafe", 0, Role.CLIENT, "good")))
        reader, bad = await connect(address, client_context(directory))
        bad.write(garbage)
        await read_to_end(reader)
        await until(lambda: len(port) == 1)
        good.write(QUERY)
        await until(lambda: len(inbox) == 1)
        assert port.closed_for_cause == 1
        assert not good_reader.at_eof()
        good.close()
        bad.close()


async def test_a_client_has_a_limited_number_of_connections(directory, monkeypatch):
    monkeypatch.setattr("bft.net.clients.CONNECTIONS_PER_CLIENT_MAX", 2)
    async with client_port(directory) as (port, _, address):
        connections = [await connect(address, client_context(directory)) for _ in range(2)]
        await until(lambda: len(port) == 2)
        reader, writer = await connect(address, client_context(directory))
        assert CLIENT_HAS_TOO_MANY.encode() in await read_to_end(reader)
        assert len(port) == 2
        for _, each in (*connections, (reader, writer)):
            each.close()


async def test_a_client_with_many_connections_does_not_keep_another_out(directory, monkeypatch):
    monkeypatch.setattr("bft.net.clients.CONNECTIONS_MAX", 3)
    add_client(directory, "other")
    async with client_port(directory) as (port, _, address):
        connections = [await connect(address, client_context(directory)) for _ in range(3)]
        await until(lambda: len(port) == 3)
        connections += [await connect(address, client_context(directory, "other"))]
        assert await connections[3][0].read(1)
        await read_to_end(connections[0][0])
        assert len(port) == 3
        assert port.closed_for_cause == 0
        for reader, writer in [await connect(address, client_context(directory)) for _ in range(2)]:
            assert ALL_HAVE_TOO_MANY.encode() in await read_to_end(reader), "it has most"
            writer.close()
        for _, writer in connections:
            writer.close()


async def test_a_name_with_many_connections_of_different_keys_does_not_keep_another_out(directory, monkeypatch):
    monkeypatch.setattr("bft.net.clients.CONNECTIONS_MAX", 3)
    clients = directory / "clients"
    for home in ("first", "second", "third"):
        add_client(directory, "north")
        (clients / "north").rename(clients / home)
    add_client(directory, "south")
    async with client_port(directory) as (port, _, address):
        connections = [await connect(address, client_context(directory, home)) for home in ("first", "second", "third")]
        await until(lambda: len(port) == 3)
        connections += [await connect(address, client_context(directory, "south")) for _ in range(2)]
        await read_to_end(connections[0][0])
        assert ALL_HAVE_TOO_MANY.encode() in await read_to_end(connections[4][0]), "it would have as many as the others"
        assert len(port) == 3
        for _, writer in connections:
            writer.close()


async def test_a_revoked_client_is_told_and_heard_no_more(directory):
    add_client(directory, "other")
    revoked, spared = (Certificate.from_der(identity_of(directory, name).certificate) for name in ("test", "other"))
    issuer, another = CertificateAuthority.load(directory / "ca").public.public_raw, bytes(32)
    lists = {  # only its issuer can revoke a certificate
        issuer: RevokedCertificates(issuer, 1, frozenset({revoked.serial})),
        another: RevokedCertificates(another, 1, frozenset({spared.serial})),
    }
    async with client_port(directory) as (port, inbox, address):
        reader, writer = await connect(address, client_context(directory))
        other, others = await connect(address, client_context(directory, "other"))
        await until(lambda: len(port) == 2)
        port.close_revoked(lists, is_known=True)
        again, agains = await connect(address, client_context(directory))
        agains.write(HELLO + QUERY)
        for refused in (reader, again):
            assert Rejection.REVOKED.encode() in await read_to_end(refused)
        assert len(port) == 1
        assert not inbox
        assert port.closed_for_cause == 0
        assert await other.read(1)
        for each in (writer, agains, others):
            each.close()


async def test_a_client_that_connects_again_and_again_fills_one_queue_only(directory):
    """While the node is busy: each connection would otherwise leave a queue behind, with a turn of its own."""
    async with client_port(directory) as (port, inbox, address):
        for _ in range(5):
            _, writer = await connect(address, client_context(directory))
            writer.write(HELLO + 100 * QUERY)
            await until(lambda: len(inbox) >= 100)
            writer.close()
            await until(lambda: len(port) == 0)
        assert len(inbox) == 0
        assert not inbox


async def test_a_replica_that_connects_again_and_again_fills_one_queue_only(directory):
    network = peer_network(directory, 0, inbox := Inbox(lambda: None))
    address = network.listener.bind()
    frames = hello_of(directory, 1) + 100 * encode_frame(FetchBatches(0))
    async with serving(network):
        connections = [await connect(address, replica_contexts(directory, 1)[1]) for _ in range(3)]
        connections[0][1].write(frames)
        for (replaced, _), (_, writer) in pairwise(connections):
            await until(lambda: len(inbox) >= 100)
            writer.write(frames)
            await read_to_end(replaced)
        await until(lambda: len(inbox) == 100)
        for _, writer in connections:
            writer.close()


async def test_half_open_handshakes_of_one_address_are_limited(directory, monkeypatch):
    monkeypatch.setattr("bft.net.listener.HALF_OPEN_PER_ADDRESS_MAX", 3)
    async with client_port(directory) as (port, _, address):
        silent = [await asyncio.open_connection(address.host, address.port) for _ in range(3)]
        reader, writer = await asyncio.open_connection(address.host, address.port)
        assert await read_to_end(reader) == b""
        assert port.listener.refused["too many half-open connections"] == 1
        for _, each in (*silent, (reader, writer)):
            each.close()


async def test_silent_connections_of_one_address_do_not_keep_another_out(directory, monkeypatch):
    monkeypatch.setattr("bft.net.listener.HALF_OPEN_MAX", 3)
    async with client_port(directory) as (port, _, address):
        silent = [await asyncio.open_connection(address.host, address.port) for _ in range(3)]
        await until(lambda: len(port.listener._acceptor._half_open) == 3)
        reader, writer = await asyncio.open_connection(
            address.host, address.port, ssl=client_context(directory), local_addr=("127.0.0.2", 0)
        )
        writer.write(HELLO)
        assert await reader.read(1)
        assert await read_to_end(silent[0][0]) == b""
        assert port.listener.refused == {"evicted for another host": 1}
        for _, each in (*silent, (reader, writer)):
            each.close()


async def test_a_connection_without_hello_is_half_open_still(directory, monkeypatch):
    """A replica could otherwise hold any number of them, until there is no descriptor left for the WAL."""
    monkeypatch.setattr("bft.net.listener.HALF_OPEN_PER_ADDRESS_MAX", 3)
    network = peer_network(directory, 0, Inbox(lambda: None))
    address = network.listener.bind()
    async with serving(network):
        connections = [await connect(address, replica_contexts(directory, 1)[1]) for _ in range(3)]
        with pytest.raises(OSError):  # noqa: PT011 (a reset, or an end in the middle of the handshake)
            await connect(address, replica_contexts(directory, 1)[1])
        connections[0][1].write(hello_of(directory, 1))
        await until(lambda: 1 in network._inbound)
        connections.append(await connect(address, replica_contexts(directory, 1)[1]))
        for _, writer in connections:
            writer.close()


async def test_nothing_larger_than_a_hello_is_kept_of_a_connection_that_is_not_open(directory):
    """Half-open connections of a replica could otherwise hold ten megabytes each."""
    network = peer_network(directory, 0, Inbox(lambda: None))
    address = network.listener.bind()
    async with serving(network):
        reader, writer = await connect(address, replica_contexts(directory, 1)[1])
        bounds = Limits.of(network.cluster.parameters).peer
        longest = max(bounds, key=bounds.__getitem__)
        writer.write(bounds[longest].to_bytes(4, "big") + bytes((PROTOCOL_VERSION, longest)) + bytes(1000))
        async with asyncio.timeout(3):  # less than a HELLO may take
            await read_to_end(reader)
        writer.close()


async def test_a_silent_handshake_is_cut_off(directory, monkeypatch):
    monkeypatch.setattr("bft.net.listener.HANDSHAKE_TIMEOUT_S", 0.05)
    async with client_port(directory) as (port, _, address):
        reader, writer = await asyncio.open_connection(address.host, address.port)
        assert await read_to_end(reader) == b""
        await until(lambda: port.listener.refused["TLS handshake"] == 1)
        writer.close()


async def test_a_port_in_use_is_said_with_what_to_do(directory):
    number = free_base_port(1, kinds=1)
    address = Address("127.0.0.1", number)
    context = replica_identity(directory, 0).server_context
    first = Listener("peer", address, context, lambda: pytest.fail("no connection"), WarningLog())
    first.bind()
    with pytest.raises(EnvironmentFailure, match=f"peer port 127.0.0.1:{number} is in use.*listen_peer"):
        Listener("peer", address, context, lambda: pytest.fail("no connection"), WarningLog()).bind()
    task = asyncio.ensure_future(first.serve())
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


async def test_the_oldest_frames_are_evicted_when_the_other_end_does_not_read(directory):
    limits = Limits.of(load_replica(directory / "replica-0", {}).cluster.parameters)
    cluster = load_replica(directory / "replica-0", {}).cluster
    settings = ConnectionSettings(
        cluster, replica_identity(directory, 0).subject, limits, limits.peer, waiting_bytes_max=10
    )
    connection = Connection(peer_network(directory, 0, Inbox(lambda: None)), settings)
    for number in range(5):
        connection.send(b"frame%d" % number)
    assert list(connection._waiting) == [b"frame4"]
    assert connection.dropped == 4


def new_connection(directory: Path, handler: Mock) -> Connection:
    config = load_replica(directory / "replica-1", {})
    limits = Limits.of(config.cluster.parameters)
    subject = Subject(Role.CLIENT, "test")
    return Connection(handler, ConnectionSettings(config.cluster, subject, limits, limits.sdk, waiting_bytes_max=10))


async def dialled(directory: Path, address: Address) -> tuple[Connection, asyncio.Transport]:
    """A client's end of a connection, open."""
    connection = new_connection(directory, Mock())
    transport = await dial(connection, address, client_context(directory))
    await until(lambda: connection.is_open)
    return connection, transport


class Deaf(asyncio.Protocol):
    """Reads nothing after the handshake, and so never answers a goodbye."""

    def __init__(self) -> None:
        self.transports: list[asyncio.Transport] = []

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        transport.pause_reading()
        self.transports.append(transport)


async def test_a_dial_that_is_cancelled_just_when_its_handshake_ends_closes_the_connection(directory, monkeypatch):
    """The connection stayed open until the remote end closed, so a command that ended at once leaked a socket."""
    monkeypatch.setattr("bft.net.tcp.SHUTDOWN_TIMEOUT_S", 1000)
    other_end, context = Deaf(), replica_contexts(directory, 0)[0]
    connection = new_connection(directory, Mock(admit=lambda _: dialling.cancel()))
    async with await asyncio.get_running_loop().create_server(lambda: other_end, "127.0.0.1", ssl=context) as server:
        address = Address(*server.sockets[0].getsockname())
        dialling: asyncio.Task[object] = asyncio.create_task(dial(connection, address, client_context(directory)))
        await until(lambda: connection.lost.done() and other_end.transports)
        other_end.transports[0].abort()


async def test_a_dial_that_is_cancelled_just_when_it_refuses_the_other_end_is_cancelled(directory):
    """asyncio cannot abort a transport that was closed twice, and its AttributeError closed the whole client."""

    def refuse(_: Connection) -> None:
        dialling.cancel()
        raise ConnectionRefused("another key")

    connection = new_connection(directory, Mock(admit=refuse))
    async with client_port(directory) as (_, _, address):
        dialling: asyncio.Task[object] = asyncio.create_task(dial(connection, address, client_context(directory)))
        await until(lambda: connection.lost.done() and dialling.done())
    assert dialling.cancelled()


async def test_an_accept_that_is_cancelled_just_when_its_handshake_ends_closes_the_connection(directory, monkeypatch):
    monkeypatch.setattr("bft.net.listener.SHUTDOWN_TIMEOUT_S", 1000)
    handler = Mock()
    connection = new_connection(directory, handler)
    listener = Listener(
        "peer", Address("127.0.0.1", 0), replica_identity(directory, 0).server_context, lambda: connection, WarningLog()
    )
    handler.admit = lambda _: next(iter(listener._acceptor._half_open)).cancel()
    address = listener.bind()
    serving = asyncio.create_task(listener.serve())
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_connection(
        asyncio.Protocol, address.host, address.port, ssl=client_context(directory)
    )
    transport.pause_reading()
    await until(connection.lost.done)
    transport.abort()
    serving.cancel()
    await asyncio.wait([serving])


async def test_a_connection_can_be_given_up_in_the_moment_between_its_end_and_hearing_of_it(directory):
    """A client that the replicas just had revoked printed a traceback of each of its connections when it ended."""
    async with client_port(directory) as (port, _, address):
        connection, transport = await dialled(directory, address)
        port.close()
        async with asyncio.timeout(10):
            while not transport.is_closing():  # noqa: ASYNC110 (nobody signals it)
                await asyncio.sleep(0)
        assert not connection.lost.done()
        connection.abort("")
        await connection.lost


async def test_a_connection_releases_its_transport_at_its_end(directory):
    """Its buffers and TLS state are 100 kB, which a closed client held until the garbage collector came."""
    async with client_port(directory) as (port, _, address):
        connection, transport = await dialled(directory, address)
        held = weakref.ref(transport)
        del transport
        port.close()
        await connection.lost
        await until(lambda: held() is None)


async def test_what_waits_for_a_slow_reader_is_copied_and_encrypted_piece_by_piece(directory):
    """When the reader resumed, 8 MiB at once took 70 ms, in which the replica did nothing else."""

    class Transport:
        def __init__(self) -> None:
            self.written: list[int] = []

        def write(self, data: bytes) -> None:
            self.written.append(len(data))
            connection.pause_writing()  # that is too much unsent

        def get_extra_info(self, name: str) -> None:
            return None

    config = load_replica(directory / "replica-0", {})
    limits = Limits.of(config.cluster.parameters)
    subject = replica_identity(directory, 0).subject
    settings = ConnectionSettings(config.cluster, subject, limits, limits.peer, waiting_bytes_max=8 << 20)
    connection = Connection(peer_network(directory, 0, Inbox(lambda: None)), settings)
    connection.pause_writing()
    for number in range(8):
        connection.send(bytes([number]) * (1 << 20))
    transport = Transport()
    connection._transport = cast("asyncio.Transport", transport)
    for pieces in range(1, 9):
        connection.resume_writing()
        assert transport.written == pieces * [1 << 20]


async def test_many_clients_that_do_not_read_share_the_memory_that_few_may_have(directory, monkeypatch):
    monkeypatch.setattr("bft.net.clients.OUTBOUND_ALL_BYTES_MAX", 4000)
    async with client_port(directory) as (port, _, address):
        connections = [await connect(address, client_context(directory)) for _ in range(4)]
        await until(lambda: len(port) == 4)
        (client,) = port._clients.values()
        reads, does_not = client.connections[:2]
        does_not.pause_writing()  # as its transport says when too much is unsent
        for _ in range(50):
            port.send_on(reads, bytes(100))
            port.send_on(does_not, bytes(100))
        assert (reads.dropped, does_not.dropped) == (0, 40)
        for _, writer in connections:
            writer.close()


async def test_a_frame_larger_than_the_bound_is_sent_alone(directory):
    config = load_replica(directory / "replica-0", {})
    limits = Limits.of(config.cluster.parameters)
    subject = replica_identity(directory, 0).subject
    settings = ConnectionSettings(config.cluster, subject, limits, limits.peer, waiting_bytes_max=10)
    connection = Connection(peer_network(directory, 0, Inbox(lambda: None)), settings)
    connection.send(bytes(100))
    assert connection.dropped == 0


async def test_answers_go_to_the_connection_that_the_session_sent_from(directory):
    async with client_port(directory) as (port, inbox, address):
        connections = [await connect(address, client_context(directory)) for _ in range(2)]
        for number, (_, writer) in enumerate(connections):
            writer.write(HELLO + replace_nonce(number))
        await until(lambda: len(inbox) == 2)
        taken = [frame for _ in range(2) for frame in inbox.take(from_replicas=0, from_clients=1)]
        frames = sorted(taken, key=lambda frame: frame.body)
        key = frames[0].connection.certificate.public_key.raw
        for session, frame in enumerate(frames, start=10):
            port.remember(key, session, frame.connection)
        assert list(port.route(key, 10)) == [frames[0].connection]
        assert list(port.route(key, 11)) == [frames[1].connection]
        assert set(port.route(key, 12)) == {frames[0].connection, frames[1].connection}
        connections[0][1].close()
        await until(lambda: len(port) == 1)
        assert list(port.route(key, 10)) == [frames[1].connection]
        connections[1][1].close()


def replace_nonce(number: int) -> bytes:
    return QUERY[:7] + bytes([number]) + QUERY[8:]


def test_settings_name_the_sender_in_hello(directory):
    config = load_replica(directory / "replica-0", {})
    limits = Limits.of(config.cluster.parameters)
    subject = replica_identity(directory, 0).subject
    settings = ConnectionSettings(config.cluster, subject, limits, limits.peer, waiting_bytes_max=1)
    expected = Hello(config.cluster.cluster, 0, Role.REPLICA, subject.name)
    assert settings.hello == encode_frame(expected)
    assert settings.hello != encode_frame(replace(expected, name="1"))


async def test_a_connection_sends_a_large_frame_once_while_the_peer_does_not_read(directory):
    """Against real TCP: a frame that the transport took has arrived only when the peer acknowledges the frame."""
    received = Inbox(lambda: None)
    one, two = peer_network(directory, 0, Inbox(lambda: None)), peer_network(directory, 1, received)
    frame = encode_frame(Bodies((Batch(1, (), ()),) * 8000))
    async with serving(one, two):
        await until(lambda: one.is_connected(1))
        for _ in range(50):
            one.send(1, frame)
            one.flush()
        await until(lambda: len(received) > 0)
        one.send(1, small := encode_frame(Status(0, True, 1, 0, 0)))
        one.flush()
        await until(lambda: any(f.body == small[6:] for s in two._sources.values() for f in s.frames))
        assert len(received) == 2


@pytest.fixture
def clock(monkeypatch):
    """The clock of the connections and the inbox, which stands still until a test advances the time."""
    clock = SimpleNamespace(now_ns=1 << 50)
    for module in ("connection", "inbox", "peers"):
        monkeypatch.setattr(f"bft.net.{module}.time", SimpleNamespace(monotonic_ns=lambda: clock.now_ns))
    return clock


async def test_a_frame_says_how_long_it_took_from_its_first_byte_to_its_last(directory, clock):
    inbox = Inbox(lambda: None)
    network = peer_network(directory, 0, inbox)
    address = network.listener.bind()
    frame = encode_frame(Status(0, True, 1, 0, 0))
    async with serving(network):
        _, writer = await connect(address, replica_contexts(directory, 1)[1])
        hello = hello_of(directory, 1)
        parts = {100: hello, 1: frame[:3], 2: frame[3:-1], 4: frame[-1:] + frame + frame[:1], 200: frame[1:], 0: frame}
        for pause_ns, part in parts.items():
            received = network.traffic.received + len(part)
            writer.write(part)
            await until(lambda received=received: network.traffic.received == received)
            clock.now_ns += pause_ns
        assert [each.receiving_ns for each in inbox.take(from_replicas=9, from_clients=0)] == [1 + 2, 0, 4, 0]
        writer.close()


def test_the_backlog_is_the_wait_that_frames_of_so_many_peers_have_reached(directory, clock):
    """With f + 1 peers, a faulty peer alone cannot make a replica think that the replica is slow."""
    inbox = Inbox(lambda: None)
    network = peer_network(directory, 0, inbox)
    for peer, pause_ns in ((1, 100), (2, 10), (1, 1)):
        inbox.put(network._sources[peer], Mock(receiving_ns=0), [(1, b"")])
        clock.now_ns += pause_ns
    assert [network.backlog_ns(peers) for peers in (1, 2, 3)] == [111, 11, 0]


def test_the_time_that_a_peers_own_useless_frames_took_is_no_backlog(directory, clock):
    inbox = Inbox(lambda: None)
    network = peer_network(directory, 0, inbox)
    inbox.put(network._sources[1], Mock(receiving_ns=0), [(1, b"useless"), (1, b"")])
    clock.now_ns += 5
    for frame in inbox.take(from_replicas=1, from_clients=0):
        frame.source.was_useful = False
        clock.now_ns += 100
    assert network.backlog_ns(1) == 5


async def test_all_keys_of_a_tenant_share_one_queue(directory):
    """Otherwise a tenant with ten keys would have ten turns."""
    add_client(directory, "other")
    home = directory / "clients" / "test"
    home.rename(home.with_name("first"))
    add_client(directory, "test")
    async with client_port(directory) as (_, inbox, address):
        writers = []
        for count, (folder, name) in enumerate([("first", "test"), ("test", "test"), ("other", "other")], start=1):
            writers.append((await connect(address, client_context(directory, folder)))[1])
            writers[-1].write(encode_frame(Hello("test-0badcafe", 0, Role.CLIENT, name)) + QUERY)
            await until(lambda count=count: len(inbox) == count)
        frames = [frame for _ in range(3) for frame in inbox.take(from_replicas=0, from_clients=1)]
        assert len({frame.connection.certificate.public_key.raw for frame in frames}) == 3
        assert [frame.source.name for frame in frames] == ["test", "other", "test"]
        for writer in writers:
            writer.close()


@pytest.mark.parametrize("step", ["listener.no_delay", "connection.peer_certificate", "connection.decode_body"])
async def test_an_unexpected_exception_while_a_connection_opens_ends_only_that_connection(directory, step, caplog):
    async with client_port(directory) as (_, inbox, address):
        with pytest.MonkeyPatch.context() as patch, suppress(ConnectionError):
            patch.setattr(f"bft.net.{step}", Mock(side_effect=KeyError(1)))
            reader, writer = await connect(address, client_context(directory))
            writer.write(HELLO)
            await read_to_end(reader)
            writer.transport.abort()
        _, writer = await connect(address, client_context(directory))
        writer.write(HELLO + QUERY)
        await until(inbox.has_frames)
        writer.transport.abort()
    assert [record.message for record in caplog.records if record.name == "asyncio"] == []


async def test_a_certificate_of_the_ca_with_a_further_extension_gets_no_connection(directory):
    """TLS accepts the certificate; a registration would not."""
    authority = CertificateAuthority.load(directory / "ca")
    path = directory / "clients" / "test" / "client.crt"
    body, _ = asn1.body_and_signature(Certificate.from_pem(path.read_bytes()).der)
    *fields, extensions = asn1.split(body)
    first, *others = asn1.split(asn1.content_of(extensions))
    unknown = asn1.extension(99, asn1.sequence())
    body = asn1.sequence(*fields, asn1.element(0xA3, asn1.sequence(first, unknown, *others)))
    path.write_text(ssl.DER_cert_to_PEM_cert(asn1.signed(body, authority._key.sign(body))))
    async with client_port(directory) as (port, _, address):
        reader, writer = await connect(address, client_context(directory))
        assert await read_to_end(reader) == b""
        writer.transport.abort()
        assert port.listener.refused == {"identity": 1}
