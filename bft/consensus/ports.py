"""The interfaces that the core calls synchronously.  All other communication uses events and effects.

Each port is deterministic and performs no I/O that the protocol could observe.
"""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Protocol

from msgspec import Struct

from bft.consensus.scheduling.disk_guard import DiskCost
from bft.protocol.cost import Tenant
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
from bft_crypto.merkle import Tree


class Signer(Protocol):
    """Signs the replica's own statements.  Ed25519 is deterministic, so signing is a pure function."""

    def sign[S: SignedMessage](self, message: S) -> Authenticated[S]:
        """Encode a statement canonically and sign it."""
        ...


class WrittenBatches(Protocol):
    """Access to the batches above the stable checkpoint in the replica's WAL (see `bft.consensus.effects.batch_in`)."""

    def holds(self, seq: Seq, digest: Digest) -> bool:
        """Return whether the shell has received a record containing this batch.  It need not be durable yet."""
        ...

    def read(self, seq: Seq, digest: Digest) -> Batch:
        """Read a batch for which ``holds`` is true.  A disk error stops the replica."""
        ...


class Disposition(Enum):
    """What would happen to a request if it were executed now."""

    FRESH = auto()
    EXECUTED = auto()
    OUTSIDE_WINDOW = auto()
    UNKNOWN_SESSION = auto()


class Upgrade(Enum):
    """A replica's verdict on a request that proposes, approves or performs an upgrade of the version of execution."""

    PERMITTED = auto()
    NOT_PERMITTED = auto()  # the version is known, but the client has no session or no permission
    UNKNOWN_VERSION = auto()


class BatchOutcomes(Struct, frozen=True):
    """The results of executing one batch."""

    requests: tuple[Authenticated[Request], ...]  # in order, omitting any left out because the batch cost too much
    outcomes: tuple[Outcome, ...]  # one for each of these requests
    tree: Tree  # over the outcomes' leaves; the journal records its root, and the replies prove against it
    surpluses: tuple[tuple[Tenant, int], ...]  # for each request that ran for the first time (`bft.protocol.cost`)
    operations: int  # the number executed for the first time
    convicted: tuple[ReplicaId, ...] = ()  # the replicas convicted for the first time
    # The disk cost of each new request in a session, if the caller asked for it.
    disk_costs: tuple[tuple[Authenticated[Request], DiskCost], ...] = ()
    # The answers to send for queries instead of their `outcomes`.  None means no answer until the client asks again.
    answers: Mapping[RequestId, Outcome | None] = {}
    journal_bytes: int = 0  # the size of the batch's journal entry and journal record
    event_bytes: Mapping[int, int] = {}  # the part of that used by events, by the index of the emitting request


class Executor(Protocol):
    """The replicated state machine, called ``execute`` in the paper (OSDI'99 §4.1).

    Its state is a function of the batches executed so far.  The implementation in `bft.execution` covers sessions,
    admin commands and the service.
    """

    last_executed: Seq
    time_ns: int  # the agreed clock: strictly increasing from batch to batch
    wall_ns: int  # the wall clock of the latest batch's primary; 0 before the first batch with a time

    def execute(self, batch: Batch, *, with_disk_costs: bool = False) -> BatchOutcomes:
        """Execute the batch that committed at ``last_executed + 1``."""
        ...

    def dry_run(self, batch: Batch) -> tuple[Outcome, ...]:
        """Return the outcomes that ``execute`` would return now, without changing anything.

        Only the first outcomes are returned, for as many requests as are cheap to evaluate.
        """
        ...

    def estimate_disk_cost(self, request: Authenticated[Request]) -> DiskCost | None:
        """Estimate the disk cost that the request would have now, without changing anything.

        This takes as long as executing the request.  The result is None if the cost cannot be determined because the
        request's session is not open, although it may be open by the next batch.
        """
        ...

    @property
    def transient_bytes(self) -> int:
        """Roughly how much disk space the next checkpoint will free: WAL requests, results and replaced blocks."""
        ...

    def checkpoint(self) -> Digest:
        """Return the root of the state after ``last_executed``, and keep that state for transfers until released."""
        ...

    def root(self) -> Digest:
        """Return a hash of the state after ``last_executed``, without affecting any root.

        Directly after a checkpoint, this is the checkpoint's root.
        """
        ...

    def adopt(self, seq: Seq) -> None:
        """Continue from checkpoint ``seq``, whose state has just been loaded from a snapshot or fetched from peers."""
        ...

    def judge(self, request: Request) -> Disposition:
        """Return what would happen to the request if it were executed now."""
        ...

    def last_reply(self, request: Authenticated[Request]) -> Outcome:
        """Return the outcome to send to a client that repeats an already executed request."""
        ...

    def upgrade_in(self, request: Request) -> Upgrade | None:
        """Return the verdict on the upgrade in a request, or None if the request is not about an upgrade."""
        ...

    def tenant_of(self, request: Request) -> Tenant | None:
        """Return the tenant that owns the request's session, or None if the client has no such session."""
        ...

    def has_any_right(self, name: str) -> bool:
        """Return whether the client with this certified name is known to have a right.  Replicas may disagree."""
        ...

    def is_entitled(self, request: Request) -> bool:
        """Return whether the request's session belongs to an administrator, or to a client that `has_any_right`."""
        ...

    @property
    def pads_ahead(self) -> bool:
        """Whether the version in force guarantees that all replicas keep up with padding (see `EmptyBatches`)."""
        ...

    def due_ns_at(self, lead_ns: int) -> int | None:
        """Return the reading of the agreed clock at which time alone will change the state, or None if it never will.

        A timer may be waiting for a date, so the answer depends on `lead_ns`, which is how far the wall clock is ahead
        of the agreed clock.
        """
        ...

    @property
    def journal_due_ns(self) -> int | None:
        """The reading of the agreed clock at which the journal needs a checkpoint, or None if it has nothing new."""
        ...

    @property
    def parameters(self) -> Parameters:
        """The protocol parameters, including the timeouts that the members have agreed on as of ``last_executed``."""
        ...

    @property
    def may_execute(self) -> bool:
        """Whether the members have approved this replica's code.  A different state may give a different answer."""
        ...

    @property
    def is_switching(self) -> bool:
        """Whether `may_execute` is false only until the replica continues in a new process, which it is about to do."""
        ...

    @property
    def epoch_end(self) -> Seq | None:
        """The last sequence number of the epoch, or None if no reconfiguration is in progress."""
        ...

    @property
    def session_count(self) -> int: ...

    @property
    def cached_result_bytes(self) -> int:
        """The memory footprint of the outcomes cached in the sessions."""
        ...

    @property
    def convictions(self) -> Mapping[ReplicaId, Seq]:
        """A mapping from each replica recorded as faulty to the sequence number of the first proof against it."""
        ...


