"""Quirks of real clients and proxies that etcd supports although no specification requires it."""

import asyncio
import base64
import gzip
import os
import ssl
import tracemalloc
from collections import Counter

import aiohttp
import grpc
import ngh2
import pytest
from cryptography import x509

from bft.common.config import Address
from bft.gateways.etcd import health
from bft.gateways.etcd import messages as m
from bft.gateways.etcd.routes import Unary
from bft_crypto.ca import CertificateAuthority
from bft_crypto.keys import InvalidKey, PrivateKey
from tests.helpers.etcd.cluster import HarnessCluster, gateway_on
from tests.helpers.etcd.served import framed, free_address, http2_client, served, serving
from tests.helpers.nodes.fake_replicas import until
from tests.unit.gateways.etcd.certificates import credentials_for

PUT = "/etcdserverpb.KV/Put"


async def test_large_responses_on_concurrent_streams_are_interleaved():
    """libnghttp2 prefers the oldest stream.

    Without interleaving, under ngh2 0.3.0 a renewal waits for the whole of a large range, and the lease expires.
    """

    async def large(_):
        return m.PutRequest(value=bytes(4_000_000))

    async with served(Unary("test.Test/Large", "", m.Empty, large)) as address, http2_client(address) as client:
        client.session.update_settings({ngh2.Setting.INITIAL_WINDOW_SIZE: 1 << 30})
        streams, received = [client.post("/test.Test/Large", framed(m.Empty())) for _ in range(2)], Counter[int]()
        while received[streams[0]] < 4_000_000:
            event = await client.next(ngh2.DataReceived)
            received[event.stream_id] += len(event.data)
    assert received[streams[1]] > 3_000_000


async def test_campaign_trailers_include_the_empty_grpc_message_that_eetcd_expects():
    """eetcd 0.5 needs this."""
    async with served() as address, http2_client(address) as client:
        client.post("/v3electionpb.Election/Campaign", framed(m.CampaignRequest(name=b"election")))
        assert (await client.next(ngh2.TrailersReceived)).headers == ((b"grpc-status", b"0"), (b"grpc-message", b""))


async def test_a_socket_path_as_http2_authority_is_logged_with_a_workaround(caplog):
    """etcdctl 3.4 sends such calls."""
    async with served() as address, http2_client(address) as client:
        client.post(PUT, b"", **{":authority": "/run/etcd.sock"})
        await client.next(ngh2.StreamReset)
        await client.settle()
    assert "bare file name" in caplog.text


async def test_an_immediately_cancelled_call_is_not_logged(caplog):
    async with served() as address, http2_client(address) as client:
        stream = client.post(PUT, b"", is_last=False)
        first = client.session.data_to_send()
        client.session.reset_stream(stream)
        client.writer.write(first + client.session.data_to_send())
        await client.settle()
    assert not caplog.text


# --- TLS


def test_gateway_certificates_are_signed_with_ecdsa_for_java_11_compatibility(tmp_path):
    """OpenJDK 11.0.30 cannot verify an Ed25519 signature on a certificate."""
    root = x509.load_pem_x509_certificate(CertificateAuthority.create(tmp_path, "test").gateway_pem)
    later = CertificateAuthority.load(tmp_path).issue_gateway("gateway", ["127.0.0.1"], days=1)[1]
    for certificate in (root, x509.load_pem_x509_certificate(later)):
        assert certificate.signature_algorithm_oid == x509.SignatureAlgorithmOID.ECDSA_WITH_SHA256
        certificate.verify_directly_issued_by(root)


def test_two_cas_with_the_same_name_derive_different_gateway_root_certificates(tmp_path):
    pems = (CertificateAuthority.create(tmp_path / each, "test").gateway_pem for each in "ab")
    one, other = map(x509.load_pem_x509_certificate, pems)
    assert one.public_key() != other.public_key()
    assert one.subject != other.subject


def test_a_non_deterministic_signing_key_cannot_issue_gateway_certificates(tmp_path, monkeypatch):
    """Otherwise NAME-ca.crt would not verify NAME.crt."""
    ca = CertificateAuthority.create(tmp_path, "test")
    monkeypatch.setattr(PrivateKey, "sign", lambda *_: os.urandom(64))
    with pytest.raises(InvalidKey, match="not deterministic"):
        ca.issue_gateway("gateway", ["127.0.0.1"], days=1)


