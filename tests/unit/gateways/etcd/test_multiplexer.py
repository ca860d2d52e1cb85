"""The listener admits the right clients, and answers unknown and malformed calls as etcd does."""

import asyncio
import socket
import ssl
from pathlib import Path

import aiohttp
import grpc
import pytest

from bft import kv
from bft.errors import EnvironmentFailure
from bft.gateways.etcd import health
from bft.gateways.etcd import messages as m
from bft.gateways.etcd.errors import GrpcStatus, Refused
from bft.gateways.etcd.maintenance import MaintenanceService
from bft.gateways.etcd.routes import Unary
from bft_crypto.ca import CertificateAuthority
from bft_crypto.keys import PrivateKey
from tests.helpers.etcd.cluster import HarnessCluster, gateway_on
from tests.helpers.etcd.served import free_address, served, serving, status_of
from tests.unit.gateways.etcd.certificates import credentials_for, written


class SlowCluster(HarnessCluster):
    """A cluster that executes a put when the test says so."""

    def __init__(self) -> None:
        super().__init__()
        self.asked, self.answers = asyncio.Event(), asyncio.Event()

    async def call(self, operation, *, timeout=None):
        if operation[1] == kv.Opcode.PUT:
            self.asked.set()
            await self.answers.wait()
        return await super().call(operation, timeout=timeout)


async def test_grpc_is_served_over_a_unix_socket(tmp_path: Path):
    address = f"unix:{tmp_path}/etcd.sock"
    async with (
        gateway_on(HarnessCluster()) as gateway,
        serving(gateway, address),
        grpc.aio.insecure_channel(address) as channel,
    ):
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        answer = m.PutResponse.FromString(await put(m.PutRequest(key=b"a").SerializeToString()))
        assert answer.header.revision > 1

        assert await status_of(put(b"\xff")) == (grpc.StatusCode.INTERNAL, "grpc: error unmarshalling request")
        unknown = await status_of(channel.unary_unary("/etcdserverpb.KV/Nothing")(b""))
        assert unknown == (grpc.StatusCode.UNIMPLEMENTED, "unknown method Nothing for service etcdserverpb.KV")


async def test_a_unix_socket_is_replaced_only_if_nobody_listens_on_it(tmp_path: Path):
    path = tmp_path / "etcd.sock"
    with socket.socket(socket.AF_UNIX) as abandoned:
        abandoned.bind(str(path))
    async with gateway_on(HarnessCluster()) as gateway, serving(gateway, f"unix:{path}"):
        with pytest.raises(EnvironmentFailure, match="is in use"):
            async with serving(gateway, f"unix:{path}"):
                pass


async def test_an_idle_watch_receives_the_current_revision_before_shutdown(tmp_path: Path):
    address, cluster = f"unix:{tmp_path}/etcd.sock", HarnessCluster()
    async with gateway_on(cluster) as gateway, grpc.aio.insecure_channel(address) as channel:
        async with serving(gateway, address):
            watch = channel.stream_stream("/etcdserverpb.Watch/Watch")()
            await watch.write(m.WatchRequest(create_request=m.WatchCreateRequest(key=b"b")).SerializeToString())
            await watch.read()
            revision, told = cluster.put(b"other"), asyncio.ensure_future(watch.read())
        assert m.WatchResponse.FromString(await told).header.revision == revision


async def test_shutdown_completes_pending_writes_and_closes_watches(tmp_path: Path):
    """A client without a response does not know whether to repeat the write."""
    address, cluster = f"unix:{tmp_path}/etcd.sock", SlowCluster()
    async with gateway_on(cluster) as gateway, grpc.aio.insecure_channel(address) as channel:
        async with serving(gateway, address):
            watch = channel.stream_stream("/etcdserverpb.Watch/Watch")()
            await watch.write(m.WatchRequest(create_request=m.WatchCreateRequest(key=b"b")).SerializeToString())
            await watch.read()
            writing = channel.unary_unary("/etcdserverpb.KV/Put")(m.PutRequest(key=b"a").SerializeToString())
            await cluster.asked.wait()
            asyncio.get_running_loop().call_later(0.2, cluster.answers.set)
        assert m.PutResponse.FromString(await writing).header.revision > 1
        assert (await status_of(watch.read()))[0] is grpc.StatusCode.UNAVAILABLE


