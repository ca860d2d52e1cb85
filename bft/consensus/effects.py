"""The effects that the core asks the shell to perform, in order.

The shell appends every ``Persist`` of a round to the WAL, syncs once, and only then sends that round's messages and
replies.  Messages never wait for a late record.  The observations at the end of this module do not change anything;
they feed the accounts, the metrics and the logs.
"""

from enum import StrEnum
from typing import Final

from msgspec import Struct

from bft.protocol.cost import Tenant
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
from bft.protocol.rejections import Rejection


class Accepted(Struct, frozen=True, gc=False):
    """The WAL record that binds a view and sequence number to a proposal.

    ``prepare`` is the replica's own vote.  It is None at the primary, and at a backup that has not voted.
    """

    proposal: Proposal
    prepare: Authenticated[Prepare] | None

    @property
    def header(self) -> Authenticated[PrePrepare]:
        return self.proposal.header


class AcceptedAgain(Struct, frozen=True, gc=False):
    """The WAL record that accepts a batch already stored in an earlier record for the same sequence number.

    It has the same meaning as ``Accepted``.  A new view proposes all batches since the stable checkpoint again, and its
    votes must not wait for all of them to be written a second time.
    """

    header: Authenticated[PrePrepare]
    prepare: Authenticated[Prepare] | None


class FetchedBody(Struct, frozen=True, gc=False):
    """The WAL record of a batch that the next primary needs in order to begin its view.  It is not binding."""

    seq: Seq
    batch: Batch


class Prepared(Struct, frozen=True, gc=False):
    """The WAL record of a prepared certificate and the COMMIT that it justifies."""

    certificate: PreparedCertificate
    commit: Authenticated[Commit]


class Committed(Struct, frozen=True, gc=False):
    """The WAL record of a quorum of COMMITs.  The batch itself is in an earlier record for the sequence number."""

    commits: tuple[Authenticated[Commit], ...]


class Fetched(Struct, frozen=True, gc=False):
    """The WAL record of a certified batch that was fetched from a peer."""

    certified: CertifiedBatch


class CheckpointTaken(Struct, frozen=True, gc=False):
    """The WAL record of the replica's own CHECKPOINT vote."""

    checkpoint: Authenticated[Checkpoint]


class Stable(Struct, frozen=True, gc=False):
    """The WAL record of a stable checkpoint certificate."""

    certificate: CheckpointCertificate


class LeftView(Struct, frozen=True, gc=False):
    """The WAL record of the replica's own VIEW-CHANGE, after which it signs nothing in any lower view."""

    view_change: Authenticated[ViewChange]


class EnteredView(Struct, frozen=True, gc=False):
    """The WAL record of the NEW-VIEW with which the replica entered a view."""

    new_view: Authenticated[NewView]


class Proven(Struct, frozen=True, gc=False):
    """The WAL record of evidence against a replica."""

    evidence: Evidence


class Asked(Struct, frozen=True, gc=False):
    """The WAL record that begins a recovery, listing the statements that the replica knows it has signed.

    The record applies to every further start until ``SigningResumed``, because a recovering replica learns nothing
    new about its own statements.
    """

    view: View
    low: Seq  # a stable checkpoint covers the replica's votes up to here
    checkpoint: Seq  # the highest checkpoint that the replica voted for, or the stable checkpoint
    proposed: frozenset[Seq]  # where it sent a PRE-PREPARE, above ``low`` in ``view``
    prepared: frozenset[Seq]  # where it sent a PREPARE, in the same range
    committed: frozenset[Seq]  # where it sent a COMMIT, in the same range


class Amnesia(Struct, frozen=True, gc=False):
    """The WAL record stating that the replica has lost statements that it signed.

    The replica signs nothing until ``SigningResumed``, even after a restart.
    """

    until: Seq  # a checkpoint at or above every earlier vote of the replica, or 0 if not known yet
    above: View  # no earlier statement of the replica is in a higher view


class SigningResumed(Struct, frozen=True, gc=False):
    """The WAL record that ends the recovery after a start, or the longer recovery after a lost disk."""


