"""The messages of the protocol, as immutable types (Castro & Liskov, OSDI'99 §4, TOCS'02 §2-4).

A statement signed by a replica or a client is wrapped in ``Authenticated[T]``.  An unsigned message (``Proposal``,
``Status``, ``Fetch*`` and their answers, ``Reply``) is trusted only as far as the sender's connection and the signed
statements inside it.  Views, sequence numbers and times are unsigned 64-bit integers.

Messages never contain reference cycles, so the garbage collector does not need to track them (``gc=False``).
"""

import struct
from collections.abc import Container, Mapping
from enum import IntEnum
from functools import cached_property
from hashlib import sha256
from typing import Annotated, Final, final

from msgspec import Meta, Struct

from bft.protocol.parameters import ORIGIN, Beginning
from bft_crypto.digests import tagged

View = int
Seq = int
ReplicaId = int
Digest = bytes  # SHA-256, 32 bytes
ClientKey = bytes  # raw Ed25519 public key, 32 bytes: the client's identity
SessionId = int
FirstValues = tuple[tuple[str, str], ...]  # keys of cluster.toml in order, and their values as text
FIRST_VALUES_MAX: Final = 80
FIRST_VALUE_CHARACTERS_MAX: Final = 48  # the maximum length of a key or a value, in printable ASCII
_VOTE_BYTES: Final = 110  # the approximate size on the wire of a signed PRE-PREPARE or CHECKPOINT
_PREPARE_BYTES: Final = 182  # the same for a PREPARE, including its header


class Authenticated[M_co](Struct, frozen=True, dict=True, weakref=True):
    """A statement whose signature, and all nested signatures, have been verified or were created locally.

    Only ``bft.authenticator`` and a ``Signer`` construct this type, so the core only has to check what a statement
    means.
    """

    message: M_co
    payload: bytes  # the exact signed bytes; encoding is canonical, so re-encoding gives the same bytes
    signature: bytes  # Ed25519, 64 bytes

    @cached_property
    def digest(self) -> Digest:
        """A hash of the exact signed bytes.  Two different signatures of the same payload have different digests."""
        return sha256(self.payload + self.signature).digest()


class RequestKind(IntEnum):
    """The kind of a request, which determines how replicas handle its operations."""

    APPLICATION = 0  # each operation goes to the service's ``apply``
    # Opens a session: operations = (X.509 certificate in DER,); session = 0; number = a fresh nonce, by convention the
    # client's clock in ns.  When the session table is full, only a recent registration evicts a session.
    REGISTER = 1
    # The other requests are sent in a session.  Except in a QUERY, only the first operation is executed.
    REVOKE = 2  # a CA's list of revoked certificates in DER
    OFFSET = 3  # asks for the offset of the next operation or event, with which a subscription begins
    POLICY = 4  # asks for the policy
    QUERY = 5  # an ordered read: each operation goes to the service's ``query``
    NO_OP = 6  # does nothing except use up its request number
    SETTINGS = 7  # asks for the settings that admin commands have changed
    PROPOSAL = 8  # a member's proposal, approval or query; see pending_commands.py
    AUDIT = 9  # the number of a line of the audit trail, 8 bytes: asks for the following lines
    READY = 10  # without a session: a replica could begin the next epoch; see roll_call.py


SERVICE_KINDS = RequestKind.APPLICATION, RequestKind.QUERY  # the service executes the operations
# The kind and the operations of the no-op that a client sends, for example in place of a request that was refused.
NO_OP = RequestKind.NO_OP, (b"",)
URGENT_NO_OP = RequestKind.NO_OP, (b"\0",)  # overtakes like a lease renewal, so that a client can measure its path
WANTS_CHECKPOINT = b"checkpoint"  # as the operation of an OFFSET request: a hint to the primary that execution ignores


@final
class Request(Struct, frozen=True, gc=False):
    """REQUEST: a bundle of operations under one client signature, executed in order. OSDI'99 §4.1

    Deviation (§4.1): the paper's timestamp is replaced by a (session, number) pair with a window.  This lets a client
    have several requests in flight, and prevents a request from being censored by executing a later one first.
    """

    client: ClientKey
    session: SessionId  # assigned by the replicas in response to REGISTER
    number: int  # 1, 2, 3, ... within the session
    acked: int  # the client has the results of all numbers <= acked and will never resend those requests
    kind: RequestKind
    operations: tuple[bytes, ...]  # 1..operations_max

    @property
    def id(self) -> RequestId:
        return (self.client, self.session, self.number)

    @property
    def is_closing(self) -> bool:
        """Whether this is a no-op that acknowledges itself, with which a client closes its session."""
        return self.kind is RequestKind.NO_OP and self.acked >= self.number

    @property
    def wants_checkpoint(self) -> bool:
        return self.kind is RequestKind.OFFSET and self.operations == (WANTS_CHECKPOINT,)


