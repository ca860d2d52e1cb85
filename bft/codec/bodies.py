"""Reads the body of every frame, and checks all types, sizes and counts."""

from collections.abc import Callable
from functools import cache, partial
from types import GenericAlias
from typing import Any, Final, TypeVar, cast

from bft.codec.limits import (
    CONSISTENCY_PROOF,
    EPOCH_PROOFS,
    NODE_NAME_BYTES,
    PATH_BYTES_MAX,
    PROPOSAL_RECORD,
    PROVE_KEY,
    QUERY_BYTES,
    QUERY_OPERATIONS,
    REFUSAL_REASON,
    REPLY,
    VERSIONS,
    WATCH_OPERATION,
    WATCHES,
    Limits,
)
from bft.codec.shapes import DIGEST, NATURAL, Shape, sized
from bft.codec.statements import SIGNED_FIELDS, Decoded, Decoder
from bft.codec.transport_messages import (
    AskEventReceipt,
    AskJournal,
    AskReady,
    AskReceipt,
    Defragment,
    Entries,
    EpochProofs,
    Examine,
    FetchEntries,
    FetchRecords,
    Heartbeat,
    Hello,
    Inspect,
    Inspection,
    JournalNote,
    JournalSignature,
    ProofAnswer,
    Prove,
    Query,
    QueryAnswer,
    ReceiptAnswer,
    Records,
    Replies,
    Resume,
    Watch,
    WatchAnswer,
    WatchProgress,
)
from bft.codec.wire import (
    ARRAYS_MIN,
    MessageType,
    array,
    blob,
    digest,
    fields_of,
    fixed,
    flag,
    natural,
    text,
    unpack,
)
from bft.errors import InvalidMessage
from bft.journal.notes import NOTE_BYTES_MAX
from bft.journal.segments import CHUNK_BYTES
from bft.protocol.messages import (
    EARLY_OPERATIONS_MAX,
    EVIDENCE_IN_BATCH_MAX,
    FIRST_VALUE_CHARACTERS_MAX,
    FIRST_VALUES_MAX,
    Authenticated,
    Batch,
    Batches,
    Bodies,
    CertifiedBatch,
    DiskRoom,
    EarlyReply,
    Evidence,
    FetchBatches,
    FetchBodies,
    FetchState,
    Outcome,
    Proposal,
    QueryStable,
    Refusal,
    Reply,
    ReplyStable,
    ReplyStatus,
    StableCheckpoint,
    StateChunk,
    Statement,
    Status,
)
from bft.service.events import TOPIC_BYTES_MAX
from bft_crypto.certificates import Role
from bft_crypto.digests import DIGEST_SIZE
from bft_crypto.keys import SIGNATURE_SIZE
from bft_crypto.names import NAME_LENGTH_MAX, is_name

B = TypeVar("B", Batch, CertifiedBatch)

_ROLES: Final = {str(role): role for role in Role}
_IN_EVIDENCE: Final = (  # statements in which a replica can contradict itself
    MessageType.PRE_PREPARE,
    MessageType.PREPARE,
    MessageType.COMMIT,
    MessageType.CHECKPOINT,
    MessageType.VIEW_CHANGE,
)
_VOTES: Final = frozenset(  # the kinds that REPLY-STABLE returns
    {MessageType.PRE_PREPARE, MessageType.PREPARE, MessageType.COMMIT, MessageType.CHECKPOINT}
)


def decode_body(frame_type: int, body: bytes, limits: Limits) -> Decoded[Any]:
    """Read the body of a frame; `FrameSplitter` has checked the length.  Raises InvalidMessage."""
    decoder = Decoder(limits)
    read = _BODIES.get(frame_type)
    if read is not None:
        message = read(decoder, body)
    elif frame_type in _BARE:
        payload_and_signature = unpack(body, fields=SIGNED_FIELDS, array_max=SIGNED_FIELDS)
        message = decoder.signed(MessageType(frame_type), decoder.reader(frame_type), payload_and_signature)
    else:
        raise InvalidMessage(f"{frame_type} is not a type of frame")
    return Decoded(message, decoder.claims())


