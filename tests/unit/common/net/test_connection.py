"""Connections over real TLS on loopback: who is admitted, and resource limits below the framing layer."""

import asyncio
import select
import socket
import ssl
import struct
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import uvloop

from bft.common.codec import (
    FIRST_WIRE_VERSION,
    EpochProofs,
    Heartbeat,
    Hello,
    Limits,
    Query,
    alpn_protocols,
    encode_frame,
)
from bft.common.config import Address
from bft.common.config.replica import load_replica
from bft.common.net import connection as connections
from bft.common.net.connection import RECORD_BYTES, ConnectionSettings, TlsConnection
from bft.common.net.lazy_socket import LazySocket
from bft.common.net.listener import Listener
from bft.common.net.strangers import EVICTED, STRANGER_BYTES, STRANGERS_BYTES_MAX, Strangers
from bft.errors import EnvironmentFailure
from bft.kv import encode_get
from bft.protocol.messages import Batch, Bodies, FetchBatches, Refusal
from bft.protocol.rejections import Rejection
from bft.replica.node import Node
from bft_crypto import asn1, tls
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import Certificate, Role, Subject, pem_of
from tests.helpers.nodes.cluster import (
    give_new_key,
    home_of,
    identity_of,
    make_cluster,
    replica_config,
    replica_identity,
    running,
)
from tests.helpers.nodes.fake_replicas import until
from tests.helpers.nodes.proxy import proxy
from tests.helpers.nodes.raw_tls import RawTls
from tests.unit.common.net.hellos import CLUSTER, hello_of
from tests.unit.crypto.impersonation import CLAIMS, impersonation

HELLO = encode_frame(Hello(CLUSTER, 0, Role.CLIENT, "test"))
QUERY = encode_frame(Query(1, (encode_get(b"key"),)))
REVOKED = encode_frame(Refusal(0, 0, Rejection.REVOKED))
PROOFS = encode_frame(EpochProofs(b"proofs"))


@pytest.fixture
def directory(tmp_path):
    make_cluster(tmp_path, durability="memory")
    return tmp_path


@pytest.fixture
async def node(directory) -> AsyncIterator[Node]:
    """Replica 0, without peers."""
    async with running(replica_config(directory, 0)) as node:
        yield node


def client_context(directory: Path, name: str = "test") -> ssl.SSLContext:
    """A TLS context for any certificate, even one that a real client would refuse to use."""
    home = directory / "clients" / name
    return tls.client_context(certificate=home / "client.crt", key=home / "client.key", protocols=alpn_protocols())


@asynccontextmanager
async def sending(address: Address, context: ssl.SSLContext | None, data: bytes) -> AsyncIterator[asyncio.StreamReader]:
    reader, writer = await asyncio.open_connection(address.host, address.port, ssl=context)
    try:
        writer.write(data)
        yield reader
    finally:
        writer.transport.abort()


async def read_to_end(reader: asyncio.StreamReader) -> bytes:
    """The bytes that came before the other side closed."""
    data = b""
    with suppress(ConnectionError, ssl.SSLError):
        async with asyncio.timeout(30):
            while piece := await reader.read(1 << 16):
                data += piece
    return data


async def answer_to(address: Address, context: ssl.SSLContext | None, data: bytes) -> bytes:
    async with sending(address, context, data) as reader:
        return await read_to_end(reader)


async def refused(node: Node, port: str) -> dict[str, int]:
    await until(lambda: node.network.listeners[port].refused)
    assert not node.rounds.gate.received
    return dict(node.network.listeners[port].refused)


# --- between replicas


async def test_a_broken_connection_is_reestablished(directory, node):
    async with running(replica_config(directory, 1)) as peer:
        await until(lambda: node.rounds.connections.is_connected(1))
        before = node.rounds.connections.outbound[1]
        await until(lambda: 0 in peer.rounds.connections.inbound)
        peer.rounds.connections.close(peer.rounds.connections.inbound[0])
        await until(lambda: node.rounds.connections.outbound.get(1) not in (None, before))