class Stopped(Struct, frozen=True, gc=False):
    """The last WAL record written by a process that shuts down cleanly (see `bft.consensus.late_votes`)."""

    view: View
    not_voted: frozenset[Seq]  # where a vote in that view would have been late, but none was cast


Record = (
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
    """Return the sequence number and the batch stored in a record, or None if it contains no batch."""
    if type(record) is Accepted:
        return record.proposal.header.message.seq, record.proposal.batch
    if type(record) is Fetched:
        return record.certified.seq, record.certified.batch
    return (record.seq, record.batch) if type(record) is FetchedBody else None


class Persist(Struct, frozen=True, gc=False):
    """An instruction to make a record durable before any message of the round is sent."""

    record: Record
    is_late: bool = False  # if true, no message waits; the record is synced with a later record at the latest


class Send(Struct, frozen=True, gc=False):
    """An instruction to send a message to one peer."""

    to: ReplicaId
    message: PeerMessage
    omitted: frozenset[Digest] = frozenset()  # for a NEW-VIEW: the VIEW-CHANGEs to leave out because the peer has them


class Broadcast(Struct, frozen=True, gc=False):
    """An instruction to send a message to every other replica."""

    message: PeerMessage


EVERY_CLIENT: ClientKey = b""


class SendReply(Struct, frozen=True, gc=False):
    """An instruction to send a reply or a refusal to a client, or to `EVERY_CLIENT`."""

    client: ClientKey
    reply: Reply | EarlyReply | Refusal


class SaveSnapshot(Struct, frozen=True, gc=False):
    """An instruction to save the state at checkpoint ``seq`` durably and then report ``SnapshotSaved``."""

    seq: Seq
    root: Digest


class TruncateWal(Struct, frozen=True, gc=False):
    """An instruction to truncate the WAL up to and including stable checkpoint ``seq``.

    Either the state of that checkpoint is saved, or the replica lags so far behind that nobody relies on its copy.
    """

    seq: Seq


class Rejected(Struct, frozen=True, gc=False):
    """Reports that a message was rejected."""

    sender: ReplicaId | ClientKey
    message_type: str
    reason: Rejection


class Useful(Struct, frozen=True, gc=False):
    """Reports that a message is one of the bounded number that the protocol needs, so the peer is not charged for it.

    This applies to a proposal or vote that is stored in a slot (at most two per replica, slot and view), and to a relay
    within the backup's budget.
    """


USEFUL: Final = Useful()


class Proposed(Struct, frozen=True, gc=False):
    """Reports that the primary put requests into a batch, giving the tenant and the declared cost of each."""

    costs: tuple[tuple[Tenant, int], ...]


class Executed(Struct, frozen=True, gc=False):
    """Reports that the batch at ``seq`` was executed."""

    seq: Seq
    view: View
    batch: Batch
    operations: int  # the number of operations that this batch executed for the first time
    seen_ns: int  # when the replica first had the batch or one of its requests, monotonic
    commit_ns: int = 0  # the time from the proposal until now
    surpluses: tuple[tuple[Tenant, int], ...] = ()  # one for each request that ran for the first time


class BecameStable(Struct, frozen=True, gc=False):
    """Reports that a checkpoint has become stable."""

    seq: Seq
    root: Digest


class ViewChangeCause(StrEnum):
    """The reason for a view change, or for a complaint that may lead to one."""

    REQUEST_TIMEOUT = "a request was not executed in time"
    NEW_VIEW_TIMEOUT = "no new-view in time"
    EQUIVOCATION = "the primary is a proven equivocator"
    UNREACHABLE_PRIMARY = "the primary's connection closed, and its port refuses a new one"
    TERM_OVER = "the primary's term is over"
    SLOW_PRIMARY = "the primary is slow"
    ABSENT_PRIMARY = "the next primary has not joined the view change"
    CLOCK_HELD_BACK = "the primary holds the agreed clock back"
    OTHERS_COMPLAINED = "other replicas complained about the primary"
    LEADERSHIP_TRANSFER = "this replica was primary and is about to stop"
    CANNOT_LEAD = "this replica was primary, and cannot lead because of its clock, its release or its state"
    PRIMARY_LEFT = "the primary left the view"
    ALONE = "a replica was alone in a view change for long"
    JOINED = "f+1 replicas left the view"
    PRIMARY_CRASHED = "this replica was primary, and may have lost a proposal in a crash"
    EMPTY_BATCH_TIMEOUT = "this replica was primary, and its empty batch got too few votes"
    LOST_DISK = "a replica that lost its disk rejoins in a later view"

    @property
    def label(self) -> str:
        """The cause's name in the status and the metrics."""
        return self.name.lower()

    @property
    def is_failure(self) -> bool:
        """Whether the replica has seen something go wrong itself.  It cannot tell why its peers end a view."""
        return self not in (ViewChangeCause.TERM_OVER, ViewChangeCause.OTHERS_COMPLAINED, ViewChangeCause.JOINED)


class Complained(Struct, frozen=True, gc=False):
    """Reports that the replica has begun to complain about the primary of ``view``."""

    view: View
    cause: ViewChangeCause


class ViewChangeStarted(Struct, frozen=True, gc=False):
    """Reports that the replica has left all views below ``view``."""

    view: View
    cause: ViewChangeCause


class ViewEntered(Struct, frozen=True, gc=False):
    """Reports that the replica has begun normal operation in ``view``."""

    view: View
    primary: ReplicaId


class EvidenceFound(Struct, frozen=True, gc=False):
    """Reports that a replica has been proven faulty."""

    evidence: Evidence


class Convicted(Struct, frozen=True, gc=False):
    """Reports that the batch at ``seq`` recorded the proof that a replica is faulty."""

    accused: ReplicaId
    seq: Seq


class Diverged(Struct, frozen=True, gc=False):
    """Reports that the local state at ``seq`` differs from the certified state, which the replica is now fetching.

    Until the fetch is complete, the replica executes nothing and sends nothing that depends on the state.
    """

    seq: Seq
    ours: Digest  # for a state found damaged on disk: the root of the actual contents
    certified: Digest


class DryRunDiffered(Struct, frozen=True, gc=False):
    """Reports that the service returned different results for batch ``seq`` than it did in the dry run."""

    seq: Seq


class Difference(Struct, frozen=True, gc=False):
    """A key with the SHA-256 of its value in the local and the certified state, or None where the key is absent."""

    key: bytes
    ours: Digest | None
    certified: Digest | None


class Repaired(Struct, frozen=True, gc=False):
    """Reports that the certified state at ``seq`` has replaced the wrong local state."""

    seq: Seq
    differences: tuple[Difference, ...]  # the first few, in the order of the tree


class CannotRepair(Struct, frozen=True, gc=False):
    """An instruction to stop the replica because its wrong state cannot be replaced.

    Either the state went wrong again soon after it was last replaced, or no certified state exists.
    """

    seq: Seq
    repaired: Seq | None  # the checkpoint at which the state was last replaced


class CatchingUp(Struct, frozen=True, gc=False):
    """Reports the progress of a state transfer to ``seq``.  The counts include all earlier targets of the transfer."""

    seq: Seq
    nodes_received: int
    bytes_received: int  # the total size of the received nodes
    nodes_wanted: int  # the number of nodes known to be missing; 0 means that the state is complete
    since_ns: int  # when the transfer began, monotonic


class AmnesiaDetected(Struct, frozen=True, gc=False):
    """Reports that the replica has lost statements, and will sign nothing until checkpoint ``until`` is stable.

    It will also sign nothing in any view up to ``above``.  Both bounds are 0 until enough peers have answered.
    """

    until: Seq
    above: View


class Rejoined(Struct, frozen=True, gc=False):
    """Reports that the replica may sign statements again."""

    was_amnesiac: bool  # False if no statement was missing


Effect = (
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
    | Complained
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
