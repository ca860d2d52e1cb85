"""The server lets in the right clients, and answers unknown and broken calls as etcd does."""

import asyncio
from pathlib import Path

import grpc
import pytest

from bft import kv
from bft.etcd import messages as m
from bft.etcd.port import listening
from bft.etcd.server import serving
from bft.ops.ports import free_base_port
from bft_crypto.ca import CertificateAuthority
from bft_crypto.keys import PrivateKey
from tests.unit.etcd.cluster import HarnessCluster, gateway_on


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


async def status_of(call):
    with pytest.raises(grpc.aio.AioRpcError) as failed:
        await call
    return failed.value.code(), failed.value.details()


async def test_a_unix_socket_serves(tmp_path: Path):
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


async def test_at_the_end_a_write_is_finished_and_a_watch_is_cut(tmp_path: Path):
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


async def test_with_certificates_only_their_holders_are_served(tmp_path: Path):
    ca = CertificateAuthority.create(tmp_path, "test")
    other = CertificateAuthority.create(tmp_path / "other", "test")
    credentials = grpc.ssl_server_credentials([ca.issue_etcd("gateway", ["localhost"], days=1)], ca.pem, True)
    address = f"localhost:{free_base_port(1)}"
    async with gateway_on(HarnessCluster()) as gateway, serving(gateway, address, credentials):

        async def outcome(key, certificate):
            mine = grpc.ssl_channel_credentials(ca.pem, key, certificate)
            async with grpc.aio.secure_channel(address, mine) as channel:
                try:
                    await channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", timeout=20)
                except grpc.aio.AioRpcError as error:
                    return error.code()
                return None

        assert await outcome(*ca.issue_etcd("alice", [], days=1)) is None
        assert await outcome(None, None) is grpc.StatusCode.UNAVAILABLE
        assert await outcome(*other.issue_etcd("alice", [], days=1)) is grpc.StatusCode.UNAVAILABLE
        replica = PrivateKey.generate()  # a faulty replica must not use the store as a client
        certificate = ca.issue_replica(0, replica.public, ["localhost"])
        assert await outcome(replica.to_pem(), certificate) is grpc.StatusCode.UNAVAILABLE


async def test_no_call_is_refused_when_a_gateway_takes_the_place_of_another():
    """gRPC's library refuses calls that come while it stops, and clients of etcd do not send a write twice."""
    address, is_over, done = f"127.0.0.1:{free_base_port(1)}", False, 0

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
            async with listening(gateway, address, None):
                before = done
                while done < before + 20:  # noqa: ASYNC110 (the users go on)
                    await asyncio.sleep(0.01)
                if number == 2:
                    is_over = True
                    await users  # while a gateway is there: a call waits for one
