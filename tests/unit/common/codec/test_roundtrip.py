"""Every message of the protocol is read back as written; any other input is an InvalidMessage."""

from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bft.common.codec import (
    WIRE_VERSIONS,
    ArchiveReport,
    AskEventReceipt,
    AskJournal,
    AskReady,
    AskReceipt,
    AskUserReceipt,
    Begin,
    Defragment,
    Entries,
    EpochProofs,
    Examine,
    FetchEntries,
    FetchHashes,
    FetchRecords,
    FrameSplitter,
    Hashes,
    Heartbeat,
    Hello,
    Inspect,
    Inspection,
    JournalNote,
    JournalSignature,
    Limits,
    MessageType,
    Poll,
    Probe,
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
    decode_body,
    decode_payload,
    encode_body,
    encode_frame,
    encode_payload,
    message_type,
)
from bft.errors import InvalidMessage
from bft.protocol.messagepack import pack
from bft.protocol.messages import (
    Authenticated,
    Batch,
    Batches,
    BatchResult,
    Bodies,
    CertifiedBatch,
    Checkpoint,
    CheckpointCertificate,
    Commit,
    Complaint,
    EarlyReply,
    Evidence,
    FetchBatches,
    FetchBodies,
    FetchState,
    NewView,
    Outcome,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Proposal,
    QueryStable,
    Refusal,
    Reply,
    ReplyStable,
    ReplyStatus,
    Request,
    RequestKind,
    ShortNewView,
    StableCheckpoint,
    StateChunk,
    Status,
    ViewChange,
    ViewChangeAck,
)
from bft.protocol.parameters import Parameters
from bft.state.nodes import NAME_BYTES
from bft.state.transfer import TOP
from bft_crypto.certificates import Role

