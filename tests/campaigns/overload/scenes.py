"""The ways in which callers reach an overloaded cluster.  Replicas and gateways have their default settings."""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple
from unittest.mock import patch

import aiohttp
import grpc.aio

from bft import LeaseLost, kv
from bft.client import Client
from bft.errors import BftError
from bft.gateways.etcd.messages import LeaseGrantRequest, LeaseKeepAliveResponse, LeaseRequest
from bft.ops.free_addresses import free_base_port
from bft_bench.emulation.network import Profile
from bft_bench.helper import BFT
from bft_bench.load.caller import Caller
from bft_bench.options import BenchOptions
from bft_bench.systems import StoreSession
from bft_bench.systems.etcd import GatewaySystem, GrpcSession
from bft_bench.systems.pbft import PbftSystem
from tests.campaigns.overload.slow_service import SlowService
from tests.campaigns.overload.verdict import TIMEOUT_S

TTL_S: Final = 10  # the SDK's default
_LEASE: Final = 7
_RETRY_S: Final = 0.1


class Stage(NamedTuple):
    """A running cluster with its connected callers."""

    cluster: PbftSystem
    sessions: Sequence[StoreSession]
    hold_lease: Callable[[], Coroutine[Any, Any, None]] | None  # returns when the lease is lost


class Scene(NamedTuple):
    """A cluster and its load, and how to start them."""

    options: BenchOptions
    running: Callable[[Path, BenchOptions], AbstractAsyncContextManager[Stage]]


# --- the SDK


@asynccontextmanager
async def with_sdk(directory: Path, options: BenchOptions) -> AsyncIterator[Stage]:
    cluster = PbftSystem(directory, options)
    async with cluster.running(), AsyncExitStack() as stack:
        sessions = [await stack.enter_async_context(cluster.session(client)) for client in range(options.clients)]
        yield Stage(cluster, sessions, partial(_hold_with_sdk, sessions[0].client))


async def _hold_with_sdk(client: Client) -> None:
    with suppress(LeaseLost):
        async with client.lease(TTL_S) as lease:
            await lease.lost()


@asynccontextmanager
async def with_slow_service(directory: Path, options: BenchOptions) -> AsyncIterator[Stage]:
    """Let the replicas import the service by itself, because the package `tests` is too large for a release."""
    paths = filter(None, [os.environ.get("PYTHONPATH"), str(Path(__file__).parent)])
    with patch.dict(os.environ, PYTHONPATH=os.pathsep.join(paths)):
        async with with_sdk(directory, options) as stage:
            yield stage._replace(hold_lease=None)


async def compute(caller: Caller) -> None:
    await caller.service(SlowService).compute(caller.random.randrange(caller.keys))


# --- the gateways


async def renew_until_lost(renew: Callable[[], Awaitable[object]]) -> None:
    """Renew as the SDK does, and return one TTL after the last successful renewal was sent."""
    loop = asyncio.get_running_loop()
    with suppress(TimeoutError):
        async with asyncio.timeout(TTL_S) as validity:
            while True:
                sent_s = loop.time()
                try:
                    await renew()
                except BftError:
                    await asyncio.sleep(_RETRY_S)
                else:
                    validity.reschedule(sent_s + TTL_S)
                    await asyncio.sleep(TTL_S / 3)


class HttpSession:
    """Callers of `bft http`, each of which closes its connection when it gives up."""

    def __init__(self, http: aiohttp.ClientSession) -> None:
        self._http = http

    async def put(self, key: bytes, value: bytes) -> None:
        await self._call(kv.encode_put(key, value))

    async def get(self, key: bytes) -> bytes | None:
        raise NotImplementedError

    async def hold_lease(self) -> None:
        await self._call(kv.encode_lease_grant(_LEASE, TTL_S))
        await renew_until_lost(partial(self._call, kv.encode_lease_keep_alive(_LEASE)))

    async def _call(self, operation: bytes) -> None:
        try:
            async with asyncio.timeout(TIMEOUT_S), self._http.post("/call", data=operation) as response:
                body = await response.read()
        except (aiohttp.ClientError, TimeoutError) as error:
            raise BftError(f"no response: {error!r}") from error
        if not response.ok:
            raise BftError(f"{response.status} {body.decode()}")


@asynccontextmanager
async def with_http_gateway(directory: Path, options: BenchOptions) -> AsyncIterator[Stage]:
    cluster = PbftSystem(directory, options)
    address = f"127.0.0.1:{free_base_port(1)}"
    command = [*BFT, "http", str(directory), "--listen", address]
    async with cluster.running():
        with (directory / "server.log").open("wb") as log:
            gateway = await asyncio.create_subprocess_exec(
                *command, stdout=asyncio.subprocess.PIPE, stderr=log, start_new_session=True
            )
        try:
            if gateway.stdout is None or not await gateway.stdout.readline():
                raise BftError("the gateway did not start; see server.log")
            async with aiohttp.ClientSession(f"http://{address}", connector=aiohttp.TCPConnector(limit=0)) as http:
                session = HttpSession(http)
                yield Stage(cluster, [session], session.hold_lease)
        finally:
            with suppress(ProcessLookupError):
                gateway.kill()
            await gateway.wait()


@asynccontextmanager
async def with_etcd_gateway(directory: Path, options: BenchOptions) -> AsyncIterator[Stage]:
    gateway = GatewaySystem(directory, options)
    async with gateway.running(), gateway.session(0) as session:
        yield Stage(gateway.cluster, [session], partial(_hold_with_grpc, session))


async def _hold_with_grpc(session: GrpcSession) -> None:
    grant = session.channel.unary_unary("/etcdserverpb.Lease/LeaseGrant")
    keep_alive = session.channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")

    async def renew() -> None:
        stream = keep_alive([LeaseRequest(ID=_LEASE).SerializeToString()])
        try:
            answer = await stream.read()
        except grpc.aio.AioRpcError as error:
            raise BftError(error.details()) from error
        finally:
            stream.cancel()
        if answer is grpc.aio.EOF or LeaseKeepAliveResponse.FromString(answer).TTL <= 0:
            raise BftError("the lease was not renewed")

    await grant(LeaseGrantRequest(TTL=TTL_S, ID=_LEASE).SerializeToString(), timeout=TIMEOUT_S)
    await renew_until_lost(renew)


# The primary's uplink carries three copies of each value, so the limit is 50 puts a second for any number of clients.
# That is 8 Mbit/s for each backup, the slowest link that the retransmission of proposals allows for.
_SLOW_LINKS: Final = BenchOptions(clients=1, timeout_s=TIMEOUT_S, network=Profile(5, 24), value_size=20_000, keys=100)
_SLOW_SERVICE: Final = BenchOptions(
    clients=1, timeout_s=TIMEOUT_S, service="slow_service:SlowService", workload=f"{__name__}:compute"
)
SCENES: Final = {
    "one-client": Scene(_SLOW_LINKS, with_sdk),
    "many-clients": Scene(replace(_SLOW_LINKS, clients=200, identities=200, concurrency=200), with_sdk),
    "slow-service": Scene(_SLOW_SERVICE, with_slow_service),
    "http": Scene(_SLOW_LINKS, with_http_gateway),
    "etcd": Scene(_SLOW_LINKS, with_etcd_gateway),
}