async def test_the_request_size_limit_matches_etcd_to_the_byte():
    """Measured with etcd 3.4.23."""
    largest = m.PutRequest(key=b"a", value=bytes(1_572_840))
    async with served() as address, grpc.aio.insecure_channel(address) as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        await put(largest.SerializeToString())
        largest.value += b"."
        refusal = await status_of(put(largest.SerializeToString()))
    assert refusal == (grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: request is too large")


async def test_an_error_message_reaches_the_client_unchanged():
    async def refuse(_):
        raise Refused(GrpcStatus.NOT_FOUND, "100%41 of\nKöln")

    async with served(Unary("a.B/C", "", m.Empty, refuse)) as address, grpc.aio.insecure_channel(address) as channel:
        assert await status_of(channel.unary_unary("/a.B/C")(b"")) == (grpc.StatusCode.NOT_FOUND, "100%41 of\nKöln")


async def test_a_watch_requiring_a_leader_ends_when_the_cluster_is_unreachable(monkeypatch):
    monkeypatch.setattr(health, "PROBE_INTERVAL_S", 0.002)
    monkeypatch.setattr(HarnessCluster, "query", lambda *_, **__: asyncio.Future())
    async with served() as address, grpc.aio.insecure_channel(address) as channel:
        watch = channel.stream_stream("/etcdserverpb.Watch/Watch")(metadata=[("hasleader", "true")])
        assert await status_of(watch.read()) == (grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")


async def test_the_member_list_contains_each_gateway_once_with_its_member_id():
    async with gateway_on(HarnessCluster()) as gateway:
        others = ["https://b:2379", gateway.address, "https://c:2379"]
        answer = await MaintenanceService(gateway, others).member_list(m.Empty())
    ids = {member.clientURLs[0]: member.ID for member in answer.members}
    assert list(ids) == sorted(others)
    assert len(set(ids.values())) == len(answer.members) == 3
    assert ids[gateway.address] == answer.header.member_id


async def test_tls_clients_need_an_admitted_certificate_from_a_trusted_ca(tmp_path: Path):
    ca = CertificateAuthority.create(tmp_path, "test")
    alice = ca.issue_gateway("alice", [], days=1)
    foreign = CertificateAuthority.create(tmp_path / "other", "test").issue_gateway("alice", [], days=1)
    async with served(credentials=credentials_for(tmp_path, ca, alice[1], foreign[1])) as address:

        async def outcome(key, certificate):
            mine = grpc.ssl_channel_credentials(ca.gateway_pem, key, certificate)
            async with grpc.aio.secure_channel(address, mine) as channel:
                try:
                    await channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", timeout=20)
                except grpc.aio.AioRpcError as error:
                    return error.code()
                return None

        assert await outcome(*alice) is None
        assert await outcome(None, None) is grpc.StatusCode.UNAVAILABLE
        assert await outcome(*foreign) is grpc.StatusCode.UNAVAILABLE
        assert await outcome(*ca.issue_gateway("alice", [], days=1)) is grpc.StatusCode.UNAVAILABLE  # a stolen CA key
        replica = PrivateKey.generate()  # a faulty replica must not use the store as a client
        certificate = ca.issue_replica(replica.public, ["localhost"])
        assert await outcome(replica.to_pem(), certificate) is grpc.StatusCode.UNAVAILABLE


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_json_over_tls_is_served_only_to_admitted_clients(tmp_path: Path, caplog, version):
    ca = CertificateAuthority.create(tmp_path, "test")
    alice, bob = (ca.issue_gateway(name, [], days=1) for name in ("alice", "bob"))
    async with served(credentials=credentials_for(tmp_path, ca, alice[1])) as address:

        async def etcd_version(pems):
            context = ssl.create_default_context(cadata=ca.gateway_pem.decode())
            context.maximum_version = version
            context.load_cert_chain(*written(tmp_path, "client", pems))
            async with aiohttp.ClientSession() as http, http.get(f"https://{address}/version", ssl=context) as answer:
                return tuple(map(int, (await answer.json())["etcdserver"].split(".")))

        assert await etcd_version(alice) >= (3, 5, 24)  # what kubeadm asks for
        with pytest.raises(aiohttp.ClientConnectionError):
            await etcd_version(bob)
    assert "'bob'" in caplog.text


async def test_no_call_fails_while_a_gateway_restarts():
    """Clients of etcd do not send a write twice, so a gateway that stops must serve the calls that still arrive."""
    address, is_over, done = free_address(), False, 0

    async def use(put) -> None:
        nonlocal done
        while not is_over:
            await put(m.PutRequest(key=b"a").SerializeToString(), wait_for_ready=True)
            done += 1

    again = [("grpc.initial_reconnect_backoff_ms", 100), ("grpc.min_reconnect_backoff_ms", 100)]
    async with (
        gateway_on(HarnessCluster()) as gateway,
        grpc.aio.insecure_channel(address, options=again) as channel,
    ):
        users = asyncio.gather(*(use(channel.unary_unary("/etcdserverpb.KV/Put")) for _ in range(8)))
        for number in range(3):
            async with serving(gateway, address):
                before = done
                while done < before + 20:  # noqa: ASYNC110 (the clients keep running)
                    await asyncio.sleep(0.01)
                if number == 2:
                    is_over = True
                    await users  # before the gateway stops, because a call would wait for the next one
