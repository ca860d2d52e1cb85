"""Systems that speak etcd's interface: `--system etcd`, and `--system gateway`, which is `bft etcd`.

The same load goes over gRPC to both: to three members of etcd with mutual TLS everywhere, and to a gateway on loopback
that speaks TLS to four replicas.  Both sync every write.
"""

import asyncio
import contextlib
import shutil
import signal
import sys
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import grpc
import grpc.aio

from bft.config import Address
from bft.errors import EnvironmentFailure, Timeout
from bft.etcd.messages import PutRequest, RangeRequest, RangeResponse, RequestOp, StatusResponse, TxnRequest
from bft.ops import launcher
from bft.ops.ports import free_base_port
from bft_bench.cluster import made
from bft_bench.disk import SlowDisk, prefix_for
from bft_bench.network import CLIENTS, Profile, links_to
from bft_bench.options import BenchOptions
from bft_bench.systems import System
from bft_crypto.ca import CERTIFICATE_FILE, CertificateAuthority
from bft_crypto.keys import PrivateKey

SERVER_CA_FILE: Final = "server-ca.crt"  # that clients trust
MEMBERS: Final = 3
_APART: Final = 100
_TIMEOUT_S: Final = 30.0  # the SDK's default
_START_S: Final = 120.0
_POLL_S: Final = 0.05
_QUOTA_BYTES_MIN: Final = 2 << 30


class _EtcdApiSystem(System):
    """Processes that serve etcd's interface."""

    can_be_slowed = True

    def __init__(self, directory: Path, *, network: Profile | None = None, disk: SlowDisk | None = None) -> None:
        super().__init__(directory, network=network, disk=disk)
        self.servers: list[asyncio.subprocess.Process] = []  # killed at the end of `running`

    async def spawn(self, command: Sequence[str]) -> asyncio.subprocess.Process:
        """Start a server."""
        with (self.directory / "server.log").open("ab") as log:
            return await asyncio.create_subprocess_exec(
                *command, stdout=log, stderr=log, env=launcher.replica_environment(), start_new_session=True
            )

    @contextlib.asynccontextmanager
    async def _serving(self, commands: Sequence[Sequence[str]]) -> AsyncIterator[list[int]]:
        """Run the commands, and wait until the first client is answered.  Raises EnvironmentFailure."""
        servers = self.servers = []
        try:
            for command in commands:
                servers.append(await self.spawn(command))  # noqa: PERF401 (each has to be killed if the next fails)
            await self._until_it_answers(servers)
            yield [server.pid for server in servers]
        finally:
            for server in servers:
                with contextlib.suppress(ProcessLookupError):
                    server.send_signal(signal.SIGKILL)
                await server.wait()

    async def _until_it_answers(self, servers: list[asyncio.subprocess.Process]) -> None:
        deadline = time.monotonic() + _START_S
        while True:
            with contextlib.suppress(Timeout):
                async with self.session(0) as session:  # a new channel has no backoff
                    await session.get(b"bench")
                return
            if time.monotonic() > deadline or any(server.returncode is not None for server in servers):
                log = await asyncio.to_thread((self.directory / "server.log").read_text, errors="replace")
                raise EnvironmentFailure(f"the system does not start: {(log.splitlines() or ['no output'])[-1]}")
            await asyncio.sleep(_POLL_S)


def quota_for(store_bytes: int) -> dict[str, int]:
    """The setting that gives etcd space for a store and its old versions."""
    return {"quota-backend-bytes": max(_QUOTA_BYTES_MIN, 8 * store_bytes)}


