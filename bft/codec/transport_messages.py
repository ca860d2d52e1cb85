"""Messages that the core never sees, and the declaration of every flat message (see `bft.codec.flat`)."""

from enum import IntEnum
from typing import Annotated, TypeAlias

from msgspec import Struct

from bft.codec.flat import Channel, Flat, at_most, exactly, flat, one_to, room, together
from bft.codec.sizes import (
    CONSISTENCY_PROOF,
    DIGEST,
    EPOCH_PROOFS,
    PROPOSAL_RECORD,
    PROVE_KEY,
    QUERY_BYTES,
    QUERY_OPERATIONS,
    REPLY,
    STATE_PIECE,
    VERSIONS,
    WATCH_OPERATION,
    WATCHES,
)
from bft.codec.wire import MessageType
from bft.errors import InvalidMessage
from bft.journal.hashes import RUN_BYTES_MAX
from bft.journal.notes import NOTE_BYTES_MAX
from bft.journal.segments import CHUNK_BYTES, head_bytes_max
from bft.protocol.messages import (
    FIRST_VALUE_CHARACTERS_MAX,
    FIRST_VALUES_MAX,
    Complaint,
    FetchBatches,
    QueryStable,
    Refusal,
    Reply,
)
from bft.protocol.parameters import Parameters
from bft.rules.limits import TOPIC_BYTES_MAX
from bft_crypto.certificates import Role
from bft_crypto.digests import DIGEST_SIZE
from bft_crypto.keys import SIGNATURE_SIZE
from bft_crypto.names import is_name

_Word: TypeAlias = Annotated[str, at_most(FIRST_VALUE_CHARACTERS_MAX)]

# The core uses these four, so their classes are in a package below the codec.
flat(MessageType.COMPLAINT, Channel.PEER)(Complaint)
flat(MessageType.FETCH_BATCHES, Channel.PEER)(FetchBatches)
flat(MessageType.QUERY_STABLE, Channel.PEER)(QueryStable)
flat(MessageType.REFUSAL, Channel.SDK)(Refusal)


def _any_reply(_: Parameters) -> int:
    """The size limit of an answer's frame, which includes the fields around the result."""
    return REPLY


def _check_hello(hello: "Hello") -> None:
    if not is_name(hello.cluster) or not all(map(is_name, hello.name.split("/", 1))):
        raise InvalidMessage("a hello that names no cluster or holder")
    words = [word for pair in hello.first_values for word in pair]
    if not all(word.isascii() and word.isprintable() for word in words):  # they may be logged
        raise InvalidMessage("a first value is not printable ASCII")


@flat(MessageType.HELLO, Channel.ALL, check=_check_hello)
class Hello(Flat, frozen=True):
    """HELLO: the first frame of each direction of every connection; not signed, TLS vouches for the sender.

    Each side closes the connection if the peer names another cluster or epoch, other first values, or an identity
    that the certificate does not have.
    """

    cluster: Annotated[str, at_most(64)]
    epoch: int
    role: Role
    name: Annotated[str, at_most(64)]  # of a replica: the number in decimal
    first_values: Annotated[tuple[tuple[_Word, _Word], ...], at_most(FIRST_VALUES_MAX)] = ()  # between replicas only


@flat(MessageType.HEARTBEAT, Channel.ALL)
class Heartbeat(Flat, frozen=True):
    """HEARTBEAT: each end of every connection says that the end is still there; not signed, not answered."""


@flat(MessageType.EPOCH_PROOFS, Channel.PEER | Channel.ROLL_CALL | Channel.SDK)
class EpochProofs(Flat, frozen=True):
    """EPOCH_PROOFS: the epoch-change proofs that lead to a later epoch; see `bft.proofs.epochs`.

    Answers a HELLO that names an earlier epoch, and goes to a replica's clients before the epoch advances.
    """

    proofs: Annotated[bytes, at_most(EPOCH_PROOFS)]


class Replies(Struct, frozen=True):
    """REPLIES: a replica's replies to one client after a batch, under a single signature."""

    replies: tuple[Reply, ...]  # at least one, all with the same client, name, `result` and `count`


@flat(MessageType.QUERY, Channel.CLIENT)
class Query(Flat, frozen=True):
    """QUERY: a client asks one replica to evaluate read-only operations in one state; not signed, not ordered."""

    nonce: int  # repeated in the answer
    operations: Annotated[tuple[bytes, ...], one_to(QUERY_OPERATIONS), together(QUERY_BYTES)]
    in_full: bool = True  # otherwise a digest stands for each large result


@flat(MessageType.QUERY_ANSWER, Channel.SDK, frame_bytes_max=_any_reply)
class QueryAnswer(Flat, frozen=True):
    """QUERY-ANSWER: results in the sender's state after executing `seq`; not signed."""

    nonce: int
    seq: int
    # of the first operations, at least one; the client sends the rest again
    results: Annotated[tuple[bytes, ...], one_to(QUERY_OPERATIONS), together(REPLY)]


