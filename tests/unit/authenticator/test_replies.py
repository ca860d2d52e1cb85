"""The SDK checks who sent a reply, and whether the reply can be used in a receipt."""

import pytest
from msgspec.structs import replace

from bft.common.codec import FrameSplitter, Replies, encode_body, encode_frame, encode_payload
from bft.common.codec.replies import open_early_reply, open_refusal, open_replies
from bft.errors import InvalidMessage
from bft.protocol.messages import (
    EARLY_OPERATIONS_MAX,
    EARLY_RESULT_BYTES_MAX,
    Authenticated,
    BatchResult,
    EarlyReply,
    Outcome,
    Refusal,
    Reply,
    ReplyStatus,
)
from bft_crypto import merkle
from bft_crypto.names import NAME_LENGTH_MAX
from tests.unit.authenticator.messages import CLIENT_KEY, SIGNERS, D, N, forged, gate


def outcome(number):
    return Outcome(
        client=CLIENT_KEY.public.raw,
        session=1,
        number=number,
        request_digest=D,
        seq=9,
        status=ReplyStatus.EXECUTED,
        results=(b"ok",),
        name="alice",
        time_ns=1,
    )


def reply(replica=1, index=1):
    outcomes = [outcome(number) for number in range(3)]
    root, paths = merkle.all_proofs([o.leaf for o in outcomes])
    result = SIGNERS[replica].sign(BatchResult(5, 9, root, replica))
    return Reply(outcomes[index], result, index, 3, paths[index])


class TestReplies:
    def test_a_valid_reply_is_decoded_and_verified(self):
        _, body = encode_body(Replies((reply(),)))
        (opened,) = open_replies(1, body, gate().limits)
        assert opened == reply()
        assert gate().verify_reply(opened)

    def test_a_reply_claiming_to_be_from_another_replica_is_rejected(self):
        _, body = encode_body(Replies((reply(replica=1),)))
        with pytest.raises(InvalidMessage, match=r"replica 2 sent a reply .* from replica 1"):
            open_replies(2, body, gate().limits)

    @pytest.mark.parametrize(
        "wrong",
        [
            replace(reply(), outcome=outcome(7)),
            replace(reply(), index=0),
            replace(reply(), path=b""),
            replace(reply(), path=reply().path[32:] + reply().path[:32]),
            replace(reply(), result=forged(reply().result)),
            replace(reply(), result=SIGNERS[1].sign(BatchResult(5, 9, D, 1))),
        ],
        ids=["outcome", "index", "no path", "path", "signature", "root"],
    )
    def test_a_reply_with_a_bad_proof_or_signature_fails_verification(self, wrong):
        assert not gate().verify_reply(wrong)

    def test_a_reply_from_a_nonexistent_replica_fails_verification(self):
        message = BatchResult(5, 9, reply().result.message.root, N)
        wrong = replace(reply(), result=Authenticated(message, encode_payload(message), bytes(64)))
        assert not gate().verify_reply(wrong)

    def test_a_refusal_is_decoded_correctly(self):
        refused = Refusal(1, 2, "overloaded")
        _, body = encode_body(refused)
        assert open_refusal(body, gate().limits) == refused


class TestEarlyReplies:
    def test_the_largest_early_reply_reaches_a_client(self):
        most, result = (1 << 64) - 1, bytes(EARLY_RESULT_BYTES_MAX // EARLY_OPERATIONS_MAX)
        results, name = (result,) * EARLY_OPERATIONS_MAX, "n" * NAME_LENGTH_MAX
        early = EarlyReply(
            most,
            Outcome(
                client=D,
                session=most,
                number=most,
                request_digest=D,
                seq=most,
                status=ReplyStatus.EXECUTED,
                results=results,
                name=name,
                time_ns=most,
            ),
        )
        ((_, body),) = FrameSplitter(gate().limits.sdk).feed(encode_frame(early))
        assert open_early_reply(body, gate().limits) == early

    @pytest.mark.parametrize("count", [0, EARLY_OPERATIONS_MAX + 1])
    def test_an_early_reply_with_zero_or_too_many_results_is_rejected(self, count):
        _, body = encode_body(EarlyReply(0, replace(outcome(1), results=(b"ok",) * count)))
        with pytest.raises(InvalidMessage):
            open_early_reply(body, gate().limits)

    def test_a_client_rejects_an_oversized_early_reply(self):
        frame = encode_frame(EarlyReply(0, replace(outcome(1), results=(bytes(2 * EARLY_RESULT_BYTES_MAX),))))
        with pytest.raises(InvalidMessage):
            list(FrameSplitter(gate().limits.sdk).feed(frame))

    @pytest.mark.parametrize("link", ["peer", "client"])
    def test_a_replica_rejects_incoming_early_replies(self, link):
        with pytest.raises(InvalidMessage):
            list(FrameSplitter(getattr(gate().limits, link)).feed(encode_frame(EarlyReply(0, outcome(1)))))