class EtcdSystem(_EtcdApiSystem):
    """Debian's package etcd-server, with the default settings except for `settings`."""

    def __init__(
        self,
        directory: Path,
        settings: Mapping[str, object] | None = None,
        *,
        network: Profile | None = None,
        disk: SlowDisk | None = None,
    ) -> None:
        super().__init__(directory, network=network, disk=disk)
        self._settings = settings or {}

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[list[int]]:
        """Start three members.  Raises BftError."""
        if shutil.which("etcd") is None:
            raise EnvironmentFailure("etcd is not installed: apt install etcd-server")
        base = free_base_port(MEMBERS, kinds=2, apart=_APART)
        self._write_files(base)
        async with contextlib.AsyncExitStack() as stack:
            if self.network is not None:
                # All peers dial the one address that a member advertises.  The proxy slows each connection separately.
                targets = {(number, number): Address("127.0.0.1", base + _APART + number) for number in range(MEMBERS)}
                targets |= {(CLIENTS, number): Address("127.0.0.1", base + number) for number in range(MEMBERS)}
                self.links = await stack.enter_async_context(links_to(targets, self.network, self.directory))
            dialled = [base + n if self.links is None else self.links.ports[CLIENTS, n] for n in range(MEMBERS)]
            await asyncio.to_thread((self.directory / "dialled").write_text, " ".join(map(str, dialled)))
            members = await stack.enter_async_context(self._serving(list(map(self.command, range(MEMBERS)))))
            await self._note_leader()
            yield members

    def session(self, client: int) -> contextlib.AbstractAsyncContextManager["GrpcSession"]:
        """Spread the clients over all members.  Client 0 gets the leader: a follower would add two message delays."""
        return self.session_at((self.leader + client) % MEMBERS)

    @contextlib.asynccontextmanager
    async def session_at(self, member: int) -> AsyncIterator["GrpcSession"]:
        """Connect to a member."""
        files = [self.directory / name for name in (SERVER_CA_FILE, "client.key", "client.crt", "dialled")]
        ca, key, certificate, ports = [await asyncio.to_thread(file.read_bytes) for file in files]
        credentials = grpc.ssl_channel_credentials(ca, key, certificate)
        async with grpc.aio.secure_channel(f"127.0.0.1:{int(ports.split()[member])}", credentials) as channel:
            yield GrpcSession(channel)

    @property
    def leader(self) -> int:
        """The member that led after the start."""
        return int((self.directory / "leader").read_text())

    async def _note_leader(self) -> None:
        for member in range(MEMBERS):
            async with self.session_at(member) as session:
                if await session.is_at_leader():
                    await asyncio.to_thread((self.directory / "leader").write_text, str(member))
                    return
        raise EnvironmentFailure("etcd lost its leader during the start: run again on a quieter machine")

    def _write_files(self, base: int) -> None:
        authority, key = CertificateAuthority.create(self.directory, "bench"), PrivateKey.generate()
        key.save(self.directory / "peer.key")
        (self.directory / "peer.crt").write_bytes(authority.issue_replica(key.public, ["127.0.0.1"]))
        for name, hosts in (("server", ["127.0.0.1"]), ("client", [])):
            private, certificate = authority.issue_gateway(name, hosts, days=1)
            (self.directory / f"{name}.key").write_bytes(private)
            (self.directory / f"{name}.crt").write_bytes(certificate)
        (self.directory / SERVER_CA_FILE).write_bytes(authority.gateway_pem)
        (self.directory / "port").write_text(str(base))
        (self.directory / "leader").write_text("0")  # until the first election is over

    def client_url(self, member: int) -> str:
        return f"https://127.0.0.1:{int((self.directory / 'port').read_text()) + member}"

    def peer_url(self, member: int) -> str:
        """The address that the member's peers dial."""
        if self.links is None:
            return self.client_url(_APART + member)
        return f"https://127.0.0.1:{self.links.ports[member, member]}"

    def command(self, number: int) -> list[str]:
        """The command line of a member."""
        peers, url = [self.peer_url(member) for member in range(MEMBERS)], self.client_url(number)
        options = {
            **self._settings,
            "name": f"m{number}",
            "data-dir": self.directory / f"m{number}",
            "listen-client-urls": url,
            "advertise-client-urls": url,
            "listen-peer-urls": self.client_url(_APART + number),
            "initial-advertise-peer-urls": peers[number],
            "initial-cluster": ",".join(f"m{member}={peer}" for member, peer in enumerate(peers)),
        }
        for kind, name in (("", "server"), ("peer-", "peer")):
            options[f"{kind}cert-file"] = self.directory / f"{name}.crt"
            options[f"{kind}key-file"] = self.directory / f"{name}.key"
            options[f"{kind}trusted-ca-file"] = self.directory / CERTIFICATE_FILE
            options[f"{kind}client-cert-auth"] = "true"
        return [*prefix_for(self.disk), "etcd", *(f"--{name}={value}" for name, value in options.items())]


