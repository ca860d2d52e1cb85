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
from typing import Final

from msgspec import Struct

from bft.codec import Limits
from bft.protocol.messages import ReplicaId
from bft.rounds.allowance import Allowance
from bft.rounds.ports import Ports, Transport
from bft.rounds.strangers import STRANGERS_BYTES_MAX
from bft.scheduling.cost import Tenant
from bft_crypto.names import tenant_of


class Resource(IntEnum):
    """The resources that an account uses.  Each has its own limit, so waiting for one never keeps another full."""

    CONNECTIONS = 0
    INCOMING = 1  # bytes of frames that have started to arrive but have not been handled yet
    WAITING = 2  # bytes of waiting queries and watches
    OUTGOING = 3  # bytes of frames that are waiting for the disk or for the connection


CONNECTIONS, INCOMING, WAITING, OUTGOING = Resource

TENANT_MAX: Final = (512, 8 << 20, 12 << 20, 8 << 20)  # by resource
TENANTS_MAX: Final = (512, 40 << 20, 16 << 20, 32 << 20)
PEER_MAX: Final = (2, 12 << 20, 0, 12 << 20)
CONNECTION_BYTES: Final = 128 << 10  # memory per client connection: TLS, plus one piece in each direction
_NOTICED_BYTES: Final = 16 << 10  # freeing less than this does not wake the blocked connections


class Frame(Struct, frozen=True, gc=False):
    """A frame that has been read but not handled yet."""

    type: int
    body: bytes
    arrived_ns: int  # monotonic, minus the account's `charged_ns` at that time, to exclude delays caused by the sender
    receiving_ns: int  # from the first byte to the last


class Account:
    """The resource usage of one peer, or of one tenant across all its names, keys and connections."""

    def __init__(self, name: str, replica: ReplicaId | None, limits: tuple[int, ...], total: list[int]) -> None:
        self.name: Final = name
        self.replica: Final = replica  # None for a tenant
        self.limits: Final = limits  # by resource
        self.used: Final = [0] * len(Resource)
        self.total: Final = total  # the usage of all accounts that share a limit with this one
        self.charged_ns = 0  # the time charged to this party so far
        self.allowance: Final = Allowance()  # only used for peers; tenants are throttled by `FairShare`
        self.connections: Final[dict[AccountedConnection, None]] = {}  # oldest first
        self.ready: Final[OrderedDict[AccountedConnection, None]] = OrderedDict()  # may have work, in serving order
        self.ready_ns = 0  # monotonic: when the account became ready
        self.blocked: Final[dict[AccountedConnection, None]] = {}  # connections that have work but no room for it


class AccountedConnection:
    """An open connection, together with the resources that it uses in its account."""

    def __init__(self, transport: Transport, account: Account) -> None:
        self.transport: Final = transport
        self.remote: Final = transport.remote
        self.account: Final = account
        self.used: Final = [0] * len(Resource)
        self.is_open = True
        self.frames: Final[deque[Frame]] = deque()
        self.reserved_bytes = 0  # the part of INCOMING that is reserved for the unfinished frame
        self.unsent_bytes = 0  # the part of OUTGOING that is buffered in the transport
        self.readable_ns = 0  # monotonic: when the unread bytes started to wait
        self.frame_began_ns: int | None = None  # monotonic: when the unfinished frame started to arrive
        self.is_answering = False  # whether the last turn answered a waiting question


class Accounts:
    """All accounts of one replica.  `evict` is called to close a connection when room is needed."""

    def __init__(
        self, peers: Iterable[ReplicaId], limits: Limits, ports: Ports, evict: Callable[[AccountedConnection], None]
    ) -> None:
        self._wake = ports.process.wake
        self._clock = ports.clock
        self._evict = evict
        self._tenant_max, self._tenants_max, peer_max = _limits_of(limits)
        self.total: Final = [0] * len(Resource)  # of all tenants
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
                return None
            self.tenants[tenant] = account
        connection = AccountedConnection(transport, account)
        account.connections[connection] = None
        self.add(connection, CONNECTIONS, 1)
        return connection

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
            else:
                self.ready_peers[account] = None
            account.ready_ns = self._clock.monotonic_ns()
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
    tenants_max = _limits_of(limits)[1]
    return STRANGERS_BYTES_MAX + tenants_max[CONNECTIONS] * CONNECTION_BYTES + sum(tenants_max[INCOMING:])


def peers_bytes_max(limits: Limits) -> int:
    """Return the maximum memory that the peers' accounts and the frame being handled can use.

    A frame is queued as long as the account is within its limit, so each limit can be exceeded by one frame.  A second
    copy of a frame exists while it is being decoded, and a third while the answer is being encoded.
    """
    longest = max(limits.peer.values())
    return (limits.n - 1) * (sum(_limits_of(limits)[2][INCOMING:]) + longest) + 3 * longest


def _limits_of(limits: Limits) -> list[tuple[int, ...]]:
    """Return the limits for one tenant, for all tenants and for one peer, raised if frames can be very long."""
    of_client = max(limits.client.values())
    of_peer = max(limits.peer.values())
    fitting = ((TENANT_MAX, 2 * of_client), (TENANTS_MAX, 12 * of_client), (PEER_MAX, of_peer + (2 << 20)))
    return [(count, max(incoming, least), *rest) for (count, incoming, *rest), least in fitting]


def _largest_connection(account: Account, resource: Resource) -> AccountedConnection:
    """Return the largest connection of the client name that uses the most.  Ties go to the oldest connection."""
    of_name: Counter[str] = Counter()
    for connection in account.connections:
        of_name[connection.remote.subject.name] += connection.used[resource]
    return max(account.connections, key=lambda each: (of_name[each.remote.subject.name], each.used[resource]))