RequestId = tuple[ClientKey, SessionId, int]


class Batch(Struct, frozen=True, dict=True):
    """The requests and evidence that are ordered at one sequence number, with the time of the primary's proposal."""

    time_ns: int  # the primary's wall clock, ns since 1970; 0 only in the null batch
    requests: tuple[Authenticated[Request], ...]
    evidence: tuple[Evidence, ...] = ()  # at most EVIDENCE_IN_BATCH_MAX, because a proof may be large
    reading_ns: int = 0  # the reading of the agreed clock (``AgreedClock``), or 0 if it equals ``time_ns``

    @property
    def clock_ns(self) -> int:
        """The batch's reading of the agreed clock, in nanoseconds."""
        return self.reading_ns or self.time_ns

    @property
    def is_empty(self) -> bool:
        return not (self.requests or self.evidence)

    @cached_property
    def digest(self) -> Digest:
        """A hash over both times, the exact bytes of every signed request in order, and all evidence.

        The parts cannot be confused: a request's digest is 32 bytes long, the part for the evidence is longer, and the
        part for the clock reading is shorter.
        """
        parts = [r.digest for r in self.requests]
        if self.evidence:
            parts.append(b"evidence" + b"".join(e.digest for e in self.evidence))
        if self.reading_ns:
            parts.append(b"clock" + self.reading_ns.to_bytes(8, "big"))
        return tagged(b"bft-batch-v1", self.time_ns.to_bytes(8, "big"), *parts)

    @cached_property
    def size(self) -> int:
        """The total payload size of the requests and of the statements in the evidence, in bytes."""
        size = sum([len(request.payload) for request in self.requests])
        for proof in self.evidence:
            size += len(proof.first.payload) + len(proof.second.payload)
        return size


EARLY_OPERATIONS_MAX = 16  # the maximum number of operations in a batch that is answered early
EARLY_RESULT_BYTES_MAX = 4096  # the maximum total size of the results in an EARLY-REPLY
EVIDENCE_IN_BATCH_MAX = 1  # at most n proofs are ever recorded, so there is no hurry
NULL_BATCH = Batch(0, ())  # the null request: consumes a sequence number, executes nothing. OSDI'99 §4.4
NULL_DIGEST = NULL_BATCH.digest


class PrePrepare(Struct, frozen=True, gc=False):
    """PRE-PREPARE: the primary of ``view`` assigns ``seq`` to the batch with ``digest``. OSDI'99 §4.2

    This is only the header.  The batch is sent in a ``Proposal`` and bound by the digest, which keeps certificates
    small.  The PRE-PREPARE also serves as the primary's prepare vote.
    """

    view: View
    seq: Seq
    digest: Digest
    replica: ReplicaId  # view mod n


class Proposal(Struct, frozen=True, gc=False):
    """A PRE-PREPARE together with its batch.  Only the header is signed, and its digest must equal ``batch.digest``."""

    header: Authenticated[PrePrepare]
    batch: Batch


class Prepare(Struct, frozen=True, gc=False):
    """PREPARE: ``replica``, a backup, accepts the primary's proposal. OSDI'99 §4.2

    It carries the primary's signed header, so that two backups can prove an equivocation by exchanging PREPAREs.
    """

    header: Authenticated[PrePrepare]
    replica: ReplicaId

    @property
    def view(self) -> View:
        return self.header.message.view

    @property
    def seq(self) -> Seq:
        return self.header.message.seq

    @property
    def digest(self) -> Digest:
        return self.header.message.digest


class Commit(Struct, frozen=True, gc=False):
    """COMMIT: ``replica`` holds a prepared certificate for this (view, seq, digest).  OSDI'99 §4.2"""

    view: View
    seq: Seq
    digest: Digest
    replica: ReplicaId


class Checkpoint(Struct, frozen=True, gc=False):
    """CHECKPOINT: after executing ``seq`` the replicated state has Merkle root ``root``.  OSDI'99 §4.3"""

    seq: Seq
    root: Digest
    replica: ReplicaId