def _batch(d: Decoder, raw: Any, *, proven: bool = False) -> Batch:
    """A batch.  `proven`: a quorum signed the batch's digest, so the requests' signatures need no verification.

    Signatures in evidence always do: an accusation must hold even if more than f replicas lie.
    """
    has_reading = type(raw) is tuple and len(raw) == 4
    time_ns, requests, evidence, *reading = fields_of(raw, "batch", 4 if has_reading else 3)
    reading_ns = natural(reading[0], "clock") if has_reading else 0
    if has_reading and not reading_ns:
        raise InvalidMessage("a batch without a reading of the clock has 3 fields")
    array(evidence, "evidence", at_most=EVIDENCE_IN_BATCH_MAX)
    signed_requests = d.requests(requests, claimed=not proven)
    proofs = tuple([_proof(d, fields_of(e, "evidence", 4)) for e in evidence])
    return Batch(natural(time_ns, "time"), signed_requests, proofs, reading_ns)


def _proposal(d: Decoder, body: bytes) -> Proposal:
    header, batch = unpack(body, fields=2, array_max=max(d.limits.batch_requests_max, 4))
    return Proposal(d.signed(MessageType.PRE_PREPARE, d.pre_prepare, header), _batch(d, batch))


def _in_evidence(d: Decoder, number: Any, raw: Any) -> Authenticated[Statement]:
    natural(number, "type of a statement")
    if number not in _IN_EVIDENCE:
        raise InvalidMessage(f"type {number} is not one that evidence is about")
    kind = MessageType(number)
    return d.signed(kind, cast("Callable[[bytes], Statement]", d.reader(kind)), raw)


def _evidence(d: Decoder, body: bytes) -> Evidence:
    return _proof(d, unpack(body, fields=4, array_max=4))


def _proof(d: Decoder, fields: tuple[Any, ...]) -> Evidence:
    first_type, first, second_type, second = fields
    evidence = Evidence(_in_evidence(d, first_type, first), _in_evidence(d, second_type, second))
    if evidence.first.message.replica != evidence.second.message.replica:
        raise InvalidMessage("the statements of one piece of evidence have different signers")
    return evidence


def _status(d: Decoder, body: bytes) -> Status:
    fields = unpack(body, fields=8, array_max=max(d.limits.n, 8))
    view, active, last_executed, stable, oldest_batch, accused, clock_ns, disk = fields
    array(accused, "accused", at_most=d.limits.n)
    if any(natural(replica, "replica") >= d.limits.n for replica in accused) or list(accused) != sorted(set(accused)):
        raise InvalidMessage("the accused are not replicas in ascending order")
    if natural(disk, "disk") > DiskRoom.NONE:
        raise InvalidMessage(f"{disk} says nothing about a disk")
    return Status(
        natural(view, "view"),
        flag(active, "active"),
        natural(last_executed, "last_executed"),
        natural(stable, "stable"),
        natural(oldest_batch, "oldest_batch"),
        accused,
        natural(clock_ns, "clock"),
        DiskRoom(disk),
    )


def _certified(d: Decoder, raw: Any) -> CertifiedBatch:
    batch, commits = fields_of(raw, "certified batch", 2)
    array(commits, "commits", at_least=1, at_most=d.limits.n)
    return CertifiedBatch(_batch(d, batch, proven=True), tuple([d.signed_commit(c) for c in commits]))


def _answer(d: Decoder, body: bytes, read: Callable[[Any], B]) -> tuple[B, ...]:
    """The batches of an answer: a single batch, or several with at most `transfer_bytes_max` together."""
    limits = d.limits
    array_max = max(limits.n, limits.window, limits.batch_requests_max, 4)
    (batches,) = unpack(body, fields=1, array_max=array_max, arrays_max=limits.certified_arrays_max)
    found: list[B] = []
    size = 0
    for raw in array(batches, "batches", at_most=limits.window):
        found.append(last := read(raw))
        size += last.size if isinstance(last, Batch) else last.batch.size
        if len(batches) > 1 and size > limits.parameters.transfer_bytes_max:
            raise InvalidMessage(f"several batches have more than {limits.parameters.transfer_bytes_max} bytes")
    return tuple(found)


def _batches(d: Decoder, body: bytes) -> Batches:
    return Batches(_answer(d, body, partial(_certified, d)))


