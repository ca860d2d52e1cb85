"""An etcd client that records raw answers, and normalises them so that two correct servers agree.

A revision is written as r1, r2, ... in ascending order within its case, a lease as L1, L2, ... in the order of
appearance, a key without its case's prefix.  Fields that have their default value are left out, as on the wire.
"""

import queue
import threading
from collections.abc import Iterable
from typing import Any

import grpc
from google.protobuf.message import Message

from bft.gateways.etcd import messages as m

OPTIONS = [("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1)]
REVISIONS = {"revision", "create_revision", "mod_revision", "compact_revision", "rev"}
PACKAGES = {"Lock": "v3lockpb", "Election": "v3electionpb"}  # for the services that are not in etcdserverpb
METHODS: dict[str, tuple[Any, Any]] = {
    "KV/Range": (m.RangeRequest, m.RangeResponse),
    "KV/Put": (m.PutRequest, m.PutResponse),
    "KV/DeleteRange": (m.DeleteRangeRequest, m.DeleteRangeResponse),
    "KV/Txn": (m.TxnRequest, m.TxnResponse),
    "KV/Compact": (m.CompactionRequest, m.HeaderOnly),
    "Watch/Watch": (m.WatchRequest, m.WatchResponse),
    "Lease/LeaseGrant": (m.LeaseGrantRequest, m.LeaseGrantResponse),
    "Lease/LeaseRevoke": (m.LeaseRequest, m.HeaderOnly),
    "Lease/LeaseKeepAlive": (m.LeaseRequest, m.LeaseKeepAliveResponse),
    "Lease/LeaseTimeToLive": (m.LeaseTimeToLiveRequest, m.LeaseTimeToLiveResponse),
    "Lease/LeaseLeases": (m.Empty, m.LeaseLeasesResponse),
    "Cluster/MemberList": (m.Empty, m.MemberListResponse),
    "Lock/Lock": (m.LockRequest, m.LockResponse),
    "Lock/Unlock": (m.UnlockRequest, m.HeaderOnly),
    "Election/Campaign": (m.CampaignRequest, m.CampaignResponse),
    "Election/Proclaim": (m.ProclaimRequest, m.HeaderOnly),
    "Election/Leader": (m.LeaderRequest, m.LeaderResponse),
    "Election/Observe": (m.LeaderRequest, m.LeaderResponse),
    "Election/Resign": (m.ProclaimRequest, m.HeaderOnly),
    "Maintenance/Alarm": (m.AlarmRequest, m.AlarmResponse),
    "Maintenance/Status": (m.Empty, m.StatusResponse),
    "Maintenance/Hash": (m.Empty, m.HashKVResponse),
    "Maintenance/HashKV": (m.HashKVRequest, m.HashKVResponse),
    "Maintenance/Defragment": (m.Empty, m.HeaderOnly),
    "Auth/Authenticate": (m.Empty, m.HeaderOnly),
    "Auth/AuthEnable": (m.Empty, m.HeaderOnly),
    "Auth/AuthDisable": (m.Empty, m.HeaderOnly),
    "Auth/AuthStatus": (m.Empty, m.HeaderOnly),
    "Auth/UserList": (m.Empty, m.HeaderOnly),
    "Auth/RoleList": (m.Empty, m.HeaderOnly),
}


def path_of(method):
    return f"/{PACKAGES.get(method.partition('/')[0], 'etcdserverpb')}.{method}"


class Rev(int):
    """A revision among the results, not a plain number."""


class Failure:
    """A gRPC error as a result."""

    def __init__(self, error):
        self.code, self.message = error.code().name, error.details()


class Stream:
    """One call with many requests and answers."""

    def __init__(self, channel, name):
        request, response = METHODS[name]
        self._requests: queue.Queue[Any] = queue.Queue()
        self._answers: queue.Queue[Any] = queue.Queue()
        open_call = channel.stream_stream(
            path_of(name),
            request_serializer=request.SerializeToString,
            response_deserializer=response.FromString,
        )
        self._call = open_call(iter(self._requests.get, None))
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self):
        try:
            for answer in self._call:
                self._answers.put(answer)
            self._answers.put("end of stream")
        except grpc.RpcError as error:
            self._answers.put(Failure(error))

    def send(self, message):
        self._requests.put(message)

    def next(self, timeout=20.0):
        """The next answer; "nothing" if none comes."""
        try:
            return self._answers.get(timeout=timeout)
        except queue.Empty:
            return "nothing"

    def half_close(self):
        self._requests.put(None)

    def close(self):
        self._requests.put(None)
        self._call.cancel()


class Watch(Stream):
    """A watch stream."""

    def __init__(self, case):
        super().__init__(case.channel, "Watch/Watch")
        self._case = case

    def ask(self, key, end=b"", **options):
        """Send a create request without waiting for its answer."""
        request = m.WatchCreateRequest(key=key, range_end=end, **options)
        self.send(m.WatchRequest(create_request=request))

    def create(self, key, end=b"", **options):
        """Send a create request, and return the frame that answers it."""
        self.ask(key, end, **options)
        return self.next()

    def cancel(self, watch_id):
        self.send(m.WatchRequest(cancel_request=m.WatchCancelRequest(watch_id=watch_id)))

    def progress(self):
        self.send(m.WatchRequest(progress_request=m.Empty()))

    def events(self, count):
        """The next `count` events, however they are spread over frames."""
        found: list[Any] = []
        while len(found) < count:
            frame = self.next()
            if not isinstance(frame, Message) or frame.canceled:
                return [*found, frame]
            found += frame.events
        return found

    def rest(self, sure=0):
        """The frames that come until the stream is quiet for a while; the first `sure` frames may take longer."""
        frames = [self.next() for _ in range(sure)]
        while (frame := self.next(self._case.patience)) != "nothing":
            frames.append(frame)
        return frames


# --- cases ------------------------------------------------------------------------------------------------------------


class Case:
    """The helpers of a case: short forms of the calls, under the case's key prefix."""

    patience = 0.1  # seconds to wait before concluding that there is no answer

    def __init__(self, channel, number):
        self.channel = channel
        self.prefix = b"conf/%015d/" % number  # the same length as in the recorded answers
        self.streams: list[Stream] = []

    def close(self):
        for stream in self.streams:
            stream.close()

    @property
    def end(self):
        """The first key after all keys with the prefix."""
        return self.prefix[:-1] + b"0"

    def k(self, name=""):
        return self.prefix + name.encode()

    def call(self, method, request=None, **fields):
        request_type, response_type = METHODS[method]
        message = request_type(**fields) if request is None else request
        rpc = self.channel.unary_unary(
            path_of(method),
            request_serializer=request_type.SerializeToString,
            response_deserializer=response_type.FromString,
        )
        try:
            return rpc(message, timeout=60)
        except grpc.RpcError as error:
            return Failure(error)

    def put(self, key, value="", **options):
        return self.call(
            "KV/Put", key=self._key(key), value=value.encode() if isinstance(value, str) else value, **options
        )

    def get(self, key, **options):
        return self.call("KV/Range", key=self._key(key), **options)

    def all(self, **options):
        return self.call("KV/Range", key=self.prefix, range_end=self.end, **options)

    def delete(self, key, **options):
        return self.call("KV/DeleteRange", key=self._key(key), **options)

    def delete_all(self, **options):
        return self.call("KV/DeleteRange", key=self.prefix, range_end=self.end, **options)

    def txn(self, compare=(), success=(), failure=()):
        return self.call("KV/Txn", compare=compare, success=success, failure=failure)

    def grant(self, ttl=600, lease=0):
        return self.call("Lease/LeaseGrant", TTL=ttl, ID=lease)

    def revoke(self, lease):
        return self.call("Lease/LeaseRevoke", ID=lease)

    def compact(self, revision, **options):
        return self.call("KV/Compact", revision=revision, **options)

    def fill(self, *names):
        """Put each name with itself as the value, and return the last answer's revision."""
        return [self.put(name, name) for name in names][-1].header.revision

    def begin(self, method, **fields):
        """Make a call that may wait; its answers are those of the returned stream."""
        stream = self.stream(method)
        stream.send(METHODS[method][0](**fields))
        stream.half_close()
        return stream

    def watch(self):
        watch = Watch(self)
        self.streams.append(watch)
        return watch

    def stream(self, name):
        stream = Stream(self.channel, name)
        self.streams.append(stream)
        return stream

    def _key(self, key):
        return self.k(key) if isinstance(key, str) else key

    # parts of a transaction

    def op_put(self, key, value="", **options):
        return m.RequestOp(request_put=m.PutRequest(key=self._key(key), value=value.encode(), **options))

    def op_get(self, key, **options):
        return m.RequestOp(request_range=m.RangeRequest(key=self._key(key), **options))

    def op_delete(self, key, **options):
        return m.RequestOp(request_delete_range=m.DeleteRangeRequest(key=self._key(key), **options))

    def op_txn(self, compare=(), success=(), failure=()):
        return m.RequestOp(request_txn=m.TxnRequest(compare=compare, success=success, failure=failure))

    def compare(self, key, target, result, **union):
        return m.Compare(key=self._key(key), target=target, result=result, **union)


def normalised(case, result):
    """The result as JSON, see the top of the file."""
    revisions: set[int] = set()
    _collect(result, revisions)
    return _Normal(case.prefix, {revision: f"r{place}" for place, revision in enumerate(sorted(revisions), 1)}).of(
        result
    )


def _collect(value, revisions):
    """Add the revisions in a result."""
    if isinstance(value, Message):
        for field, inner in value.ListFields():
            if field.name in REVISIONS and inner > 0:
                revisions.add(inner)
            elif field.message_type:
                _collect(inner, revisions)
    elif isinstance(value, Rev):
        revisions.add(int(value))
    elif isinstance(value, dict):
        _collect(list(value.values()), revisions)
    elif not isinstance(value, (str, bytes)) and isinstance(value, Iterable):
        for item in value:
            _collect(item, revisions)


class _Normal:
    """Writes the results of one case."""

    def __init__(self, prefix, ranks):
        self._prefix, self._ranks = prefix, ranks
        self._leases: dict[int, int | str] = {0: 0}

    def of(self, value):
        match value:
            case Failure():
                return {"error": value.code, "message": value.message}
            case Rev():
                return self._ranks[int(value)]
            case bytes():
                return self._text(value)
            case dict():
                return {name: self.of(item) for name, item in value.items()}
            case bool() | int() | str() | None:
                return value
            case Message() if value.DESCRIPTOR.name == "ResponseHeader":
                ids = [bool(number) for number in (value.cluster_id, value.member_id, value.raft_term)]
                revision = self._ranks.get(value.revision, value.revision)
                return {"revision": revision, "ids": ids[0] if len(set(ids)) == 1 else ids}
            case Message():
                is_lease = value.DESCRIPTOR.name.startswith("Lease")
                return {field.name: self._field(field, inner, is_lease) for field, inner in value.ListFields()}
        return [self.of(item) for item in value]

    def _field(self, field, value, is_lease):
        if field.name in REVISIONS:
            return self._ranks.get(value, value)
        if field.name == "lease" or (field.name == "ID" and is_lease):
            return self._leases.setdefault(value, f"L{len(self._leases)}")
        if field.enum_type:
            return field.enum_type.values_by_number[value].name
        return self.of(value)

    def _text(self, data):
        if len(data) > 200:
            return f"{len(data)} bytes"
        data = data.replace(self._prefix, b"~")
        try:
            decoded = data.decode()
        except UnicodeDecodeError:
            return "bytes " + data.hex()
        return decoded if decoded.isprintable() else "bytes " + data.hex()
