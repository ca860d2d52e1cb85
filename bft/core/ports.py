"""Everything that the core asks of its surroundings synchronously; all other exchanges are events or effects.

Each port is deterministic and does no I/O that the protocol could observe.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Protocol, TypeVar

from msgspec import Struct

from bft.protocol.messages import (
    Authenticated,
    Batch,
    Digest,
    Outcome,
    ReplicaId,
    Request,
    RequestId,
    Seq,
    SignedMessage,
)
from bft.protocol.parameters import Parameters
from bft.scheduling.cost import Tenant
from bft.scheduling.disk_guard import DiskCost

S = TypeVar("S", bound=SignedMessage)


class Signer(Protocol):
    """Signs the replica's own statements (Ed25519 is deterministic, so signing is a pure function)."""

    def sign(self, message: S) -> Authenticated[S]:
        """The statement, encoded canonically and signed."""
        ...


class WrittenBatches(Protocol):
    """The batches in the replica's own records (`bft.core.effects.batch_in`), above the stable checkpoint."""

    def holds(self, seq: Seq, digest: Digest) -> bool:
        """Whether the shell has taken such a record from the effects.  The record need not be durable."""
        ...

    def read(self, seq: Seq, digest: Digest) -> Batch:
        """A batch that is held.  If the disk fails, the error ends the replica."""
        ...


class Disposition(Enum):
    """The outcome that executing a request would have."""

    FRESH = auto()
    EXECUTED = auto()
    OUTSIDE_WINDOW = auto()
    UNKNOWN_SESSION = auto()


class Upgrade(Enum):
    """A replica's verdict on a request that raises the version of execution, or proposes or approves that."""

    PERMITTED = auto()
    NOT_PERMITTED = auto()  # the version is known, but the client has no session or no right
    UNKNOWN_VERSION = auto()


class BatchOutcomes(Struct, frozen=True):
    """The results of executing one batch."""

    requests: tuple[Authenticated[Request], ...]  # in order, without those that a too expensive batch left out
    outcomes: tuple[Outcome, ...]  # of these requests
    surpluses: tuple[tuple[Tenant, int], ...]  # of each request that ran for the first time (`bft.scheduling.cost`)
    operations: int  # executed for the first time
    convicted: tuple[ReplicaId, ...] = ()  # for the first time
    disk_costs: tuple[tuple[Authenticated[Request], DiskCost], ...] = ()  # if asked for; of new requests in a session
    # What the clients of queries get in place of their `outcomes`; None: nothing, until the client asks again.
    answers: Mapping[RequestId, Outcome | None] = {}
    journal_bytes: int = 0  # of the batch's entry and record
    event_bytes: Mapping[int, int] = {}  # of that, by the place in the batch of the request that emitted them