class PreparedCertificate(Struct, frozen=True, gc=False):
    """A header and matching PREPAREs from distinct backups, which together form a quorum of votes.  OSDI'99 §4.2"""

    header: Authenticated[PrePrepare]
    prepares: tuple[Authenticated[Prepare], ...]

    @property
    def view(self) -> View:
        return self.header.message.view

    @property
    def seq(self) -> Seq:
        return self.header.message.seq

    @property
    def digest(self) -> Digest:
        return self.header.message.digest


class CheckpointCertificate(Struct, frozen=True, gc=False):
    """Matching CHECKPOINTs from a quorum of distinct replicas, which prove that a checkpoint is stable.

    The certificate is empty only for the beginning of the epoch, which every replica knows from the configuration.
    """

    checkpoints: tuple[Authenticated[Checkpoint], ...]
    begins: Beginning = ORIGIN  # the checkpoint that an empty certificate stands for; never sent

    @property
    def seq(self) -> Seq:
        return self.checkpoints[0].message.seq if self.checkpoints else self.begins.seq

    @property
    def root(self) -> Digest:
        return self.checkpoints[0].message.root if self.checkpoints else self.begins.root


GENESIS = CheckpointCertificate(())


class CertifiedBatch(Struct, frozen=True, gc=False):
    """A batch with matching COMMITs from a quorum of distinct replicas, which permanently prove its position."""

    batch: Batch
    commits: tuple[Authenticated[Commit], ...]

    @property
    def seq(self) -> Seq:
        return self.commits[0].message.seq

    @property
    def view(self) -> View:
        return self.commits[0].message.view


class ViewChange(Struct, frozen=True, gc=False):
    """VIEW-CHANGE: ``replica`` has left every view below ``view`` and proves what it has prepared. OSDI'99 §4.4"""

    view: View
    stable: CheckpointCertificate
    prepared: tuple[PreparedCertificate, ...]  # one per sequence number, from the highest view, in ascending order
    replica: ReplicaId

    @property
    def size(self) -> int:
        """The approximate size of the message on the wire, in bytes."""
        prepares = sum([len(certificate.prepares) for certificate in self.prepared])
        return _VOTE_BYTES * (len(self.stable.checkpoints) + len(self.prepared)) + _PREPARE_BYTES * prepares


class ViewChangeAck(Struct, frozen=True, gc=False):
    """VIEW-CHANGE-ACK: the sender is changing to ``view``, and holds these VIEW-CHANGEs for it. TOCS'02 §3.2.4

    The message is not signed, because it is never shown to a third party.
    """

    view: View
    digests: tuple[Digest, ...]  # ``Authenticated.digest`` of each


class NewView(Struct, frozen=True, gc=False):
    """NEW-VIEW: the primary of ``view`` justifies the new view and lists the re-proposals. OSDI'99 §4.4"""

    view: View
    view_changes: tuple[Authenticated[ViewChange], ...]  # a quorum, distinct senders, ascending by sender
    pre_prepares: tuple[Authenticated[PrePrepare], ...]  # every backup recomputes the list: min_s + 1 .. max_s
    replica: ReplicaId  # view mod n


class ShortNewView(Struct, frozen=True, gc=False):
    """A signed NEW-VIEW in transit, without the VIEW-CHANGEs that the receiver has acknowledged.

    The core never sees this form: the receiver rebuilds the NEW-VIEW first, and then verifies the signature.
    """

    view: View
    digests: tuple[Digest, ...]  # for all the NEW-VIEW's VIEW-CHANGEs, in order
    view_changes: tuple[Authenticated[ViewChange], ...]  # those that were not left out
    pre_prepares: tuple[Authenticated[PrePrepare], ...]
    replica: ReplicaId
    signature: bytes  # covers the whole NEW-VIEW

    @classmethod
    def of(cls, signed: Authenticated[NewView], omitted: Container[Digest]) -> ShortNewView:
        """Create the short form of a NEW-VIEW, leaving out the VIEW-CHANGEs whose digests are in ``omitted``."""
        whole = signed.message
        digests = tuple([vote.digest for vote in whole.view_changes])
        included = tuple([vote for vote in whole.view_changes if vote.digest not in omitted])
        return cls(whole.view, digests, included, whole.pre_prepares, whole.replica, signed.signature)

    def rebuild(self, held: Mapping[Digest, Authenticated[ViewChange]]) -> NewView | None:
        """Return the full, still unverified NEW-VIEW, or None if an omitted VIEW-CHANGE is not in ``held``."""
        known = {vote.digest: vote for vote in self.view_changes} | dict(held)
        if not all(digest in known for digest in self.digests):
            return None
        return NewView(self.view, tuple([known[digest] for digest in self.digests]), self.pre_prepares, self.replica)


