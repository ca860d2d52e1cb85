"""The decoder accepts only the canonical encoding of a well-formed message."""

import dataclasses
import tracemalloc

import msgpack
import pytest
from msgspec.structs import replace

from bft.common.codec import (
    AskReady,
    FrameSplitter,
    Hello,
    Limits,
    MessageType,
    Prove,
    Query,
    QueryAnswer,
    Replies,
    Watch,
    decode_body,
    decode_payload,
    encode_body,
    encode_frame,
    encode_payload,
)
from bft.common.codec.sizes import PROVE_KEY, QUERY_BYTES, QUERY_OPERATIONS, WATCH_OPERATION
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
    Evidence,
    FetchBodies,
    FetchState,
    NewView,
    Outcome,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Proposal,
    Refusal,
    Reply,
    ReplyStable,
    ReplyStatus,
    Request,
    RequestKind,
    StateChunk,
    Status,
    ViewChange,
)
from bft.protocol.parameters import Parameters
from bft.state.nodes import NAME_BYTES
from bft_crypto.certificates import Role

N = 4
D = bytes(range(32))
PARAMETERS = Parameters(
    n=N,
    checkpoint_interval=4,
    window=8,
    batch_requests_max=16,
    operations_max=16,
    request_bytes_max=1000,
    batch_bytes_max=1500,
    transfer_nodes_max=16,
)
LIMITS = Limits.of(PARAMETERS)


def signed(message, signature=bytes(64)):
    return Authenticated(message, encode_payload(message), signature)


REQUEST = Request(D, 1, 2, 3, RequestKind.APPLICATION, (b"op",))
COMMIT = Commit(5, 300, D, 1)
HEADER = signed(PrePrepare(5, 300, D, 1))
COMMIT_FIELDS = (5, 300, D, 1)


def refusal(kind, payload):
    with pytest.raises(InvalidMessage) as caught:
        decode_payload(kind, payload, LIMITS)
    return str(caught.value)


def body_refusal(message_or_kind, body=None):
    kind, body = encode_body(message_or_kind) if body is None else (message_or_kind, body)
    with pytest.raises(InvalidMessage) as caught:
        decode_body(kind, body, LIMITS)
    return str(caught.value)


class TestCanonicalForm:
    CANONICAL = encode_payload(COMMIT)

    def test_the_canonical_encoding_is_accepted(self):
        assert decode_payload(MessageType.COMMIT, self.CANONICAL, LIMITS).unverified == COMMIT

    @pytest.mark.parametrize(
        ("short", "long"),
        [
            (b"\x94\x05", b"\x94\xcc\x05"),  # 5 as uint8
            (b"\x94\x05", b"\x94\xcd\x00\x05"),  # 5 as uint16
            (b"\x94\x05", b"\x94\xd0\x05"),  # 5 as int8
            (b"\xcd\x01\x2c", b"\xce\x00\x00\x01\x2c"),  # 300 as uint32
            (b"\xcd\x01\x2c", b"\xd1\x01\x2c"),  # 300 as int16
            (b"\xc4\x20", b"\xc5\x00\x20"),  # bin8 as bin16
            (b"\xc4\x20", b"\xc6\x00\x00\x00\x20"),  # bin8 as bin32
            (b"\x94", b"\xdc\x00\x04"),  # fixarray as array16
            (b"\x94", b"\xdd\x00\x00\x00\x04"),  # fixarray as array32
        ],
    )
    def test_a_non_canonical_encoding_of_the_same_value_is_rejected(self, short, long):
        assert short in self.CANONICAL
        longer = self.CANONICAL.replace(short, long, 1)
        assert msgpack.unpackb(longer, use_list=False) == COMMIT_FIELDS
        assert "canonical" in refusal(MessageType.COMMIT, longer)

    def test_a_non_canonical_encoding_in_an_unsigned_frame_is_rejected(self):
        assert "canonical" in body_refusal(MessageType.FETCH_BATCHES, b"\x91\xcc\x05")

    def test_a_non_canonical_string_encoding_is_rejected(self):
        assert "canonical" in body_refusal(MessageType.REFUSAL, b"\x93\x01\x02\xd9\x01x")

    @pytest.mark.parametrize(
        ("kind", "around"),
        [
            (MessageType.PROPOSAL, lambda batch: ((HEADER.payload, HEADER.signature), batch)),
            (MessageType.BODIES, lambda batch: ((batch,),)),
            (MessageType.BATCHES, lambda batch: (((batch, ((encode_payload(COMMIT), bytes(64)),)),),)),
        ],
        ids=["proposal", "bodies", "batches"],
    )
    def test_batch_encoding_is_canonical_with_or_without_a_clock_reading(self, kind, around):
        without, with_reading = pack(around((127, (), ()))), pack(around((127, (), (), 9)))
        for body in (without, with_reading):
            assert encode_body(decode_body(kind, body, LIMITS).unverified) == (kind, body)
            assert "canonical" in body_refusal(kind, body.replace(b"\x7f", b"\xcc\x7f"))
        assert body_refusal(kind, pack(around((127, (), (), 0))))
        assert body_refusal(kind, pack(around((127, (), (), 9, 9))))


