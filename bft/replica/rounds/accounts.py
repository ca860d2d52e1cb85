"""Accounts that track how much time and memory a replica spends on each tenant and each peer.

**A party that reaches a limit has to wait.**  The replica stops reading from that party, and does not answer on a
connection that is not writable.  TCP then slows down that party without affecting anybody else.  A frame's bytes are
reserved when it starts to arrive, so a frame that has started can always finish.

**There is also a limit for all tenants together.**  At that limit, the tenant that uses the most loses a connection in
favour of a tenant that would still use less.  Otherwise the newcomer waits.  Peers are not subject to this limit, so no
tenant can delay their votes.
"""

from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterable
from enum import IntEnum
from typing import Final, NamedTuple

from msgspec import Struct

from bft.common.codec import Limits
from bft.common.net.allowance import Allowance
from bft.common.net.clock import Clock
from bft.common.net.strangers import STRANGERS_BYTES_MAX
from bft.protocol.cost import Tenant
from bft.protocol.messages import ReplicaId
from bft.replica.rounds.ports import Ports, Transport
from bft_crypto.certificates import Role
from bft_crypto.names import tenant_of


class Resource(IntEnum):
    """The resources that an account uses.  Each has its own limit, so waiting for one never keeps another full."""

    CONNECTIONS = 0
    INCOMING = 1  # bytes of frames that have started to arrive but have not been handled yet
    WAITING = 2  # bytes of waiting queries and watches
    OUTGOING = 3  # bytes of frames that are waiting for the disk or for the connection


CONNECTIONS, INCOMING, WAITING, OUTGOING = Resource


class ResourceLimits(NamedTuple):
    """A limit for each resource.  The fields are in the order of `Resource`, which can be used as an index."""

    connections: int
    incoming: int
    waiting: int
    outgoing: int

    @property
    def total_bytes(self) -> int:
        """The sum of the three limits that are measured in bytes."""
        return self.incoming + self.waiting + self.outgoing

    def with_incoming_at_least(self, size: int) -> ResourceLimits:
        """Return these limits, with `incoming` raised to `size` if it is lower."""
        return self._replace(incoming=max(self.incoming, size))


_MIB: Final = 1 << 20
TENANT_MAX: Final = ResourceLimits(connections=2048, incoming=8 * _MIB, waiting=12 * _MIB, outgoing=8 * _MIB)
TENANTS_MAX: Final = ResourceLimits(connections=2048, incoming=40 * _MIB, waiting=16 * _MIB, outgoing=32 * _MIB)
STANDBYS_MAX: Final = 4  # per peer, in addition to one connection in each direction
PEER_MAX: Final = ResourceLimits(connections=2 + STANDBYS_MAX, incoming=12 * _MIB, waiting=0, outgoing=12 * _MIB)
CONNECTION_BYTES: Final = 128 << 10  # memory per client connection: TLS, plus one piece in each direction
_FRAME_BYTES: Final = 128  # the memory of a frame, excluding its body
_NOTICED_BYTES: Final = 16 << 10  # freeing less than this does not wake the blocked connections


class Frame(Struct, frozen=True, gc=False):
    """A frame that has been read but not handled yet."""

    type: int
    body: bytes
    arrived_ns: int  # monotonic, minus the account's `charged_ns` at that time, to exclude delays caused by the sender


class Account:
    """The resource usage of one peer, or of one tenant across all its names, keys and connections."""

    def __init__(self, name: str, replica: ReplicaId | None, limits: ResourceLimits, total: list[int]) -> None:
        self.name: Final = name
        self.replica: Final = replica  # None for a tenant
        self.limits: Final = limits
        self.used: Final = [0] * len(Resource)
        self.total: Final = total  # the usage of all accounts that share a limit with this one
        self.charged_ns = 0  # the time charged to this party so far
        self.throttled_ns = 0  # how long `FairShare` has throttled this tenant so far
        self.allowance: Final = Allowance()  # only used for peers; tenants are throttled by `FairShare`
        self.connections: Final[dict[AccountedConnection, None]] = {}  # oldest first
        self.ready: Final[OrderedDict[AccountedConnection, None]] = OrderedDict()  # may have work, in serving order
        self.ready_ns = 0  # monotonic: when a tenant's account became ready
        self.blocked: Final[dict[AccountedConnection, None]] = {}  # connections that have work but no room for it


