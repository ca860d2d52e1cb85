"""Everything that the core asks of the shell, in order.

The shell appends every ``Persist`` of a round to the log, syncs once, and only then carries out the sends and replies
of that round (persist before you speak).  The observations at the end change nothing; metrics and logs come from them.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TypeAlias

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
    Evidence,
    NewView,
    PeerMessage,
    Prepare,
    PreparedCertificate,
    Proposal,
    Refusal,
    ReplicaId,
    Reply,
    Seq,
    View,
    ViewChange,
)


class Accepted(Struct, frozen=True, gc=False):
    """Record: this proposal binds (view, seq); ``prepare`` is the vote for it, absent at the primary."""

    proposal: Proposal
    prepare: Authenticated[Prepare] | None


class Prepared(Struct, frozen=True, gc=False):
    """Record: the prepared certificate, and the COMMIT it allows."""

    certificate: PreparedCertificate
    commit: Authenticated[Commit]


class Committed(Struct, frozen=True, gc=False):
    """Record: a quorum of COMMITs; the batch is in the ``Accepted`` record with the same digest."""

    commits: tuple[Authenticated[Commit], ...]


class Fetched(Struct, frozen=True, gc=False):
    """Record: a batch that came, with its proof, from a peer."""

    certified: CertifiedBatch


class CheckpointTaken(Struct, frozen=True, gc=False):
    """Record: our CHECKPOINT vote."""

    checkpoint: Authenticated[Checkpoint]


class Stable(Struct, frozen=True, gc=False):
    """Record: a stable checkpoint certificate."""

    certificate: CheckpointCertificate


class LeftView(Struct, frozen=True, gc=False):
    """Record: our VIEW-CHANGE; we speak in no view below it any more."""

    view_change: Authenticated[ViewChange]


class EnteredView(Struct, frozen=True, gc=False):
    """Record: the NEW-VIEW by which we entered its view."""

    new_view: Authenticated[NewView]


class Proven(Struct, frozen=True, gc=False):
    """Record: evidence against a replica."""

    evidence: Evidence


class Asked(Struct, frozen=True, gc=False):
    """Record: a start fell recovering, and these are the statements that we knew to have made.

    It counts for every further start until ``SigningResumed``, because a recovering replica learns nothing about its
    own statements.
    """

    view: View
    low: Seq  # a stable checkpoint covers our votes up to here
    checkpoint: Seq  # the highest that we voted for, or stable
    proposed: frozenset[Seq]  # above ``low`` in ``view``: PRE-PREPAREs,
    prepared: frozenset[Seq]  # PREPAREs,
    committed: frozenset[Seq]  # COMMITs


class Amnesia(Struct, frozen=True, gc=False):
    """Record: we lost statements of our own, and stay silent until ``SigningResumed``, also after the next start."""

    until: Seq  # a checkpoint at or above everything we may have voted on; 0: not known yet
    above: View  # none of our statements is in a view above this one


class SigningResumed(Struct, frozen=True, gc=False):
    """Record: the silence of this start, or the longer one of a replica that lost its disk, is over."""


Record: TypeAlias = (
    Accepted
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
)


class Persist(Struct, frozen=True, gc=False):
    """Make the record durable before anything of this round is sent."""

    record: Record


class Send(Struct, frozen=True, gc=False):
    """Send to one peer."""

    to: ReplicaId
    message: PeerMessage


class Broadcast(Struct, frozen=True, gc=False):
    """Send to every other replica."""

    message: PeerMessage


class SendReply(Struct, frozen=True, gc=False):
    """Answer a client."""

    client: ClientKey
    reply: Reply | Refusal


class SaveSnapshot(Struct, frozen=True, gc=False):
    """Save the state at checkpoint ``seq`` durably, then report ``SnapshotSaved``."""

    seq: Seq
    root: Digest


class TruncateWal(Struct, frozen=True, gc=False):
    """Everything at or below stable checkpoint ``seq`` is covered by a durable snapshot and its certificate."""

    seq: Seq


class Rejection(StrEnum):
    """Why a message was not acted on: the peer's or client's fault, or plain staleness.  Counted, never a crash."""

    DUPLICATE = "duplicate"
    STALE = "stale"
    OUTSIDE_WATERMARKS = "outside watermarks"
    NOT_PRIMARY = "not the primary of the view"
    PRIMARY_PREPARE = "the primary sends no prepare"
    CONFLICTING = "conflicting statement"
    WRONG_DIGEST = "digest does not match"
    BAD_BATCH = "batch not acceptable"
    CLOCK = "proposal time outside the bound of the local clock"
    BAD_CERTIFICATE = "certificate does not prove its claim"
    BAD_NEW_VIEW = "new-view differs from the recomputed one"
    WRONG_SIGNER = "signer is not the sender of the statement"
    NOT_WANTED = "not asked for"
    OVERLOADED = "overloaded"
    DISK_FULL = "no room on disk"
    OUTSIDE_WINDOW = "number outside the session's window"
    ALREADY_EXECUTED = "already executed"
    NOT_EVIDENCE = "statements do not conflict"
    OWN_STATEMENT = "the replica's own statement came back"
    UNANSWERABLE = "lost its disk and cannot answer"
    REVOKED = "certificate revoked"
    NOT_ADMITTED = "the administrators have not admitted this name with this key"
    UPGRADE_REFUSED = "this replica does not know that version of execution, or the client may not upgrade"
    NO_RIGHT = "a backup takes the role root, because access control is enabled"


class Rejected(Struct, frozen=True, gc=False):
    """Observation: a message was rejected."""

    sender: ReplicaId | ClientKey
    message_type: str
    reason: Rejection


class Executed(Struct, frozen=True, gc=False):
    """Observation: ``seq`` was executed."""

    seq: Seq
    view: View
    batch: Batch
    operations: int  # executed for the first time, in this batch


class BecameStable(Struct, frozen=True, gc=False):
    """Observation: a stable checkpoint."""

    seq: Seq
    root: Digest


class ViewChangeCause(StrEnum):
    """The reason for a view change."""

    REQUEST_TIMEOUT = "a request was not executed in time"
    NEW_VIEW_TIMEOUT = "no new-view in time"
    EQUIVOCATION = "the primary is a proven equivocator"
    SLOW_PRIMARY = "the primary proposes later than it could"
    LEADERSHIP_TRANSFER = "this replica was primary and is about to stop"
    PRIMARY_LEFT = "the primary left the view"
    ALONE = "a replica was alone in a view change for long"
    JOINED = "f+1 replicas left the view"
    LOST_DISK = "a replica that lost its disk rejoins in a later view"


class ViewChangeStarted(Struct, frozen=True, gc=False):
    """Observation: we left the view below ``view``."""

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
    """Observation: our state at ``seq`` is not what a quorum certified; it is fetched from peers.

    Until then we execute nothing and say nothing that depends on the state.
    """

    seq: Seq
    ours: Digest  # of a state found damaged in itself: of what it really holds
    certified: Digest


class Difference(Struct, frozen=True, gc=False):
    """One key of the state and the SHA-256 of its value, in ours and in the certified one; None: it is not there."""

    key: bytes
    ours: Digest | None
    certified: Digest | None


class Repaired(Struct, frozen=True, gc=False):
    """Observation: the certified state at ``seq`` is in the place of our wrong one."""

    seq: Seq
    differences: tuple[Difference, ...]  # the first of them, in the order of the tree


class CannotRepair(Struct, frozen=True, gc=False):
    """The replica has to stop: its state went wrong again soon after a repair, or there is none to repair it with."""

    seq: Seq
    repaired: Seq | None  # the checkpoint of the last repair


class CatchingUp(Struct, frozen=True, gc=False):
    """Observation: state transfer to ``seq`` goes on; received is what came since it began, to whatever target."""

    seq: Seq
    nodes_received: int
    bytes_received: int  # of these nodes
    nodes_wanted: int  # known to be missing; 0: the state is complete
    since_ns: int  # when it began, monotonic


class AmnesiaDetected(Struct, frozen=True, gc=False):
    """Observation: statements of our own are lost, so we sign nothing until checkpoint ``until`` is stable.

    Nor do we sign in a view up to ``above``.  Both are 0 while too few peers have answered.
    """

    until: Seq
    above: View


class Rejoined(Struct, frozen=True, gc=False):
    """Observation: we speak again."""

    was_amnesiac: bool  # False: nothing was missing


Effect: TypeAlias = (
    Persist
    | Send
    | Broadcast
    | SendReply
    | SaveSnapshot
    | TruncateWal
    | Rejected
    | Executed
    | BecameStable
    | ViewChangeStarted
    | ViewEntered
    | EvidenceFound
    | Convicted
    | Diverged
    | Repaired
    | CannotRepair
    | CatchingUp
    | AmnesiaDetected
    | Rejoined
)
