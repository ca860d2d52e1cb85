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
    ClientKey,
    Digest,
    Outcome,
    ReplicaId,
    Request,
    Seq,
    SignedMessage,
)
from bft.scheduling.fair_share import Tenant

S = TypeVar("S", bound=SignedMessage)


class Signer(Protocol):
    """Signs the replica's own statements (Ed25519 is deterministic, so signing is a pure function)."""

    def sign(self, message: S) -> Authenticated[S]:
        """The statement, encoded canonically and signed."""
        ...


class Disposition(Enum):
    """The outcome that executing a request would have."""

    FRESH = auto()
    EXECUTED = auto()
    OUTSIDE_WINDOW = auto()
    UNKNOWN_SESSION = auto()


class ExecutedBatch(Struct, frozen=True):
    """The results of executing one batch."""

    outcomes: tuple[Outcome, ...]  # for each request, in order; if results grew too large, later requests wait
    costs: tuple[int, ...]  # of each request: bytes of results, or the equivalent of the work in bytes
    operations: int  # executed for the first time
    convicted: tuple[ReplicaId, ...] = ()  # for the first time


class Executor(Protocol):
    """The replicated state machine, the paper's ``execute``: a function of the batches so far.  OSDI'99 §4.1

    `bft.execution` has the implementation, with sessions, admin commands and the service.
    """

    last_executed: Seq
    time_ns: int  # the agreed clock: strictly increasing from batch to batch

    def execute(self, batch: Batch) -> ExecutedBatch:
        """Execute the batch that committed at ``last_executed + 1``."""
        ...

    def checkpoint(self) -> Digest:
        """The root of the state after ``last_executed``; the state stays readable for state transfer until released."""
        ...

    def root(self) -> Digest:
        """The root of the state after ``last_executed``; asking changes no later root."""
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

    def can_be_proposed(self, request: Request) -> bool:
        """Whether the replica helps to order the request."""
        ...

    def tenant_of(self, client: ClientKey) -> Tenant:
        """The tenant that is charged for the client's requests."""
        ...

    def is_due(self, clock_ns: int) -> bool:
        """Whether time alone changes the state by the given reading of the agreed clock, so an empty batch is due."""
        ...

    @property
    def epoch_end(self) -> Seq | None:
        """The last sequence number of the epoch; None while no reconfiguration is under way."""
        ...

    @property
    def session_count(self) -> int: ...

    @property
    def convictions(self) -> Mapping[ReplicaId, Seq]:
        """For each replica on record as faulty: the sequence number of the first proof."""
        ...


class TransferableState(Protocol):
    """The Merkle trees of the executor's checkpoints, as sent and received by state transfer. TOCS'02 §5.2"""

    def release_below(self, seq: Seq, *, keep: frozenset[Seq]) -> None:
        """Release the checkpoints below ``seq``, except the checkpoints in ``keep``."""
        ...

    def read_nodes(self, seq: Seq, paths: Sequence[bytes], bytes_max: int) -> list[tuple[bytes, bytes]] | None:
        """Nodes of the tree of checkpoint ``seq``; None when the checkpoint is not held."""
        ...

    def begin_sync(self, seq: Seq, root: Digest) -> None:
        """Collect the state with ``root``, reusing equal local nodes and nodes collected for an earlier root."""
        ...

    def begin_repair(self, seq: Seq, root: Digest) -> Digest:
        """As ``begin_sync``, for a damaged state: reuse only nodes with the wanted hash; returns the true root."""
        ...

    def differences(self, limit: int) -> list[tuple[bytes, Digest | None, Digest | None]]:
        """After a repair: the first wrong keys, with the hashes of the values in the old and the new state."""
        ...

    def missing_nodes(self, limit: int) -> list[bytes]:
        """Paths to ask for next, without the paths that were handed out already (see ``requeue_nodes``)."""
        ...

    def accept_node(self, path: bytes, encoding: bytes) -> bool:
        """Take a node if the node has the hash expected at ``path``."""
        ...

    def requeue_nodes(self, paths: Sequence[bytes]) -> None:
        """The nodes at ``paths`` were asked for and did not come."""
        ...

    def sync_complete(self) -> bool: ...

    def finish_sync(self) -> None:
        """Adopt the collected state in place of the local state."""
        ...

    def sync_progress(self) -> tuple[int, int]:
        """(nodes received, nodes known to be wanted)."""
        ...
