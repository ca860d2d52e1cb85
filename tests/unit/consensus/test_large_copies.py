"""A large batch is not repeated while the first copy may still be in transit."""

import pytest

from bft.consensus.effects import Send
from bft.consensus.events import ClientRequest
from bft.consensus.recovery.retransmission import LargeMessageBackoff
from bft.protocol.messages import Proposal
from bft.protocol.parameters import MS, SECOND
from tests.helpers.consensus.requests import operation
from tests.helpers.consensus.stage import TENANT, Stage
from tests.unit.consensus.parts import new_context, set_time


def times_ms(size: int, seconds: int) -> list[int]:
    """Poll every 100 ms, and return the times at which an unacknowledged message may be resent."""
    context = new_context()
    copies = LargeMessageBackoff(context)
    times = []
    for now_ms in range(0, seconds * 1000, 100):
        set_time(context, now_ms * MS)
        if copies.may_resend(1, b"digest", size):
            times.append(now_ms)
    return times


def test_a_small_message_is_resent_without_backoff():
    assert len(times_ms(1000, 1)) == 10


def test_a_large_message_is_resent_with_exponential_backoff():
    assert times_ms(1_000_000, 20) == [1000, 3000, 7000, 15000]


def test_each_large_message_to_each_peer_starts_with_a_resend_delay():
    copies = LargeMessageBackoff(new_context())
    for peer, digest in ((1, b"a"), (2, b"a"), (1, b"b")):
        assert not copies.may_resend(peer, digest, 1_000_000)


@pytest.mark.parametrize(("size", "is_repeated"), [(1000, True), (900_000, False)])
def test_a_primary_does_not_resend_a_large_proposal_immediately(size, is_repeated):
    stage = Stage(n=4, me=0, request_timeout_ns=2 * SECOND)
    stage.commit_batch(1)
    stage.step(ClientRequest(operation(1, bytes(size)), TENANT))
    sent = stage.wait(800 * MS)
    assert any(isinstance(e, Send) and isinstance(e.message, Proposal) for e in sent) is is_repeated
