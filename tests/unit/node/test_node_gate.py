"""The gate hands the core what came on the connections."""

from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest

from bft.codec import MessageType, encode_body
from bft.core.events import ClientRequest, Received
from bft.node.gate import Gate
from bft.protocol.messages import Request, RequestKind
from tests.unit.codec.auth_messages import CLIENT, CLIENT_KEY, MESSAGES, NEW_VIEW, connection_of, forged, gate

ARRIVED_NS = 1 << 50


@pytest.mark.parametrize("name", sorted(MESSAGES))
def test_what_a_peer_sent_says_when_it_was_read(name):
    message = MESSAGES[name]
    source = SimpleNamespace(replica=connection_of(message))
    connection = SimpleNamespace(close=pytest.fail)
    frame = cast("Any", SimpleNamespace(source=source, waits_since_ns=ARRIVED_NS, connection=connection))
    frame.type, frame.body = encode_body(message)
    frame.receiving_ns = 7
    opened = Gate(gate(), cast("Any", None), lambda _: False, lambda *_: True).open(frame)
    is_vote = frame.type in (MessageType.PREPARE, MessageType.COMMIT)  # too short to be long in coming
    assert opened == Received(source.replica, message, ARRIVED_NS, 0 if is_vote else 7)


def test_a_large_request_that_still_waits_is_not_read_again_when_its_client_repeats_it():
    """Otherwise a client that repeats values of 900 kB keeps every replica busy without a single further request."""
    message = CLIENT.sign(Request(CLIENT_KEY.public.raw, 1, 1, 0, RequestKind.APPLICATION, (bytes(100_000),)))
    connection = Mock(certificate=Mock(public_key=CLIENT_KEY.public))
    frame = cast("Any", SimpleNamespace(source=SimpleNamespace(replica=None, name="shop"), connection=connection))
    clients = cast("Any", SimpleNamespace(remember=lambda *_: None))
    of_clients = Gate(gate(), clients, lambda _: False, lambda *_: True)

    def opened() -> Any:
        frame.type, frame.body = encode_body(message)
        return of_clients.open(frame)

    first = opened()
    assert first == ClientRequest(message, "shop")
    assert opened().request is first.request


def test_a_forged_frame_is_counted_and_its_connection_closed():
    closed = list[str]()
    frame = cast("Any", SimpleNamespace(source=SimpleNamespace(replica=2), waits_since_ns=ARRIVED_NS))
    frame.connection = SimpleNamespace(close=closed.append)
    frame.type, frame.body = encode_body(forged(NEW_VIEW))
    opening = Gate(gate(), cast("Any", None), lambda _: False, lambda *_: True)
    assert opening.open(frame) is None
    assert closed == ["NEW_VIEW: a NewView that replica 2 did not sign"]
    assert opening.invalid == {"NEW_VIEW": 1}


def test_an_unexpected_exception_while_a_frame_is_read_closes_only_the_connection():
    closed = list[str]()
    frame = cast("Any", SimpleNamespace(source=SimpleNamespace(replica=2), waits_since_ns=ARRIVED_NS))
    frame.connection = SimpleNamespace(close=closed.append)
    frame.type, frame.body = encode_body(NEW_VIEW)
    failing = Mock(open_peer=Mock(side_effect=KeyError(1)))
    assert Gate(failing, cast("Any", None), lambda _: False, lambda *_: True).open(frame) is None
    assert closed == ["NEW_VIEW: unexpected KeyError(1)"]
