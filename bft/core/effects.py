"""Everything that the core asks of the shell, in order.

The shell appends every ``Persist`` of a round to the WAL, syncs once, and only then performs the sends and replies of
that round.  No message waits for a late record.  The observations at the end change nothing; they feed the accounts,
the metrics and the logs.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final, TypeAlias

from msgspec import Struct

from bft.protocol.messages import (
    Authenticated,
    Batch,
    CertifiedBatch,
    Checkpoint,
    CheckpointCertificate,
    ClientKey,
    Commit,
    Digest,
    EarlyReply,
    Evidence,
    NewView,
    PeerMessage,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Proposal,
    Refusal,
    ReplicaId,
    Reply,
    Seq,
    View,
    ViewChange,
)
from bft.scheduling.cost import Tenant


class Accepted(Struct, frozen=True, gc=False):
    """Record: the proposal binds (view, seq); ``prepare`` is the replica's vote, absent at the primary."""

    proposal: Proposal
    prepare: Authenticated[Prepare] | None

    @property
    def header(self) -> Authenticated[PrePrepare]:
        return self.proposal.header


class AcceptedAgain(Struct, frozen=True, gc=False):
    """Record: as ``Accepted``, for a batch that an earlier record about the same sequence number has.

    A new view proposes all batches since the stable checkpoint again, and its votes must not wait for as many writes.
    """

    header: Authenticated[PrePrepare]
    prepare: Authenticated[Prepare] | None


class FetchedBody(Struct, frozen=True, gc=False):
    """Record: a batch that the next primary needs to begin its view.  Binds nothing."""

    seq: Seq
    batch: Batch


class Prepared(Struct, frozen=True, gc=False):
    """Record: the prepared certificate, and the COMMIT that the certificate allows."""

    certificate: PreparedCertificate
    commit: Authenticated[Commit]


class Committed(Struct, frozen=True, gc=False):
    """Record: a quorum of COMMITs; an earlier record about the sequence number has the batch."""

    commits: tuple[Authenticated[Commit], ...]


class Fetched(Struct, frozen=True, gc=False):
    """Record: a certified batch that came from a peer."""

    certified: CertifiedBatch


class CheckpointTaken(Struct, frozen=True, gc=False):
    """Record: the replica's own CHECKPOINT vote."""

    checkpoint: Authenticated[Checkpoint]


class Stable(Struct, frozen=True, gc=False):
    """Record: a stable checkpoint certificate."""

    certificate: CheckpointCertificate


class LeftView(Struct, frozen=True, gc=False):
    """Record: the replica's own VIEW-CHANGE; the replica signs nothing in any lower view from now on."""

    view_change: Authenticated[ViewChange]


class EnteredView(Struct, frozen=True, gc=False):
    """Record: the NEW-VIEW with which the replica entered a view."""

    new_view: Authenticated[NewView]


class Proven(Struct, frozen=True, gc=False):
    """Record: evidence against a replica."""

    evidence: Evidence


class Asked(Struct, frozen=True, gc=False):
    """Record: a start began to recover, and the replica knew the following statements to be its own.

    The record counts for every further start until ``SigningResumed``, because a recovering replica learns nothing
    about its own statements.
    """

    view: View
    low: Seq  # a stable checkpoint covers the replica's votes up to here
    checkpoint: Seq  # the highest checkpoint that the replica voted for, or the stable checkpoint
    proposed: frozenset[Seq]  # above ``low`` in ``view``: PRE-PREPAREs,
    prepared: frozenset[Seq]  # PREPAREs,
    committed: frozenset[Seq]  # COMMITs


class Amnesia(Struct, frozen=True, gc=False):
    """Record: the replica lost statements, and signs nothing until ``SigningResumed``, even after a restart."""

    until: Seq  # a checkpoint at or above every earlier vote of the replica; 0: not known yet
    above: View  # no earlier statement of the replica is in a higher view


class SigningResumed(Struct, frozen=True, gc=False):
    """Record: the recovery after a start, or the longer recovery after a lost disk, is over."""


class Stopped(Struct, frozen=True, gc=False):
    """Record: the last of a process that stopped in order (`bft.core.late_votes`)."""

    view: View
    not_voted: frozenset[Seq]  # in that view, although a vote there would have been late


Record: TypeAlias = (
    Accepted
    | AcceptedAgain
    | FetchedBody
    | Prepared
    | Committed
    | Fetched
    | CheckpointTaken
    | Stable
    | LeftView
    | EnteredView
    | Proven
    | Asked
    | Amnesia
    | SigningResumed
    | Stopped
)


