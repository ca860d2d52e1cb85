"""The messages of etcd's v3 API, with the field names, types and numbers that etcd's clients send and expect.

Fields and messages for features that the gateway does not support are omitted.
"""

from enum import IntEnum, unique
from typing import Final

from bft.gateways.etcd.descriptors import Message, message_classes, number

# --- keys -------------------------------------------------------------------------------------------------------------


class ResponseHeader(Message):
    """The header that is included in every response."""

    cluster_id: int = number(1)
    member_id: int = number(2)
    revision: int = number(3)
    raft_term: int = number(4)


class KeyValue(Message):
    """A key with its value, revisions, version and lease."""

    key: bytes = number(1)
    create_revision: int = number(2)
    mod_revision: int = number(3)
    version: int = number(4)
    value: bytes = number(5)
    lease: int = number(6)


@unique
class SortOrder(IntEnum):
    """How a range is sorted."""

    NONE = 0
    ASCEND = 1
    DESCEND = 2


@unique
class SortTarget(IntEnum):
    """The field by which a range is sorted."""

    KEY = 0
    VERSION = 1
    CREATE = 2
    MOD = 3
    VALUE = 4


class RangeRequest(Message):
    """A request to read keys.  `bft.gateways.etcd.checks.keys_of` explains `key` and `range_end`."""

    key: bytes = number(1)
    range_end: bytes = number(2)
    limit: int = number(3)
    revision: int = number(4)
    sort_order: SortOrder = number(5)
    sort_target: SortTarget = number(6)
    serializable: bool = number(7)
    keys_only: bool = number(8)
    count_only: bool = number(9)
    min_mod_revision: int = number(10)
    max_mod_revision: int = number(11)
    min_create_revision: int = number(12)
    max_create_revision: int = number(13)


class RangeResponse(Message):
    """The keys that were read."""

    header: ResponseHeader = number(1)
    kvs: list[KeyValue] = number(2)
    more: bool = number(3)
    count: int = number(4)


class PutRequest(Message):
    """A request to write a key."""

    key: bytes = number(1)
    value: bytes = number(2)
    lease: int = number(3)
    prev_kv: bool = number(4)
    ignore_value: bool = number(5)
    ignore_lease: bool = number(6)


class PutResponse(Message):
    """The response to a put."""

    header: ResponseHeader = number(1)
    prev_kv: KeyValue = number(2)


class DeleteRangeRequest(Message):
    """A request to delete a range of keys."""

    key: bytes = number(1)
    range_end: bytes = number(2)
    prev_kv: bool = number(3)


class DeleteRangeResponse(Message):
    """The response to a deletion, with the number of keys deleted."""

    header: ResponseHeader = number(1)
    deleted: int = number(2)
    prev_kvs: list[KeyValue] = number(3)


class RequestOp(Message):
    """One operation in a transaction."""

    request_range: RangeRequest = number(1, "request")
    request_put: PutRequest = number(2, "request")
    request_delete_range: DeleteRangeRequest = number(3, "request")
    request_txn: "TxnRequest" = number(4, "request")


class ResponseOp(Message):
    """The result of one operation in a transaction."""

    response_range: RangeResponse = number(1, "response")
    response_put: PutResponse = number(2, "response")
    response_delete_range: DeleteRangeResponse = number(3, "response")
    response_txn: "TxnResponse" = number(4, "response")


@unique
class CompareResult(IntEnum):
    """The comparison operator, with the stored field on its left-hand side."""

    EQUAL = 0
    GREATER = 1
    LESS = 2
    NOT_EQUAL = 3


@unique
class CompareTarget(IntEnum):
    """The field of an entry that is compared."""

    VERSION = 0
    CREATE = 1
    MOD = 2
    VALUE = 3
    LEASE = 4


class Compare(Message):
    """A condition of a transaction, on one key or on all keys of a range."""

    result: CompareResult = number(1)
    target: CompareTarget = number(2)
    key: bytes = number(3)
    version: int = number(4, "target_union")
    create_revision: int = number(5, "target_union")
    mod_revision: int = number(6, "target_union")
    value: bytes = number(7, "target_union")
    lease: int = number(8, "target_union")
    range_end: bytes = number(64)


