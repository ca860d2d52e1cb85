"""Real TLS handshakes over loopback; above all, no data is exchanged without a certificate.

In TLS 1.3 a client may finish its handshake before the server rejects it, so these tests check what the server's
application could read and write, rather than whether connecting failed.
"""

import asyncio
import ssl
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import Certificate, InvalidCertificate, Role, Subject, verify_issued
from bft_crypto.keys import InvalidKey, PrivateKey
from bft_crypto.tls import client_context, peer_certificate, server_context, trust

X25519, X25519MLKEM768 = 0x001D, 0x11EC  # the numbers of these groups in TLS
KEY_SHARE = 51  # the number of this extension


@dataclass
class Files:
    """A CA's directory, with a replica's and a client's certificate and key."""

    directory: Path
    authority: CertificateAuthority

    def of(self, name):
        return {"certificate": self.directory / f"{name}.crt", "key": self.directory / f"{name}.key"}

    def listening(self, name="replica", *, trusting=()):
        return server_context(**self.of(name), authorities=[each.authority.public for each in trusting or [self]])


def issue(directory):
    files = Files(directory, CertificateAuthority.create(directory, "north"))
    for name in ("replica", "client"):
        key = PrivateKey.generate()
        key.save(directory / f"{name}.key")
        pem = (
            files.authority.issue_replica(key.public)
            if name == "replica"
            else files.authority.issue_client("alice", key.public)
        )
        (directory / f"{name}.crt").write_bytes(pem)
    return files


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return issue(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def stranger(tmp_path_factory):
    """The same names, certified by another CA."""
    return issue(tmp_path_factory.mktemp("stranger"))


@dataclass
class Seen:
    """The observations of the server's application."""

    peers: list[Certificate | None] = field(default_factory=list)
    received: bytes = b""


@asynccontextmanager
async def serving(context):
    """An application that sends a greeting as soon as connected, and records the bytes read."""
    seen = Seen()

    async def application(reader, writer):
        try:
            seen.peers.append(Certificate.from_der(peer_certificate(writer.get_extra_info("ssl_object"))))
            writer.write(b"secret")
            seen.received += await reader.read(100)
        except InvalidCertificate:
            seen.peers.append(None)
        except OSError:
            pass
        finally:
            writer.close()

    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda loop, context: None)  # refused handshakes are expected here
    server = await asyncio.start_server(application, "127.0.0.1", 0, ssl=context)
    try:
        yield server.sockets[0].getsockname()[1], seen
    finally:
        server.close()
        await asyncio.sleep(0.05)  # lets the transports of refused connections close


async def talk(port, context, *, server_hostname=None):
    """Connect, send, and return (the bytes read, the transport's ssl object); raises the connection's errors."""
    reader, writer = await asyncio.open_connection(
        "127.0.0.1", port, ssl=context, server_hostname=server_hostname or ""
    )
    try:
        writer.write(b"hello")
        read = await reader.read(100)
        return read, writer.get_extra_info("ssl_object")
    finally:
        writer.close()


async def assert_nothing_passes(server, client):
    async with serving(server) as (port, seen):
        try:
            read, _ = await talk(port, client)
        except OSError:  # includes ssl.SSLError
            read = b""
    assert read == b""
    assert seen == Seen()


async def test_both_sides_learn_who_the_other_is(files):
    async with serving(files.listening()) as (port, seen):
        read, ssl_object = await talk(port, client_context(**files.of("client")))
        server = verify_issued(peer_certificate(ssl_object), [files.authority.public])
    assert read == b"secret"
    assert seen.received == b"hello"
    assert server.pem == files.of("replica")["certificate"].read_bytes()
    assert [peer.subject_identity for peer in seen.peers] == [Subject(Role.CLIENT, "north/alice")]


async def test_the_connection_is_tls_1_3_and_cannot_be_resumed(files):
    async with serving(files.listening()) as (port, _):
        _, ssl_object = await talk(port, client_context(**files.of("client")))
    assert ssl_object.version() == "TLSv1.3"
    assert ssl_object.compression() is None
    assert not ssl_object.session.has_ticket


def negotiated_group(server: ssl.SSLContext, client: ssl.SSLContext) -> int:
    """The group of the key share in the ServerHello.  RFC 8446 §4.1.3"""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    for side in (client.wrap_bio(to_client, to_server), server.wrap_bio(to_server, to_client, server_side=True)):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    hello = to_client.read()
    at = 44 + hello[43] + 5  # after the headers, version, random, session id, cipher, compression and a length
    while int.from_bytes(hello[at : at + 2]) != KEY_SHARE:
        at += 4 + int.from_bytes(hello[at + 2 : at + 4])
    return int.from_bytes(hello[at + 4 : at + 6])


def test_the_key_exchange_is_post_quantum_if_openssl_supports_it(files):
    group = negotiated_group(files.listening(), client_context(**files.of("client")))
    if ssl.OPENSSL_VERSION_INFO >= (3, 5):
        assert group == X25519MLKEM768
    else:
        assert group == X25519