def _fetch_bodies(d: Decoder, body: bytes) -> FetchBodies:
    (digests,) = unpack(body, fields=1, array_max=d.limits.window)
    array(digests, "digests", at_least=1, at_most=d.limits.window)
    return FetchBodies(tuple([digest(raw, "digest") for raw in digests]))


def _bodies(d: Decoder, body: bytes) -> Bodies:
    return Bodies(_answer(d, body, partial(_batch, d, proven=True)))


def _stable_checkpoint(d: Decoder, body: bytes) -> StableCheckpoint:
    (certificate,) = unpack(body, fields=1, array_max=max(d.limits.n, 2))
    return StableCheckpoint(d.stable(certificate))


def _node_name(raw: Any) -> bytes:
    return b"" if raw == b"" else fixed(raw, "name", NODE_NAME_BYTES)


def _fetch_state(d: Decoder, body: bytes) -> FetchState:
    seq, names = unpack(body, fields=2, array_max=max(d.limits.nodes_max, 2))
    array(names, "names", at_least=1, at_most=d.limits.nodes_max)
    return FetchState(natural(seq, "seq"), tuple([_node_name(raw) for raw in names]))


def _node(raw: Any, at_most: int) -> tuple[bytes, bytes]:
    name, block = fields_of(raw, "node", 2)
    return _node_name(name), blob(block, "node", at_most)


def _state_chunk(d: Decoder, body: bytes) -> StateChunk:
    seq, nodes = unpack(body, fields=2, array_max=max(d.limits.nodes_max, 2))
    array(nodes, "nodes", at_most=d.limits.nodes_max)
    return StateChunk(natural(seq, "seq"), tuple([_node(raw, len(body)) for raw in nodes]))


def _reply_stable(d: Decoder, body: bytes) -> ReplyStable:
    votes_max = 4 * d.limits.window
    nonce, view, stable, votes, view_changes = unpack(
        body, fields=5, array_max=max(votes_max, d.limits.n, 5), arrays_max=2 * votes_max + d.limits.n + ARRAYS_MIN
    )
    array(votes, "votes", at_most=votes_max)
    array(view_changes, "view-changes", at_most=1)
    return ReplyStable(
        natural(nonce, "nonce"),
        natural(view, "view"),
        d.stable(stable),
        tuple([_vote(d, raw) for raw in votes]),
        tuple([d.signed(MessageType.VIEW_CHANGE, d.view_change, raw) for raw in view_changes]),
    )


def _vote(d: Decoder, raw: Any) -> Authenticated[Any]:
    number, statement = fields_of(raw, "vote", 2)
    if natural(number, "type of a vote") not in _VOTES:
        raise InvalidMessage(f"type {number} is not that of a vote")
    return d.signed(MessageType(number), d.reader(number), statement)


@cache
def _replies_shape(requests_max: int, operations_max: int) -> Shape:
    results, path = sized(tuple[bytes, ...], 0, operations_max), sized(bytes, 0, PATH_BYTES_MAX)
    # Session, number, the request's digest, seq, status, results, time, index, path.
    answer = GenericAlias(tuple, (NATURAL, NATURAL, DIGEST, NATURAL, ReplyStatus, results, NATURAL, NATURAL, path))
    return Shape(
        "reply",
        result=GenericAlias(tuple, (bytes, bytes)),
        client=sized(bytes, 32, 32),
        client_name=sized(str, 0, NAME_LENGTH_MAX),
        count=NATURAL,
        answers=sized(GenericAlias(tuple, (answer, ...)), 1, requests_max),
    )


def _replies(d: Decoder, body: bytes) -> Replies:
    limits = d.limits
    raw, client, name, count, answers = _replies_shape(limits.batch_requests_max, limits.operations_max).read(body)
    result = d.signed(MessageType.BATCH_RESULT, d.batch_result, raw)
    if count > limits.batch_requests_max:
        raise InvalidMessage(f"{count} results are more than a batch has requests")
    array(answers, "answers", at_least=1, at_most=count)
    replies = []
    for session, number, request_digest, seq, status, results, time_ns, index, path in answers:
        if index >= count:
            raise InvalidMessage(f"there is no result {index} of {count}")
        if len(path) % DIGEST_SIZE:
            raise InvalidMessage("a path is not made of digests")
        outcome = Outcome(client, session, number, request_digest, seq, status, results, name, time_ns)
        replies.append(Reply(outcome, result, index, count, path))
    return Replies(tuple(replies))