Statement = PrePrepare | Prepare | Commit | Checkpoint | ViewChange


class Evidence(Struct, frozen=True, gc=False):
    """Two conflicting statements signed by the same replica, which prove that it is faulty.

    Verifying the evidence requires only the replicas' public keys.  A correct replica never signs both statements,
    regardless of timing.  ``bft.consensus.evidence`` defines which statements conflict.
    """

    first: Authenticated[Statement]
    second: Authenticated[Statement]  # has the same type, or a VIEW-CHANGE after a COMMIT

    @property
    def accused(self) -> ReplicaId:
        return self.first.message.replica

    @property
    def digest(self) -> Digest:
        """A hash of the exact bytes of both statements.  Their types are covered by the signatures."""
        return tagged(b"bft-evidence-v1", self.first.digest, self.second.digest)


class DiskRoom(IntEnum):
    """How much space is left on a disk (see `bft.consensus.scheduling.disk_guard`)."""

    AMPLE = 0
    TIGHT = 1  # enough for the state, and for a short WAL
    LOW = 2  # enough for deletes
    NONE = 3  # half of the reserve is gone


class Status(Struct, frozen=True, gc=False):
    """STATUS: the sender reports its progress, so that peers can retransmit what it is missing. TOCS'02 §4.6

    Deviation (TOCS'02 §4.6): the message is not signed.  It only causes retransmissions to the sender, and the
    connection authenticates the sender.
    """

    view: View
    active: bool  # in normal operation, not in a view change
    last_executed: Seq
    stable: Seq
    oldest_batch: Seq  # lowest sequence number whose certified batch the sender can serve; last_executed + 1 if none
    accused: tuple[ReplicaId, ...] = ()  # the replicas against which the sender holds proofs, ascending
    clock_ns: int = 0  # the sender's reading of the agreed clock
    disk: DiskRoom = DiskRoom.AMPLE  # the space on the sender's own disk


class Complaint(Struct, frozen=True, gc=False):
    """COMPLAINT: the sender wants to replace the primary of ``view``, but continues to vote until a quorum agrees.

    The message is not signed, because it is never shown to a third party.
    """

    view: View


class FetchBatches(Struct, frozen=True, gc=False):
    """A request to a peer for the certified batches that follow sequence number ``after``, in order."""

    after: Seq


class Batches(Struct, frozen=True, gc=False):
    """The answer to ``FetchBatches``, containing consecutive batches with their certificates."""

    batches: tuple[CertifiedBatch, ...]


class FetchBodies(Struct, frozen=True, gc=False):
    """A request for the bodies of batches that a NEW-VIEW proposes again and that the sender does not have."""

    digests: tuple[Digest, ...]


class Bodies(Struct, frozen=True, gc=False):
    """The answer to ``FetchBodies``.  Each batch is authenticated by the digest that was requested."""

    batches: tuple[Batch, ...]


class StableCheckpoint(Struct, frozen=True, gc=False):
    """The latest stable checkpoint, sent to a lagging replica so that it can begin a state transfer."""

    certificate: CheckpointCertificate


class FetchState(Struct, frozen=True, gc=False):
    """A request for nodes of the state's Merkle tree at stable checkpoint ``seq``."""

    seq: Seq
    names: tuple[bytes, ...]  # as listed in the parent nodes; the name of the top node is empty


class StateChunk(Struct, frozen=True, gc=False):
    """The answer to ``FetchState``.  Each node is authenticated by the hash in its parent.

    An empty answer means that the sender no longer has the checkpoint.
    """

    seq: Seq
    nodes: tuple[tuple[bytes, bytes], ...]  # (name, block)


class QueryStable(Struct, frozen=True, gc=False):
    """QUERY-STABLE: a restarted replica asks for its earlier statements and announces when it may sign again.

    This is the estimation of H_M in TOCS'02 §4.3.2.  Deviation: the message is not signed.  The connection
    authenticates the sender, and the nonce shows that the answer is fresh.
    """

    nonce: int  # new for each start of the sender, and repeated in the answer; 0 if no answer is wanted
    until: Seq  # after a lost disk, the sender may not sign until this checkpoint is stable; 0 if none or unknown
    above: View  # it also may not sign until it is in a view higher than this