@pytest.mark.parametrize(("version", "pinned"), [((3, 0), True), ((3, 4), True), ((3, 5), False), ((4, 0), False)])
def test_x25519_is_pinned_only_for_openssl_without_post_quantum_support(files, monkeypatch, version, pinned):
    monkeypatch.setattr(ssl, "OPENSSL_VERSION_INFO", (*version, 0, 0, 0))
    monkeypatch.setattr(ssl.SSLContext, "set_ecdh_curve", pin := Mock())
    files.listening()
    assert pin.called == pinned


async def test_a_replica_connects_to_a_replica(files):
    async with serving(files.listening()) as (port, seen):
        read, _ = await talk(port, client_context(**files.of("replica")))
    assert read == b"secret"
    assert seen.peers[0].subject_identity.role is Role.REPLICA


async def test_a_client_without_a_certificate_cannot_exchange_any_data(files):
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    client.load_verify_locations(files.directory / "ca.crt")
    await assert_nothing_passes(files.listening(), client)


async def test_a_client_from_an_unknown_ca_cannot_exchange_any_data(files, stranger):
    client = client_context(**stranger.of("client"))
    await assert_nothing_passes(files.listening(), client)


async def test_the_client_checks_the_server_certificate_only_after_the_handshake(files, stranger):
    async with serving(stranger.listening(trusting=[files])) as (port, _):
        _, ssl_object = await talk(port, client_context(**files.of("client")))
    with pytest.raises(InvalidCertificate, match="any known CA of member north"):
        verify_issued(peer_certificate(ssl_object), [files.authority.public])


async def test_a_listener_accepts_clients_from_both_cas_of_one_member(files, stranger):
    """The two CAs have the same name, so OpenSSL has to choose by the key identifier."""
    async with serving(files.listening(trusting=[files, stranger])) as (port, _):
        for each in (files, stranger):
            read, _ = await talk(port, client_context(**each.of("client")))
            assert read == b"secret"


async def test_a_tls_1_2_client_cannot_exchange_any_data(files):
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    client.load_verify_locations(files.directory / "ca.crt")
    client.load_cert_chain(files.of("client")["certificate"], files.of("client")["key"])
    await assert_nothing_passes(files.listening(), client)


async def test_a_tls_1_2_server_is_refused(files):
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.maximum_version = ssl.TLSVersion.TLSv1_2
    server.load_cert_chain(files.of("replica")["certificate"], files.of("replica")["key"])
    await assert_nothing_passes(server, client_context(**files.of("client")))


async def test_plaintext_input_does_not_reach_the_application(files):
    async with serving(files.listening()) as (port, seen):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET / HTTP/1.1\r\n\r\n")
        answer = await reader.read(100)
        writer.close()
    assert b"secret" not in answer
    assert seen == Seen()


def test_no_peer_certificate_is_available_before_the_handshake(files):
    context = client_context(**files.of("client"))
    ssl_object = context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO())
    with pytest.raises(InvalidCertificate, match="handshake"):
        peer_certificate(ssl_object)


@pytest.mark.parametrize("make", [partial(server_context, authorities=()), client_context], ids=["server", "client"])
class TestFiles:
    def test_a_key_file_with_loose_permissions_is_rejected(self, tmp_path, make):
        files = issue(tmp_path)
        (tmp_path / "client.key").chmod(0o640)
        with pytest.raises(InvalidKey, match="chmod 600"):
            make(**files.of("client"))

    @pytest.mark.parametrize("part", ["certificate", "key"])
    def test_a_missing_file_raises_file_not_found(self, files, make, part):
        absent = files.directory / "absent"
        with pytest.raises(FileNotFoundError):
            make(**(files.of("client") | {part: absent}))

    def test_a_key_that_does_not_match_the_certificate_is_rejected(self, files, make):
        with pytest.raises(InvalidCertificate, match="matching private key"):
            make(**(files.of("client") | {"key": files.of("replica")["key"]}))

    def test_an_encrypted_key_is_refused_without_asking_for_a_password(self, files, make, tmp_path):
        from cryptography.hazmat.primitives.serialization import (
            BestAvailableEncryption,
            Encoding,
            PrivateFormat,
            load_pem_private_key,
        )

        key = load_pem_private_key(files.of("client")["key"].read_bytes(), None)
        pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret"))
        (tmp_path / "k").touch(mode=0o600)
        (tmp_path / "k").write_bytes(pem)
        with pytest.raises(InvalidCertificate):
            make(**(files.of("client") | {"key": tmp_path / "k"}))


def test_a_stale_openssl_error_does_not_prevent_loading_a_ca(files):
    """A failed look-up must leave no error in OpenSSL's queue for the loading of DER to raise."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with pytest.raises(ValueError, match="unknown object"):
        ssl.Purpose.fromname("no such purpose")
    trust(context, [files.authority.public])
    assert context.cert_store_stats()["x509_ca"] == 1
