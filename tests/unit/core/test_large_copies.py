"""A large batch or request is not repeated while the first copy may still be in transit."""

import pytest

from bft.core.effects import Send
from bft.core.events import ClientRequest
from bft.core.retransmission import LargeMessageBackoff
from bft.protocol.messages import Authenticated, Proposal, Request, RequestKind
from bft.protocol.parameters import MS, SECOND
from tests.paper.stage import CLIENT, Stage
from tests.unit.core.parts import new_context, set_time
from tests.unit.core.requests import operation


def times_ms(size: int, seconds: int) -> list[int]:
    """When a message that nobody acknowledges is repeated, asked every 100 ms."""
    context = new_context()
    copies = LargeMessageBackoff(context)
    times = []
    for now_ms in range(0, seconds * 1000, 100):
        set_time(context, now_ms * MS)
        if copies.may_resend(1, b"digest", size):
            times.append(now_ms)
    return times


def test_a_small_message_may_go_with_every_status():
    assert len(times_ms(1000, 1)) == 10


def test_a_large_message_waits_as_long_as_a_slow_network_needs_and_then_ever_longer():
    assert times_ms(1_000_000, 20) == [1000, 3000, 7000, 15000]


def test_messages_and_peers_wait_apart():
    copies = LargeMessageBackoff(new_context())
    for peer, digest in ((1, b"a"), (2, b"a"), (1, b"b")):
        assert not copies.may_resend(peer, digest, 1_000_000)


def request(stage: Stage, size: int, number: int = 1) -> Authenticated[Request]:
    return stage._client.sign(Request(CLIENT, 1, number, 0, RequestKind.APPLICATION, (bytes(size),)))


@pytest.mark.parametrize(("size", "is_repeated"), [(1000, True), (900_000, False)])
def test_a_primary_does_not_repeat_a_large_proposal_at_once(size, is_repeated):
    stage = Stage(n=4, me=0, request_timeout_ns=2 * SECOND)
    stage.step(ClientRequest(request(stage, size)))
    sent = stage.wait(800 * MS)
    assert any(isinstance(e, Send) and isinstance(e.message, Proposal) for e in sent) is is_repeated


def test_a_backup_shows_the_primary_a_large_request_once_if_it_is_not_proposed_soon():
    stage = Stage(n=4, me=1, request_timeout_ns=20 * SECOND)
    sent = stage.step(ClientRequest(request(stage, 900_000)))
    assert not [e for e in sent if isinstance(e, Send)]
    assert sum(isinstance(e, Send) and isinstance(e.message, Authenticated) for e in stage.wait(2 * SECOND)) == 1


def test_of_many_large_requests_a_backup_shows_the_primary_only_the_oldest():
    stage = Stage(n=4, me=1, request_timeout_ns=20 * SECOND)
    for number in (1, 2, 3):
        stage.step(ClientRequest(request(stage, 900_000, number)))
    relayed = [e.message for e in stage.wait(2 * SECOND) if isinstance(e, Send)]
    assert relayed == [request(stage, 900_000, 1)]


def test_clients_that_send_large_requests_to_backups_only_cannot_depose_the_primary():
    """The primary has to hear of the oldest request in time, however many there are."""
    stage = Stage(n=4, me=1, request_timeout_ns=2 * SECOND)
    requests = [
        operation(number, bytes(1_040_000), client=client)
        for client in (b"a" * 32, b"b" * 32)
        for number in range(1, 7)
    ]
    for each in requests:
        stage.step(ClientRequest(each))
    shown = [e.message for e in stage.wait(1500 * MS) if isinstance(e, Send)]
    assert requests[0] in shown
