"""The table of etcd's methods, which is shared by the gRPC and JSON interfaces.

A handler can raise Refused or BftError, and is cancelled when its client disconnects.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from bft.gateways.etcd import messages as m
from bft.gateways.etcd.descriptors import Message
from bft.gateways.etcd.errors import GrpcStatus, Refused
from bft.gateways.etcd.feeds import Feeds
from bft.gateways.etcd.gateway import Gateway, Send
from bft.gateways.etcd.health import HealthService
from bft.gateways.etcd.kv import KVService
from bft.gateways.etcd.leases import LeaseService
from bft.gateways.etcd.locks import LockService
from bft.gateways.etcd.maintenance import MaintenanceService
from bft.gateways.etcd.watches import WatchService

_KEEP_ALIVE: Final = "etcdserverpb.Lease/LeaseKeepAlive"
_RENEWAL_PATHS: Final = (f"/{_KEEP_ALIVE}", "/v3/lease/keepalive", "/v3beta/lease/keepalive")
_RECONFIGURE: Final = (
    "etcd's membership changes are not supported: use `bft cluster reconfigure` to change the replicas"
)
_RIGHTS: Final = "etcd's users and roles are not supported: use `bft policy show` to see who can access which keys"
_UNIMPLEMENTED: Final = (
    ("Cluster/MemberAdd", "cluster/member/add", _RECONFIGURE),
    ("Cluster/MemberRemove", "cluster/member/remove", _RECONFIGURE),
    ("Cluster/MemberUpdate", "cluster/member/update", _RECONFIGURE),
    ("Cluster/MemberPromote", "cluster/member/promote", _RECONFIGURE),
    ("Maintenance/Snapshot", "maintenance/snapshot", "etcd snapshots are not supported: use `bft backup` instead"),
    (
        "Maintenance/MoveLeader",
        "maintenance/transfer-leadership",
        "the leader cannot be moved, because the replicas choose their primary: `bft cluster restart` replaces it",
    ),
    ("Maintenance/Downgrade", "maintenance/downgrade", "the gateway supports only one version of the etcd API"),
    ("Auth/UserAdd", "auth/user/add", _RIGHTS),
    ("Auth/UserGet", "auth/user/get", _RIGHTS),
    ("Auth/UserDelete", "auth/user/delete", _RIGHTS),
    ("Auth/UserChangePassword", "auth/user/changepw", _RIGHTS),
    ("Auth/UserGrantRole", "auth/user/grant", _RIGHTS),
    ("Auth/UserRevokeRole", "auth/user/revoke", _RIGHTS),
    ("Auth/RoleAdd", "auth/role/add", _RIGHTS),
    ("Auth/RoleGet", "auth/role/get", _RIGHTS),
    ("Auth/RoleDelete", "auth/role/delete", _RIGHTS),
    ("Auth/RoleGrantPermission", "auth/role/grant", _RIGHTS),
    ("Auth/RoleRevokePermission", "auth/role/revoke", _RIGHTS),
)


@dataclass(frozen=True, slots=True)
class _Method[Request: Message]:
    grpc_path: str  # package.Service/Method
    json_paths: str  # below /v3/, separated by spaces
    request: type[Request]


@dataclass(frozen=True, slots=True)
class Unary[Request: Message](_Method[Request]):
    """A method with one request and one response.  A gateway that is shutting down lets the call finish."""

    handler: Callable[[Request], Awaitable[Message]]


@dataclass(frozen=True, slots=True)
class Blocking[Request: Message](_Method[Request]):
    """A method with one response that may block indefinitely, such as Lock.  It is interrupted like a stream."""

    handler: Callable[[Request], Awaitable[Message]]


@dataclass(frozen=True, slots=True)
class ServerStream[Request: Message](_Method[Request]):
    """A method with one request and a stream of responses."""

    handler: Callable[[Request, Send], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class BidiStream[Request: Message](_Method[Request]):
    """A method with a stream of requests and a stream of responses."""

    handler: Callable[[AsyncIterator[Request], Send], Awaitable[None]]
    before_stop: Callable[[], Awaitable[None]] | None = None  # sends the last responses of all streams


type Route = Unary[Any] | Blocking[Any] | ServerStream[Any] | BidiStream[Any]


def renews_leases(target: str) -> bool:
    """Return whether a request for this path and query can do nothing but renew leases."""
    return target.partition("?")[0] in _RENEWAL_PATHS


def routes_of(gateway: Gateway, maintenance: MaintenanceService) -> list[Route]:
    """Create etcd's services for a gateway, and return a route for each of their methods."""
    kv = KVService(gateway)
    leases = LeaseService(gateway)
    feeds = Feeds(gateway)
    watches = WatchService(gateway, feeds)
    locks = LockService(gateway, feeds, leases)
    health = HealthService(maintenance.probe)
    return [
        Unary("etcdserverpb.KV/Range", "kv/range", m.RangeRequest, kv.range),
        Unary("etcdserverpb.KV/Put", "kv/put", m.PutRequest, kv.put),
        Unary("etcdserverpb.KV/DeleteRange", "kv/deleterange", m.DeleteRangeRequest, kv.delete_range),
        Unary("etcdserverpb.KV/Txn", "kv/txn", m.TxnRequest, kv.txn),
        Unary("etcdserverpb.KV/Compact", "kv/compaction", m.CompactionRequest, kv.compact),
        BidiStream("etcdserverpb.Watch/Watch", "watch", m.WatchRequest, watches.watch, watches.tell_positions),
        Unary("etcdserverpb.Lease/LeaseGrant", "lease/grant", m.LeaseGrantRequest, leases.grant),
        Unary("etcdserverpb.Lease/LeaseRevoke", "lease/revoke kv/lease/revoke", m.LeaseRequest, leases.revoke),
        BidiStream(_KEEP_ALIVE, "lease/keepalive", m.LeaseRequest, leases.keep_alive),
        Unary(
            "etcdserverpb.Lease/LeaseTimeToLive",
            "lease/timetolive kv/lease/timetolive",
            m.LeaseTimeToLiveRequest,
            leases.time_to_live,
        ),
        Unary("etcdserverpb.Lease/LeaseLeases", "lease/leases kv/lease/leases", m.Empty, leases.leases),
        Blocking("v3lockpb.Lock/Lock", "lock/lock", m.LockRequest, locks.lock),
        Unary("v3lockpb.Lock/Unlock", "lock/unlock", m.UnlockRequest, locks.unlock),
        Blocking("v3electionpb.Election/Campaign", "election/campaign", m.CampaignRequest, locks.campaign),
        Unary("v3electionpb.Election/Proclaim", "election/proclaim", m.ProclaimRequest, locks.proclaim),
        Unary("v3electionpb.Election/Leader", "election/leader", m.LeaderRequest, locks.leader),
        ServerStream("v3electionpb.Election/Observe", "election/observe", m.LeaderRequest, locks.observe),
        Unary("v3electionpb.Election/Resign", "election/resign", m.ProclaimRequest, locks.resign),
        Unary("etcdserverpb.Cluster/MemberList", "cluster/member/list", m.Empty, maintenance.member_list),
        Unary("etcdserverpb.Maintenance/Alarm", "maintenance/alarm", m.AlarmRequest, maintenance.alarm),
        Unary("etcdserverpb.Maintenance/Status", "maintenance/status", m.Empty, maintenance.status),
        Unary("etcdserverpb.Maintenance/Defragment", "maintenance/defragment", m.Empty, maintenance.defragment),
        Unary("etcdserverpb.Maintenance/Hash", "maintenance/hash", m.Empty, maintenance.hash),
        Unary("etcdserverpb.Maintenance/HashKV", "maintenance/hashkv", m.HashKVRequest, maintenance.hash_kv),
        Unary("etcdserverpb.Auth/Authenticate", "auth/authenticate", m.Empty, maintenance.authenticate),
        Unary("etcdserverpb.Auth/AuthEnable", "auth/enable", m.Empty, maintenance.auth_enable),
        Unary("etcdserverpb.Auth/AuthDisable", "auth/disable", m.Empty, maintenance.no_auth),
        Unary("etcdserverpb.Auth/AuthStatus", "auth/status", m.Empty, maintenance.auth_status),
        Unary("etcdserverpb.Auth/UserList", "auth/user/list", m.Empty, maintenance.no_auth),
        Unary("etcdserverpb.Auth/RoleList", "auth/role/list", m.Empty, maintenance.no_auth),
        Unary("grpc.health.v1.Health/Check", "", m.HealthRequest, health.check),
        ServerStream("grpc.health.v1.Health/Watch", "", m.HealthRequest, health.watch),
        *_unimplemented(),
    ]


def _unimplemented() -> Iterator[Route]:
    for method, json_path, advice in _UNIMPLEMENTED:

        async def refuse(_: m.Empty, advice: str = advice) -> Message:
            raise Refused(GrpcStatus.UNIMPLEMENTED, advice)

        yield Unary(f"etcdserverpb.{method}", json_path, m.Empty, refuse)