_EARLY_REPLY: Final = Shape(
    "reply before the commit",
    view=NATURAL,
    client=sized(bytes, 32, 32),
    client_name=sized(str, 0, NAME_LENGTH_MAX),
    session=NATURAL,
    number=NATURAL,
    request_digest=DIGEST,
    seq=NATURAL,
    results=sized(tuple[bytes, ...], 1, EARLY_OPERATIONS_MAX),
    time_ns=NATURAL,
)


def _early_reply(_: Decoder, body: bytes) -> EarlyReply:
    view, client, name, session, number, digest, seq, results, time_ns = _EARLY_REPLY.read(body)
    return EarlyReply(view, Outcome(client, session, number, digest, seq, ReplyStatus.EXECUTED, results, name, time_ns))


def _hello(_: Decoder, body: bytes) -> Hello:
    cluster, epoch, role, name, listed = unpack(body, fields=5, array_max=FIRST_VALUES_MAX)
    known_role = _ROLES.get(text(role, "role", 16))
    if (
        known_role is None
        or not is_name(text(cluster, "cluster", 64))
        or not all(map(is_name, text(name, "name", 64).split("/", 1)))
    ):
        raise InvalidMessage("a hello that names no cluster, role or holder")
    pairs = [fields_of(each, "first value", 2) for each in array(listed, "first_values", at_most=FIRST_VALUES_MAX)]
    for word in [text(word, "first value", FIRST_VALUE_CHARACTERS_MAX) for pair in pairs for word in pair]:
        if not (word.isascii() and word.isprintable()):  # it may be logged
            raise InvalidMessage("a first value is not printable ASCII")
    return Hello(cluster, natural(epoch, "epoch"), known_role, name, listed)


def _query(_: Decoder, body: bytes) -> Query:
    nonce, listed, in_full = unpack(body, fields=3, array_max=QUERY_OPERATIONS, arrays_max=ARRAYS_MIN)
    operations = _blobs(listed, "operations", QUERY_BYTES)
    return Query(natural(nonce, "nonce"), operations, flag(in_full, "in_full"))


def _query_answer(_: Decoder, body: bytes) -> QueryAnswer:
    nonce, seq, results = unpack(body, fields=3, array_max=QUERY_OPERATIONS, arrays_max=ARRAYS_MIN)
    return QueryAnswer(natural(nonce, "nonce"), natural(seq, "seq"), _blobs(results, "results", REPLY))


def _watch_progress(_: Decoder, body: bytes) -> WatchProgress:
    named, keys, events = unpack(body, fields=3, array_max=WATCHES, arrays_max=ARRAYS_MIN)
    nonces = tuple([natural(nonce, "nonce") for nonce in array(named, "named", at_most=WATCHES)])
    return WatchProgress(nonces, natural(keys, "keys"), natural(events, "events"))


def _blobs(value: Any, name: str, bytes_max: int) -> tuple[bytes, ...]:
    """The operations of a QUERY or their results, with at most `bytes_max` together."""
    items = array(value, name, at_least=1, at_most=QUERY_OPERATIONS)
    if set(map(type, items)) != {bytes}:
        raise InvalidMessage(f"{name} are not bytes")
    if (size := sum(map(len, items))) > bytes_max:
        raise InvalidMessage(f"{name} have {size} bytes, more than {bytes_max}")
    return items


def _flat(message: type, /, **checks: Callable[[Any, str], object]) -> Callable[[Decoder, bytes], Any]:
    """The reader of a message without nested arrays; `checks` has the name and the check of each field, in order."""

    def read(_: Decoder, body: bytes) -> Any:
        values = unpack(body, fields=len(checks), array_max=len(checks))
        return message(*[check(value, name) for value, (name, check) in zip(values, checks.items(), strict=True)])

    return read


def _bytes(at_most: int) -> Callable[[Any, str], bytes]:
    return partial(blob, at_most=at_most)