@flat(MessageType.WATCH, Channel.CLIENT)
class Watch(Flat, frozen=True):
    """WATCH: a read whose answer waits until there is news; not signed, not ordered.

    The next WATCH on the connection with the same `watch` replaces the earlier WATCH, which gets no answer any more.
    """

    watch: int  # of the client's choice
    nonce: int  # repeated in the answer
    operation: Annotated[bytes, at_most(WATCH_OPERATION)]  # empty: only ends the earlier WATCH
    is_subscription: bool = False  # the operation is no read of the service, but asks for the service's events


@flat(MessageType.WATCH_ANSWER, Channel.SDK, frame_bytes_max=_any_reply)
class WatchAnswer(Flat, frozen=True):
    """WATCH-ANSWER: the result of a WATCH in the sender's state after executing `seq`; not signed."""

    nonce: int
    seq: int
    result: Annotated[bytes, at_most(REPLY)]


@flat(MessageType.WATCH_PROGRESS, Channel.SDK)
class WatchProgress(Flat, frozen=True):
    """WATCH-PROGRESS: the WATCHes that this connection has named and not answered have no news; not signed."""

    named: Annotated[tuple[int, ...], at_most(WATCHES)]  # nonces, in addition to those of the earlier messages
    keys: int  # the watches have no news before this revision
    events: int  # likewise the subscriptions


@flat(MessageType.PROVE, Channel.CLIENT)
class Prove(Flat, frozen=True):
    """PROVE: a client asks a replica for the value under a key of the service, with a proof; not signed."""

    nonce: int
    key: Annotated[bytes, at_most(PROVE_KEY)]


@flat(MessageType.PROOF, Channel.SDK, frame_bytes_max=_any_reply)
class ProofAnswer(Flat, frozen=True):
    """PROOF: answers PROVE by the bytes of a `StateProof`; empty if the sender has none to give."""

    nonce: int
    proof: Annotated[bytes, at_most(REPLY)]


@flat(MessageType.INSPECT, Channel.CLIENT)
class Inspect(Flat, frozen=True):
    """INSPECT: an administrator asks for a replica's status; not signed."""

    nonce: int


@flat(MessageType.DEFRAGMENT, Channel.CLIENT)
class Defragment(Flat, frozen=True):
    """DEFRAGMENT: an administrator asks a replica of its own member to shrink the state's file; answered as INSPECT."""

    nonce: int


@flat(MessageType.EXAMINE, Channel.CLIENT)
class Examine(Flat, frozen=True):
    """EXAMINE: an administrator asks what a replica's recent batches returned and wrote; answered by an INSPECTION."""

    nonce: int
    seq: int  # the batch whose steps are wanted; 0: a digest of each batch
    key: Annotated[bytes, at_most(PROVE_KEY + 1)]  # of the tree, whose value is wanted too; empty: none


@flat(MessageType.ASK_READY, Channel.ROLL_CALL)
class AskReady(Flat, frozen=True):
    """ASK_READY: a replica asks a newcomer whether it could begin the next epoch; answered by a REQUEST, if so."""

    record: Annotated[bytes, at_most(PROPOSAL_RECORD)]  # of the approved proposal
    versions: Annotated[str, at_most(VERSIONS)]  # of execution, in force


@flat(MessageType.RESUME, Channel.CLIENT)
class Resume(Flat, frozen=True):
    """RESUME: an administrator ends a halt at its own member's replica (`Checkpoints.release`); answered as INSPECT."""

    nonce: int
    root: Annotated[bytes, at_most(DIGEST_SIZE)]


@flat(MessageType.BEGIN, Channel.CLIENT)
class Begin(Flat, frozen=True):
    """BEGIN: an administrator orders the first start of its own member's replica; answered by an INSPECTION.

    The message is repeated for each piece of the replica's first state, and takes effect with the last piece.
    """

    nonce: int
    state_bytes: int
    state_digest: Annotated[bytes, exactly(DIGEST_SIZE)]
    signature: Annotated[bytes, exactly(SIGNATURE_SIZE)]  # of the `FirstStartOrder`
    offset: int
    piece: Annotated[bytes, at_most(STATE_PIECE)]


@flat(MessageType.INSPECTION, Channel.SDK, frame_bytes_max=_any_reply)
class Inspection(Flat, frozen=True):
    """INSPECTION: answers INSPECT by the document that the administrators' port has at /status; not signed."""

    nonce: int
    status: Annotated[bytes, at_most(REPLY)]  # JSON


# --- the journal


