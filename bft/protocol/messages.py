"""The protocol's messages, each a frozen type (Castro & Liskov, OSDI'99 §4, TOCS'02 §2-4).

A statement that a replica or client signs travels as ``Authenticated[T]``.  A message without a signature
(``Proposal``, ``Status``, ``Fetch*`` and the answers, ``Reply``) is trusted only as far as the sender's connection and
the signed statements inside the message.  Views, sequence numbers and times are unsigned 64-bit integers.

Messages are trees, so the garbage collector need not track messages (``gc=False``).
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Container, Mapping
from enum import IntEnum
from hashlib import sha256
from typing import Annotated, Any, Final, Generic, TypeAlias, TypeVar, final

from msgspec import Meta, Struct

from bft.protocol.parameters import ORIGIN, Beginning
from bft_crypto.digests import tagged

View: TypeAlias = int
Seq: TypeAlias = int
ReplicaId: TypeAlias = int
Digest: TypeAlias = bytes  # SHA-256, 32 bytes
ClientKey: TypeAlias = bytes  # raw Ed25519 public key, 32 bytes: the client's identity
SessionId: TypeAlias = int
FirstValues: TypeAlias = tuple[tuple[str, str], ...]  # keys of cluster.toml in order, and their values as text
FIRST_VALUES_MAX: Final = 80
FIRST_VALUE_CHARACTERS_MAX: Final = 48  # of a key or a value, in printable ASCII
_VOTE_BYTES: Final = 110  # on the wire, about: a signed PRE-PREPARE or CHECKPOINT
_PREPARE_BYTES: Final = 182  # likewise, with the header inside

M_co = TypeVar("M_co", covariant=True)
T = TypeVar("T")


class _Cached(Generic[T]):
    """`functools.cached_property`, which in Python 3.11 takes a lock and so costs more than a hash."""

    def __init__(self, compute: Callable[[Any], T]) -> None:
        self._compute = compute
        self._name = compute.__name__
        self.__doc__ = compute.__doc__

    def __get__(self, message: object, owner: object = None) -> T:
        if message is None:
            return self  # type: ignore[return-value]  # for tools that look at the class
        value = message.__dict__[self._name] = self._compute(message)
        return value


class Authenticated(Struct, Generic[M_co], frozen=True, dict=True, weakref=True):
    """A statement whose signature and all nested signatures were verified or made here.

    Only ``bft.codec.auth`` and a ``Signer`` construct the type, so the core checks only the meaning of the statement.
    """

    message: M_co
    payload: bytes  # the exact signed bytes; encoding is canonical, so re-encoding gives the same bytes
    signature: bytes  # Ed25519, 64 bytes

    @_Cached
    def digest(self) -> Digest:
        """Identifies the exact signed bytes; two signatures of the same payload give different digests."""
        return sha256(self.payload + self.signature).digest()


class RequestKind(IntEnum):
    """The ways in which replicas treat a request's operations."""

    APPLICATION = 0  # each operation goes to the service's ``apply``
    # Opens a session: operations = (X.509 certificate in DER,); session = 0; number = a fresh nonce, by convention the
    # client's clock in ns.  When the session table is full, only a recent registration evicts a session.
    REGISTER = 1
    # The other requests are sent in a session.  Except in a QUERY, only the first operation is executed.
    REVOKE = 2  # a CA's list of revoked certificates in DER
    OFFSET = 3  # asks for the offset of the next operation or event, with which a subscription begins
    POLICY = 4  # asks for the policy
    QUERY = 5  # an ordered read: each operation goes to the service's ``query``
    NO_OP = 6  # only uses its number up
    SETTINGS = 7  # asks for the settings that admin commands have changed
    PROPOSAL = 8  # a member's proposal, approval or query; see pending_commands.py
    AUDIT = 9  # the number of a line of the audit trail, 8 bytes: asks for the following lines
    READY = 10  # without a session: a replica could begin the next epoch; see roll_call.py


SERVICE_KINDS = RequestKind.APPLICATION, RequestKind.QUERY  # the service executes the operations
# The kind and the operations of the no-op that a client sends, for example in place of a request that was refused.
NO_OP = RequestKind.NO_OP, (b"",)


@final
class Request(Struct, frozen=True, gc=False):
    """REQUEST: a bundle of operations under one client signature, executed in order. OSDI'99 §4.1

    Deviation (§4.1): the paper's timestamp is a (session, number) pair with a window, so that a client can have several
    requests in flight and no request can be censored by executing a later request first.
    """

    client: ClientKey
    session: SessionId  # given by the replicas in answer to REGISTER
    number: int  # 1, 2, 3, ... within the session
    acked: int  # the client holds the results of every number <= acked and never resends such a request
    kind: RequestKind
    operations: tuple[bytes, ...]  # 1..operations_max

    @property
    def id(self) -> RequestId:
        return (self.client, self.session, self.number)


