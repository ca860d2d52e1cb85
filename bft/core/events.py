"""Everything that the shell tells the core: ``Replica.step(event, now)`` consumes exactly these."""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct

from bft.protocol.messages import Authenticated, PeerMessage, ReplicaId, Request, Seq


class Instant(Struct, frozen=True, gc=False):
    """A reading of both clocks: timers use the monotonic one, proposals and their bound the wall clock."""

    monotonic_ns: int
    wall_ns: int


class Start(Struct, frozen=True, gc=False):
    """The first event: arms the timers (after recovery, if there was any).

    With a nonce the replica asks its peers what it said before, and is recovering until it knows (``AmnesiaGuard``).
    """

    nonce: int | None = None  # not used by any earlier start; None: certainly nothing was ever said
    amnesiac: bool = False  # what it said before is lost for certain


class Received(Struct, frozen=True, gc=False):
    """A message came on the authenticated connection of replica ``sender``."""

    sender: ReplicaId
    message: PeerMessage
    arrived_ns: int | None = None  # monotonic, when it was read from the connection; None: now


class ClientRequest(Struct, frozen=True, gc=False):
    """A client sent this request on its own authenticated connection."""

    request: Authenticated[Request]


class Tick(Struct, frozen=True, gc=False):
    """``Replica.next_deadline_ns`` was reached (early or spurious ticks are harmless)."""

    primary_is_sending: bool = False  # a message of the primary has begun to come in, and comes in steadily


class SnapshotSaved(Struct, frozen=True, gc=False):
    """The state at checkpoint ``seq`` is durable."""

    seq: Seq


class StateDamaged(Struct, frozen=True, gc=False):
    """The state on disk is not the one that we computed: a value changed by itself."""


class TransferLeadership(Struct, frozen=True, gc=False):
    """A planned stop waits while ``Replica.blocks_shutdown`` is true: another replica has to lead."""


class Connected(Struct, frozen=True, gc=False):
    """There are connections to and from this peer now: a question reaches it, and its answer us."""

    peer: ReplicaId


Event: TypeAlias = (
    Start | Received | ClientRequest | Tick | SnapshotSaved | StateDamaged | TransferLeadership | Connected
)