class AccountedConnection:
    """An open connection, together with the resources that it uses in its account."""

    def __init__(self, transport: Transport, account: Account, accounts: Accounts, clock: Clock) -> None:
        self._accounts: Final = accounts
        self._clock: Final = clock
        self.transport: Final = transport
        self.remote: Final = transport.remote
        self.account: Final = account
        self.used: Final = [0] * len(Resource)
        self.is_open = True
        self.frames: Final[deque[Frame]] = deque()
        self._reserved_bytes = 0  # the part of INCOMING that is reserved for the unfinished frame
        self.unsent_bytes = 0  # the part of OUTGOING that is buffered in the transport
        self.readable_ns = 0  # monotonic: when the unread bytes started to wait
        self.is_answering = False  # whether the last turn answered a waiting question

    def reserve(self) -> bool:
        """Reserve room for the whole frame that is arriving, if any.  Returns False if the account has no room."""
        if self._reserved_bytes:
            return True
        size = self.transport.unfinished_bytes
        if not self._accounts.has_room(self.account, INCOMING, size):
            return False
        if size:
            self._reserved_bytes = size
            self._accounts.add(self, INCOMING, size)
        return True

    def read(self) -> bool:
        """Read one piece of input, and add the frames that it completes to `frames`.  Call `reserve` first.

        Returns whether any frame was completed.  Afterwards, `readable_ns` is the time at which the read ended.
        """
        frames = self.transport.read()
        arrived_ns = self.readable_ns
        self.readable_ns = self._clock.monotonic_ns()
        unfinished = self.transport.unfinished_bytes
        if not frames and unfinished == self._reserved_bytes > 0:
            return False
        arrived_ns -= self.account.charged_ns
        size = -self._reserved_bytes  # the completed frames replace the reservation
        self._reserved_bytes = 0
        for kind, body in frames:
            self.frames.append(Frame(kind, body, arrived_ns))
            size += len(body) + _FRAME_BYTES
        self._accounts.add(self, INCOMING, size)
        return bool(frames)

    def pop_frame(self) -> Frame:
        """Remove the oldest frame from `frames`, release its memory in the account, and return it."""
        frame = self.frames.popleft()
        self._accounts.add(self, INCOMING, -len(frame.body) - _FRAME_BYTES)
        return frame


