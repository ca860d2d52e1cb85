"""A flat message's reader, writer and size limit follow from its declaration."""

from typing import Annotated

import pytest
from msgspec.structs import astuple

from bft.common.codec import (
    WIRE_VERSIONS,
    AskEventReceipt,
    AskReady,
    AskReceipt,
    AskUserReceipt,
    Entries,
    EpochProofs,
    Examine,
    FrameSplitter,
    Hello,
    JournalNote,
    JournalSignature,
    Limits,
    MessageType,
    Prove,
    Query,
    Records,
    Resume,
    Watch,
    WatchProgress,
    decode_body,
    encode_body,
    encode_frame,
)
from bft.common.codec.flat import DECLARATIONS, Channel, Declaration, Flat, at_most, flat
from bft.errors import InvalidMessage
from bft.protocol.messagepack import pack
from bft.protocol.messages import QueryStable, Refusal
from bft.protocol.parameters import Parameters
from bft_crypto.certificates import Role

LIMITS = Limits.of(Parameters(n=4))
BIG = 2**64 - 1

# The largest messages that 0.1.0 accepts.  The sizes are literals, so that changing a constant cannot change a released
# limit.
LARGEST = [
    ("peer", Hello("c" * 64, BIG, Role.REPLICA, "n" * 64, (("k" * 48, "v" * 48),) * 80)),
    ("peer", QueryStable(BIG, BIG, BIG)),
    ("peer", JournalSignature(BIG, bytes(32), bytes(64))),
    ("peer", Records(BIG, BIG, bytes(256 << 10))),
    ("roll_call", AskReady(bytes(64 << 10), "1" * 24)),
    ("client", Query(BIG, (bytes(256),) * 256)),
    ("client", Watch(BIG, BIG, bytes(8192))),
    ("client", Prove(BIG, bytes(4096))),
    ("client", Examine(BIG, BIG, bytes(4097))),
    ("client", Resume(BIG, bytes(32))),
    ("client", AskEventReceipt(BIG, BIG, bytes(256))),
    ("client", AskUserReceipt(BIG, BIG, bytes(256), bytes(8192))),
    ("sdk", EpochProofs(bytes(1 << 20))),
    ("sdk", Refusal(BIG, BIG, "é" * 128)),
    ("sdk", WatchProgress((BIG,) * 16_384, BIG, BIG)),
    ("sdk", JournalNote(BIG, bytes(64 << 10))),
]
NAMES = [type(message).__name__ for _, message in LARGEST]


def received(message, bounds):
    ((kind, body),) = FrameSplitter(bounds, max(WIRE_VERSIONS)).feed(encode_frame(message))
    return decode_body(kind, body, LIMITS).unverified


def just_beyond(value):
    """Values that are each a little larger than `value`, or of the wrong kind."""
    if isinstance(value, bool):
        return [1]
    if isinstance(value, int):
        return [-1, True]
    if isinstance(value, str):
        return [value + "x"]
    if isinstance(value, bytes):
        return [value + b"x"]
    return [(*value, value[0]), *[(item, *value[1:]) for item in just_beyond(value[0])]]


@pytest.mark.parametrize(("channel", "message"), LARGEST, ids=NAMES)
def test_the_largest_message_is_accepted(channel, message):
    assert received(message, getattr(LIMITS, channel)) == message


@pytest.mark.parametrize("message", [message for _, message in LARGEST], ids=NAMES)
def test_a_field_just_beyond_its_limit_is_refused(message):
    kind, _ = encode_body(message)
    fields = astuple(message)
    for index, value in enumerate(fields):
        for wrong in just_beyond(value):
            body = pack((*fields[:index], wrong, *fields[index + 1 :]))
            with pytest.raises(InvalidMessage):
                decode_body(kind, body, LIMITS)


@pytest.mark.parametrize(("channel", "message"), LARGEST, ids=NAMES)
def test_the_size_limit_is_close_to_the_largest_message(channel, message):
    kind, body = encode_body(message)
    assert getattr(LIMITS, channel)[kind] <= 1.02 * len(body) + 8


def test_a_field_size_limit_can_depend_on_cluster_parameters():
    small = Limits.of(Parameters(n=4, batch_requests_max=16, checkpoint_interval=2, window=4, pipeline_depth=2))
    question = AskReceipt(1, 1, bytes(32 * LIMITS.batch_requests_max))
    answer = Entries(1, bytes(small.peer[MessageType.ENTRIES]), b"")
    assert received(question, LIMITS.client) == question
    assert received(answer, LIMITS.peer) == answer
    with pytest.raises(InvalidMessage):
        received(question, small.client)
    with pytest.raises(InvalidMessage):
        received(answer, small.peer)


class UnlimitedBytes(Flat, frozen=True):
    data: bytes


class UnlimitedItems(Flat, frozen=True):
    items: Annotated[tuple[bytes, ...], at_most(3)]


class Fraction(Flat, frozen=True):
    share: float


@pytest.mark.parametrize("message", [UnlimitedBytes, UnlimitedItems, Fraction])
def test_a_field_with_no_limit_or_an_unsupported_type_raises_type_error(message):
    with pytest.raises(TypeError, match="flat message"):
        Declaration(message, MessageType.INSPECT, Channel.CLIENT, None, None).read(b"")


def test_a_reader_can_be_derived_from_every_declaration():
    for declaration in DECLARATIONS.values():
        with pytest.raises(InvalidMessage, match="malformed message"):
            declaration.read(b"")


def test_two_messages_cannot_share_a_type():
    with pytest.raises(TypeError, match="already declared"):
        flat(MessageType.INSPECT, Channel.CLIENT)(Watch)
