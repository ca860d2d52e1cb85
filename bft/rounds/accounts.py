"""One account for each tenant and each peer: the time that the replica spends on that party, and the bytes it keeps.

**At a limit the party waits.**  The replica reads nothing more from the party, and answers nothing on a connection that
cannot be written.  TCP then slows the party down, and nobody else.  A frame's bytes are reserved when it begins, so a
frame that has begun can finish.

**All tenants together have a limit too.**  There, the tenant that holds most loses a connection to a tenant that would
still hold less, and otherwise the newcomer waits.  Peers stand outside that limit, so no tenant delays their votes.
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
    """What an account holds.  Each has a limit of its own, so that waiting for one never keeps another full."""

    CONNECTIONS = 0
    INCOMING = 1  # bytes of frames that have begun, and are not handled yet
    WAITING = 2  # bytes of queries and watches that wait
    OUTGOING = 3  # bytes of frames that wait for the disk or for the connection


CONNECTIONS, INCOMING, WAITING, OUTGOING = Resource

TENANT_MAX: Final = (512, 8 << 20, 12 << 20, 8 << 20)  # by resource
TENANTS_MAX: Final = (512, 40 << 20, 16 << 20, 32 << 20)
PEER_MAX: Final = (2, 12 << 20, 0, 12 << 20)
CONNECTION_BYTES: Final = 128 << 10  # of a client's connection: TLS, and a piece in each direction
_NOTICED_BYTES: Final = 16 << 10  # if less is freed, the connections that wait for room are not looked at


class Frame(Struct, frozen=True, gc=False):
    """A frame that is read and not handled yet."""

    type: int
    body: bytes
    arrived_ns: int  # monotonic, less the account's `charged_ns` then: a party's own waste is no delay of the replica
    receiving_ns: int  # from the first byte to the last


class Account:
    """A peer, or a tenant with all its names, keys and connections."""

    def __init__(self, name: str, replica: ReplicaId | None, limits: tuple[int, ...], total: list[int]) -> None:
        self.name: Final = name
        self.replica: Final = replica  # None: a tenant
        self.limits: Final = limits  # by resource
        self.used: Final = [0] * len(Resource)
        self.total: Final = total  # of all accounts that share a limit with this one
        self.charged_ns = 0  # the time that the party has paid for
        self.allowance: Final = Allowance()  # of a peer; a tenant has a `FairShare`
        self.connections: Final[dict[AccountedConnection, None]] = {}  # the oldest first
        self.ready: Final[OrderedDict[AccountedConnection, None]] = OrderedDict()  # may have work, in serving order
        self.ready_ns = 0  # since when, monotonic
        self.blocked: Final[dict[AccountedConnection, None]] = {}  # have work, but no room for it


class AccountedConnection:
    """An open connection, and its part of an account."""

    def __init__(self, transport: Transport, account: Account) -> None:
        self.transport: Final = transport
        self.remote: Final = transport.remote
        self.account: Final = account
        self.used: Final = [0] * len(Resource)
        self.is_open = True
        self.frames: Final[deque[Frame]] = deque()
        self.reserved_bytes = 0  # of INCOMING, for the unfinished frame
        self.unsent_bytes = 0  # of OUTGOING, in the transport
        self.readable_ns = 0  # monotonic: when the unread bytes began to wait
        self.frame_began_ns: int | None = None  # likewise, the unfinished frame
        self.is_answering = False  # the last turn went to a question that waited


class Accounts:
    """The accounts of one replica.  `evict` closes a connection."""

    def __init__(
        self, peers: Iterable[ReplicaId], limits: Limits, ports: Ports, evict: Callable[[AccountedConnection], None]
    ) -> None:
        self._wake = ports.process.wake
        self._clock = ports.clock
        self._evict = evict
        self._tenant_max, self._tenants_max, peer_max = _limits_of(limits)
        self.total: Final = [0] * len(Resource)  # of all tenants
        self.peers: Final = {peer: Account(str(peer), peer, peer_max, [0] * len(Resource)) for peer in peers}
        self.tenants: Final[dict[Tenant, Account]] = {}  # that have a connection
        self.ready_peers: Final[OrderedDict[Account, None]] = OrderedDict()  # with ready connections, in serving order
        self.ready_tenants: Final[OrderedDict[Account, None]] = OrderedDict()
        self.is_any_blocked = False  # since the last `retry_blocked`

    # --- connections

    def open(self, transport: Transport) -> AccountedConnection | None:
        """Enter a connection in the account of its other end; None if there is no room."""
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
        """Free all that the connection holds."""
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
        """Whether the account may hold so much more.  May close connections of another tenant."""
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
        """The connection holds so much more, or less."""
        if connection.is_open:
            account = connection.account
            connection.used[resource] += size
            account.used[resource] += size
            account.total[resource] += size
            if account.blocked and size <= -_NOTICED_BYTES:
                self._unblock(account)

    # --- which connections have work

    def make_ready(self, connection: AccountedConnection) -> None:
        """The connection may have work."""
        account = connection.account
        if not account.ready:
            (self.ready_tenants if account.replica is None else self.ready_peers)[account] = None
            account.ready_ns = self._clock.monotonic_ns()
        account.ready[connection] = None
        self._wake()

    def rest(self, connection: AccountedConnection) -> None:
        """The connection has no work."""
        account = connection.account
        account.ready.pop(connection, None)
        if not account.ready:
            (self.ready_tenants if account.replica is None else self.ready_peers).pop(account, None)

    def block(self, connection: AccountedConnection) -> None:
        """The connection waits until its account frees room, or for `retry_blocked`."""
        self.rest(connection)
        if connection.is_open:
            connection.account.blocked[connection] = None
            self.is_any_blocked = True

    def retry_blocked(self) -> None:
        """Look at all blocked connections again, because other tenants may have freed room."""
        self.is_any_blocked = False
        for account in (*self.peers.values(), *self.tenants.values()):
            self._unblock(account)

    def _unblock(self, account: Account) -> None:
        for connection in account.blocked:
            self.make_ready(connection)
        account.blocked.clear()


def clients_bytes_max(limits: Limits) -> int:
    """The most memory that the tenants' accounts and the strangers' account hold."""
    tenants_max = _limits_of(limits)[1]
    return STRANGERS_BYTES_MAX + tenants_max[CONNECTIONS] * CONNECTION_BYTES + sum(tenants_max[INCOMING:])


def peers_bytes_max(limits: Limits) -> int:
    """Likewise the peers' accounts, and the frame at hand.

    A frame is queued while the account is within its limit, so one frame may exceed each limit.  A frame has a second
    copy while it is decoded, and a third while the answer is encoded.
    """
    longest = max(limits.peer.values())
    return (limits.n - 1) * (sum(_limits_of(limits)[2][INCOMING:]) + longest) + 3 * longest


def _limits_of(limits: Limits) -> list[tuple[int, ...]]:
    """The limits of a tenant, of all tenants and of a peer.  They grow where the settings allow very long frames."""
    of_client = max(limits.client.values())
    of_peer = max(limits.peer.values())
    fitting = ((TENANT_MAX, 2 * of_client), (TENANTS_MAX, 12 * of_client), (PEER_MAX, of_peer + (2 << 20)))
    return [(count, max(incoming, least), *rest) for (count, incoming, *rest), least in fitting]


def _largest_connection(account: Account, resource: Resource) -> AccountedConnection:
    """The connection that holds most, of the name that holds most; the oldest among equals."""
    of_name: Counter[str] = Counter()
    for connection in account.connections:
        of_name[connection.remote.subject.name] += connection.used[resource]
    return max(account.connections, key=lambda each: (of_name[each.remote.subject.name], each.used[resource]))
