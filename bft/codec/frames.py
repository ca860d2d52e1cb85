"""Writes the frames between replicas and between a replica and a client; `bodies` is the reader."""

from collections.abc import Callable
from struct import Struct
from typing import Any, Final, TypeAlias

from bft.codec.statements import message_type, signed_fields, stable_fields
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
from bft.codec.wire import MessageType
from bft.messagepack import pack
from bft.protocol.messages import (
    Authenticated,
    Batch,
    Batches,
    Bodies,
    EarlyReply,
    Evidence,
    FetchBatches,
    FetchBodies,
    FetchState,
    PeerMessage,
    Proposal,
    QueryStable,
    Refusal,
    ReplyStable,
    StableCheckpoint,
    StateChunk,
    Status,
)

PROTOCOL_VERSION: Final = 10
_HEAD_BYTES: Final = 2  # version and type, which the length counts
FRAME_HEAD: Final = Struct(">IBB")  # length of the rest, version, type

FrameMessage: TypeAlias = (
    PeerMessage
    | Replies
    | EarlyReply
    | Refusal
    | Hello
    | Heartbeat
    | Query
    | QueryAnswer
    | Watch
    | WatchAnswer
    | WatchProgress
    | Prove
    | ProofAnswer
    | Inspect
    | Inspection
    | Defragment
    | Examine
    | Resume
    | AskReady
    | EpochProofs
    | JournalSignature
    | AskJournal
    | JournalNote
    | FetchEntries
    | Entries
    | FetchRecords
    | Records
    | AskReceipt
    | AskEventReceipt
    | ReceiptAnswer
)


def encode_frame(message: FrameMessage) -> bytes:
    """The frame of `message`: u32 length of the rest, u8 version, u8 type, body."""
    kind, body = encode_body(message)
    return FRAME_HEAD.pack(len(body) + _HEAD_BYTES, PROTOCOL_VERSION, kind) + body


def encode_body(message: FrameMessage) -> tuple[MessageType, bytes]:
    """The type and the body of the frame of `message`."""
    if isinstance(message, Authenticated):
        return message_type(message.message), pack((message.payload, message.signature))
    kind, fields = _FIELDS[type(message)]
    return kind, pack(fields(message))


def frame_type(message: FrameMessage) -> MessageType:
    """The type of the frame of `message`."""
    return message_type(message.message) if isinstance(message, Authenticated) else _FIELDS[type(message)][0]


def _signed_all(statements: tuple[Authenticated[Any], ...]) -> tuple[tuple[bytes, bytes], ...]:
    return tuple([(s.payload, s.signature) for s in statements])


def _batch_fields(batch: Batch) -> tuple[Any, ...]:
    fields = (batch.time_ns, _signed_all(batch.requests), tuple([_evidence_fields(e) for e in batch.evidence]))
    return (*fields, batch.reading_ns) if batch.reading_ns else fields


def _evidence_fields(m: Evidence) -> tuple[Any, ...]:
    first, second = m.first, m.second
    return (
        int(message_type(first.message)),
        signed_fields(first),
        int(message_type(second.message)),
        signed_fields(second),
    )


def _status_fields(m: Status) -> tuple[Any, ...]:
    return (m.view, m.active, m.last_executed, m.stable, m.oldest_batch, m.accused, m.clock_ns, int(m.disk))


def _batches_fields(m: Batches) -> tuple[Any, ...]:
    return (tuple([(_batch_fields(c.batch), _signed_all(c.commits)) for c in m.batches]),)


def _reply_stable_fields(m: ReplyStable) -> tuple[Any, ...]:
    votes = tuple([(int(message_type(v.message)), signed_fields(v)) for v in m.votes])
    return (m.nonce, m.view, stable_fields(m.stable), votes, _signed_all(m.view_changes))


def _replies_fields(m: Replies) -> tuple[Any, ...]:
    first = m.replies[0]
    answers = []
    for reply in m.replies:
        o = reply.outcome
        answers.append(
            (o.session, o.number, o.request_digest, o.seq, int(o.status), o.results, o.time_ns, reply.index, reply.path)
        )
    return (signed_fields(first.result), first.outcome.client, first.outcome.name, first.count, tuple(answers))


def _early_reply_fields(m: EarlyReply) -> tuple[Any, ...]:
    o = m.outcome
    return (m.view, o.client, o.name, o.session, o.number, o.request_digest, o.seq, o.results, o.time_ns)


