"""Splitting a stream into frames takes linear time, and checks limits before allocating."""

import tracemalloc

import pytest

from bft.common.codec import FIRST_WIRE_VERSION, FrameSplitter, Heartbeat, Limits, MessageType, encode_frame
from bft.errors import InvalidMessage
from bft.protocol.messages import FetchBatches, Status
from bft.protocol.parameters import Parameters

LIMITS = Limits.of(Parameters(n=4))
BIG = 1 << 20
BOUNDS: dict[int, int] = {MessageType.PROPOSAL: 8 * BIG, MessageType.STATUS: 40}
STATUS = encode_frame(Status(1, True, 2, 3, 4))


def refusal(data, bounds=LIMITS.peer):
    with pytest.raises(InvalidMessage) as caught:
        FrameSplitter(bounds).feed(data)
    return str(caught.value)


def frame(kind, body, version=FIRST_WIRE_VERSION):
    return (len(body) + 2).to_bytes(4, "big") + bytes((version, kind)) + body


def test_a_4_gib_frame_is_rejected_from_its_length_prefix_alone():
    assert "4294967295" in refusal(b"\xff\xff\xff\xff")


def test_an_oversized_frame_is_rejected_from_its_length_prefix_alone():
    longest = max(LIMITS.peer.values())
    assert FrameSplitter(LIMITS.peer).feed(longest.to_bytes(4, "big")) == []
    assert str(longest + 1) in refusal((longest + 1).to_bytes(4, "big"))


def test_a_frame_too_large_for_its_type_is_rejected_from_its_header():
    most = LIMITS.peer[MessageType.STATUS]
    head = bytes((FIRST_WIRE_VERSION, MessageType.STATUS))
    assert FrameSplitter(LIMITS.peer).feed(most.to_bytes(4, "big") + head) == []
    assert "type 18" in refusal((most + 1).to_bytes(4, "big") + head)


@pytest.mark.parametrize("length", [0, 1, 2])
def test_a_frame_too_short_for_a_body_is_refused(length):
    assert refusal(length.to_bytes(4, "big"))


@pytest.mark.parametrize("version", [0, FIRST_WIRE_VERSION - 1, FIRST_WIRE_VERSION + 1, 255])
def test_a_wrong_wire_version_is_rejected_and_reported(version):
    assert f"version {version}" in refusal(frame(MessageType.STATUS, b"\x95", version))


@pytest.mark.parametrize("kind", [0, 2, 8, 32, 49, 255])
def test_a_frame_type_not_allowed_on_the_connection_is_rejected(kind):
    assert f"type {kind}" in refusal(frame(kind, b"\x90"))


def test_client_connections_accept_only_client_and_admin_message_types():
    assert set(LIMITS.client) == {
        MessageType.HEARTBEAT,
        MessageType.HELLO,
        MessageType.REQUEST,
        MessageType.QUERY,
        MessageType.WATCH,
        MessageType.PROVE,
        MessageType.ASK_RECEIPT,
        MessageType.ASK_EVENT_RECEIPT,
        MessageType.ASK_USER_RECEIPT,
        MessageType.FETCH_STATE,
        MessageType.INSPECT,
        MessageType.POLL,
        MessageType.DEFRAGMENT,
        MessageType.EXAMINE,
        MessageType.RESUME,
        MessageType.ASK_JOURNAL,
        MessageType.FETCH_ENTRIES,
        MessageType.FETCH_RECORDS,
        MessageType.FETCH_HASHES,
        MessageType.ARCHIVED,
        MessageType.BEGIN,
    }
    assert "type 18" in refusal(STATUS, LIMITS.client)


def test_a_partial_frame_is_buffered_until_the_rest_arrives():
    splitter = FrameSplitter(LIMITS.peer)
    assert splitter.feed(STATUS[:7]) == []
    assert splitter.buffered == 7
    assert splitter.feed(STATUS[7:] + STATUS) == [(MessageType.STATUS, STATUS[6:])] * 2
    assert splitter.buffered == 0


@pytest.mark.parametrize("step", [1, 2, 3, 5, 7, 64])
def test_input_split_into_small_pieces_yields_the_same_frames(step):
    other = encode_frame(FetchBatches(300))
    stream = (STATUS + other) * 5
    splitter = FrameSplitter(LIMITS.peer)
    frames = [f for at in range(0, len(stream), step) for f in splitter.feed(stream[at : at + step])]
    assert frames == [(MessageType.STATUS, STATUS[6:]), (MessageType.FETCH_BATCHES, other[6:])] * 5


def test_a_rejected_stream_keeps_failing_on_further_input():
    splitter = FrameSplitter(LIMITS.peer)
    splitter.feed(STATUS[:2])
    for _ in range(2):
        with pytest.raises(InvalidMessage):
            splitter.feed(b"\xff" * 10)


class CountingSplitter(FrameSplitter):
    """Counts how often the stream is scanned."""

    __slots__ = ("looks",)

    def __init__(self, bounds):
        super().__init__(bounds)
        self.looks = 0

    def _split(self, stream, most):
        self.looks += 1
        return super()._split(stream, most)


def test_a_large_frame_arriving_in_small_pieces_is_not_repeatedly_rescanned():
    """Intermediate pieces are only appended, so the total time is linear."""
    splitter = CountingSplitter(BOUNDS)
    stream = frame(MessageType.PROPOSAL, bytes(BIG))
    frames = [f for at in range(0, len(stream), 100) for f in splitter.feed(stream[at : at + 100])]
    assert [len(body) for _, body in frames] == [BIG]
    assert splitter.looks <= 4


def test_memory_use_is_proportional_to_the_bytes_actually_received():
    """No quadratic copies, no buffer of the claimed size in advance."""
    splitter = FrameSplitter(BOUNDS)
    piece = bytes(1000)
    tracemalloc.start()
    try:
        splitter.feed((8 * BIG).to_bytes(4, "big") + bytes((FIRST_WIRE_VERSION, MessageType.PROPOSAL)))
        for _ in range(100):
            splitter.feed(piece)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert splitter.buffered == 100_006
    assert peak < 400_000


def test_frames_beyond_the_per_call_limit_are_returned_by_later_calls():
    splitter = FrameSplitter({MessageType.HEARTBEAT: 3})
    counts = [len(splitter.feed(encode_frame(Heartbeat()) * 5, 2))]
    while splitter.has_more:
        counts.append(len(splitter.feed(b"", 2)))
    assert counts == [2, 2, 1]