def batch_in(record: Record) -> tuple[Seq, Batch] | None:
    """The batch that a record has, with its sequence number."""
    if isinstance(record, Accepted):
        return record.header.message.seq, record.proposal.batch
    if isinstance(record, Fetched):
        return record.certified.seq, record.certified.batch
    return (record.seq, record.batch) if isinstance(record, FetchedBody) else None


class Persist(Struct, frozen=True, gc=False):
    """Make the record durable before any message of the round is sent."""

    record: Record
    is_late: bool = False  # no message waits for the record, which reaches the disk with a later record at the latest


class Send(Struct, frozen=True, gc=False):
    """Send to one peer."""

    to: ReplicaId
    message: PeerMessage
    omitted: frozenset[Digest] = frozenset()  # of a NEW-VIEW: VIEW-CHANGEs that the peer holds, and that are left out


class Broadcast(Struct, frozen=True, gc=False):
    """Send to every other replica."""

    message: PeerMessage


class SendReply(Struct, frozen=True, gc=False):
    """Answer a client."""

    client: ClientKey
    reply: Reply | EarlyReply | Refusal


class SaveSnapshot(Struct, frozen=True, gc=False):
    """Save the state at checkpoint ``seq`` durably, then report ``SnapshotSaved``."""

    seq: Seq
    root: Digest


class TruncateWal(Struct, frozen=True, gc=False):
    """Everything at or below stable checkpoint ``seq`` is covered by a durable snapshot and its certificate."""

    seq: Seq


class Rejection(StrEnum):
    """Why a message was not acted on: the peer's or client's fault, or plain staleness.  Counted, never a crash.

    A text marked as frozen is also sent in a REFUSAL frame, and released clients match it: never reword it.
    """

    DUPLICATE = "duplicate"
    STALE = "stale"
    OUTSIDE_WATERMARKS = "outside watermarks"
    NOT_PRIMARY = "not the primary of the view"
    PRIMARY_PREPARE = "the primary sends no prepare"
    CONFLICTING = "conflicting statement"  # frozen
    WRONG_DIGEST = "digest does not match"
    BAD_BATCH = "batch not acceptable"
    CLOCK = "proposal time outside the bound of the local clock"
    AHEAD = "proposal ahead of the agreed clock, as far as this replica has counted it"
    BAD_CERTIFICATE = "certificate does not prove its claim"
    BAD_NEW_VIEW = "new-view differs from the recomputed one"
    WRONG_SIGNER = "signer is not the sender of the statement"
    NOT_WANTED = "not asked for"
    OVERLOADED = "overloaded"  # frozen
    DISK_FULL = "no disk space"  # frozen
    OUTSIDE_WINDOW = "number outside the session's window"  # frozen
    NO_SESSION = "a request without a session has to be small"  # frozen
    ALREADY_EXECUTED = "already executed"
    NOT_EVIDENCE = "statements do not conflict"
    OWN_STATEMENT = "the replica's own statement came back"
    UNANSWERABLE = "lost its disk and cannot answer"
    REVOKED = "certificate revoked"  # frozen
    ADMISSION_UNKNOWN = "the replica is catching up, and does not know yet who is admitted"  # frozen
    UPGRADE_REFUSED = "this replica does not know that version of execution, or the client may not upgrade"  # frozen
    CLIENT_CONNECTIONS = "this client has too many connections"  # frozen
    ALL_CONNECTIONS = "too many connections"  # frozen
    OTHER_MEMBER = "only an administrator of the replica's own member may do that"  # frozen
    NO_RIGHT = "a backup takes the right to read all keys"  # frozen
    NO_JOURNAL_RIGHT = "the policy does not name this client in read_journal"  # frozen


class Rejected(Struct, frozen=True, gc=False):
    """Observation: a message was rejected."""

    sender: ReplicaId | ClientKey
    message_type: str
    reason: Rejection


class Useful(Struct, frozen=True, gc=False):
    """Observation: the message is one of the bounded number that the protocol needs from a peer, who pays nothing.

    Such a message is a proposal or vote that a slot holds, at most two a replica in each slot and view, or a relay
    within the backup's budget.
    """


USEFUL: Final = Useful()


class Proposed(Struct, frozen=True, gc=False):
    """Observation: the primary put requests into a batch; each has a tenant and a declared cost."""

    costs: tuple[tuple[Tenant, int], ...]