class TestTypes:
    @pytest.mark.parametrize("wrong", [True, False, -1, None, 1.0, "5", b"5", (5,)], ids=repr)
    def test_an_integer_field_accepts_only_unsigned_integers(self, wrong):
        payload = msgpack.packb((wrong, *COMMIT_FIELDS[1:]))
        assert "view" in refusal(MessageType.COMMIT, payload)

    @pytest.mark.parametrize("wrong", [0, 1, None, b"", "true", ()], ids=repr)
    def test_a_boolean_field_accepts_only_booleans(self, wrong):
        assert "active" in body_refusal(MessageType.STATUS, msgpack.packb((1, wrong, 2, 3, 4, (), 5, 0)))

    @pytest.mark.parametrize("wrong", [D[:31], D + b"\0", "x" * 32, 7, None, ()], ids=repr)
    def test_a_digest_must_be_exactly_32_bytes(self, wrong):
        assert refusal(MessageType.COMMIT, msgpack.packb((5, 300, wrong, 1)))

    @pytest.mark.parametrize("wrong", [D[:31], D + b"\0", "x" * 32], ids=repr)
    def test_a_client_key_must_be_exactly_32_bytes(self, wrong):
        assert "`client`" in refusal(MessageType.REQUEST, msgpack.packb((wrong, 1, 2, 3, 0, (b"op",))))

    @pytest.mark.parametrize("wrong", [bytes(63), bytes(65), "x" * 64, None], ids=repr)
    def test_a_signature_must_be_exactly_64_bytes(self, wrong):
        assert "signature" in body_refusal(MessageType.COMMIT, msgpack.packb((encode_payload(COMMIT), wrong)))

    @pytest.mark.parametrize("wrong", [b"text", 5, None], ids=repr)
    def test_a_string_field_accepts_only_strings(self, wrong):
        assert "`reason`" in body_refusal(MessageType.REFUSAL, msgpack.packb((1, 2, wrong)))

    def test_text_that_is_not_utf_8_is_refused(self):
        assert body_refusal(MessageType.REFUSAL, b"\x93\x01\x02\xa1\xff")

    @pytest.mark.parametrize("operations", [("text",), (1,), b"op", ((b"op",),)], ids=repr)
    def test_operations_must_be_an_array_of_byte_strings(self, operations):
        assert "operations" in refusal(MessageType.REQUEST, msgpack.packb((D, 1, 2, 3, 0, operations)))

    @pytest.mark.parametrize("kind", [99, 255, True])
    def test_an_unknown_kind_of_request_is_refused(self, kind):
        assert "kind" in refusal(MessageType.REQUEST, msgpack.packb((D, 1, 2, 3, kind, (b"op",))))

    @pytest.mark.parametrize(
        "value",
        [
            b"\x80",  # an empty map
            b"\x81\x01\x02",
            b"\xc7\x00\x05",  # an empty extension
            b"\xd6\xff\x00\x00\x00\x00",  # a timestamp
            b"\xc1",  # never used
            b"\xc0",  # nil
            b"\xcb" + bytes(8),  # a float
            b"",
        ],
    )
    def test_a_body_that_is_not_an_array_is_rejected(self, value):
        assert body_refusal(MessageType.FETCH_BATCHES, value)
        assert body_refusal(MessageType.FETCH_BATCHES, b"\x91" + value)

    @pytest.mark.parametrize("fields", [(), COMMIT_FIELDS[:3], (*COMMIT_FIELDS, 0)], ids=len)
    def test_a_missing_or_additional_field_is_refused(self, fields):
        assert refusal(MessageType.COMMIT, msgpack.packb(fields))

    def test_excessively_deep_nesting_is_rejected(self):
        assert body_refusal(MessageType.PROPOSAL, b"\x91" * 100_000)

    @pytest.mark.parametrize("kind", [0, 2, 8, 9, 15, 31, 47, 255])
    def test_an_unknown_type_of_frame_is_refused(self, kind):
        assert "type" in body_refusal(kind, b"\x92\xc4\x00\xc4\x00")