N = 4
LIMITS = Limits.of(Parameters(n=N, checkpoint_interval=2, window=4, pipeline_depth=2))
EVERY_FRAME = {**LIMITS.roll_call, **LIMITS.peer, **LIMITS.client, **LIMITS.sdk}
# Drawing a message takes far longer than decoding one, so a test of damage tries each message many times.
FEW_MESSAGES = settings(max_examples=settings().max_examples // 5)

edges = st.sampled_from([0, 1, 127, 128, 255, 256, 2**16 - 1, 2**16, 2**32 - 1, 2**32, 2**64 - 1])
numbers = edges | st.integers(0, 2**64 - 1)
replicas = st.integers(0, N - 1)
digests = st.binary(min_size=32, max_size=32)
block_names = st.just(TOP) | st.binary(min_size=NAME_BYTES, max_size=NAME_BYTES)


def some(items, most=3, least=0):
    return st.lists(items, min_size=least, max_size=most).map(tuple)


def signed(messages):
    signatures = st.binary(min_size=64, max_size=64)
    return st.builds(lambda m, signature: Authenticated(m, encode_payload(m), signature), messages, signatures)


requests = st.builds(
    Request,
    client=digests,
    session=numbers,
    number=numbers,
    acked=numbers,
    kind=st.sampled_from(RequestKind),
    operations=some(st.binary(max_size=300), least=1),
)
pre_prepares = st.builds(lambda view, seq, d: PrePrepare(view, seq, d, view % N), numbers, numbers, digests)
prepares = st.builds(Prepare, signed(pre_prepares), replicas)
commits = st.builds(Commit, numbers, numbers, digests, replicas)
checkpoints = st.builds(Checkpoint, numbers, digests, replicas)
stables = st.builds(CheckpointCertificate, some(signed(checkpoints)))
prepared = st.builds(PreparedCertificate, signed(pre_prepares), some(signed(prepares)))
view_changes = st.builds(ViewChange, numbers, stables, some(prepared, most=2), replicas)
new_views = st.builds(
    lambda view, changes, headers: NewView(view, changes, headers, view % N),
    numbers,
    some(signed(view_changes), most=2),
    some(signed(pre_prepares)),
)
results = st.builds(BatchResult, numbers, numbers, digests, replicas)
batches = st.builds(Batch, numbers, some(signed(requests)))
certified = st.builds(CertifiedBatch, batches, some(signed(commits), least=1))


@st.composite
def evidence(draw):
    accused = draw(replicas)
    kind = draw(st.sampled_from([Commit, Checkpoint, Prepare, ViewChange, PrePrepare]))
    views = st.integers(0, 2**64 // N - 1).map(lambda turn: turn * N + accused)
    statements: dict[type, st.SearchStrategy[Any]] = {
        PrePrepare: st.builds(PrePrepare, views, numbers, digests, st.just(accused)),
        Prepare: st.builds(Prepare, signed(pre_prepares), st.just(accused)),
        Commit: st.builds(Commit, numbers, numbers, digests, st.just(accused)),
        Checkpoint: st.builds(Checkpoint, numbers, digests, st.just(accused)),
        ViewChange: st.builds(ViewChange, numbers, stables, some(prepared, most=1), st.just(accused)),
    }
    return Evidence(draw(signed(statements[kind])), draw(signed(statements[kind])))


@st.composite
def replies(draw):
    client, result, count = draw(digests), draw(signed(results)), draw(st.integers(1, 256))
    outcomes = st.builds(
        Outcome,
        st.just(client),
        numbers,
        numbers,
        digests,
        numbers,
        st.sampled_from(ReplyStatus),
        some(st.binary(max_size=300)),
        st.just(draw(st.text(max_size=64))),
        numbers,
    )
    paths = some(digests).map(b"".join)
    reply = st.builds(Reply, outcomes, st.just(result), st.integers(0, count - 1), st.just(count), paths)
    return Replies(tuple(draw(st.lists(reply, min_size=1, max_size=min(count, 4)))))


blobs = st.lists(st.binary(max_size=300), min_size=1, max_size=4).map(tuple)
names = st.from_regex(r"[a-z0-9-]{1,64}", fullmatch=True)
FRAMES = {
    "request": signed(requests),
    "prepare": signed(prepares),
    "commit": signed(commits),
    "checkpoint": signed(checkpoints),
    "view-change": signed(view_changes),
    "new-view": signed(new_views),
    "proposal": st.builds(Proposal, signed(pre_prepares), batches),
    "evidence": evidence(),
    "status": st.builds(Status, numbers, st.booleans(), numbers, numbers, numbers),
    "fetch-batches": st.builds(FetchBatches, numbers),
    "batches": st.builds(Batches, some(certified)),
    "fetch-bodies": st.builds(FetchBodies, some(digests, least=1)),
    "bodies": st.builds(Bodies, some(batches)),
    "stable-checkpoint": st.builds(StableCheckpoint, stables),
    "fetch-state": st.builds(FetchState, numbers, some(block_names, least=1)),
    "state-chunk": st.builds(StateChunk, numbers, some(st.tuples(block_names, st.binary(max_size=300)))),
    "view-change-ack": st.builds(ViewChangeAck, numbers, st.lists(digests, min_size=1, max_size=N).map(tuple)),
    "short new-view": signed(new_views)
    .filter(lambda signed: signed.message.view_changes)
    .map(lambda signed: ShortNewView.of(signed, {signed.message.view_changes[0].digest})),
    "complaint": st.builds(Complaint, numbers),
    "query-stable": st.builds(QueryStable, numbers, numbers, numbers),
    "reply-stable": st.builds(
        ReplyStable,
        numbers,
        numbers,
        stables,
        some(st.one_of(signed(pre_prepares), signed(prepares), signed(commits), signed(checkpoints))),
        st.lists(signed(view_changes), max_size=1).map(tuple),
    ),
    "replies": replies(),
    "early-reply": st.builds(
        EarlyReply,
        numbers,
        st.builds(
            Outcome, digests, numbers, numbers, digests, numbers, st.just(ReplyStatus.EXECUTED), blobs, names, numbers
        ),
    ),
    "refusal": st.builds(Refusal, numbers, numbers, st.text(max_size=60)),
    "epoch-proofs": st.builds(EpochProofs, st.binary(max_size=300)),
    "heartbeat": st.just(Heartbeat()),
    "hello": st.builds(Hello, names, numbers, st.sampled_from(Role), names),
    "query": st.builds(Query, numbers, blobs, st.booleans()),
    "watch": st.builds(Watch, numbers, numbers, st.binary(max_size=300), st.booleans()),
    "prove": st.builds(Prove, numbers, st.binary(max_size=300)),
    "ask receipt": st.builds(AskReceipt, numbers, numbers, st.binary(max_size=64)),
    "ask user receipt": st.builds(AskUserReceipt, numbers, numbers, st.binary(max_size=256), st.binary()),
    "ask event receipt": st.builds(AskEventReceipt, numbers, numbers, st.binary(max_size=256)),
    "receipt": st.builds(ReceiptAnswer, numbers, numbers, st.binary(max_size=300)),
    "proof": st.builds(ProofAnswer, numbers, st.binary(max_size=300)),
    "poll": st.builds(Poll, numbers),
    "probe": st.builds(Probe, numbers, numbers, numbers, numbers, st.booleans()),
    "inspect": st.builds(Inspect, numbers),
    "begin": st.builds(
        Begin, numbers, numbers, digests, st.binary(min_size=64, max_size=64), numbers, st.binary(max_size=99)
    ),
    "defragment": st.builds(Defragment, numbers),
    "journal-signature": st.builds(JournalSignature, numbers, digests, st.binary(min_size=64, max_size=64)),
    "ask-journal": st.builds(AskJournal, numbers),
    "journal-note": st.builds(JournalNote, numbers, st.binary(max_size=300)),
    "fetch-entries": st.builds(FetchEntries, numbers, numbers),
    "entries": st.builds(Entries, numbers, st.binary(max_size=300), digests),
    "fetch-records": st.builds(FetchRecords, numbers, numbers),
    "records": st.builds(Records, numbers, numbers, st.binary(max_size=300)),
    "fetch-hashes": st.builds(FetchHashes, numbers),
    "hashes": st.builds(Hashes, numbers, st.binary(max_size=300)),
    "archived": st.builds(ArchiveReport, numbers, numbers),
    "examine": st.builds(Examine, numbers, numbers, st.binary(max_size=300)),
    "resume": st.builds(Resume, numbers, digests),
    "ask-ready": st.builds(AskReady, st.binary(max_size=300), st.text("0123456789.", max_size=20)),
    "inspection": st.builds(Inspection, numbers, st.binary(max_size=300)),
    "query-answer": st.builds(QueryAnswer, numbers, numbers, blobs),
    "watch-progress": st.builds(WatchProgress, st.lists(numbers).map(tuple), numbers, numbers),
    "watch-answer": st.builds(WatchAnswer, numbers, numbers, st.binary(max_size=300)),
}
PAYLOADS = {
    "request": requests,
    "pre-prepare": pre_prepares,
    "prepare": prepares,
    "commit": commits,
    "checkpoint": checkpoints,
    "view-change": view_changes,
    "new-view": new_views,
    "batch-result": results,
}


def opened(stream):
    """The message that a receiver reads from these bytes."""
    frames = FrameSplitter(EVERY_FRAME, max(WIRE_VERSIONS)).feed(stream)
    return [decode_body(kind, body, LIMITS) for kind, body in frames]


def test_the_generators_cover_every_frame_type():
    signed_only_within = {MessageType.PRE_PREPARE, MessageType.BATCH_RESULT}
    assert len(FRAMES) == len(set(MessageType) - signed_only_within) == len(EVERY_FRAME)


@pytest.mark.parametrize("name", FRAMES)
@given(data=st.data())
def test_a_frame_is_read_back_as_it_was_written(name, data):
    message = data.draw(FRAMES[name])
    (decoded,) = opened(encode_frame(message))
    assert decoded.unverified == message


@pytest.mark.parametrize("name", PAYLOADS)
@given(data=st.data())
def test_a_payload_is_read_back_as_it_was_written(name, data):
    message = data.draw(PAYLOADS[name])
    decoded = decode_payload(message_type(message), encode_payload(message), LIMITS)
    assert decoded.unverified == message


@pytest.mark.parametrize("name", FRAMES)
@FEW_MESSAGES
@given(data=st.data())
def test_a_mutated_body_is_rejected_or_decodes_to_a_different_message(name, data):
    """Only InvalidMessage is raised, and the encoding is canonical: two bodies never decode to the same message."""
    message = data.draw(FRAMES[name])
    kind, body = encode_body(message)
    for changed in data.draw(some(mutations(body), least=5, most=5)):
        try:
            decoded = decode_body(kind, changed, LIMITS)
        except InvalidMessage:
            continue
        assert encode_body(decoded.unverified) == (kind, changed)
        assert (decoded.unverified == message) == (changed == body)


@pytest.mark.parametrize("name", FRAMES)
@FEW_MESSAGES
@given(data=st.data())
def test_a_truncated_or_extended_body_is_refused(name, data):
    kind, body = encode_body(data.draw(FRAMES[name]))
    ends = range(len(body) - 1, -1, -1 - len(body) // 50)
    extra = data.draw(st.binary(min_size=1, max_size=8))
    for wrong in (*[body[:end] for end in ends], body + extra):
        with pytest.raises(InvalidMessage):
            decode_body(kind, wrong, LIMITS)


@given(data=st.data())
def test_a_mutated_payload_is_rejected_or_is_itself_canonical(data):
    message = data.draw(st.one_of(list(PAYLOADS.values())))
    changed = data.draw(mutations(encode_payload(message)))
    try:
        decoded = decode_payload(message_type(message), changed, LIMITS)
    except InvalidMessage:
        return
    assert encode_payload(decoded.unverified) == changed


@given(kind=st.integers(0, 255), body=st.binary(max_size=200))
def test_decoding_random_bytes_raises_only_invalid_message(kind, body):
    try:
        decode_body(kind, body, LIMITS)
    except InvalidMessage:
        return


@given(pieces=st.lists(st.binary(min_size=1, max_size=40), max_size=8))
def test_splitting_a_random_stream_raises_only_invalid_message(pieces):
    splitter = FrameSplitter(EVERY_FRAME)
    try:
        for piece in pieces:
            splitter.feed(piece)
    except InvalidMessage:
        return


@given(data=st.data())
def test_framing_is_independent_of_how_the_stream_is_chunked(data):
    messages = data.draw(st.lists(st.one_of(FRAMES["commit"], FRAMES["status"], FRAMES["proposal"]), max_size=6))
    stream = b"".join(map(encode_frame, messages))
    cuts = sorted(data.draw(st.lists(st.integers(0, len(stream)), max_size=10)))
    splitter = FrameSplitter(LIMITS.peer)
    frames = []
    for start, end in zip([0, *cuts], [*cuts, len(stream)], strict=True):
        frames += splitter.feed(stream[start:end])
    assert frames == [encode_body(m) for m in messages]
    assert splitter.buffered == 0


@st.composite
def mutations(draw, original):
    """`original` with a byte replaced, removed, inserted, or a slice copied elsewhere."""
    at = draw(st.integers(0, len(original) - 1))
    what = draw(st.sampled_from(["replace", "remove", "insert", "copy", "lead"]))
    # the bytes that begin a MessagePack value of another type or in a longer form
    byte = bytes([draw(st.integers(0, 255) | st.sampled_from([0x80, 0x90, 0xC0, 0xC2, 0xC4, 0xCA, 0xCF, 0xD0, 0xDC]))])
    if what == "replace":
        return original[:at] + byte + original[at + 1 :]
    if what == "remove":
        return original[:at] + original[at + 1 :]
    if what == "insert":
        return original[:at] + byte + original[at:]
    if what == "lead":
        return byte + original[1:]
    end = draw(st.integers(at, len(original)))
    return original[:at] + original[at:end] + original[at:]


_EDGES = [edge + step for edge in (16, 32, 128, 2**8, 2**16) for step in (-1, 0)]  # where a longer form begins
_PLAIN = (
    st.sampled_from([*_EDGES, 2**32 - 1, 2**32, 2**63, 2**64 - 1])
    | st.sampled_from(_EDGES).flatmap(lambda size: st.sampled_from([bytes(size), "x" * size, (0,) * size]))
    | st.text(max_size=8)
    | st.booleans()
)


@given(st.recursive(_PLAIN, lambda items: st.lists(items, max_size=3).map(tuple), max_leaves=4))
def test_our_encoder_produces_the_same_bytes_as_msgpack(value):
    assert pack((value,)) == msgpack.packb((value,))