class TxnRequest(Message):
    """A transaction, which executes `success` if all conditions hold and `failure` otherwise."""

    compare: list[Compare] = number(1)
    success: list[RequestOp] = number(2)
    failure: list[RequestOp] = number(3)


class TxnResponse(Message):
    """The result of a transaction."""

    header: ResponseHeader = number(1)
    succeeded: bool = number(2)
    responses: list[ResponseOp] = number(3)


class CompactionRequest(Message):
    """A request to discard the history before `revision`."""

    revision: int = number(1)
    physical: bool = number(2)


class HeaderOnly(Message):
    """A response that contains only a header, as for Compact, LeaseRevoke and Defragment."""

    header: ResponseHeader = number(1)


class Empty(Message):
    """A request whose fields, if any, the gateway ignores."""


# --- watches ----------------------------------------------------------------------------------------------------------


@unique
class EventType(IntEnum):
    """The kind of an event."""

    PUT = 0
    DELETE = 1


class Event(Message):
    """A change to one key."""

    type: EventType = number(1)
    kv: KeyValue = number(2)
    prev_kv: KeyValue = number(3)


@unique
class FilterType(IntEnum):
    """The kinds of events that a watch can filter out."""

    NOPUT = 0
    NODELETE = 1


class WatchCreateRequest(Message):
    """A request to create a watch."""

    key: bytes = number(1)
    range_end: bytes = number(2)
    start_revision: int = number(3)
    progress_notify: bool = number(4)
    filters: list[FilterType] = number(5)
    prev_kv: bool = number(6)
    watch_id: int = number(7)
    fragment: bool = number(8)


class WatchCancelRequest(Message):
    """A request to cancel a watch."""

    watch_id: int = number(1)


class WatchRequest(Message):
    """A message from the client on a watch stream."""

    create_request: WatchCreateRequest = number(1, "request_union")
    cancel_request: WatchCancelRequest = number(2, "request_union")
    progress_request: Empty = number(3, "request_union")


class WatchResponse(Message):
    """A message from the server on a watch stream."""

    header: ResponseHeader = number(1)
    watch_id: int = number(2)
    created: bool = number(3)
    canceled: bool = number(4)
    compact_revision: int = number(5)
    cancel_reason: str = number(6)
    fragment: bool = number(7)
    events: list[Event] = number(11)


# --- leases -----------------------------------------------------------------------------------------------------------


class LeaseGrantRequest(Message):
    """A request for a lease that lasts TTL seconds.  If ID is 0, the server chooses the ID."""

    TTL: int = number(1)
    ID: int = number(2)


class LeaseGrantResponse(Message):
    """The lease that was granted."""

    header: ResponseHeader = number(1)
    ID: int = number(2)
    TTL: int = number(3)


class LeaseRequest(Message):
    """A request to revoke or renew a lease."""

    ID: int = number(1)


class LeaseKeepAliveResponse(Message):
    """The new TTL of a renewed lease, or 0 if the lease does not exist."""

    header: ResponseHeader = number(1)
    ID: int = number(2)
    TTL: int = number(3)


class LeaseTimeToLiveRequest(Message):
    """A request for the remaining TTL of a lease."""

    ID: int = number(1)
    keys: bool = number(2)


class LeaseTimeToLiveResponse(Message):
    """The remaining TTL of a lease, or -1 if the lease does not exist."""

    header: ResponseHeader = number(1)
    ID: int = number(2)
    TTL: int = number(3)
    grantedTTL: int = number(4)  # noqa: N815  # etcd's name
    keys: list[bytes] = number(5)


class LeaseStatus(Message):
    """One entry in a list of leases."""

    ID: int = number(1)


class LeaseLeasesResponse(Message):
    """The list of all leases."""

    header: ResponseHeader = number(1)
    leases: list[LeaseStatus] = number(2)


# --- locks and elections ----------------------------------------------------------------------------------------------


class LockRequest(Message):
    """A request to acquire a lock, which is then held for as long as the lease lasts."""

    name: bytes = number(1)
    lease: int = number(2)


