"""Serves etcd's interface over gRPC."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any, Final, TypeVar

import grpc
import grpc.aio
from google.protobuf.message import DecodeError

from bft.errors import BftError
from bft.etcd.descriptors import Message
from bft.etcd.errors import Refused, refusal_of
from bft.etcd.gateway import Gateway, Send
from bft.etcd.kv import KVService
from bft.etcd.leases import LeaseService
from bft.etcd.maintenance import MaintenanceService
from bft.etcd.messages import (
    CompactionRequest,
    DeleteRangeRequest,
    Empty,
    HashKVRequest,
    HealthRequest,
    LeaseGrantRequest,
    LeaseRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
    WatchRequest,
)
from bft.etcd.watches import WatchService

GRACE_S: Final = 10.0  # for unary calls in flight at shutdown
REQUEST_BYTES_MAX: Final = 2 << 20  # as in etcd: 1.5 MiB plus overhead
_OPTIONS: Final = [
    ("grpc.max_receive_message_length", 2 * REQUEST_BYTES_MAX),  # beyond this not even the text is etcd's
    ("grpc.max_send_message_length", -1),
    ("grpc.so_reuseport", 0),  # a second gateway on the same port is a mistake
    # Clients ping idle connections.  By default, gRPC takes the pings for an attack and closes the connections.
    ("grpc.http2.min_ping_interval_without_data_ms", 5000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_ping_strikes", 0),
]

_MEMBERSHIP: Final = ("MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote")
_USERS: Final = ("UserAdd", "UserGet", "UserDelete", "UserChangePassword", "UserGrantRole", "UserRevokeRole")
_ROLES: Final = ("RoleAdd", "RoleGet", "RoleDelete", "RoleGrantPermission", "RoleRevokePermission")

Request = TypeVar("Request", bound=Message)


class Streams:
    """The open streams. The gateway cancels the streams at shutdown, because clients reopen streams elsewhere."""

    def __init__(self) -> None:
        self._open: set[asyncio.Task[None]] = set()
        self._is_over = False

    def add(self, stream: asyncio.Task[None]) -> None:
        """Track a stream while the stream is open."""
        self._open.add(stream)
        stream.add_done_callback(self._open.discard)
        if self._is_over:
            stream.cancel()

    def cut(self) -> None:
        """End all streams, also future streams."""
        self._is_over = True
        for stream in self._open:
            stream.cancel()


class Services(grpc.GenericRpcHandler):  # type: ignore[misc]  # grpcio has no types
    """Routes a call to a handler by the call's path."""

    def __init__(self, gateway: Gateway) -> None:
        kv, leases, maintenance = KVService(gateway), LeaseService(gateway), MaintenanceService(gateway)
        watches = WatchService(gateway)
        self.streams = Streams()
        self._services: Final = {
            "etcdserverpb.KV": {
                "Range": _unary(RangeRequest, kv.range),
                "Put": _unary(PutRequest, kv.put),
                "DeleteRange": _unary(DeleteRangeRequest, kv.delete_range),
                "Txn": _unary(TxnRequest, kv.txn),
                "Compact": _unary(CompactionRequest, kv.compact),
            },
            "etcdserverpb.Watch": {"Watch": _stream(WatchRequest, watches.watch, self.streams)},
            "etcdserverpb.Lease": {
                "LeaseGrant": _unary(LeaseGrantRequest, leases.grant),
                "LeaseRevoke": _unary(LeaseRequest, leases.revoke),
                "LeaseKeepAlive": _stream(LeaseRequest, leases.keep_alive, self.streams),
                "LeaseTimeToLive": _unary(LeaseTimeToLiveRequest, leases.time_to_live),
                "LeaseLeases": _unary(Empty, leases.leases),
            },
            "etcdserverpb.Cluster": {
                "MemberList": _unary(Empty, maintenance.member_list),
                **dict.fromkeys(_MEMBERSHIP, _unimplemented("`bft cluster reconfigure` changes the replicas")),
            },
            "etcdserverpb.Maintenance": {
                "Alarm": _unary(Empty, maintenance.alarm),
                "Status": _unary(Empty, maintenance.status),
                "Defragment": _unary(Empty, maintenance.defragment),
                "Hash": _unary(Empty, maintenance.hash),
                "HashKV": _unary(HashKVRequest, maintenance.hash_kv),
                "Snapshot": _unimplemented("a snapshot of this store is made with `bft backup`"),
                "MoveLeader": _unimplemented("the replicas choose their primary; `bft cluster restart` replaces it"),
            },
            "etcdserverpb.Auth": {
                "Authenticate": _unary(Empty, maintenance.authenticate),
                "AuthEnable": _unary(Empty, maintenance.auth_enable),
                "AuthDisable": _unary(Empty, maintenance.no_auth),
                "UserList": _unary(Empty, maintenance.no_auth),
                "RoleList": _unary(Empty, maintenance.no_auth),
                **dict.fromkeys(
                    (*_USERS, *_ROLES), _unimplemented("`bft rights` says who may read and write which keys")
                ),
            },
            "grpc.health.v1.Health": {"Check": _unary(HealthRequest, maintenance.health)},
        }

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        """The handler of the call."""
        path: str = handler_call_details.method
        service, _, method = path.removeprefix("/").partition("/")
        methods = self._services.get(service)
        if methods is None:
            return _unimplemented(f"unknown service {service}")
        return methods.get(method) or _unimplemented(f"unknown method {method} for service {service}")


