"""Messages that the core never sees, and the declaration of every flat message (see `bft.common.codec.flat`)."""

from enum import IntEnum
from typing import Annotated

from msgspec import Struct

from bft.common.codec.flat import Channel, Flat, at_most, exactly, flat, one_to, room, together
from bft.common.codec.sizes import (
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
from bft.common.codec.wire import MessageType
from bft.errors import InvalidMessage
from bft.journal.sizes import CHUNK_BYTES, NOTE_BYTES_MAX, RUN_BYTES_MAX, head_bytes_max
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
from bft.protocol.rules.limits import TOPIC_BYTES_MAX
from bft_crypto.certificates import Role
from bft_crypto.digests import DIGEST_SIZE
from bft_crypto.keys import SIGNATURE_SIZE
from bft_crypto.names import is_name

_Word = Annotated[str, at_most(FIRST_VALUE_CHARACTERS_MAX)]

# The core uses these four, so their classes are in a package below the codec.
flat(MessageType.COMPLAINT, Channel.PEER)(Complaint)
flat(MessageType.FETCH_BATCHES, Channel.PEER)(FetchBatches)
flat(MessageType.QUERY_STABLE, Channel.PEER)(QueryStable)
flat(MessageType.REFUSAL, Channel.SDK)(Refusal)


def _any_reply(_: Parameters) -> int:
    """Return the size limit for an answer's frame, which includes the fields around the result."""
    return REPLY


def _check_hello(hello: Hello) -> None:
    if not is_name(hello.cluster) or not all(map(is_name, hello.name.split("/", 1))):
        raise InvalidMessage("invalid HELLO: the cluster name or the sender's name is not a valid name")
    words = [word for pair in hello.first_values for word in pair]
    if not all(word.isascii() and word.isprintable() for word in words):  # they may be logged
        raise InvalidMessage("invalid HELLO: the initial settings must contain only printable ASCII characters")


@flat(MessageType.HELLO, Channel.ALL, check=_check_hello)
class Hello(Flat, frozen=True):
    """HELLO: the first frame sent in each direction of every connection.

    The message is not signed, because TLS authenticates the sender.  Each side closes the connection if the peer
    specifies a different cluster, epoch or initial settings, or an identity that does not match its certificate.
    """

    cluster: Annotated[str, at_most(64)]
    epoch: int
    role: Role
    name: Annotated[str, at_most(64)]  # for a replica, its number in decimal
    first_values: Annotated[tuple[tuple[_Word, _Word], ...], at_most(FIRST_VALUES_MAX)] = ()  # between replicas only


@flat(MessageType.HEARTBEAT, Channel.ALL)
class Heartbeat(Flat, frozen=True):
    """HEARTBEAT: sent by both ends of every connection to show that they are alive.  It is not signed or answered."""


@flat(MessageType.EPOCH_PROOFS, Channel.PEER | Channel.ROLL_CALL | Channel.SDK)
class EpochProofs(Flat, frozen=True):
    """EPOCH_PROOFS: the epoch-change proofs that lead to a later epoch; see `bft.common.proofs.epochs`.

    It is sent in response to a HELLO for an earlier epoch, and to a replica's clients before the epoch changes.
    """

    proofs: Annotated[bytes, at_most(EPOCH_PROOFS)]


class Replies(Struct, frozen=True):
    """REPLIES: a replica's replies to one client after a batch, under a single signature."""

    replies: tuple[Reply, ...]  # at least one, all with the same client, name, `result` and `count`


@flat(MessageType.QUERY, Channel.CLIENT)
class Query(Flat, frozen=True):
    """QUERY: a client asks one replica to evaluate read-only operations against a single state.

    The message is neither signed nor ordered.
    """

    nonce: int  # repeated in the answer
    operations: Annotated[tuple[bytes, ...], one_to(QUERY_OPERATIONS), together(QUERY_BYTES)]
    in_full: bool = True  # if false, each large result is replaced by its digest


@flat(MessageType.QUERY_ANSWER, Channel.SDK, frame_bytes_max=_any_reply)
class QueryAnswer(Flat, frozen=True):
    """QUERY-ANSWER: the results of a QUERY in the sender's state after executing `seq`.  It is not signed."""

    nonce: int
    seq: int
    # The results of the first operations, at least one.  The client sends the remaining operations again.
    results: Annotated[tuple[bytes, ...], one_to(QUERY_OPERATIONS), together(REPLY)]


@flat(MessageType.WATCH, Channel.CLIENT)
class Watch(Flat, frozen=True):
    """WATCH: a read that is answered only once there is something new to report.

    The message is neither signed nor ordered.  A later WATCH with the same `watch` on the same connection replaces the
    earlier one, which is then never answered.
    """

    watch: int  # chosen by the client
    nonce: int  # repeated in the answer
    operation: Annotated[bytes, at_most(WATCH_OPERATION)]  # if empty, this only cancels the earlier WATCH
    is_subscription: bool = False  # if true, the operation asks for the service's events instead of reading from it


@flat(MessageType.WATCH_ANSWER, Channel.SDK, frame_bytes_max=_any_reply)
class WatchAnswer(Flat, frozen=True):
    """WATCH-ANSWER: the result of a WATCH in the sender's state after executing `seq`.  It is not signed."""

    nonce: int
    seq: int
    result: Annotated[bytes, at_most(REPLY)]


@flat(MessageType.WATCH_PROGRESS, Channel.SDK)
class WatchProgress(Flat, frozen=True):
    """WATCH-PROGRESS: there is nothing new for the unanswered WATCHes listed on this connection.  It is not signed."""

    named: Annotated[tuple[int, ...], at_most(WATCHES)]  # nonces, in addition to those of the earlier messages
    keys: int  # the watches have nothing new before this revision
    events: int  # the corresponding position for the subscriptions


@flat(MessageType.PROVE, Channel.CLIENT)
class Prove(Flat, frozen=True):
    """PROVE: a client asks a replica for the value of one of the service's keys, with a proof.  It is not signed."""

    nonce: int
    key: Annotated[bytes, at_most(PROVE_KEY)]


@flat(MessageType.PROOF, Channel.SDK, frame_bytes_max=_any_reply)
class ProofAnswer(Flat, frozen=True):
    """PROOF: the answer to PROVE, containing an encoded `StateProof`, or nothing if the sender cannot provide one."""

    nonce: int
    proof: Annotated[bytes, at_most(REPLY)]


@flat(MessageType.INSPECT, Channel.CLIENT)
class Inspect(Flat, frozen=True):
    """INSPECT: an administrator asks for a replica's status.  It is not signed."""

    nonce: int


@flat(MessageType.POLL, Channel.CLIENT)
class Poll(Inspect, frozen=True):
    """POLL: an INSPECT that can do without the state's root, and is therefore cheap enough to repeat."""


@flat(MessageType.PROBE, Channel.PEER)
class Probe(Flat, frozen=True):
    """PROBE: a replica tells a peer its time and whether it votes.  Not signed.  See `bft.replica.rounds.prober`."""

    sent_ns: int  # on the sender's monotonic clock
    echo_ns: int  # `sent_ns` of the receiver's latest probe, or 0
    held_ns: int  # how long ago that probe arrived
    wall_ns: int
    votes: bool


@flat(MessageType.DEFRAGMENT, Channel.CLIENT)
class Defragment(Flat, frozen=True):
    """DEFRAGMENT: an administrator asks one of its own member's replicas to shrink the state's file.

    The replica answers with an INSPECTION.
    """

    nonce: int


@flat(MessageType.EXAMINE, Channel.CLIENT)
class Examine(Flat, frozen=True):
    """EXAMINE: an administrator asks what a replica's recent batches returned and wrote.

    The replica answers with an INSPECTION.
    """

    nonce: int
    seq: int  # the batch whose steps are wanted, or 0 for a digest of each batch
    key: Annotated[bytes, at_most(PROVE_KEY + 1)]  # a key in the tree whose value is also wanted, or empty


@flat(MessageType.ASK_READY, Channel.ROLL_CALL)
class AskReady(Flat, frozen=True):
    """ASK_READY: a replica asks a newcomer whether it could begin the next epoch.  If so, the answer is a REQUEST."""

    record: Annotated[bytes, at_most(PROPOSAL_RECORD)]  # the stored form of the approved proposal
    versions: Annotated[str, at_most(VERSIONS)]  # the versions of execution that are in force


@flat(MessageType.RESUME, Channel.CLIENT)
class Resume(Flat, frozen=True):
    """RESUME: an administrator ends a halt at one of its own member's replicas (see `Checkpoints.release`).

    The replica answers with an INSPECTION.
    """

    nonce: int
    root: Annotated[bytes, at_most(DIGEST_SIZE)]


@flat(MessageType.BEGIN, Channel.CLIENT)
class Begin(Flat, frozen=True):
    """BEGIN: an administrator orders the first start of one of its own member's replicas.

    The message is sent once for each piece of the replica's initial state, and takes effect with the last piece.  The
    replica answers with an INSPECTION.
    """

    nonce: int
    state_bytes: int
    state_digest: Annotated[bytes, exactly(DIGEST_SIZE)]
    signature: Annotated[bytes, exactly(SIGNATURE_SIZE)]  # covers the `FirstStartOrder`
    offset: int
    piece: Annotated[bytes, at_most(STATE_PIECE)]


@flat(MessageType.INSPECTION, Channel.SDK, frame_bytes_max=_any_reply)
class Inspection(Flat, frozen=True):
    """INSPECTION: the answer to INSPECT, containing the admin port's /status and the keys that it omits.

    The message is not signed.
    """

    nonce: int
    status: Annotated[bytes, at_most(REPLY)]  # JSON


# --- the journal


@flat(MessageType.JOURNAL_SIGNATURE, Channel.PEER)
class JournalSignature(Flat, frozen=True):
    """JOURNAL_SIGNATURE: a replica sends its peers its signature of the journal at a stable checkpoint."""

    size: int
    root: Annotated[bytes, exactly(DIGEST_SIZE)]
    signature: Annotated[bytes, exactly(64)]  # covers the note's text


@flat(MessageType.ASK_JOURNAL, Channel.CLIENT)
class AskJournal(Flat, frozen=True):
    """ASK_JOURNAL: a client asks for the latest journal checkpoint.  It is not signed."""

    nonce: int


@flat(MessageType.ARCHIVED, Channel.CLIENT)
class ArchiveReport(AskJournal, frozen=True):
    """ARCHIVED: an ASK_JOURNAL in which an archive also reports its progress, for display in the replica's status."""

    size: int


@flat(MessageType.JOURNAL_NOTE, Channel.SDK)
class JournalNote(Flat, frozen=True):
    """JOURNAL_NOTE: the answer to ASK_JOURNAL, containing a note signed by f + 1 replicas, or nothing if none."""

    nonce: int
    note: Annotated[bytes, at_most(NOTE_BYTES_MAX)]


@flat(MessageType.FETCH_ENTRIES, Channel.PEER | Channel.CLIENT)
class FetchEntries(Flat, frozen=True):
    """FETCH_ENTRIES: a request for the head of the segment that contains batch `seq`, or of the next one kept."""

    seq: int
    size: int  # the size of a tree whose root the sender knows


@flat(MessageType.ENTRIES, Channel.PEER | Channel.SDK)
class Entries(Flat, frozen=True):
    """ENTRIES: the answer to FETCH_ENTRIES.  `head` and `proof` are empty if the sender cannot prove such a segment."""

    seq: int  # copied from the request
    head: Annotated[bytes, at_most(REPLY), room(lambda p: head_bytes_max(p.checkpoint_interval))]
    # Proves that the tree in the request is an extension of the tree at the end of the segment.
    proof: Annotated[bytes, at_most(CONSISTENCY_PROOF)]


@flat(MessageType.FETCH_RECORDS, Channel.PEER | Channel.CLIENT)
class FetchRecords(Flat, frozen=True):
    """FETCH_RECORDS: a request for the journal records of the segment that begins with batch `first`.

    `offset` is the position in the concatenated records at which the answer should start.
    """

    first: int
    offset: int


@flat(MessageType.RECORDS, Channel.PEER | Channel.SDK)
class Records(Flat, frozen=True):
    """RECORDS: the answer to FETCH_RECORDS, containing up to `CHUNK_BYTES`, or nothing if the segment is not kept."""

    first: int
    offset: int
    data: Annotated[bytes, at_most(CHUNK_BYTES)]


@flat(MessageType.FETCH_HASHES, Channel.PEER | Channel.CLIENT)
class FetchHashes(Flat, frozen=True):
    """FETCH_HASHES: a request for the last hashes of the tree of `size` batches (`bft.journal.hashes`)."""

    size: int


@flat(MessageType.HASHES, Channel.PEER | Channel.SDK)
class Hashes(Flat, frozen=True):
    """HASHES: the answer to FETCH_HASHES, containing a run that ends at `size`, or nothing if the sender has none."""

    size: int
    run: Annotated[bytes, at_most(RUN_BYTES_MAX)]


# --- receipts for past calls and events


@flat(MessageType.ASK_RECEIPT, Channel.CLIENT)
class AskReceipt(Flat, frozen=True):
    """ASK_RECEIPT: a client asks for the receipt of a request sent under its name in batch `seq`.  It is not signed."""

    nonce: int
    seq: int
    # The concatenated digests of the requests for which the client already has receipts.
    known: Annotated[bytes, at_most(REPLY), room(lambda p: DIGEST * p.batch_requests_max)]


@flat(MessageType.ASK_EVENT_RECEIPT, Channel.CLIENT)
class AskEventReceipt(Flat, frozen=True):
    """ASK_EVENT_RECEIPT: a client asks for the receipt of the event at `offset`.  It is not signed."""

    nonce: int
    offset: int
    topic_prefix: Annotated[bytes, at_most(TOPIC_BYTES_MAX)]  # a prefix of the event's topic


@flat(MessageType.ASK_USER_RECEIPT, Channel.CLIENT)
class AskUserReceipt(AskEventReceipt, frozen=True):
    """ASK_USER_RECEIPT: an ASK_EVENT_RECEIPT on behalf of a user, who may see events that the client itself may not."""

    user: Annotated[bytes, at_most(WATCH_OPERATION)]  # the name and the roles, as in a subscription


class Unproven(IntEnum):
    """The reason why a replica cannot provide a receipt."""

    NOT_SIGNED = 1  # no journal checkpoint covers it yet
    NOT_KEPT = 2
    DENIED = 3  # there is nothing, or nothing that the client may see
    NOT_HAPPENED = 4  # it lies beyond all that the replica has prepared
    RECOVERING = 5


@flat(MessageType.RECEIPT, Channel.SDK, frame_bytes_max=lambda p: REPLY + p.request_bytes_max + NOTE_BYTES_MAX)
class ReceiptAnswer(Flat, frozen=True):
    """RECEIPT: the answer to ASK_RECEIPT or ASK_EVENT_RECEIPT.

    It contains the encoded receipt, without the cluster's name and the epoch-change proofs.
    """

    nonce: int
    refusal: int  # an `Unproven`, or 0
    receipt: Annotated[bytes, at_most(2 * REPLY)]