RequestId: TypeAlias = tuple[ClientKey, SessionId, int]


class Batch(Struct, frozen=True, dict=True):
    """The content of a sequence number: requests, the time of the primary's proposal, and evidence."""

    time_ns: int  # the primary's wall clock, ns since 1970; 0 only in the null batch
    requests: tuple[Authenticated[Request], ...]
    evidence: tuple[Evidence, ...] = ()  # EVIDENCE_IN_BATCH_MAX at most: a proof may be large
    reading_ns: int = 0  # of the agreed clock (``AgreedClock``); 0: the same as ``time_ns``

    @property
    def clock_ns(self) -> int:
        """The reading of the agreed clock."""
        return self.reading_ns or self.time_ns

    @_Cached
    def digest(self) -> Digest:
        """Binds both times and the exact bytes of every signed request, in order, and of all evidence.

        A part of 32 bytes is a request's digest; the part for the evidence is longer, the clock reading's shorter.
        """
        parts = [r.digest for r in self.requests]
        if self.evidence:
            parts.append(b"evidence" + b"".join(e.digest for e in self.evidence))
        if self.reading_ns:
            parts.append(b"clock" + self.reading_ns.to_bytes(8, "big"))
        return tagged(b"bft-batch-v1", self.time_ns.to_bytes(8, "big"), *parts)

    @_Cached
    def size(self) -> int:
        """Bytes of the payloads of the requests, and of the statements that the evidence is about."""
        size = sum([len(request.payload) for request in self.requests])
        for proof in self.evidence:
            size += len(proof.first.payload) + len(proof.second.payload)
        return size


EARLY_OPERATIONS_MAX = 16  # in a batch that is answered early
EARLY_RESULT_BYTES_MAX = 4096  # of the results in an EARLY-REPLY
EVIDENCE_IN_BATCH_MAX = 1  # at most n proofs are ever recorded, so there is no hurry
NULL_BATCH = Batch(0, ())  # the null request: consumes a sequence number, executes nothing. OSDI'99 §4.4
NULL_DIGEST = NULL_BATCH.digest


class PrePrepare(Struct, frozen=True, gc=False):
    """PRE-PREPARE: the primary of ``view`` assigns ``seq`` to the batch with ``digest``. OSDI'99 §4.2

    The header only: the batch travels in ``Proposal``, bound by the digest, so certificates stay small. The PRE-PREPARE
    counts as the primary's prepare vote.
    """

    view: View
    seq: Seq
    digest: Digest
    replica: ReplicaId  # view mod n


class Proposal(Struct, frozen=True, gc=False):
    """A PRE-PREPARE with its batch; only the header is signed, and ``batch.digest`` equals the header's digest."""

    header: Authenticated[PrePrepare]
    batch: Batch


class Prepare(Struct, frozen=True, gc=False):
    """PREPARE: ``replica``, a backup, accepts the primary's proposal. OSDI'99 §4.2

    Carries the primary's signed header, so that two backups prove an equivocation by exchanging PREPAREs.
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
    """A header and matching PREPAREs of distinct backups: a quorum of votes in all.  OSDI'99 §4.2"""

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
    """A quorum of equal CHECKPOINTs of distinct replicas: a stable checkpoint.

    Empty only for the beginning of the epoch, which all know from the configuration.
    """

    checkpoints: tuple[Authenticated[Checkpoint], ...]
    begins: Beginning = ORIGIN  # of the empty certificate; never sent

    @property
    def seq(self) -> Seq:
        return self.checkpoints[0].message.seq if self.checkpoints else self.begins.seq

    @property
    def root(self) -> Digest:
        return self.checkpoints[0].message.root if self.checkpoints else self.begins.root


GENESIS = CheckpointCertificate(())


class CertifiedBatch(Struct, frozen=True, gc=False):
    """A batch with a quorum of equal COMMITs of distinct replicas: proof that ``seq`` is this batch, for ever."""

    batch: Batch
    commits: tuple[Authenticated[Commit], ...]

    @property
    def seq(self) -> Seq:
        return self.commits[0].message.seq

    @property
    def view(self) -> View:
        return self.commits[0].message.view


class ViewChange(Struct, frozen=True, gc=False):
    """VIEW-CHANGE: ``replica`` left every view below ``view`` and proves its prepared batches. OSDI'99 §4.4"""

    view: View
    stable: CheckpointCertificate
    prepared: tuple[PreparedCertificate, ...]  # ascending by seq, one each: that of the highest view
    replica: ReplicaId

    @property
    def size(self) -> int:
        """About how many bytes the message has on the wire."""
        prepares = sum([len(certificate.prepares) for certificate in self.prepared])
        return _VOTE_BYTES * (len(self.stable.checkpoints) + len(self.prepared)) + _PREPARE_BYTES * prepares