async def test_the_gateway_logs_a_hint_when_a_client_distrusts_its_ca(tmp_path, caplog):
    ca = CertificateAuthority.create(tmp_path, "test")
    async with served(credentials=credentials_for(tmp_path, ca)) as address:

        def connect() -> None:
            place = Address.parse(address)
            (tmp_path / "trusted").write_bytes(ca.pem)
            with pytest.raises(ssl.SSLCertVerificationError):
                ssl.get_server_certificate((place.host, place.port), ca_certs=str(tmp_path / "trusted"))

        await asyncio.to_thread(connect)
        await until(lambda: "NAME-ca.crt" in caplog.text)
    assert "UNKNOWN_CA" in caplog.text


# --- proxies


@pytest.mark.parametrize(
    ("path", "is_lost", "status"), [("/health", False, 200), ("/health", True, 503), ("/", True, 200)]
)
async def test_haproxy_can_run_health_checks_with_the_options_method(monkeypatch, path, is_lost, status):
    """HAProxy 2.6 checks health this way."""
    cluster, address = HarnessCluster(), free_address()
    if is_lost:
        monkeypatch.setattr(health, "PROBE_INTERVAL_S", 0.002)
        monkeypatch.setattr(cluster, "query", lambda *_, **__: asyncio.Future())
    async with gateway_on(cluster) as gateway, serving(gateway, address):
        reader, writer = await asyncio.open_connection("127.0.0.1", Address.parse(address).port)
        writer.write(f"OPTIONS {path} HTTP/1.0\r\n\r\n".encode())
        assert int((await reader.read()).split()[1]) == status
        writer.close()


# --- etcd 3.5


async def test_auth_status_reports_that_authentication_is_disabled():
    """etcdctl 3.5 makes this call."""
    async with served() as address, grpc.aio.insecure_channel(address) as channel:
        answer = m.AuthStatusResponse.FromString(await channel.unary_unary("/etcdserverpb.Auth/AuthStatus")(b""))
        async with aiohttp.request("POST", f"http://{address}/v3/auth/status") as response:
            assert (await response.json())["authRevision"] == "1"
    assert answer.header.revision
    assert not answer.enabled


async def test_a_gzip_compressed_request_is_served():
    async with served() as address, grpc.aio.insecure_channel(address, compression=grpc.Compression.Gzip) as channel:
        await channel.unary_unary(PUT)(m.PutRequest(key=b"a", value=bytes(100_000)).SerializeToString())
        found = await channel.unary_unary("/etcdserverpb.KV/Range")(m.RangeRequest(key=b"a").SerializeToString())
    assert m.RangeResponse.FromString(found).kvs[0].value == bytes(100_000)


@pytest.mark.parametrize(
    ("size", "end", "encoding", "status"),
    [(50_000_000, None, "gzip", 8), (1_600_000, None, "gzip", 3), (10, -1, "gzip", 13), (10, None, "snappy", 12)],
)
async def test_oversized_or_invalid_compressed_requests_are_rejected_with_bounded_memory(size, end, encoding, status):
    packed = gzip.compress(bytes(size))[:end]
    async with served() as address, http2_client(address) as client:
        tracemalloc.start()
        try:
            client.post(PUT, b"\1" + len(packed).to_bytes(4) + packed, **{"grpc-encoding": encoding})
            assert (b"grpc-status", b"%d" % status) in (await client.next(ngh2.ResponseReceived)).headers
            assert tracemalloc.get_traced_memory()[1] < 10_000_000
        finally:
            tracemalloc.stop()


async def test_a_grpc_health_watch_tracks_cluster_availability(monkeypatch):
    monkeypatch.setattr(health, "PROBE_INTERVAL_S", 0.05)
    cluster, address = HarnessCluster(), free_address()
    async with gateway_on(cluster) as gateway, serving(gateway, address), grpc.aio.insecure_channel(address) as channel:
        watch = channel.unary_stream("/grpc.health.v1.Health/Watch", None, m.HealthResponse.FromString)
        known, unknown = watch(b""), watch(m.HealthRequest(service="other").SerializeToString())
        statuses = [(await unknown.read()).status, (await known.read()).status]
        with monkeypatch.context() as lost:
            lost.setattr(cluster, "query", lambda *_, **__: asyncio.Future())
            statuses.append((await known.read()).status)
        statuses.append((await known.read()).status)
        assert known.cancel()
        assert unknown.cancel()
    assert statuses == [3, 1, 2, 1]


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
async def test_the_json_api_accepts_base64_with_line_breaks(line_end):
    """Ruby and Perl write base64 this way."""
    key, value = (base64.encodebytes(each).decode().replace("\n", line_end) for each in (b"a", bytes(100)))
    async with served() as address, aiohttp.ClientSession(f"http://{address}") as http:
        await http.post("/v3/kv/put", json={"key": key, "value": value}, raise_for_status=True)
        found = await (await http.post("/v3/kv/range", json={"key": key})).json()
    assert base64.b64decode(found["kvs"][0]["value"]) == bytes(100)