class TestAllocation:
    @pytest.mark.parametrize(
        "body",
        [
            b"\x91\xdd\xff\xff\xff\xff",  # array of 2**32 - 1
            b"\x91\xdd\x00\xff\xff\xff",
            b"\x91\xdc\xff\xff",
            b"\x91\xc6\xff\xff\xff\xff",  # bin of 4 GiB
            b"\x91\xdb\xff\xff\xff\xff",  # str of 4 GiB
            b"\x91\xdf\xff\xff\xff\xff",  # map
            b"\x91\xc9\xff\xff\xff\xff\x05",  # extension
        ],
    )
    def test_a_huge_declared_length_does_not_cause_a_large_allocation(self, body):
        tracemalloc.start()
        try:
            body_refusal(MessageType.BATCHES, body)
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert peak < 64 * 1024

    @pytest.mark.parametrize(
        "body",
        [
            b"\x91\xdd" + (1 << 20).to_bytes(4, "big") + bytes(1 << 20),  # an array of 2**20 zeros, all there
            b"\x91\xdf"
            + (1 << 14).to_bytes(4, "big")
            + b"".join(b"\xc4\x02%c%c\0" % divmod(i, 256) for i in range(1 << 14)),
        ],
        ids=["array", "map"],
    )
    def test_an_oversized_array_or_map_is_rejected_without_allocating_its_items(self, body):
        tracemalloc.start()
        try:
            body_refusal(MessageType.BATCHES, body)
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert peak < 64 * 1024


class TestWhoSigns:
    @pytest.mark.parametrize("message", [COMMIT, Checkpoint(5, D, 1), ViewChange(5, CheckpointCertificate(()), (), 1)])
    def test_a_signer_that_does_not_exist_is_refused(self, message):
        kind, _ = encode_body(signed(message))
        assert "no replica 4" in refusal(kind, encode_payload(replace(message, replica=N)))

    def test_a_pre_prepare_from_a_backup_is_rejected(self):
        assert "not the primary" in refusal(MessageType.PRE_PREPARE, encode_payload(PrePrepare(5, 300, D, 2)))

    def test_a_prepare_containing_a_pre_prepare_from_a_backup_is_rejected(self):
        header = signed(PrePrepare(5, 300, D, 2))
        assert "not the primary" in body_refusal(signed(Prepare(header, 3)))

    def test_a_new_view_from_a_backup_is_rejected(self):
        assert "not the primary" in refusal(MessageType.NEW_VIEW, encode_payload(NewView(5, (), (), 2)))

    def test_evidence_with_two_different_signers_is_rejected(self):
        evidence = Evidence(signed(COMMIT), signed(replace(COMMIT, replica=2)))
        assert "different signers" in body_refusal(evidence)

    @pytest.mark.parametrize("kind", [1, 7, 8, 0, 16, 99])
    def test_evidence_containing_an_unsupported_message_type_is_rejected(self, kind):
        statement = (encode_payload(COMMIT), bytes(64))
        assert "evidence" in body_refusal(MessageType.EVIDENCE, msgpack.packb((kind, statement, kind, statement)))
        assert "evidence" in body_refusal(MessageType.EVIDENCE, msgpack.packb((4, statement, kind, statement)))

    @pytest.mark.parametrize("accused", [(N,), (1, 0), (1, 1), tuple(range(N + 1)), ("1",), (2**64 - 1,)])
    def test_a_status_with_an_invalid_list_of_accused_replicas_is_rejected(self, accused):
        assert "accused" in body_refusal(MessageType.STATUS, msgpack.packb((1, True, 2, 3, 4, accused, 5, 0)))