class GatewaySystem(_EtcdApiSystem):
    """`bft etcd` in front of four replicas."""

    def __init__(
        self,
        directory: Path,
        *,
        store_mib: int | None = None,
        network: Profile | None = None,
        disk: SlowDisk | None = None,
    ) -> None:
        super().__init__(directory, network=network, disk=disk)
        self._store_mib = store_mib
        self._command: list[str] = []

    @property
    def pid(self) -> int:
        """The gateway's process."""
        return self.servers[0].pid

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[list[int]]:
        """Start the replicas and a single gateway, because all clients are on the same machine."""
        options = BenchOptions(network=self.network, disk=self.disk)
        async with made(options, self.directory / "cluster", store_mib=self._store_mib) as cluster:
            self.links = cluster.links
            address = f"127.0.0.1:{free_base_port(1)}"
            (self.directory / "address").write_text(address)
            bft = [sys.executable, "-P", "-m", "bft.cli.main"]
            self._command = [*bft, "etcd", str(cluster.directory), "--listen", address]
            async with self._serving([self._command]) as gateway:
                yield [*(pid for pid in cluster.pids() if pid is not None), *gateway]

    async def restart(self) -> float:
        """`kill -9` the gateway; return the seconds from the next start to the first answer.  Raises BftError."""
        self.servers[0].kill()
        await self.servers[0].wait()
        began = time.monotonic()
        self.servers[0] = await self.spawn(self._command)
        await self._until_it_answers(self.servers)
        return time.monotonic() - began

    @contextlib.asynccontextmanager
    async def session(self, client: int) -> AsyncIterator["GrpcSession"]:
        """Connect to the gateway."""
        address = await asyncio.to_thread((self.directory / "address").read_text)
        async with grpc.aio.insecure_channel(address) as channel:
            yield GrpcSession(channel)


class GrpcSession:
    """One client's connection."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._put = channel.unary_unary("/etcdserverpb.KV/Put")
        self._range = channel.unary_unary("/etcdserverpb.KV/Range")
        self._transaction = channel.unary_unary("/etcdserverpb.KV/Txn")
        self._status = channel.unary_unary("/etcdserverpb.Maintenance/Status")

    async def put(self, key: bytes, value: bytes) -> None:
        await self._call(self._put, PutRequest(key=key, value=value).SerializeToString())

    async def put_all(self, items: Sequence[tuple[bytes, bytes]]) -> None:
        """Write different keys in one transaction."""
        puts = [RequestOp(request_put=PutRequest(key=key, value=value)) for key, value in items]
        await self._call(self._transaction, TxnRequest(success=puts).SerializeToString())

    async def get(self, key: bytes) -> bytes | None:
        answer = await self.range(RangeRequest(key=key))
        return answer.kvs[0].value if answer.kvs else None

    async def range(self, request: RangeRequest) -> RangeResponse:
        return RangeResponse.FromString(await self._call(self._range, request.SerializeToString()))

    async def is_at_leader(self) -> bool:
        """Whether the connected member leads.  Waits for a member that is still starting."""
        status = StatusResponse.FromString(await self._call(self._status, b"", wait_for_ready=True))
        return status.leader == status.header.member_id

    async def _call(
        self, method: grpc.aio.UnaryUnaryMultiCallable, request: bytes, *, wait_for_ready: bool = False
    ) -> bytes:
        try:
            answer: bytes = await method(request, timeout=_TIMEOUT_S, wait_for_ready=wait_for_ready)
        except grpc.aio.AioRpcError as error:
            raise Timeout(f"etcd: {error.details()}", ambiguous=True) from error
        return answer