@asynccontextmanager
async def serving(
    gateway: Gateway, address: str, credentials: grpc.ServerCredentials | None = None
) -> AsyncIterator[Streams]:
    """Serve at an address in gRPC's notation until the block ends. Raises RuntimeError if binding fails.

    At shutdown streams are cancelled at once.  Unary calls may finish, because a client without a response does not
    know whether a write executed.
    """
    server = grpc.aio.server(options=_OPTIONS)
    services = Services(gateway)
    server.add_generic_rpc_handlers((services,))
    if credentials is None:
        server.add_insecure_port(address)
    else:
        server.add_secure_port(address, credentials)
    await server.start()
    try:
        yield services.streams
    finally:
        services.streams.cut()
        await server.stop(GRACE_S)


# --- calls ------------------------------------------------------------------------------------------------------------


def _unary(kind: type[Request], function: Callable[[Request], Awaitable[Message]]) -> grpc.RpcMethodHandler:
    async def answer(data: bytes, context: grpc.aio.ServicerContext) -> bytes:
        try:
            return (await function(_decoded(kind, data))).SerializeToString()
        except (Refused, BftError) as error:
            await _refuse(context, error)
            raise AssertionError from error  # `_refuse` aborted the call

    return grpc.unary_unary_rpc_method_handler(answer)


def _stream(
    kind: type[Request],
    function: Callable[[AsyncIterator[Request], Send], Awaitable[None]],
    streams: Streams,
) -> grpc.RpcMethodHandler:
    async def answer(requests: AsyncIterator[bytes], context: grpc.aio.ServicerContext) -> None:
        async def decoded() -> AsyncIterator[Request]:
            async for data in requests:
                yield _decoded(kind, data)

        async def send(message: Message) -> None:
            await context.write(message.SerializeToString())

        serving = asyncio.ensure_future(function(decoded(), send))
        streams.add(serving)
        try:
            await asyncio.wait([serving])
            if serving.cancelled():  # not by the client: the gateway ends
                await context.abort(grpc.StatusCode.UNAVAILABLE, "etcdserver: server stopped")
            serving.result()
        except* (Refused, BftError) as group:
            await _refuse(context, group.exceptions[0])
        finally:
            serving.cancel()

    return grpc.stream_stream_rpc_method_handler(answer)


def _unimplemented(text: str) -> grpc.RpcMethodHandler:
    async def answer(_: AsyncIterator[bytes], context: grpc.aio.ServicerContext) -> None:
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, text)

    return grpc.stream_stream_rpc_method_handler(answer)


def _decoded(kind: type[Request], data: bytes) -> Request:
    if len(data) > REQUEST_BYTES_MAX:
        text = f"grpc: received message larger than max ({len(data)} vs. {REQUEST_BYTES_MAX})"
        raise Refused(grpc.StatusCode.RESOURCE_EXHAUSTED, text)
    try:
        return kind.FromString(data)
    except DecodeError:
        raise Refused(grpc.StatusCode.INTERNAL, "grpc: error unmarshalling request") from None


async def _refuse(context: grpc.aio.ServicerContext, error: Any) -> None:
    refused = error if isinstance(error, Refused) else refusal_of(error)
    await context.abort(refused.status, refused.text)