class Executed(Struct, frozen=True, gc=False):
    """Observation: ``seq`` was executed."""

    seq: Seq
    view: View
    batch: Batch
    operations: int  # executed for the first time, in this batch
    seen_ns: int  # when the replica first had the batch or one of its requests, monotonic
    commit_ns: int = 0  # from the proposal until now
    surpluses: tuple[tuple[Tenant, int], ...] = ()  # of each request that ran for the first time


class BecameStable(Struct, frozen=True, gc=False):
    """Observation: a stable checkpoint."""

    seq: Seq
    root: Digest


class ViewChangeCause(StrEnum):
    """The reason for a view change."""

    REQUEST_TIMEOUT = "a request was not executed in time"
    NEW_VIEW_TIMEOUT = "no new-view in time"
    EQUIVOCATION = "the primary is a proven equivocator"
    SLOW_PRIMARY = "a quorum complained that the primary is slow, or holds the clock back"
    LEADERSHIP_TRANSFER = "this replica was primary and is about to stop"
    PRIMARY_LEFT = "the primary left the view"
    ALONE = "a replica was alone in a view change for long"
    JOINED = "f+1 replicas left the view"
    PRIMARY_CRASHED = "this replica was primary, and may have lost a proposal in a crash"
    EMPTY_BATCH_TIMEOUT = "this replica was primary, and its empty batch got too few votes"
    LOST_DISK = "a replica that lost its disk rejoins in a later view"


class ViewChangeStarted(Struct, frozen=True, gc=False):
    """Observation: the replica left all views below ``view``."""

    view: View
    cause: ViewChangeCause


class ViewEntered(Struct, frozen=True, gc=False):
    """Observation: normal operation in ``view``."""

    view: View
    primary: ReplicaId


class EvidenceFound(Struct, frozen=True, gc=False):
    """Observation: a replica is proven faulty."""

    evidence: Evidence


class Convicted(Struct, frozen=True, gc=False):
    """Observation: executing ``seq`` put on record that a replica is proven faulty."""

    accused: ReplicaId
    seq: Seq


class Diverged(Struct, frozen=True, gc=False):
    """Observation: the local state at ``seq`` is not the certified state, and the replica fetches the latter.

    Until then the replica executes nothing and sends nothing that depends on the state.
    """

    seq: Seq
    ours: Digest  # for a state found damaged on disk: the root of the actual contents
    certified: Digest


class DryRunDiffered(Struct, frozen=True, gc=False):
    """Observation: the service gave other results for batch ``seq`` than in the batch's dry run."""

    seq: Seq


class Difference(Struct, frozen=True, gc=False):
    """A key, and the SHA-256 of the value in the local and in the certified state; None: the key is absent."""

    key: bytes
    ours: Digest | None
    certified: Digest | None


class Repaired(Struct, frozen=True, gc=False):
    """Observation: the certified state at ``seq`` has replaced the wrong local state."""

    seq: Seq
    differences: tuple[Difference, ...]  # the first few, in the order of the tree


class CannotRepair(Struct, frozen=True, gc=False):
    """The replica has to stop: the state went wrong again soon after a repair, or no certified state exists."""

    seq: Seq
    repaired: Seq | None  # the checkpoint of the last repair


class CatchingUp(Struct, frozen=True, gc=False):
    """Observation: state transfer to ``seq`` goes on; the counts cover the whole transfer, across all targets."""

    seq: Seq
    nodes_received: int
    bytes_received: int  # of the received nodes
    nodes_wanted: int  # known to be missing; 0: the state is complete
    since_ns: int  # when the transfer began, monotonic


class AmnesiaDetected(Struct, frozen=True, gc=False):
    """Observation: the replica lost statements, and so signs nothing until checkpoint ``until`` is stable.

    Nor does the replica sign in a view up to ``above``.  Both bounds are 0 while too few peers have answered.
    """

    until: Seq
    above: View


class Rejoined(Struct, frozen=True, gc=False):
    """Observation: the replica may sign again."""

    was_amnesiac: bool  # False: nothing was missing


Effect: TypeAlias = (
    Persist
    | Send
    | Broadcast
    | SendReply
    | SaveSnapshot
    | TruncateWal
    | Rejected
    | Useful
    | Proposed
    | Executed
    | BecameStable
    | ViewChangeStarted
    | ViewEntered
    | EvidenceFound
    | Convicted
    | Diverged
    | DryRunDiffered
    | Repaired
    | CannotRepair
    | CatchingUp
    | AmnesiaDetected
    | Rejoined
)