async def test_a_peer_displaces_a_clone_that_connected_first_and_the_status_names_the_clone(directory, node):
    anywhere = Address("127.0.0.1", 0)
    clone = replica_config(directory, 1, listen_peer=anywhere, listen_client=anywhere, data=directory / "clone")
    async with running(clone):
        await until(lambda: 1 in node.rounds.connections.inbound)
        of_clone = node.rounds.connections.inbound[1]
        async with running(replica_config(directory, 1)):
            await until(lambda: node.rounds.connections.standbys[1].clone_hosts)
            assert not of_clone.is_open
            assert list(node.status(needs_root=False)["peers"][0]["clones"]) == ["127.0.0.1"]


async def test_a_connection_forwarded_to_the_wrong_replica_does_not_displace_existing_ones(directory, node):
    """Regression: one member of four stopped the cluster this way; a misconfigured load balancer could have too."""
    async with running(replica_config(directory, 2)) as south:
        await until(lambda: south.rounds.connections.is_connected(0))
        true = south.rounds.connections.inbound[0]
        async with proxy(node.config.cluster.replicas[3].peer, south.config.listen_peer) as forwarder:
            await until(lambda: forwarder.connections >= 2 and "pinned" in node.network.dialers[3].last_error)
        assert true.is_open
        assert not south.rounds.connections.standbys[0].connections


@pytest.mark.parametrize("is_pinned", [False, True], ids=["a new key", "the pinned key under another member's name"])
async def test_a_peer_needs_its_pinned_key_certified_by_its_own_member(tmp_path, is_pinned):
    """A CA may certify any key as a replica of its member."""
    make_cluster(tmp_path, members=("north", "south"))
    if is_pinned:
        key = replica_identity(tmp_path, 1).key
        certificate = CertificateAuthority.load(tmp_path / "north" / "ca").issue_replica(key.public)
        (tmp_path / "replica-1" / "replica.crt").write_bytes(certificate)
    else:
        give_new_key(tmp_path, 1, "south")
    context = replica_identity(tmp_path, 1).client_contexts()[0]
    async with running(replica_config(tmp_path, 0)) as node:
        assert await answer_to(node.config.listen_peer, context, hello_of(tmp_path, 1)) == b""
        assert await refused(node, "peer") == {"identity": 1}


async def test_a_large_frame_is_not_resent_while_still_in_transit(directory, node):
    async with running(replica_config(directory, 1)) as peer:
        await until(lambda: node.rounds.connections.is_connected(1))
        for message in (*[Bodies((Batch(1, (), ()),) * 8000)] * 50, FetchBatches(0)):
            node.rounds.outgoing.send((1,), message)
        node.wake()
        await until(lambda: peer.rounds.gate.received["FETCH_BATCHES"])
        assert peer.rounds.gate.received["BODIES"] == 1


# --- certificates


@pytest.mark.parametrize(("forger", "victim"), [("north", "south"), ("owner", "north"), ("north", "owner")])
async def test_a_member_cannot_impersonate_a_client_of_another_member(tmp_path, forger, victim):
    """TLS alone accepts a certificate of any member's CA."""
    make_cluster(tmp_path, n=1, members=(forger, victim))
    own, other = (CertificateAuthority.load(home_of(tmp_path, name) / "ca") for name in (forger, victim))
    home = home_of(tmp_path, forger)
    key, name = identity_of(home, "test").key, Subject.of(victim, Role.CLIENT, "alice").name
    frames = encode_frame(Hello(CLUSTER, 0, Role.CLIENT, name)) + QUERY

    def context_with(der: bytes) -> ssl.SSLContext:
        (home / "clients" / "test" / "client.crt").write_bytes(pem_of(der))
        return client_context(home)

    async with running(replica_config(tmp_path, 0)) as node:
        address = node.config.listen_client
        for claims in CLAIMS:
            assert await answer_to(address, context_with(impersonation(own, other, key.public, claims)), frames) == b""
        assert (await refused(node, "client"))["identity"]
        async with sending(address, context_with(impersonation(other, other, key.public)), frames):
            await until(lambda: node.rounds.gate.received)