class LockResponse(Message):
    """The key that exists while the lock is held."""

    header: ResponseHeader = number(1)
    key: bytes = number(2)


class UnlockRequest(Message):
    """A request to release a lock."""

    key: bytes = number(1)


class CampaignRequest(Message):
    """A request to become the leader, with a value to publish to observers."""

    name: bytes = number(1)
    lease: int = number(2)
    value: bytes = number(3)


class LeaderKey(Message):
    """A candidate's place in an election; `rev` is the key's `create_revision`."""

    name: bytes = number(1)
    key: bytes = number(2)
    rev: int = number(3)
    lease: int = number(4)


class CampaignResponse(Message):
    """The response that tells a candidate that it is now the leader."""

    header: ResponseHeader = number(1)
    leader: LeaderKey = number(2)


class ProclaimRequest(Message):
    """A request to change the leader's value.  Without the value, it also serves as the request to resign."""

    leader: LeaderKey = number(1)
    value: bytes = number(2)


class LeaderRequest(Message):
    """A request for the current leader of an election."""

    name: bytes = number(1)


class LeaderResponse(Message):
    """The leader's key and value."""

    header: ResponseHeader = number(1)
    kv: KeyValue = number(2)


# --- the server -------------------------------------------------------------------------------------------------------


class Member(Message):
    """A server that clients may connect to."""

    ID: int = number(1)
    name: str = number(2)
    peerURLs: list[str] = number(3)  # noqa: N815  # etcd's name
    clientURLs: list[str] = number(4)  # noqa: N815


class MemberListResponse(Message):
    """The list of all members."""

    header: ResponseHeader = number(1)
    members: list[Member] = number(2)


@unique
class AlarmType(IntEnum):
    """The kind of an alarm."""

    NONE = 0
    NOSPACE = 1
    CORRUPT = 2


@unique
class AlarmAction(IntEnum):
    """The action that an alarm request performs."""

    GET = 0
    ACTIVATE = 1
    DEACTIVATE = 2


class AlarmRequest(Message):
    """A request to list, set or clear alarms."""

    action: AlarmAction = number(1)
    memberID: int = number(2)  # noqa: N815  # etcd's name
    alarm: AlarmType = number(3)


class AlarmMember(Message):
    """An alarm that is set for one member."""

    memberID: int = number(1)  # noqa: N815  # etcd's name
    alarm: AlarmType = number(2)


class AlarmResponse(Message):
    """The alarms that were listed, set or cleared."""

    header: ResponseHeader = number(1)
    alarms: list[AlarmMember] = number(2)


class StatusResponse(Message):
    """The status of the server."""

    header: ResponseHeader = number(1)
    version: str = number(2)
    dbSize: int = number(3)  # noqa: N815  # etcd's names
    leader: int = number(4)
    raftIndex: int = number(5)  # noqa: N815
    raftTerm: int = number(6)  # noqa: N815
    raftAppliedIndex: int = number(7)  # noqa: N815
    errors: list[str] = number(8)
    dbSizeInUse: int = number(9)  # noqa: N815


class HashKVRequest(Message):
    """A request for the hash of the store at a revision."""

    revision: int = number(1)


class HashKVResponse(Message):
    """The hash of the store at a revision."""

    header: ResponseHeader = number(1)
    hash: int = number(2)
    compact_revision: int = number(3)


class AuthStatusResponse(Message):
    """Whether clients have to authenticate."""

    header: ResponseHeader = number(1)
    enabled: bool = number(2)
    authRevision: int = number(3)  # noqa: N815


class HealthRequest(Message):
    """A request in gRPC's health checking protocol.  An empty name refers to all services."""

    service: str = number(1)


class HealthResponse(Message):
    """A response in gRPC's health checking protocol.  A status of 1 means SERVING."""

    status: int = number(1)


# From here on, each name refers to the protobuf class, while a type checker still sees the declaration above.
_DECLARED: Final = [kind for kind in Message.__subclasses__() if kind.__module__ == __name__]
globals().update(message_classes("bft.gateways.etcd", _DECLARED))