_FIELDS: Final[dict[type, tuple[MessageType, Callable[[Any], tuple[Any, ...]]]]] = {
    Proposal: (MessageType.PROPOSAL, lambda m: (signed_fields(m.header), _batch_fields(m.batch))),
    Evidence: (MessageType.EVIDENCE, _evidence_fields),
    Status: (MessageType.STATUS, _status_fields),
    FetchBatches: (MessageType.FETCH_BATCHES, lambda m: (m.after,)),
    Batches: (MessageType.BATCHES, _batches_fields),
    FetchBodies: (MessageType.FETCH_BODIES, lambda m: (m.digests,)),
    Bodies: (MessageType.BODIES, lambda m: (tuple([_batch_fields(b) for b in m.batches]),)),
    StableCheckpoint: (MessageType.STABLE_CHECKPOINT, lambda m: (stable_fields(m.certificate),)),
    FetchState: (MessageType.FETCH_STATE, lambda m: (m.seq, m.names)),
    StateChunk: (MessageType.STATE_CHUNK, lambda m: (m.seq, m.nodes)),
    QueryStable: (MessageType.QUERY_STABLE, lambda m: (m.nonce, m.until, m.above)),
    ReplyStable: (MessageType.REPLY_STABLE, _reply_stable_fields),
    Replies: (MessageType.REPLIES, _replies_fields),
    EarlyReply: (MessageType.EARLY_REPLY, _early_reply_fields),
    Refusal: (MessageType.REFUSAL, lambda m: (m.session, m.number, m.reason)),
    Hello: (MessageType.HELLO, lambda m: (m.cluster, m.epoch, str(m.role), m.name, m.first_values)),
    Heartbeat: (MessageType.HEARTBEAT, lambda _: ()),
    Query: (MessageType.QUERY, lambda m: (m.nonce, m.operations, m.in_full)),
    QueryAnswer: (MessageType.QUERY_ANSWER, lambda m: (m.nonce, m.seq, m.results)),
    Watch: (MessageType.WATCH, lambda m: (m.watch, m.nonce, m.operation, m.is_subscription)),
    WatchAnswer: (MessageType.WATCH_ANSWER, lambda m: (m.nonce, m.seq, m.result)),
    WatchProgress: (MessageType.WATCH_PROGRESS, lambda m: (m.named, m.keys, m.events)),
    Prove: (MessageType.PROVE, lambda m: (m.nonce, m.key)),
    ProofAnswer: (MessageType.PROOF, lambda m: (m.nonce, m.proof)),
    Inspect: (MessageType.INSPECT, lambda m: (m.nonce,)),
    Defragment: (MessageType.DEFRAGMENT, lambda m: (m.nonce,)),
    Examine: (MessageType.EXAMINE, lambda m: (m.nonce, m.seq, m.key)),
    AskReady: (MessageType.ASK_READY, lambda m: (m.record, m.versions)),
    Resume: (MessageType.RESUME, lambda m: (m.nonce, m.root)),
    Inspection: (MessageType.INSPECTION, lambda m: (m.nonce, m.status)),
    EpochProofs: (MessageType.EPOCH_PROOFS, lambda m: (m.proofs,)),
    JournalSignature: (MessageType.JOURNAL_SIGNATURE, lambda m: (m.size, m.root, m.signature)),
    AskJournal: (MessageType.ASK_JOURNAL, lambda m: (m.nonce,)),
    JournalNote: (MessageType.JOURNAL_NOTE, lambda m: (m.nonce, m.note)),
    FetchEntries: (MessageType.FETCH_ENTRIES, lambda m: (m.seq, m.size)),
    Entries: (MessageType.ENTRIES, lambda m: (m.seq, m.head, m.proof)),
    FetchRecords: (MessageType.FETCH_RECORDS, lambda m: (m.first, m.offset)),
    Records: (MessageType.RECORDS, lambda m: (m.first, m.offset, m.data)),
    AskReceipt: (MessageType.ASK_RECEIPT, lambda m: (m.nonce, m.seq, m.known)),
    AskEventReceipt: (MessageType.ASK_EVENT_RECEIPT, lambda m: (m.nonce, m.offset, m.topic_prefix)),
    ReceiptAnswer: (MessageType.RECEIPT, lambda m: (m.nonce, m.refusal, m.receipt)),
}