class ViewChangeAck(Struct, frozen=True, gc=False):
    """VIEW-CHANGE-ACK: the sender is changing to ``view``, and holds these VIEW-CHANGEs for it. TOCS'02 §3.2.4

    Not signed, because nobody shows it to a third party.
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
    digests: tuple[Digest, ...]  # of all the NEW-VIEW's VIEW-CHANGEs, in order
    view_changes: tuple[Authenticated[ViewChange], ...]  # those that were not left out
    pre_prepares: tuple[Authenticated[PrePrepare], ...]
    replica: ReplicaId
    signature: bytes  # of the whole NEW-VIEW

    @classmethod
    def of(cls, signed: Authenticated[NewView], omitted: Container[Digest]) -> ShortNewView:
        """Leave out the VIEW-CHANGEs whose digests are in ``omitted``."""
        whole = signed.message
        digests = tuple([vote.digest for vote in whole.view_changes])
        included = tuple([vote for vote in whole.view_changes if vote.digest not in omitted])
        return cls(whole.view, digests, included, whole.pre_prepares, whole.replica, signed.signature)

    def rebuild(self, held: Mapping[Digest, Authenticated[ViewChange]]) -> NewView | None:
        """The whole NEW-VIEW, not yet verified; None if an omitted VIEW-CHANGE is not in ``held``."""
        known = {vote.digest: vote for vote in self.view_changes} | dict(held)
        if not all(digest in known for digest in self.digests):
            return None
        return NewView(self.view, tuple([known[digest] for digest in self.digests]), self.pre_prepares, self.replica)


Statement: TypeAlias = PrePrepare | Prepare | Commit | Checkpoint | ViewChange


class Evidence(Struct, frozen=True, gc=False):
    """Two signatures of the same replica over conflicting statements: proof of misbehaviour.

    The replicas' public keys suffice to verify the evidence.  No schedule makes a correct replica sign both statements;
    ``bft.core.evidence`` defines which statements conflict.
    """

    first: Authenticated[Statement]
    second: Authenticated[Statement]  # of the same type, or a VIEW-CHANGE after a COMMIT

    @property
    def accused(self) -> ReplicaId:
        return self.first.message.replica

    @property
    def digest(self) -> Digest:
        """Identifies the exact bytes of both statements; the signatures cover the statements' types."""
        return tagged(b"bft-evidence-v1", self.first.digest, self.second.digest)


class DiskRoom(IntEnum):
    """How much space a disk has left (`bft.scheduling.disk_guard`)."""

    AMPLE = 0
    TIGHT = 1  # enough for the state, and for a short WAL
    LOW = 2  # enough for deletes
    NONE = 3  # half of the reserve is gone


class Status(Struct, frozen=True, gc=False):
    """STATUS: the sender's progress. TOCS'02 §4.6 (retransmission by status messages)

    Deviation (TOCS'02 §4.6): not signed.  A STATUS only asks for retransmissions to the sender, and the connection
    authenticates the sender.
    """

    view: View
    active: bool  # in normal operation, not in a view change
    last_executed: Seq
    stable: Seq
    oldest_batch: Seq  # lowest sequence number whose certified batch the sender can serve; last_executed + 1 if none
    accused: tuple[ReplicaId, ...] = ()  # the replicas against which the sender holds proofs, ascending
    clock_ns: int = 0  # the sender's reading of the agreed clock
    disk: DiskRoom = DiskRoom.AMPLE  # the sender's own


class Complaint(Struct, frozen=True, gc=False):
    """COMPLAINT: the sender wants to replace the primary of ``view``, but goes on voting until a quorum does.

    Not signed, because nobody shows it to a third party.
    """

    view: View


class FetchBatches(Struct, frozen=True, gc=False):
    """Asks a peer for the certified batches after ``after``, in order."""

    after: Seq


class Batches(Struct, frozen=True, gc=False):
    """Answers ``FetchBatches``: consecutive batches, each with a certificate."""

    batches: tuple[CertifiedBatch, ...]


class FetchBodies(Struct, frozen=True, gc=False):
    """Asks for the bodies of digests that a NEW-VIEW re-proposes and the sender lacks."""

    digests: tuple[Digest, ...]


class Bodies(Struct, frozen=True, gc=False):
    """Answers ``FetchBodies``; the requested digest proves each batch."""

    batches: tuple[Batch, ...]