_BODIES: Final[dict[int, Callable[[Decoder, bytes], Any]]] = {
    MessageType.PROPOSAL: _proposal,
    MessageType.EVIDENCE: _evidence,
    MessageType.STATUS: _status,
    MessageType.FETCH_BATCHES: _flat(FetchBatches, after=natural),
    MessageType.BATCHES: _batches,
    MessageType.FETCH_BODIES: _fetch_bodies,
    MessageType.BODIES: _bodies,
    MessageType.STABLE_CHECKPOINT: _stable_checkpoint,
    MessageType.FETCH_STATE: _fetch_state,
    MessageType.STATE_CHUNK: _state_chunk,
    MessageType.QUERY_STABLE: _flat(QueryStable, nonce=natural, until=natural, above=natural),
    MessageType.REPLY_STABLE: _reply_stable,
    MessageType.REPLIES: _replies,
    MessageType.EARLY_REPLY: _early_reply,
    MessageType.REFUSAL: _flat(Refusal, session=natural, number=natural, reason=partial(text, at_most=REFUSAL_REASON)),
    MessageType.HELLO: _hello,
    MessageType.HEARTBEAT: _flat(Heartbeat),
    MessageType.REQUEST: Decoder.signed_request,
    MessageType.QUERY: _query,
    MessageType.QUERY_ANSWER: _query_answer,
    MessageType.WATCH: _flat(
        Watch, watch=natural, nonce=natural, operation=_bytes(WATCH_OPERATION), is_subscription=flag
    ),
    MessageType.WATCH_ANSWER: _flat(WatchAnswer, nonce=natural, seq=natural, result=_bytes(REPLY)),
    MessageType.WATCH_PROGRESS: _watch_progress,
    MessageType.PROVE: _flat(Prove, nonce=natural, key=_bytes(PROVE_KEY)),
    MessageType.PROOF: _flat(ProofAnswer, nonce=natural, proof=_bytes(REPLY)),
    MessageType.INSPECT: _flat(Inspect, nonce=natural),
    MessageType.DEFRAGMENT: _flat(Defragment, nonce=natural),
    MessageType.EXAMINE: _flat(Examine, nonce=natural, seq=natural, key=_bytes(PROVE_KEY + 1)),
    MessageType.ASK_READY: _flat(AskReady, record=_bytes(PROPOSAL_RECORD), versions=partial(text, at_most=VERSIONS)),
    MessageType.RESUME: _flat(Resume, nonce=natural, root=_bytes(32)),
    MessageType.INSPECTION: _flat(Inspection, nonce=natural, status=_bytes(REPLY)),
    MessageType.EPOCH_PROOFS: _flat(EpochProofs, proofs=_bytes(EPOCH_PROOFS)),
    MessageType.JOURNAL_SIGNATURE: _flat(
        JournalSignature, size=natural, root=digest, signature=partial(fixed, size=SIGNATURE_SIZE)
    ),
    MessageType.ASK_JOURNAL: _flat(AskJournal, nonce=natural),
    MessageType.JOURNAL_NOTE: _flat(JournalNote, nonce=natural, note=_bytes(NOTE_BYTES_MAX)),
    MessageType.FETCH_ENTRIES: _flat(FetchEntries, seq=natural, size=natural),
    MessageType.ENTRIES: _flat(Entries, seq=natural, head=_bytes(REPLY), proof=_bytes(CONSISTENCY_PROOF)),
    MessageType.FETCH_RECORDS: _flat(FetchRecords, first=natural, offset=natural),
    MessageType.RECORDS: _flat(Records, first=natural, offset=natural, data=_bytes(CHUNK_BYTES)),
    MessageType.ASK_RECEIPT: _flat(AskReceipt, nonce=natural, seq=natural, known=_bytes(REPLY)),
    MessageType.ASK_EVENT_RECEIPT: _flat(
        AskEventReceipt, nonce=natural, offset=natural, topic_prefix=_bytes(TOPIC_BYTES_MAX)
    ),
    MessageType.RECEIPT: _flat(ReceiptAnswer, nonce=natural, refusal=natural, receipt=_bytes(2 * REPLY)),
}
_BARE: Final = frozenset(  # frames that are one statement of a replica
    {
        MessageType.PREPARE,
        MessageType.COMMIT,
        MessageType.CHECKPOINT,
        MessageType.VIEW_CHANGE,
        MessageType.NEW_VIEW,
    }
)