class TestCounts:
    """For each limit, the maximum is accepted and one more is rejected."""

    @staticmethod
    def check(make, most):
        kind, body = encode_body(make(most))
        decode_body(kind, body, LIMITS)
        assert body_refusal(make(most + 1))

    def test_the_number_of_operations_per_request_is_limited(self):
        self.check(lambda count: signed(replace(REQUEST, operations=(b"",) * count)), PARAMETERS.operations_max)

    def test_a_request_without_operations_is_refused(self):
        assert "operations" in body_refusal(signed(replace(REQUEST, operations=())))

    def test_the_size_of_a_request_is_limited(self):
        around = len(encode_payload(replace(REQUEST, operations=(bytes(900),)))) - 900
        most = PARAMETERS.request_bytes_max - around
        self.check(lambda size: signed(replace(REQUEST, operations=(bytes(size),))), most)

    def test_the_number_of_requests_per_batch_is_limited(self):
        self.check(lambda count: Proposal(HEADER, Batch(1, (signed(REQUEST),) * count)), PARAMETERS.batch_requests_max)

    def test_the_size_of_a_batch_is_limited(self):
        first = signed(replace(REQUEST, operations=(bytes(600),)))
        around = len(first.payload) - 600
        rest = PARAMETERS.batch_bytes_max - len(first.payload) - around
        assert rest > 255  # so that both operations have length prefixes of the same size
        self.check(
            lambda size: Proposal(HEADER, Batch(1, (first, signed(replace(REQUEST, operations=(bytes(size),)))))), rest
        )

    def test_a_single_request_may_exceed_the_batch_size_limit(self):
        limits = Limits.of(dataclasses.replace(PARAMETERS, batch_bytes_max=10))
        kind, body = encode_body(Proposal(HEADER, Batch(1, (signed(REQUEST),))))
        assert decode_body(kind, body, limits).unverified.batch.size > 10

    def test_the_number_of_commits_per_certified_batch_is_limited(self):
        self.check(lambda count: Batches((CertifiedBatch(Batch(0, ()), (signed(COMMIT),) * count),)), N)

    def test_a_certified_batch_without_commits_is_refused(self):
        assert "commits" in body_refusal(Batches((CertifiedBatch(Batch(0, ()), ()),)))

    def test_the_number_of_certified_batches_per_message_is_limited(self):
        certified = CertifiedBatch(Batch(0, ()), (signed(COMMIT),))
        self.check(lambda count: Batches((certified,) * count), PARAMETERS.window)

    def test_the_number_of_checkpoints_per_certificate_is_limited(self):
        checkpoint = signed(Checkpoint(5, D, 1))
        self.check(lambda count: signed(ViewChange(1, CheckpointCertificate((checkpoint,) * count), (), 1)), N)

    def test_the_number_of_prepares_per_certificate_is_limited(self):
        prepare = signed(Prepare(HEADER, 2))
        self.check(
            lambda count: signed(
                ViewChange(9, CheckpointCertificate(()), (PreparedCertificate(HEADER, (prepare,) * count),), 1)
            ),
            N,
        )

    def test_the_number_of_prepared_certificates_per_view_change_is_limited(self):
        certificate = PreparedCertificate(HEADER, ())
        self.check(
            lambda count: signed(ViewChange(9, CheckpointCertificate(()), (certificate,) * count, 1)),
            PARAMETERS.window,
        )

    def test_the_number_of_view_changes_per_new_view_is_limited(self):
        change = signed(ViewChange(9, CheckpointCertificate(()), (), 1))
        self.check(lambda count: signed(NewView(9, (change,) * count, (), 1)), N)

    def test_the_number_of_pre_prepares_per_new_view_is_limited(self):
        self.check(lambda count: signed(NewView(9, (), (HEADER,) * count, 1)), PARAMETERS.window)

    def test_the_number_of_digests_per_fetch_request_is_limited(self):
        self.check(lambda count: FetchBodies((D,) * count), PARAMETERS.window)

    def test_the_number_of_nodes_per_state_transfer_request_is_limited(self):
        self.check(lambda count: FetchState(1, (bytes(NAME_BYTES),) * count), PARAMETERS.transfer_nodes_max)

    def test_the_number_of_nodes_per_state_chunk_is_limited(self):
        self.check(lambda count: StateChunk(1, ((bytes(NAME_BYTES), b"node"),) * count), PARAMETERS.transfer_nodes_max)

    def test_the_number_of_votes_per_recovery_reply_is_limited(self):
        vote = signed(Commit(1, 2, D, 1))
        self.check(
            lambda count: ReplyStable(1, 2, CheckpointCertificate(()), (vote,) * count, ()), 4 * PARAMETERS.window
        )

    def test_a_recovery_reply_carries_at_most_one_view_change(self):
        change = signed(ViewChange(9, CheckpointCertificate(()), (), 1))
        self.check(lambda count: ReplyStable(1, 2, CheckpointCertificate(()), (), (change,) * count), 1)

    @pytest.mark.parametrize("most", [0, NAME_BYTES])
    def test_a_state_node_name_must_be_empty_or_full_length(self, most):
        self.check(lambda count: FetchState(1, (bytes(count),)), most)
        self.check(lambda count: StateChunk(1, ((bytes(count), b"node"),)), most)

    def test_the_length_of_a_refusal_reason_is_limited(self):
        self.check(lambda count: Refusal(1, 2, "x" * count), 256)

    def test_string_limits_count_bytes_rather_than_characters(self):
        self.check(lambda count: Refusal(1, 2, "é" * count), 128)
        self.check(lambda count: AskReady(b"", "é" * count), 12)

    def test_the_size_of_a_query_is_limited(self):
        self.check(lambda size: Query(1, (b"x", bytes(size - 1))), QUERY_BYTES)

    def test_the_number_of_operations_and_results_per_query_is_limited(self):
        self.check(lambda count: Query(1, (b"",) * count), QUERY_OPERATIONS)
        self.check(lambda count: QueryAnswer(1, 2, (b"",) * count), QUERY_OPERATIONS)

    def test_the_size_of_a_watch_operation_is_limited(self):
        self.check(lambda size: Watch(1, 2, bytes(size)), WATCH_OPERATION)

    def test_the_key_size_in_a_proof_request_is_limited(self):
        self.check(lambda size: Prove(1, bytes(size)), PROVE_KEY)