@pytest.mark.parametrize(
    ("cluster", "epoch", "frames", "followed"),
    [
        (CLUSTER, 0, REVOKED, []),
        (CLUSTER, 0, PROOFS, []),
        ("another", 1, PROOFS, []),
        (CLUSTER, 1, REVOKED + PROOFS, []),
        (CLUSTER, 1, PROOFS + REVOKED + PROOFS, [b"proofs"]),
    ],
    ids=["an answer", "proofs in the same epoch", "proofs of another cluster", "an answer first", "proofs first"],
)
async def test_only_later_epoch_proofs_are_accepted_from_an_untrusted_server(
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
    settings = ConnectionSettings(config, own.subject, limits, limits.sdk, follow=proofs.append)
    async with await asyncio.start_server(listen, "127.0.0.1", 0, ssl=stranger.server_context()) as server:
        address = Address(*server.sockets[0].getsockname())
        await (await TlsConnection.dial(address, 0, own.context, settings, handler)).lost
        assert await heard in ((HELLO, b"") if (cluster, epoch) == (CLUSTER, 1) else (b"",))  # may be lost in a reset
    assert (handler.mock_calls, proofs) == ([], followed)


async def test_a_server_claiming_a_later_epoch_cannot_send_oversized_frames(directory):
    """Anybody can make that claim, and the largest frame between replicas is eleven megabytes."""
    config, own = replica_config(directory, 0).cluster, replica_identity(directory, 0)
    limits, held = Limits.of(config.parameters), list[int]()
    longest = max(limits.peer, key=limits.peer.__getitem__)
    hello = encode_frame(Hello(CLUSTER, 1, Role.REPLICA, "1"))

    async def listen(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(hello)
        writer.write(limits.peer[longest].to_bytes(4) + bytes((FIRST_WIRE_VERSION, longest)) + bytes(4 << 20))
        await read_to_end(reader)
        writer.transport.abort()

    settings = ConnectionSettings(config, own.subject, limits, limits.peer)
    context = replica_identity(directory, 1).server_context()
    async with await asyncio.start_server(listen, "127.0.0.1", 0, ssl=context) as server:
        address = Address(*server.sockets[0].getsockname())
        connection = await TlsConnection.dial(address, 1, own.client_contexts()[0], settings, Mock())
        while not connection.lost.done():
            held.append(connection.buffered_bytes)
            await asyncio.sleep(0)
    assert "bytes before the handshake" in connection.reason
    assert STRANGER_BYTES < max(held) < 2 << 20


async def test_a_client_is_rejected_on_the_peer_port(directory, node):
    frames = hello_of(directory, 1) + encode_frame(FetchBatches(0))
    assert await answer_to(node.config.listen_peer, client_context(directory), frames) == b""
    assert await refused(node, "peer") == {"identity": 1}


async def test_a_replica_is_rejected_on_the_client_port(directory, node):
    context = replica_identity(directory, 1).client_contexts()[0]
    assert await answer_to(node.config.listen_client, context, HELLO + QUERY) == b""
    assert await refused(node, "client") == {"identity": 1}


@pytest.mark.parametrize("has_certificate", [False, True], ids=["none", "of another CA"])
async def test_a_client_without_a_trusted_certificate_receives_no_data(directory, node, has_certificate):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if has_certificate:
        make_cluster(directory / "other", n=1)
        context = client_context(directory / "other")
    assert await answer_to(node.config.listen_client, context, HELLO + QUERY) == b""
    assert await refused(node, "client") == {"TLS handshake": 1}


async def test_a_certificate_with_an_unknown_extension_cannot_connect(directory, node):
    """TLS accepts the certificate; a registration would not."""
    authority = CertificateAuthority.load(directory / "ca")
    path = directory / "clients" / "test" / "client.crt"
    body, _ = asn1.body_and_signature(Certificate.from_pem(path.read_bytes()).der)
    *fields, extensions = asn1.split(body)
    first, *others = asn1.split(asn1.content_of(extensions))
    unknown = asn1.extension(99, asn1.sequence())
    body = asn1.sequence(*fields, asn1.element(0xA3, asn1.sequence(first, unknown, *others)))
    path.write_text(ssl.DER_cert_to_PEM_cert(asn1.signed(body, authority._key.sign(body))))
    assert await answer_to(node.config.listen_client, client_context(directory), b"") == b""
    assert await refused(node, "client") == {"identity": 1}


# --- garbage


GARBAGE = {
    "4 GiB": b"\xff\xff\xff\xff%c\x01" % FIRST_WIRE_VERSION,
    "version": b"\0\0\0\x04\x01\x01\x90\x90",
    "type": b"\0\0\0\x03%c\x63\x90" % FIRST_WIRE_VERSION,
    "http": b"GET / HTTP/1.1\r\n\r\n",
}


@pytest.mark.parametrize(
    "data",
    [*GARBAGE.values(), QUERY, encode_frame(Hello(CLUSTER, 0, Role.CLIENT, "somebody")) + QUERY],
    ids=[*GARBAGE, "no HELLO", "another name"],
)
async def test_a_connection_must_begin_with_a_hello_matching_its_certificate(directory, node, data):
    await answer_to(node.config.listen_client, client_context(directory), data)
    assert await refused(node, "client") == {"identity": 1}


@pytest.mark.parametrize("garbage", GARBAGE.values(), ids=list(GARBAGE))
async def test_garbage_input_closes_only_the_offending_connection(directory, node, garbage):
    async with sending(node.config.listen_client, client_context(directory), HELLO):
        await until(lambda: node.rounds.connections.of_clients)
        (good,) = node.rounds.connections.of_clients
        await answer_to(node.config.listen_client, client_context(directory), HELLO + garbage)
        await until(lambda: node.network.closed_for_cause["client"] == 1)
        await until(lambda: node.rounds.connections.of_clients == [good])


@pytest.mark.parametrize("step", ["peer_certificate", "decode_body"])
async def test_an_unexpected_exception_during_the_handshake_closes_only_that_connection(directory, node, step):
    with pytest.MonkeyPatch.context() as patch, suppress(ConnectionError):
        patch.setattr(connections, step, Mock(side_effect=KeyError(1)))
        await answer_to(node.config.listen_client, client_context(directory), HELLO)
    async with sending(node.config.listen_client, client_context(directory), HELLO + QUERY):
        await until(lambda: node.rounds.gate.received)


# --- unauthenticated connections


async def test_input_is_limited_until_the_handshake_completes(directory, node):
    """Otherwise each connection could buffer the largest frame, which is ten megabytes."""
    bounds = Limits.of(node.config.cluster.parameters).peer
    longest = max(bounds, key=bounds.__getitem__)
    frame = bounds[longest].to_bytes(4) + bytes((FIRST_WIRE_VERSION, longest)) + bytes(1 << 20)
    await answer_to(node.config.listen_peer, replica_identity(directory, 1).client_contexts()[0], frame)
    assert node.network.settings["peer"].traffic.received < 2 * connections.GREETING_BYTES_MAX


@pytest.mark.parametrize("trickles", [False, True])
async def test_an_unfinished_handshake_times_out(node, monkeypatch, trickles):
    monkeypatch.setattr(connections, "TICK_S", 0.02)
    reader, writer = await asyncio.open_connection(node.config.listen_client.host, node.config.listen_client.port)
    writer.write(b"\x16\x03\x01\x3f\xff" * trickles)
    ended = asyncio.ensure_future(read_to_end(reader))
    while not ended.done():
        writer.write(b"\0" * trickles)
        await asyncio.sleep(0.005)
    writer.close()
    assert await refused(node, "client") == {"TLS handshake": 1}


@pytest.mark.parametrize("port", ["peer", "client"])
async def test_idle_sockets_from_many_addresses_do_not_lock_out_clients(directory, node, port):
    """Regression: 128 addresses, all available in one IPv6 network, blocked a port for five seconds."""
    address, places = getattr(node.config, f"listen_{port}"), STRANGERS_BYTES_MAX // STRANGER_BYTES
    async with AsyncExitStack() as stack:
        for number in range(places + 10):
            source = f"127.{1 + number // 200}.{number % 200}.1", 0
            stack.enter_context(socket.create_connection((address.host, address.port), source_address=source))
        await until(lambda: node.network.listeners[port].refused[EVICTED] >= 10)
        async with sending(node.config.listen_client, client_context(directory), HELLO + QUERY):
            await until(lambda: node.rounds.gate.received)


async def test_an_unauthenticated_connection_can_be_evicted_right_after_a_reset(directory):
    """Closing writes a TLS alert, and the failed write reports input.  An exception would stop the replica."""
    identity = replica_identity(directory, 0)
    config = replica_config(directory, 0).cluster
    limits = Limits.of(config.parameters)

    def wake() -> None:
        asyncio.get_running_loop().call_soon(strangers.serve)

    strangers = Strangers(time, wake, bytes_max=2 * STRANGER_BYTES - 1)
    settings = ConnectionSettings(config, identity.subject, limits, limits.client, strangers=strangers)
    with socket.create_server(("127.0.0.1", 0)) as server:
        dialled = socket.create_connection(server.getsockname())
        sock, _ = server.accept()
    sock.setblocking(False)
    connection = TlsConnection(sock, "127.0.0.1", identity.server_context(), settings, Mock())
    with await asyncio.to_thread(client_context(directory).wrap_socket, dialled) as other_end:
        await until(lambda: connection.has_shaken_hands and not connection.is_readable)
        other_end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    select.select([sock], [], [], 30)  # wait for the reset, without letting the event loop notice it
    strangers.add(Mock(), "127.0.0.2")
    assert connection.reason == EVICTED
    assert connection.lost.done()


@pytest.mark.parametrize("has_given_up", [False, True])
async def test_a_handshake_is_answered_only_if_its_caller_is_still_waiting(directory, node, has_given_up):
    client_hello = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        client_context(directory).wrap_bio(ssl.MemoryBIO(), client_hello).do_handshake()
    with socket.create_connection((node.config.listen_client.host, node.config.listen_client.port), 30) as sock:
        sock.sendall(client_hello.read())
        if has_given_up:
            sock.shutdown(socket.SHUT_WR)
        answer = await asyncio.to_thread(sock.recv, 1)
    assert bool(answer) != has_given_up


async def test_other_work_runs_between_connections_that_are_slow_to_accept(monkeypatch):
    events: list[str] = []
    monkeypatch.setattr(time, "thread_time", lambda: 0.002 * len(events))

    def accept(sock: socket.socket, host: str) -> None:
        sock.close()
        events.append("accept")
        asyncio.get_running_loop().call_soon(events.append, "round")

    listener = Listener(socket.create_server(("127.0.0.1", 0)), accept)
    listener.socket.setblocking(False)
    for _ in range(2):
        socket.create_connection(listener.socket.getsockname()).close()
    listener.start()
    await until(lambda: len(events) == 4)
    listener.close()
    assert events == ["accept", "round"] * 2


async def test_a_port_conflict_error_mentions_the_setting_to_change(directory):
    config = replica_config(directory, 0)
    with socket.create_server((config.listen_peer.host, config.listen_peer.port)):
        node = Node(config)
        with pytest.raises(EnvironmentFailure, match=f"peer port {config.listen_peer} is in use.*listen_peer"):
            node.bind()
        await node.close()


# --- below the framing layer


@asynccontextmanager
async def accepted(directory: Path) -> AsyncIterator[tuple[TlsConnection, RawTls]]:
    """Yield an open connection that only the test reads from, and the client's end of it."""
    identity, config = replica_identity(directory, 0), replica_config(directory, 0).cluster
    limits = Limits.of(config.parameters)
    settings = ConnectionSettings(config, identity.subject, limits, limits.client, piece_bytes=RECORD_BYTES)
    with socket.create_server(("127.0.0.1", 0)) as server:
        address, own = Address(*server.getsockname()), identity_of(directory, "test")
        dialling = asyncio.ensure_future(RawTls.dial(address, own.context, config, own.subject))
        sock, _ = await asyncio.to_thread(server.accept)
    sock.setblocking(False)
    connection = TlsConnection(sock, "", identity.server_context(), settings, Mock())
    client = await dialling
    try:
        await connection.begun
        yield connection, client
    finally:
        connection.close()
        client.close()


async def test_one_read_decrypts_a_bounded_number_of_tiny_tls_records(directory):
    async with accepted(directory) as (connection, client):
        before = connection._settings.traffic.received
        await client.write(client.unfinished_frame(1 << 20) + client.records(2000))
        await until(lambda: connection.is_readable)
        assert connection.read() == []
        assert 0 < connection._settings.traffic.received - before < RECORD_BYTES // 20
        assert connection.is_readable
        assert connection.unfinished_bytes > 1 << 20


async def test_one_read_returns_a_bounded_number_of_frames_and_no_heartbeat(directory):
    async with accepted(directory) as (connection, client):
        await client.write(client.encrypt((encode_frame(Heartbeat()) + QUERY) * 200))
        counts: list[int] = []
        while sum(counts) < 200:
            await until(lambda: connection.is_readable)
            counts.append(len(connection.read()))
        assert (max(counts), sum(counts), connection.is_readable) == (32, 200, False)


async def test_a_closed_connection_does_not_become_readable_again(directory):
    """Its owner keeps reading while it is readable, so a damaged record could keep the event loop busy forever."""
    async with accepted(directory) as (connection, client):
        damaged = client.encrypt(QUERY)[:-16] + bytes(16)
        await client.write(damaged + client.encrypt(QUERY))
        await until(lambda: connection.is_readable)
        connection.read()
        connection.close()
        assert connection.read() == []
        assert not connection.is_readable


@pytest.mark.parametrize("ending", ["close_notify", "a damaged record"])
@pytest.mark.parametrize("last_frames", [b"", QUERY, QUERY[:-1]], ids=["no frame", "a frame", "part of a frame"])
async def test_nothing_is_read_after_the_end_of_the_tls_stream(directory, ending, last_frames):
    """Regression: every byte after close_notify stayed in memory without being accounted for."""
    async with accepted(directory) as (connection, client):
        records = client.encrypt(last_frames) if last_frames else b""
        end = client.close_notify() if ending == "close_notify" else client.encrypt(QUERY)[:-16] + bytes(16)
        before = connection._received_bytes
        await client.write(records + end + bytes(2 * RECORD_BYTES))
        frames = []
        while connection.is_open:
            await until(lambda: connection.is_readable)
            frames += connection.read()
            assert connection._received_bytes - before <= RECORD_BYTES
        assert len(frames) == (last_frames == QUERY)


async def test_only_a_connection_that_was_quiet_for_a_whole_tick_gets_a_heartbeat(directory, monkeypatch):
    monkeypatch.setattr(connections, "TICK_S", 3600)
    async with accepted(directory) as (connection, _):
        traffic = connection._settings.traffic
        heartbeats = []
        for is_busy in (True, True, False, False, False):
            if is_busy:
                connection.send(QUERY)
                connection.flush()
            before = traffic.sent
            connection._timer.cancel()
            connection._on_tick()
            heartbeats.append(traffic.sent > before)
        assert heartbeats == [False, False, True, False, True]


def test_connections_that_begin_at_any_time_share_four_wake_ups_a_second(monkeypatch):
    phases = set()
    for now in [1_800_000_000 + each / 100 for each in range(300)]:
        monkeypatch.setattr(time, "time", lambda now=now: now)
        assert abs(connections._until_tick_s() - connections.TICK_S) <= connections.TICK_S / 8
        phases.add((now + connections._until_tick_s()) % 1)
    assert len(phases) == 4


async def test_output_backlog_is_counted_and_stays_unencrypted_until_sent(directory):
    async with accepted(directory) as (connection, _):
        for number in range(16):
            connection.send(encode_frame(Heartbeat()).ljust(1 << 20, bytes([number])))
        while not connection._socket.unsent:
            connection.flush()
        assert len(connection._socket.unsent) < 2 * RECORD_BYTES
        assert connection.unsent_bytes >= (16 << 20) - connection._settings.traffic.sent > 0


async def test_a_peer_that_stops_reading_is_disconnected_despite_pending_input(directory, monkeypatch):
    """The replica stops reading when it cannot answer, so a suspended client would hold its tenant's share forever."""
    monkeypatch.setattr(connections, "TICK_S", 0.02)
    async with accepted(directory) as (connection, client):
        await client.write(client.encrypt(QUERY))
        await asyncio.sleep(3 * connections.SILENT_TICKS_MAX * 0.02)
        assert connection.is_open
        connection.send(bytes(32 << 20))
        await asyncio.wait_for(connection.lost, 30)
        assert connection.reason == connections.SILENT


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_the_next_heartbeat_detects_a_reset_that_followed_the_last_data(new_loop: Any):
    """uvloop 0.23 calls a reader once after a reset, where asyncio calls it until it is removed."""

    async def scene() -> tuple[bytes, bool]:
        with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as other:
            sock, readable = server.accept()[0], asyncio.Event()
            sock.setblocking(False)
            lazy = LazySocket(sock, readable.set, lambda: None)
            other.sendall(b"last words")
            other.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await readable.wait()
        last = lazy.receive(100)
        readable.clear()
        lazy.write(b"heartbeat")
        await readable.wait()
        found = last + lazy.receive(100), lazy.has_ended
        lazy.close()
        return found

    with asyncio.Runner(loop_factory=new_loop) as runner:
        assert runner.run(scene()) == (b"last words", True)
