"""Messages to bytes and back (docs/reference/protocol.md).  Everything that fails is an InvalidMessage."""

from bft.codec.bodies import decode_body
from bft.codec.frames import PROTOCOL_VERSION, FrameMessage, encode_body, encode_frame
from bft.codec.limits import Limits
from bft.codec.splitter import FrameSplitter
from bft.codec.statements import Claim, Decoded, decode_payload, encode_payload, message_type
from bft.codec.transport_messages import (
    AskReady,
    Defragment,
    EpochProofs,
    Examine,
    Heartbeat,
    Hello,
    Inspect,
    Inspection,
    ProofAnswer,
    Prove,
    Query,
    QueryAnswer,
    Replies,
    Resume,
    Watch,
    WatchAnswer,
    WatchProgress,
)
from bft.codec.wire import MessageType

__all__ = [
    "PROTOCOL_VERSION",
    "AskReady",
    "Claim",
    "Decoded",
    "Defragment",
    "EpochProofs",
    "Examine",
    "FrameMessage",
    "FrameSplitter",
    "Heartbeat",
    "Hello",
    "Inspect",
    "Inspection",
    "Limits",
    "MessageType",
    "ProofAnswer",
    "Prove",
    "Query",
    "QueryAnswer",
    "Replies",
    "Resume",
    "Watch",
    "WatchAnswer",
    "WatchProgress",
    "decode_body",
    "decode_payload",
    "encode_body",
    "encode_frame",
    "encode_payload",
    "message_type",
]