@pytest.mark.parametrize("field", ["cluster", "name"])
@pytest.mark.parametrize("wrong", ["", "a b", "a/b/c", "a/", "/a", "a/..", "..", "x" * 65, "é"])
def test_a_hello_with_an_invalid_name_is_rejected(field, wrong):
    assert body_refusal(replace(Hello("demo-1", 0, Role.REPLICA, "0"), **{field: wrong}))


def test_a_hello_allows_member_prefixes_on_client_names_but_not_cluster_names():
    hello = Hello("demo-1", 0, Role.CLIENT, "north/alice")
    assert decode_body(*encode_body(hello), LIMITS).unverified == hello
    assert body_refusal(replace(hello, cluster="north/demo"))


def test_a_hello_with_an_unknown_role_is_rejected():
    assert body_refusal(MessageType.HELLO, msgpack.packb(("demo-1", 0, "root", "0", ())))


def test_the_largest_possible_hello_fits_in_its_frame():
    hello = Hello("d" * 64, 2**64 - 1, Role.REPLICA, "0" * 64, (("k" * 48, "v" * 48),) * 80)
    kind, body = encode_body(hello)
    assert decode_body(kind, body, LIMITS).unverified == hello
    assert len(body) + 2 <= LIMITS.peer[kind]


@pytest.mark.parametrize(
    "values", [(("k", "v"),) * 81, (("k", "v" * 49),), (("k\n", "v"),), (("k", "é"),), (("k", 1),), (("k",),), "kv"]
)
def test_a_hello_with_invalid_initial_settings_is_rejected(values):
    assert body_refusal(MessageType.HELLO, msgpack.packb(("demo-1", 0, "replica", "0", values)))