class ReplyStable(Struct, frozen=True, gc=False):
    """REPLY-STABLE: the sender's position, and the statements signed by the asking replica that the sender holds.

    ``stable`` and the statements are proven.  ``view`` is only a claim, but one true claim in a quorum is enough.
    """

    nonce: int
    view: View  # the highest view in which the sender has made a statement
    stable: CheckpointCertificate
    votes: tuple[Authenticated[PrePrepare | Prepare | Commit | Checkpoint], ...]  # the latest, at most 4 windows
    view_changes: tuple[Authenticated[ViewChange], ...]  # the one for the highest view, if any


class ReplyStatus(IntEnum):
    """Indicates whether the replicas executed a request and, if not, why."""

    EXECUTED = 0
    UNKNOWN_SESSION = 1  # never registered, or evicted: register again
    OUTSIDE_WINDOW = 2  # number too far ahead of the session's contiguous prefix
    RESULT_DISCARDED = 3  # executed before, but the cached result is gone
    REFUSED = 4  # a registration that is not acceptable; results = (reason,)


class BatchResult(Struct, frozen=True, gc=False):
    """A replica's statement, signed once per batch, that the results of ``seq`` have the Merkle root ``root``."""

    view: View  # the replica's current view: tells the client the primary
    seq: Seq
    root: Digest
    replica: ReplicaId


class Outcome(Struct, frozen=True, dict=True):
    """The result of a request, which is identical at all correct replicas.

    Clients compare outcomes by their ``leaf``, which is also what a receipt proves.
    """

    client: ClientKey
    session: SessionId
    number: int
    request_digest: Digest
    seq: Seq  # the batch that executed the request
    status: ReplyStatus
    results: tuple[bytes, ...]  # one per operation, or fewer if execution stopped at result_bytes_max
    name: str  # the certified name of the session in which the request executed, or empty if it did not
    time_ns: int  # the time of the batch at ``seq`` on the primary's wall clock, in ns since 1970

    @property
    def is_unanswered_query(self) -> bool:
        """Whether this is the placeholder stored for a query.  Other discarded results have no client name."""
        return self.status is ReplyStatus.RESULT_DISCARDED and bool(self.name)

    @property
    def is_release_switch(self) -> bool:
        """Whether this answers the READY that put a release in force.  The result is then the `UpgradeCommand`.

        No other request has a result although it has no session.
        """
        return self.status is ReplyStatus.UNKNOWN_SESSION and bool(self.results)

    @cached_property
    def result_bytes(self) -> int:
        return sum(map(len, self.results))

    @cached_property
    def leaf(self) -> bytes:
        """The Merkle leaf that covers every field.  It is cached, because a client may ask for it repeatedly."""
        numbers = struct.pack(">5Q", self.session, self.number, self.seq, self.status, self.time_ns)
        return tagged(b"bft-outcome-v1", self.client, self.name.encode(), numbers, self.request_digest, *self.results)


class Reply(Struct, frozen=True, gc=False):
    """REPLY: an outcome with a Merkle path to the replica's signed root. OSDI'99 §4.1"""

    outcome: Outcome
    result: Authenticated[BatchResult]
    index: int
    count: int
    path: bytes  # the concatenated digests of the siblings, from the leaf to the root


@final
class EarlyReply(Struct, frozen=True, gc=False):
    """EARLY-REPLY: the outcome of a request if the batch that the sender prepared in ``view`` commits.  TOCS'02 §6.1

    The message is not signed, because the connection authenticates the sender.  It can therefore never be part of a
    receipt.
    """

    view: View
    outcome: Outcome  # always EXECUTED


@final
class Refusal(Struct, frozen=True, gc=False):
    """Tells a client that the sender did not accept a request.  This is a hint from one replica, not an outcome."""

    session: SessionId
    number: int
    reason: Annotated[str, Meta(max_length=256)]  # bytes of UTF-8


SignedMessage = Request | PrePrepare | Prepare | Commit | Checkpoint | ViewChange | NewView | BatchResult
PeerMessage = (
    Authenticated[Request]
    | Authenticated[Prepare]
    | Authenticated[Commit]
    | Authenticated[Checkpoint]
    | Authenticated[ViewChange]
    | Authenticated[NewView]
    | Proposal
    | Evidence
    | Status
    | FetchBatches
    | Batches
    | FetchBodies
    | Bodies
    | StableCheckpoint
    | FetchState
    | StateChunk
    | QueryStable
    | ReplyStable
    | Complaint
    | ViewChangeAck
)