class Executor(Protocol):
    """The replicated state machine, the paper's ``execute``: a function of the batches so far.  OSDI'99 §4.1

    `bft.execution` has the implementation, with sessions, admin commands and the service.
    """

    last_executed: Seq
    time_ns: int  # the agreed clock: strictly increasing from batch to batch
    wall_ns: int  # the wall clock of the latest batch's primary; 0 before the first batch with a time

    def execute(self, batch: Batch, *, with_disk_costs: bool = False) -> BatchOutcomes:
        """Execute the batch that committed at ``last_executed + 1``."""
        ...

    def dry_run(self, batch: Batch) -> tuple[Outcome, ...]:
        """The first outcomes that ``execute`` would return now, as many as are cheap to tell; changes nothing."""
        ...

    def foresee(self, request: Authenticated[Request]) -> DiskCost | None:
        """About the disk cost that the request would have now; takes as long as execution, and changes nothing.

        None if that cannot be told, because the request's session is not open.  It may be open by the next batch.
        """
        ...

    @property
    def transient_bytes(self) -> int:
        """About the disk space that the next checkpoint frees: requests in the WAL, results, and replaced blocks."""
        ...

    def checkpoint(self) -> Digest:
        """The root of the state after ``last_executed``; the state stays readable for state transfer until released."""
        ...

    def root(self) -> Digest:
        """A hash of the state after ``last_executed``, right after a checkpoint its root; asking changes no root."""
        ...

    def adopt(self, seq: Seq) -> None:
        """Continue from checkpoint ``seq``, whose state a snapshot or a state transfer has just brought."""
        ...

    def judge(self, request: Request) -> Disposition:
        """The outcome that executing the request would have now."""
        ...

    def last_reply(self, request: Authenticated[Request]) -> Outcome:
        """The outcome for a client that repeats an executed request."""
        ...

    def upgrade_in(self, request: Request) -> Upgrade | None:
        """The verdict on the request's upgrade; None for any other request."""
        ...

    def tenant_of(self, request: Request) -> Tenant | None:
        """The tenant whose session the request names; None if the request's client has no such session."""
        ...

    def due_ns_at(self, lead_ns: int) -> int | None:
        """The reading of the agreed clock from which time alone changes the state; None: never.

        A timer may wait for a date, so that depends on `lead_ns`: how far the wall clock is ahead of the agreed clock.
        """
        ...

    @property
    def journal_due_ns(self) -> int | None:
        """The reading of the agreed clock from which the journal wants a checkpoint; None: it has nothing new."""
        ...

    @property
    def parameters(self) -> Parameters:
        """With the timeouts that the members have agreed on, as of ``last_executed``."""
        ...

    @property
    def may_execute(self) -> bool:
        """False while the members have not approved the replica's code.  Another state may approve it."""
        ...

    @property
    def epoch_end(self) -> Seq | None:
        """The last sequence number of the epoch; None while no reconfiguration is under way."""
        ...

    @property
    def session_count(self) -> int: ...

    @property
    def cached_result_bytes(self) -> int:
        """The footprint of the outcomes that the sessions keep."""
        ...

    @property
    def convictions(self) -> Mapping[ReplicaId, Seq]:
        """For each replica on record as faulty: the sequence number of the first proof."""
        ...


class CheckpointTrees(Protocol):
    """The Merkle trees of the executor's checkpoints, as sent by state transfer. TOCS'02 §5.2"""

    def release_below(self, seq: Seq, *, keep: frozenset[Seq]) -> None:
        """Release the checkpoints below ``seq``, except the checkpoints in ``keep``."""
        ...

    def read_nodes(self, seq: Seq, names: Sequence[bytes], bytes_max: int) -> list[tuple[bytes, bytes]] | None:
        """Nodes of the tree of checkpoint ``seq``; None when the checkpoint is not held."""
        ...


class IncomingState(Protocol):
    """The Merkle tree of a peer's checkpoint, as received by state transfer. TOCS'02 §5.2"""

    def begin_sync(self, seq: Seq, root: Digest) -> None:
        """Collect the state with ``root``, reusing equal local nodes and nodes collected for an earlier root."""
        ...

    def begin_repair(self, seq: Seq, root: Digest) -> Digest:
        """As ``begin_sync``, for a wrong state; returns the root of the local state."""
        ...

    def differences(self, limit: int) -> list[tuple[bytes, Digest | None, Digest | None]]:
        """After a repair: the first wrong keys, with the hashes of the values in the old and the new state."""
        ...

    def missing_nodes(self, limit: int, bytes_max: int) -> dict[bytes, int]:
        """Names to ask for next, each with about its node's length; at least one node fits in ``bytes_max``.

        No name but the top node's is handed out twice (see ``requeue_nodes``).  The call may complete the sync.
        """
        ...

    def wants_node(self, name: bytes) -> bool:
        """Whether a node that was asked for has not come yet, from any peer."""
        ...

    def accept_node(self, name: bytes, block: bytes) -> bool:
        """Take a node if the node has the hash in ``name``."""
        ...

    def requeue_nodes(self, names: Sequence[bytes]) -> None:
        """The nodes with ``names`` were asked for and did not come."""
        ...

    def collect_garbage(self) -> object:
        """Delete some nodes that the collected nodes replace; to be called after each answer."""
        ...

    def sync_complete(self) -> bool: ...

    def finish_sync(self) -> None:
        """Adopt the collected state in place of the local state."""
        ...

    def sync_progress(self) -> tuple[int, int]:
        """(nodes received, nodes known to be wanted)."""
        ...


class TransferableState(Protocol):
    """The executor's state, with both sides of state transfer."""

    @property
    def checkpoints(self) -> CheckpointTrees: ...

    @property
    def fetch(self) -> IncomingState: ...