def test_a_repeated_statement_is_listed_for_verification_only_once():
    prepares = tuple(signed(Prepare(HEADER, i)) for i in (0, 2, 3))
    change = signed(ViewChange(9, CheckpointCertificate(()), (PreparedCertificate(HEADER, prepares),), 2))
    kind, body = encode_body(change)
    claims = decode_body(kind, body, LIMITS).claims
    assert [each for _, each in claims] == [change, HEADER, *prepares]


class TestProvenRequests:
    """A quorum vouches for the digest of a body or certified batch, so its requests need no verification."""

    BATCH = Batch(1, (signed(REQUEST), signed(replace(REQUEST, number=3))))
    CARRIERS = (Bodies((BATCH,)), Batches((CertifiedBatch(BATCH, (signed(COMMIT),)),)))

    @staticmethod
    def requests_claimed(message):
        kind, body = encode_body(message)
        return [each for kind, each in decode_body(kind, body, LIMITS).claims if kind is MessageType.REQUEST]

    def test_requests_in_a_proposal_are_listed_for_verification(self):
        assert self.requests_claimed(Proposal(HEADER, self.BATCH)) == list(self.BATCH.requests)

    def test_requests_in_fetched_bodies_are_not_listed_for_verification(self):
        assert self.requests_claimed(self.CARRIERS[0]) == []

    def test_requests_in_certified_batches_are_not_listed_for_verification(self):
        assert self.requests_claimed(self.CARRIERS[1]) == []

    def test_commits_in_a_certified_batch_are_listed_for_verification(self):
        kind, body = encode_body(self.CARRIERS[1])
        assert [each for _, each in decode_body(kind, body, LIMITS).claims] == [signed(COMMIT)]

    @pytest.mark.parametrize("signature", [b"", bytes(63), bytes(65)])
    def test_request_signatures_in_a_batch_body_must_be_64_bytes(self, signature):
        batch = Batch(1, (signed(REQUEST, signature),))
        assert "64 - at `batches[0][1][0][1]`" in body_refusal(Bodies((batch,)))

    def test_a_malformed_request_in_a_batch_body_is_rejected(self):
        batch = Batch(1, (signed(replace(REQUEST, operations=())),))
        assert "operations" in body_refusal(Bodies((batch,)))

    def test_the_number_of_requests_per_batch_body_is_limited(self):
        TestCounts.check(lambda count: Bodies((Batch(1, (signed(REQUEST),) * count),)), PARAMETERS.batch_requests_max)

    def test_the_number_of_batch_bodies_per_message_is_limited(self):
        TestCounts.check(lambda count: Bodies((self.BATCH,) * count), PARAMETERS.window)