class CheckpointTrees(Protocol):
    """The sending side of state transfer, which reads the Merkle trees of the checkpoints (TOCS'02 §5.2)."""

    def roots(self) -> dict[Seq, Digest]:
        """Return the root of each checkpoint that is held, oldest first."""
        ...

    def release_below(self, seq: Seq, *, keep: frozenset[Seq]) -> None:
        """Release the checkpoints below ``seq``, except for those in ``keep``."""
        ...

    def read_nodes(self, seq: Seq, names: Sequence[bytes], bytes_max: int) -> list[tuple[bytes, bytes]] | None:
        """Read the named nodes from the tree of checkpoint ``seq``, or return None if it is no longer kept."""
        ...


class IncomingState(Protocol):
    """The receiving side of state transfer, which collects the Merkle tree of a peer's checkpoint (TOCS'02 §5.2)."""

    def begin_sync(self, seq: Seq, root: Digest) -> None:
        """Start collecting the state with ``root``, reusing matching local nodes and those collected earlier."""
        ...

    def begin_repair(self, seq: Seq, root: Digest) -> Digest:
        """Start collecting the state with ``root`` to replace a wrong local state, and return the local root."""
        ...

    def differences(self, limit: int) -> list[tuple[bytes, Digest | None, Digest | None]]:
        """Return the first keys that were wrong in a replaced state, with the hashes of their old and new values."""
        ...

    def missing_nodes(self, limit: int, bytes_max: int) -> dict[bytes, int]:
        """Return the names of the nodes to request next, each with the node's approximate size.

        At least one node is returned even if it exceeds ``bytes_max``.  Apart from the top node, no name is returned
        twice unless it is passed to ``requeue_nodes``.  This call may complete the sync.
        """
        ...

    def wants_node(self, name: bytes) -> bool:
        """Return whether a requested node has not yet been received from any peer."""
        ...

    def accept_node(self, name: bytes, block: bytes) -> bool:
        """Store a node if it matches the hash in ``name``, and return whether it was accepted."""
        ...

    def requeue_nodes(self, names: Sequence[bytes]) -> None:
        """Mark nodes that were requested but never arrived, so that they are requested again."""
        ...

    def collect_garbage(self) -> object:
        """Delete some of the nodes that the collected nodes replace.  Call this after each answer."""
        ...

    def sync_complete(self) -> bool: ...

    def finish_sync(self) -> None:
        """Replace the local state with the collected state."""
        ...

    def sync_progress(self) -> tuple[int, int]:
        """Return the number of nodes received and the number still known to be missing."""
        ...


class TransferableState(Protocol):
    """The executor's state, with access to the sending and receiving sides of state transfer."""

    @property
    def checkpoints(self) -> CheckpointTrees: ...

    @property
    def fetch(self) -> IncomingState: ...
