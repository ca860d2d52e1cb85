"""Messages that the core never sees: HELLO, REPLIES, and questions to one replica."""

from enum import IntEnum

from msgspec import Struct

from bft.protocol.messages import FirstValues, Reply
from bft_crypto.certificates import Role


class Hello(Struct, frozen=True):
    """HELLO: the first frame of each direction of every connection; not signed, TLS vouches for the sender.

    Each side closes the connection if the peer names another cluster or epoch, other first values, or an identity
    that the certificate does not have.
    """

    cluster: str
    epoch: int
    role: Role
    name: str  # of a replica: the number in decimal
    first_values: FirstValues = ()  # between replicas only


class Heartbeat(Struct, frozen=True):
    """HEARTBEAT: each end of every connection says that the end is still there; not signed, not answered."""


class EpochProofs(Struct, frozen=True):
    """EPOCH_PROOFS: the epoch-change proofs that lead to a later epoch; see `bft.proofs.epochs`.

    Answers a HELLO that names an earlier epoch, and goes to a replica's clients before the epoch advances.
    """

    proofs: bytes


class Replies(Struct, frozen=True):
    """REPLIES: a replica's replies to one client after a batch, under a single signature."""

    replies: tuple[Reply, ...]  # at least one, all with the same client, name, `result` and `count`


class Query(Struct, frozen=True):
    """QUERY: a client asks one replica to evaluate read-only operations in one state; not signed, not ordered."""

    nonce: int  # repeated in the answer
    operations: tuple[bytes, ...]
    in_full: bool = True  # otherwise a digest stands for each large result


class QueryAnswer(Struct, frozen=True):
    """QUERY-ANSWER: results in the sender's state after executing `seq`; not signed."""

    nonce: int
    seq: int
    results: tuple[bytes, ...]  # of the first operations, at least one; the client sends the rest again


class Watch(Struct, frozen=True):
    """WATCH: a read whose answer waits until there is news; not signed, not ordered.

    The next WATCH on the connection with the same `watch` replaces the earlier WATCH, which gets no answer any more.
    """

    watch: int  # of the client's choice
    nonce: int  # repeated in the answer
    operation: bytes  # empty: only ends the earlier WATCH
    is_subscription: bool = False  # the operation is no read of the service, but asks for the service's events


class WatchAnswer(Struct, frozen=True):
    """WATCH-ANSWER: the result of a WATCH in the sender's state after executing `seq`; not signed."""

    nonce: int
    seq: int
    result: bytes


class WatchProgress(Struct, frozen=True):
    """WATCH-PROGRESS: the WATCHes that this connection has named and not answered have no news; not signed."""

    named: tuple[int, ...]  # nonces, in addition to those of the earlier messages
    keys: int  # the watches have no news before this revision
    events: int  # likewise the subscriptions


class Prove(Struct, frozen=True):
    """PROVE: a client asks a replica for the value under a key of the service, with a proof; not signed."""

    nonce: int
    key: bytes


class ProofAnswer(Struct, frozen=True):
    """PROOF: answers PROVE by the bytes of a `StateProof`; empty if the sender has none to give."""

    nonce: int
    proof: bytes


class Inspect(Struct, frozen=True):
    """INSPECT: an administrator asks for a replica's status; not signed."""

    nonce: int


class Defragment(Struct, frozen=True):
    """DEFRAGMENT: an administrator asks a replica of its own member to shrink the state's file; answered as INSPECT."""

    nonce: int


class Examine(Struct, frozen=True):
    """EXAMINE: an administrator asks what a replica's recent batches returned and wrote; answered by an INSPECTION."""

    nonce: int
    seq: int  # the batch whose steps are wanted; 0: a digest of each batch
    key: bytes  # of the tree, whose value is wanted too; empty: none


class AskReady(Struct, frozen=True):
    """ASK_READY: a replica asks a newcomer whether it could begin the next epoch; answered by a REQUEST, if so."""

    record: bytes  # of the approved proposal
    versions: str  # of execution, in force


class Resume(Struct, frozen=True):
    """RESUME: an administrator ends a halt at its own member's replica (`Checkpoints.release`); answered as INSPECT."""

    nonce: int
    root: bytes


class Inspection(Struct, frozen=True):
    """INSPECTION: answers INSPECT by the document that the administrators' port has at /status; not signed."""

    nonce: int
    status: bytes  # JSON


# --- the journal


class JournalSignature(Struct, frozen=True):
    """JOURNAL_SIGNATURE: a replica's signature of the journal at a stable checkpoint, for its peers."""

    size: int
    root: bytes
    signature: bytes  # of the note's text


class AskJournal(Struct, frozen=True):
    """ASK_JOURNAL: a client asks for the latest journal checkpoint; not signed."""

    nonce: int


class JournalNote(Struct, frozen=True):
    """JOURNAL_NOTE: answers ASK_JOURNAL by a note with the lines of f + 1 replicas; empty if the sender has none."""

    nonce: int
    note: bytes


class FetchEntries(Struct, frozen=True):
    """FETCH_ENTRIES: asks for the head of the segment with batch `seq`, or of the next one that is kept."""

    seq: int
    size: int  # of a tree whose root the sender knows


class Entries(Struct, frozen=True):
    """ENTRIES: answers FETCH_ENTRIES; both parts are empty if the sender can prove no such segment."""

    seq: int  # of the question
    head: bytes
    proof: bytes  # that the tree of the question continues the tree at the segment's end


class FetchRecords(Struct, frozen=True):
    """FETCH_RECORDS: asks for the joined records of the segment that begins with batch `first`, from `offset` on."""

    first: int
    offset: int


class Records(Struct, frozen=True):
    """RECORDS: answers FETCH_RECORDS by `CHUNK_BYTES` or the rest; empty if the sender does not keep the segment."""

    first: int
    offset: int
    data: bytes


# --- receipts afterwards


class AskReceipt(Struct, frozen=True):
    """ASK_RECEIPT: a client asks for the receipt of a request of its own name in batch `seq`; not signed."""

    nonce: int
    seq: int
    known: bytes  # the joined digests of the requests whose receipts the client has already


class AskEventReceipt(Struct, frozen=True):
    """ASK_EVENT_RECEIPT: a client asks for the receipt of the event at `offset`; not signed."""

    nonce: int
    offset: int
    topic_prefix: bytes  # with which the event's topic begins


class Unproven(IntEnum):
    """Why a replica gives no receipt."""

    NOT_SIGNED = 1  # no journal checkpoint covers it yet
    NOT_KEPT = 2
    DENIED = 3  # there is nothing, or nothing that the client may see
    NOT_HAPPENED = 4  # it lies beyond all that the replica has prepared
    RECOVERING = 5


class ReceiptAnswer(Struct, frozen=True):
    """RECEIPT: answers both questions by a receipt's bytes, without the cluster's name and the epoch-change proofs."""

    nonce: int
    refusal: int  # an `Unproven`, or 0
    receipt: bytes