class StableCheckpoint(Struct, frozen=True, gc=False):
    """Shows a lagging replica the latest stable checkpoint, so that state transfer can begin."""

    certificate: CheckpointCertificate


class FetchState(Struct, frozen=True, gc=False):
    """Asks for nodes of the Merkle tree of the state at stable checkpoint ``seq``."""

    seq: Seq
    names: tuple[bytes, ...]  # as the parents have them; empty for the top node


class StateChunk(Struct, frozen=True, gc=False):
    """Answers ``FetchState``; the hash in the parent proves each node. Empty: the checkpoint is no longer held."""

    seq: Seq
    nodes: tuple[tuple[bytes, bytes], ...]  # (name, block)


class QueryStable(Struct, frozen=True, gc=False):
    """QUERY-STABLE: a restarted replica asks for its earlier statements, and says when it may sign again.

    TOCS'02 §4.3.2 (estimation of H_M).  Deviation: not signed; the connection vouches for the asker, the nonce for the
    answer.
    """

    nonce: int  # new at each start of the asker, and repeated in the answer; 0: no answer is wanted
    until: Seq  # the asker lost its disk and may not sign until this checkpoint is stable; 0: no loss, or not known yet
    above: View  # nor until the asker is in a higher view than ``above``


class ReplyStable(Struct, frozen=True, gc=False):
    """REPLY-STABLE: where the sender stands, and the asker's own statements that the sender holds.

    ``stable`` and the statements are proven; ``view`` is a claim, and one true claim in a quorum is enough.
    """

    nonce: int
    view: View  # the highest in which the sender made a statement
    stable: CheckpointCertificate
    votes: tuple[Authenticated[PrePrepare | Prepare | Commit | Checkpoint], ...]  # at most 4 windows, the latest
    view_changes: tuple[Authenticated[ViewChange], ...]  # the one of the highest view, or none


class ReplyStatus(IntEnum):
    """How the replicas disposed of a request."""

    EXECUTED = 0
    UNKNOWN_SESSION = 1  # never registered, or evicted: register again
    OUTSIDE_WINDOW = 2  # number too far ahead of the session's contiguous prefix
    RESULT_DISCARDED = 3  # executed before, but the cached result is gone
    REFUSED = 4  # a registration that is not acceptable; results = (reason,)


class BatchResult(Struct, frozen=True, gc=False):
    """Signed once a batch by each replica: the results of ``seq`` have Merkle root ``root``."""

    view: View  # the replica's current view: tells the client the primary
    seq: Seq
    root: Digest
    replica: ReplicaId


class Outcome(Struct, frozen=True, dict=True):
    """The result of a request, equal at all replicas. Clients compare ``leaf``, and receipts prove ``leaf``."""

    client: ClientKey
    session: SessionId
    number: int
    request_digest: Digest
    seq: Seq  # of the batch that executed the request
    status: ReplyStatus
    results: tuple[bytes, ...]  # one per operation; fewer: execution stopped at result_bytes_max
    name: str  # the certified name of the session in which the request executed; empty unless EXECUTED
    time_ns: int  # of the batch at ``seq``, by the primary's wall clock, ns since 1970

    @_Cached
    def result_bytes(self) -> int:
        return sum(map(len, self.results))

    @_Cached
    def leaf(self) -> bytes:
        """Merkle leaf that binds every field; cached, because a client may ask again and again."""
        numbers = struct.pack(">5Q", self.session, self.number, self.seq, self.status, self.time_ns)
        return tagged(b"bft-outcome-v1", self.client, self.name.encode(), numbers, self.request_digest, *self.results)


class Reply(Struct, frozen=True, gc=False):
    """REPLY: an outcome with a Merkle path to the replica's signed root. OSDI'99 §4.1"""

    outcome: Outcome
    result: Authenticated[BatchResult]
    index: int
    count: int
    path: bytes  # the siblings' digests from the leaf to the root, joined


@final
class EarlyReply(Struct, frozen=True, gc=False):
    """EARLY-REPLY: a request's outcome if the batch commits that the sender prepared in ``view``.  TOCS'02 §6.1

    Unsigned, because the connection vouches for the sender; so never part of a receipt.
    """

    view: View
    outcome: Outcome  # always EXECUTED


@final
class Refusal(Struct, frozen=True, gc=False):
    """Tells a client that the sender did not accept a request (a hint from a single replica, not an outcome)."""

    session: SessionId
    number: int
    reason: Annotated[str, Meta(max_length=256)]  # bytes of UTF-8


SignedMessage: TypeAlias = Request | PrePrepare | Prepare | Commit | Checkpoint | ViewChange | NewView | BatchResult
PeerMessage: TypeAlias = (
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
