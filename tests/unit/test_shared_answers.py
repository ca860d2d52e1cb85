"""A client reads what several replicas say alike only once."""

import pytest
from msgspec.structs import replace

from bft.codec import Limits, Replies, SharedAnswers, encode_body
from bft.core.messages import BatchResult, Outcome, Reply, ReplyStatus
from bft.core.parameters import Parameters
from bft.errors import InvalidMessage
from tests.unit.auth_messages import CLIENT_KEY, SIGNERS, D

OUTCOMES = [Outcome(CLIENT_KEY.public.raw, 1, number, D, 9, ReplyStatus.EXECUTED, (b"ok",)) for number in (1, 2)]


def frame(replica: int, *, outcomes=OUTCOMES) -> tuple[bytes, tuple[Reply, ...]]:
    result = SIGNERS[replica].sign(BatchResult(5, 9, D, replica))
    replies = tuple(Reply(outcome, result, index, 2, D) for index, outcome in enumerate(outcomes))
    return encode_body(Replies(replies))[1], replies


@pytest.fixture
def answers() -> SharedAnswers:
    return SharedAnswers(Limits.of(Parameters(n=4)))


def test_each_replica_vouches_for_the_same_outcomes_with_its_own_signature(answers: SharedAnswers) -> None:
    for replica in (1, 2, 1):
        body, replies = frame(replica)
        assert answers.read(body) == replies
    assert answers.read(frame(1)[0])[0].outcome is answers.read(frame(2)[0])[0].outcome


def test_a_replica_that_says_something_else_is_read_as_it_says(answers: SharedAnswers) -> None:
    answers.read(frame(1)[0])
    body, replies = frame(2, outcomes=[OUTCOMES[0], replace(OUTCOMES[1], results=(b"no",))])
    assert answers.read(body) == replies


@pytest.mark.parametrize("wrong", [b"", b"\x94", b"\x94\x92\xc4", b"\x94\x92\xc4\xff", b"\x94\x92\xc4\x00"])
def test_known_answers_do_not_excuse_a_malformed_statement_before_them(answers: SharedAnswers, wrong: bytes) -> None:
    body, _ = frame(1)
    answers.read(body)
    with pytest.raises(InvalidMessage):
        answers.read(wrong + body[len(wrong) :] if len(wrong) > 3 else wrong)
