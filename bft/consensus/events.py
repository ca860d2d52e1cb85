"""The events that the shell passes to the core through ``Replica.step(event, now)``."""

from typing import final

from msgspec import Struct

from bft.consensus.scheduling.disk_guard import DiskUse
from bft.protocol.cost import Tenant
from bft.protocol.messages import Authenticated, ClientKey, Digest, PeerMessage, ReplicaId, Request, Seq


class Instant(Struct, frozen=True, gc=False):
    """A reading of the monotonic clock and the wall clock.

    Timers use the monotonic clock.  The wall clock is used to timestamp proposals and to check their timestamps.
    """

    monotonic_ns: int
    wall_ns: int


class Start(Struct, frozen=True, gc=False):
    """The first event, which arms the timers.  It follows the replay of the WAL, if there is one.

    If a nonce is given, the replica asks its peers for the statements that it signed earlier, and stays in recovery
    while it waits for them (see ``AmnesiaGuard``).
    """

    nonce: int | None = None  # must be new for each start; None if the replica has certainly never signed anything
    amnesiac: bool = False  # whether the replica's earlier statements are known to be lost


class Received(Struct, frozen=True, gc=False):
    """A message has arrived on the authenticated connection from replica ``sender``."""

    sender: ReplicaId
    message: PeerMessage


@final
class ClientRequest(Struct, frozen=True, gc=False):
    """A request has arrived on the client's own authenticated connection."""

    request: Authenticated[Request]
    tenant: Tenant  # derived from the name in the connection's certificate
    is_administrator: bool = False  # according to that certificate
    name: str = ""  # in that certificate; empty for a replica's READY, which has no connection of its own


class ClientGone(Struct, frozen=True, gc=False):
    """A client's last connection has closed.  If the client reconnects, it sends its requests again."""

    client: ClientKey
    tenant: Tenant


class Throttled(Struct, frozen=True, gc=False):
    """The set of throttled tenants has changed.  The primary proposes their requests only if a backup relays them."""

    tenants: frozenset[Tenant]


class Tick(Struct, frozen=True, gc=False):
    """The time ``Replica.next_deadline_ns`` has been reached.  Early or spurious ticks are harmless."""

    backlog_ns: int = 0  # how long messages from f + 1 peers, at least one of them correct, have been waiting unread


class SnapshotSaved(Struct, frozen=True, gc=False):
    """The snapshot of the state at checkpoint ``seq`` has been saved durably."""

    seq: Seq


class DiskMeasured(Struct, frozen=True, gc=False):
    """A new measurement of the replica's disk usage, reported whenever its `DiskRoom` changes."""

    use: DiskUse


class ClockCompared(Struct, frozen=True, gc=False):
    """The replica's wall clock has become too different from its peers' for any quorum, or is close enough again."""

    is_wrong: bool


class StateDamaged(Struct, frozen=True, gc=False):
    """The replica has lost part of its state and must fetch the stable checkpoint from its peers."""


class TransferLeadership(Struct, frozen=True, gc=False):
    """The replica is about to stop and should let another replica take over as primary.

    The shutdown waits for as long as ``Replica.blocks_shutdown`` is true.
    """


class ReleaseCheckpoint(Struct, frozen=True, gc=False):
    """The operator is ending a halt: the replica may vote at the high watermark if its state there has this root."""

    root: Digest


class Connected(Struct, frozen=True, gc=False):
    """The connections to and from a peer are both established, so the peer can receive and answer queries."""

    peer: ReplicaId


class Unreachable(Struct, frozen=True, gc=False):
    """The connection to a peer has closed, and its port has refused a new one.  This holds until `Connected`."""

    peer: ReplicaId


Event = (
    Start
    | Received
    | ClientRequest
    | Tick
    | SnapshotSaved
    | StateDamaged
    | TransferLeadership
    | ReleaseCheckpoint
    | Connected
    | Unreachable
    | ClientGone
    | Throttled
    | DiskMeasured
    | ClockCompared
)
