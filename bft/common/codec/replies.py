"""Decodes the frames with which a replica answers a client's request.  Each function raises InvalidMessage."""

from bft.common.codec import Decoded, Limits, MessageType, Replies, decode_body
from bft.errors import InvalidMessage
from bft.protocol.messages import EarlyReply, Refusal, ReplicaId, Reply


def open_replies(sender: ReplicaId, body: bytes, limits: Limits) -> tuple[Reply, ...]:
    """Decode a REPLIES frame from replica `sender`, without verifying the signature on `result`.

    The connection authenticates the sender, and f + 1 matching outcomes from distinct connections prove the
    outcome.  A receipt also requires the signature: see `Authenticator.verify_reply`.
    """
    decoded: Decoded[Replies] = decode_body(MessageType.REPLIES, body, limits)
    replies = decoded.unverified.replies
    signer = replies[0].result.message.replica
    if signer != sender:
        raise InvalidMessage(f"replica {sender} sent a reply that claims to come from replica {signer}")
    return replies


def open_early_reply(body: bytes, limits: Limits) -> EarlyReply:
    """Decode an EARLY-REPLY frame.  It is unsigned, so only the connection authenticates it."""
    reply: EarlyReply = decode_body(MessageType.EARLY_REPLY, body, limits).unverified
    return reply


def open_refusal(body: bytes, limits: Limits) -> Refusal:
    """Decode a REFUSAL frame.  It is unsigned, so only the connection authenticates it."""
    refusal: Refusal = decode_body(MessageType.REFUSAL, body, limits).unverified
    return refusal