class Accounts:
    """All accounts of one replica.  `evict` is called to close a connection when room is needed."""

    def __init__(
        self, peers: Iterable[ReplicaId], limits: Limits, ports: Ports, evict: Callable[[AccountedConnection], None]
    ) -> None:
        self._wake = ports.process.wake
        self._clock = ports.clock
        self._evict = evict
        self._tenant_max = _tenant_limits(limits)
        self.connections_max: Final = min(TENANTS_MAX.connections, ports.client_files_max)  # for all tenants
        self._tenants_max = _all_tenants_limits(limits)._replace(connections=self.connections_max)
        peer_max = _peer_limits(limits)
        self.total: Final = [0] * len(Resource)  # for all tenants
        self.peers: Final = {peer: Account(str(peer), peer, peer_max, [0] * len(Resource)) for peer in peers}
        self.tenants: Final[dict[Tenant, Account]] = {}  # only tenants that have a connection
        self.ready_peers: Final[OrderedDict[Account, None]] = OrderedDict()  # with ready connections, in serving order
        self.ready_tenants: Final[OrderedDict[Account, None]] = OrderedDict()
        self.is_any_blocked = False  # since the last `retry_blocked`

    # --- connections

    def open(self, transport: Transport) -> AccountedConnection | None:
        """Add a connection to the account of its remote end.  Returns None if there is no room for it."""
        remote = transport.remote
        if remote.replica is not None:
            account = self.peers[remote.replica]
        else:
            tenant = tenant_of(remote.subject.name)
            account = self.tenants.get(tenant) or Account(tenant, None, self._tenant_max, self.total)
            if not self.has_room(account, CONNECTIONS, 1):
                displaced = self._displaced_by_administrator(account) if remote.subject.role is Role.ADMIN else None
                if displaced is None:
                    return None
                self._evict(displaced)
            self.tenants[tenant] = account
        connection = AccountedConnection(transport, account, self, self._clock)
        account.connections[connection] = None
        self.add(connection, CONNECTIONS, 1)
        return connection

    def _displaced_by_administrator(self, account: Account) -> AccountedConnection | None:
        """Choose an ordinary client that makes room, so that a full replica can still be diagnosed and governed.

        It belongs to the administrator's own tenant.  If that has no connection and still found no room, then no tenant
        has more than one, and any of them will do.
        """
        tenants = [account] if account.connections else self.tenants.values()
        newest_first = (each for tenant in tenants for each in reversed(tenant.connections))
        return next((each for each in newest_first if each.remote.subject.role is not Role.ADMIN), None)

    def close(self, connection: AccountedConnection) -> None:
        """Release all resources that the connection uses."""
        account = connection.account
        account.blocked.pop(connection, None)
        self.rest(connection)
        for resource in Resource:
            self.add(connection, resource, -connection.used[resource])
        connection.is_open = False
        connection.frames.clear()
        del account.connections[connection]
        if not account.connections and account.replica is None:
            del self.tenants[account.name]

    # --- room

    def has_room(self, account: Account, resource: Resource, size: int = 0) -> bool:
        """Check whether the account may use `size` more of a resource.  This may evict other tenants' connections."""
        wanted = account.used[resource] + size
        if wanted > account.limits[resource]:
            return False
        while account.replica is None and self.total[resource] + size > self._tenants_max[resource]:
            largest = max(self.tenants.values(), key=lambda each: each.used[resource])
            if largest.used[resource] <= wanted:
                return False
            self._evict(_largest_connection(largest, resource))
        return True

    def add(self, connection: AccountedConnection, resource: Resource, size: int) -> None:
        """Add `size`, which may be negative, to the connection's usage of a resource."""
        if connection.is_open:
            account = connection.account
            connection.used[resource] += size
            account.used[resource] += size
            account.total[resource] += size
            if account.blocked and size <= -_NOTICED_BYTES:
                self._unblock(account)

    # --- which connections have work

    def make_ready(self, connection: AccountedConnection) -> None:
        """Schedule a turn for a connection that may have work."""
        account = connection.account
        if not account.ready:
            if account.replica is None:
                self.ready_tenants[account] = None
                account.ready_ns = self._clock.monotonic_ns()
            else:
                self.ready_peers[account] = None
        account.ready[connection] = None
        self._wake()

    def rest(self, connection: AccountedConnection) -> None:
        """Stop giving turns to a connection that has no work."""
        account = connection.account
        account.ready.pop(connection, None)
        if account.ready:
            return
        if account.replica is None:
            self.ready_tenants.pop(account, None)
        else:
            self.ready_peers.pop(account, None)

    def block(self, connection: AccountedConnection) -> None:
        """Suspend a connection until its account frees some room, or until `retry_blocked` is called."""
        self.rest(connection)
        if connection.is_open:
            connection.account.blocked[connection] = None
            self.is_any_blocked = True

    def retry_blocked(self) -> None:
        """Give all blocked connections another turn, because other tenants may have freed some room."""
        self.is_any_blocked = False
        for account in (*self.peers.values(), *self.tenants.values()):
            self._unblock(account)

    def _unblock(self, account: Account) -> None:
        for connection in account.blocked:
            self.make_ready(connection)
        account.blocked.clear()


def clients_bytes_max(limits: Limits) -> int:
    """Return the maximum memory that the tenants' accounts and the strangers' account can use."""
    tenants_max = _all_tenants_limits(limits)
    return STRANGERS_BYTES_MAX + tenants_max.connections * CONNECTION_BYTES + tenants_max.total_bytes


def peers_bytes_max(limits: Limits) -> int:
    """Return the maximum memory that the peers' accounts and the frame being handled can use.

    A frame is queued as long as the account is within its limit, so each limit can be exceeded by one frame.  A second
    copy of a frame exists while it is being decoded, and a third while the answer is being encoded.
    """
    longest = max(limits.peer.values())
    return (limits.n - 1) * (_peer_limits(limits).total_bytes + longest) + 3 * longest


def _tenant_limits(limits: Limits) -> ResourceLimits:
    """Return the limits for one tenant, with room for two of the longest frames that the settings allow."""
    return TENANT_MAX.with_incoming_at_least(2 * max(limits.client.values()))


def _all_tenants_limits(limits: Limits) -> ResourceLimits:
    """Return the limits for all tenants together, with room for twelve of the longest frames."""
    return TENANTS_MAX.with_incoming_at_least(12 * max(limits.client.values()))


def _peer_limits(limits: Limits) -> ResourceLimits:
    """Return the limits for one peer, with room for the longest frame and 2 MiB more."""
    return PEER_MAX.with_incoming_at_least(max(limits.peer.values()) + 2 * _MIB)


def _largest_connection(account: Account, resource: Resource) -> AccountedConnection:
    """Return the largest connection of the client name that uses the most.  Ties go to the oldest connection."""
    of_name: Counter[str] = Counter()
    for connection in account.connections:
        of_name[connection.remote.subject.name] += connection.used[resource]
    return max(account.connections, key=lambda each: (of_name[each.remote.subject.name], each.used[resource]))
