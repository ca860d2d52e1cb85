"""Everything that the shell tells the core: ``Replica.step(event, now)`` consumes exactly these events."""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct

from bft.protocol.messages import Authenticated, ClientKey, Digest, PeerMessage, ReplicaId, Request, Seq
from bft.scheduling.cost import Tenant
from bft.scheduling.disk_guard import DiskUse


class Instant(Struct, frozen=True, gc=False):
    """A reading of both clocks: timers use the monotonic clock; proposals and their bound use the wall clock."""

    monotonic_ns: int
    wall_ns: int


class Start(Struct, frozen=True, gc=False):
    """The first event: arms the timers (after the replay of the WAL, if there was any).

    With a nonce the replica asks the peers for its earlier statements, and is recovering meanwhile (``AmnesiaGuard``).
    """

    nonce: int | None = None  # not used by any earlier start; None: the replica has certainly never signed anything
    amnesiac: bool = False  # the replica's earlier statements are lost for certain


class Received(Struct, frozen=True, gc=False):
    """A message came on the authenticated connection of replica ``sender``."""

    sender: ReplicaId
    message: PeerMessage
    arrived_ns: int | None = None  # monotonic, when the message was read from the connection; None: now
    receiving_ns: int = 0  # from the message's first byte to the last


class ClientRequest(Struct, frozen=True, gc=False):
    """A request came on the client's own authenticated connection."""

    request: Authenticated[Request]
    tenant: Tenant  # of the name in the connection's certificate
    is_administrator: bool = False  # by that certificate


class ClientGone(Struct, frozen=True, gc=False):
    """The client's last connection closed.  A client that comes back sends its requests again."""

    client: ClientKey
    tenant: Tenant


class Throttled(Struct, frozen=True, gc=False):
    """From now on these tenants are throttled: the primary proposes only their relayed requests."""

    tenants: frozenset[Tenant]


class Tick(Struct, frozen=True, gc=False):
    """``Replica.next_deadline_ns`` was reached (early or spurious ticks are harmless)."""

    backlog_ns: int = 0  # for so long, messages of f + 1 peers, and so of a correct peer, have waited here unread


class SnapshotSaved(Struct, frozen=True, gc=False):
    """The state at checkpoint ``seq`` is durable."""

    seq: Seq


class DiskMeasured(Struct, frozen=True, gc=False):
    """The space on the replica's disk, when its `DiskRoom` has changed."""

    use: DiskUse


class StateDamaged(Struct, frozen=True, gc=False):
    """The replica has lost a part of its state, and has to fetch the stable checkpoint."""


class TransferLeadership(Struct, frozen=True, gc=False):
    """A planned stop waits while ``Replica.blocks_shutdown`` is true: another replica has to lead."""


class ReleaseCheckpoint(Struct, frozen=True, gc=False):
    """The replica's operator ends a halt: vote for the state at the high watermark, if it has this root."""

    root: Digest


class Connected(Struct, frozen=True, gc=False):
    """Connections to and from the peer exist now: a query reaches the peer, and the answer comes back."""

    peer: ReplicaId
    is_old_release: bool = False  # the peer runs release 0.1, which knows neither COMPLAINT nor VIEW-CHANGE-ACK


Event: TypeAlias = (
    Start
    | Received
    | ClientRequest
    | Tick
    | SnapshotSaved
    | StateDamaged
    | TransferLeadership
    | ReleaseCheckpoint
    | Connected
    | ClientGone
    | Throttled
    | DiskMeasured
)