@flat(MessageType.JOURNAL_SIGNATURE, Channel.PEER)
class JournalSignature(Flat, frozen=True):
    """JOURNAL_SIGNATURE: a replica's signature of the journal at a stable checkpoint, for its peers."""

    size: int
    root: Annotated[bytes, exactly(DIGEST_SIZE)]
    signature: Annotated[bytes, exactly(64)]  # of the note's text


@flat(MessageType.ASK_JOURNAL, Channel.CLIENT)
class AskJournal(Flat, frozen=True):
    """ASK_JOURNAL: a client asks for the latest journal checkpoint; not signed."""

    nonce: int


@flat(MessageType.ARCHIVED, Channel.CLIENT)
class ArchiveReport(AskJournal, frozen=True):
    """ARCHIVED: an ASK_JOURNAL with which an archive tells how far it has come, for the replica's status."""

    size: int


@flat(MessageType.JOURNAL_NOTE, Channel.SDK)
class JournalNote(Flat, frozen=True):
    """JOURNAL_NOTE: answers ASK_JOURNAL by a note with the lines of f + 1 replicas; empty if the sender has none."""

    nonce: int
    note: Annotated[bytes, at_most(NOTE_BYTES_MAX)]


@flat(MessageType.FETCH_ENTRIES, Channel.PEER | Channel.CLIENT)
class FetchEntries(Flat, frozen=True):
    """FETCH_ENTRIES: asks for the head of the segment with batch `seq`, or of the next one that is kept."""

    seq: int
    size: int  # of a tree whose root the sender knows


@flat(MessageType.ENTRIES, Channel.PEER | Channel.SDK)
class Entries(Flat, frozen=True):
    """ENTRIES: answers FETCH_ENTRIES; both parts are empty if the sender can prove no such segment."""

    seq: int  # of the question
    head: Annotated[bytes, at_most(REPLY), room(lambda p: head_bytes_max(p.checkpoint_interval))]
    # that the tree of the question continues the tree at the segment's end
    proof: Annotated[bytes, at_most(CONSISTENCY_PROOF)]


@flat(MessageType.FETCH_RECORDS, Channel.PEER | Channel.CLIENT)
class FetchRecords(Flat, frozen=True):
    """FETCH_RECORDS: asks for the joined records of the segment that begins with batch `first`, from `offset` on."""

    first: int
    offset: int


@flat(MessageType.RECORDS, Channel.PEER | Channel.SDK)
class Records(Flat, frozen=True):
    """RECORDS: answers FETCH_RECORDS by `CHUNK_BYTES` or the rest; empty if the sender does not keep the segment."""

    first: int
    offset: int
    data: Annotated[bytes, at_most(CHUNK_BYTES)]


@flat(MessageType.FETCH_HASHES, Channel.PEER | Channel.CLIENT)
class FetchHashes(Flat, frozen=True):
    """FETCH_HASHES: asks for the last hashes of the tree of `size` batches; see `bft.journal.hashes`."""

    size: int


@flat(MessageType.HASHES, Channel.PEER | Channel.SDK)
class Hashes(Flat, frozen=True):
    """HASHES: answers FETCH_HASHES by a run that ends at `size`; empty if the sender has none."""

    size: int
    run: Annotated[bytes, at_most(RUN_BYTES_MAX)]


# --- receipts afterwards


@flat(MessageType.ASK_RECEIPT, Channel.CLIENT)
class AskReceipt(Flat, frozen=True):
    """ASK_RECEIPT: a client asks for the receipt of a request of its own name in batch `seq`; not signed."""

    nonce: int
    seq: int
    # the joined digests of the requests whose receipts the client has already
    known: Annotated[bytes, at_most(REPLY), room(lambda p: DIGEST * p.batch_requests_max)]


@flat(MessageType.ASK_EVENT_RECEIPT, Channel.CLIENT)
class AskEventReceipt(Flat, frozen=True):
    """ASK_EVENT_RECEIPT: a client asks for the receipt of the event at `offset`; not signed."""

    nonce: int
    offset: int
    topic_prefix: Annotated[bytes, at_most(TOPIC_BYTES_MAX)]  # with which the event's topic begins


class Unproven(IntEnum):
    """Why a replica gives no receipt."""

    NOT_SIGNED = 1  # no journal checkpoint covers it yet
    NOT_KEPT = 2
    DENIED = 3  # there is nothing, or nothing that the client may see
    NOT_HAPPENED = 4  # it lies beyond all that the replica has prepared
    RECOVERING = 5


@flat(MessageType.RECEIPT, Channel.SDK, frame_bytes_max=lambda p: REPLY + p.request_bytes_max + NOTE_BYTES_MAX)
class ReceiptAnswer(Flat, frozen=True):
    """RECEIPT: answers both questions by a receipt's bytes, without the cluster's name and the epoch-change proofs."""

    nonce: int
    refusal: int  # an `Unproven`, or 0
    receipt: Annotated[bytes, at_most(2 * REPLY)]