class TestResults:
    """An outcome has one result per operation, or fewer if `result_bytes_max` was reached."""

    @staticmethod
    def reply(results):
        outcome = Outcome(
            client=D,
            session=1,
            number=2,
            request_digest=D,
            seq=300,
            status=ReplyStatus.EXECUTED,
            results=(b"r",) * results,
            name="alice",
            time_ns=1,
        )
        return Replies((Reply(outcome, signed(BatchResult(5, 300, D, 1)), 0, 1, b""),))

    def test_an_outcome_may_have_no_result(self):
        kind, body = encode_body(self.reply(0))
        assert decode_body(kind, body, LIMITS).unverified == self.reply(0)

    def test_the_number_of_results_per_outcome_is_limited(self):
        TestCounts.check(self.reply, PARAMETERS.operations_max)

    def test_an_unknown_reply_status_is_rejected(self):
        kind, body = encode_body(self.reply(1))
        status = b"\xcd\x01\x2c\x00\x91"  # 300, 0 and the results
        assert body.count(status) == 1
        assert "enum value 5" in body_refusal(kind, body.replace(status, b"\xcd\x01\x2c\x05\x91"))


@pytest.mark.parametrize("n", [1, 4, 7, 13])
def test_the_largest_new_view_fits_within_a_tight_frame_limit(n):
    """A frame's bound is neither too small for a correct replica nor much larger than needed."""
    parameters = Parameters(n=n)
    limits = Limits.of(parameters)
    top = 2**64 - 1
    view = top - (top % n)
    header = signed(PrePrepare(view, top, D, 0))
    prepares = tuple(signed(Prepare(header, i)) for i in range(n))
    checkpoints = tuple(signed(Checkpoint(top, D, i)) for i in range(n))
    prepared = (PreparedCertificate(header, prepares),) * parameters.window
    changes = tuple(signed(ViewChange(top, CheckpointCertificate(checkpoints), prepared, i)) for i in range(n))
    new_view = signed(NewView(view, changes, (header,) * parameters.window, 0))
    ((kind, body),) = FrameSplitter(limits.peer).feed(encode_frame(new_view))
    assert decode_body(kind, body, limits).unverified == new_view
    assert 0.8 * limits.peer[kind] < len(body) < 16 << 20


def test_the_largest_status_message_exactly_matches_its_size_limit():
    top = 2**64 - 1
    frame = encode_frame(
        Status(
            view=top,
            active=True,
            last_executed=top,
            stable=top,
            oldest_batch=top,
            accused=tuple(range(N)),
            clock_ns=top,
        )
    )
    assert len(frame) - 4 == LIMITS.peer[MessageType.STATUS]


def nested_arrays(size: int) -> bytes:
    """A binary tree of nested arrays, about `size` bytes long."""
    tree = b"\x90"
    while 2 * len(tree) < size:
        tree = b"\x92" + tree + tree
    return tree


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        (MessageType.VIEW_CHANGE, b"\x92" + nested_arrays(10_000) + b"\xc4\x00"),
        (MessageType.PROPOSAL, b"\x92" + nested_arrays(10_000) + b"\x90"),
    ],
)
def test_decoding_a_message_stops_at_the_first_unexpected_array(kind, body):
    with pytest.raises(InvalidMessage, match="Expected `bytes`, got `array`"):
        decode_body(kind, body, Limits.of(PARAMETERS))


def endless() -> list[object]:
    """A list that contains itself, because the depth limit for finite values depends on the Python version."""
    value: list[object] = []
    value.append(value)
    return value


@pytest.mark.parametrize("value", [((b"before", -1, 2**70),), ((b"before", object()),), (b"before", endless())])
def test_an_encoding_failure_does_not_corrupt_the_next_message(value):
    with pytest.raises((OverflowError, TypeError, RecursionError)):
        pack(value)
    assert pack((1, b"next")) == b"\x92\x01\xc4\x04next"


@pytest.mark.parametrize("depth", [600, 1015])
def test_rejecting_a_deeply_nested_message_does_not_corrupt_the_next_encoding(depth):
    body = b"\x92" + b"\x91" * depth + b"\x90" + b"\xc4\x00"
    with pytest.raises(InvalidMessage):
        decode_body(MessageType.COMMIT, body, LIMITS)
    assert pack((1, b"next")) == b"\x92\x01\xc4\x04next"


def test_decoding_replies_stops_at_the_first_unexpected_array():
    assert "`result[0]`" in body_refusal(MessageType.REPLIES, b"\x95" + nested_arrays(10_000) + b"\x90" * 4)
