"""Reads REPLIES for a client.  Correct replicas say the same after a batch, so most frames are read only once.

A frame begins with the statement that its sender signed.  All bytes behind that are equal if two replicas executed the
batch alike and answer the same session.
"""

from collections import OrderedDict
from typing import Final

from bft.codec.bodies import decode_body
from bft.codec.limits import Limits
from bft.codec.outside import Replies
from bft.codec.statements import SIGNED, Decoder
from bft.codec.wire import MessageType
from bft.core.messages import Authenticated, Reply

KEPT: Final = 16  # frames
KEPT_BYTES: Final = 1 << 16  # of one frame
_BEGINNING: Final = b"\x94\x92\xc4"  # an array of 4, in it one of 2, in it bytes, whose length follows
_SIGNATURE_BYTES: Final = 66  # with its head


class SharedAnswers:
    """The latest frames of all replicas."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._known: OrderedDict[bytes, tuple[Reply, ...]] = OrderedDict()  # by the bytes behind the signed statement

    def read(self, body: bytes) -> tuple[Reply, ...]:
        """The replies of one frame; no signature is verified.  Raises InvalidMessage."""
        if body[:3] != _BEGINNING or len(body) > KEPT_BYTES:
            return _read(body, self._limits)
        end = len(_BEGINNING) + 1 + int.from_bytes(body[3:4]) + _SIGNATURE_BYTES
        answers = body[end:]
        known = self._known.get(answers)
        if known is None:
            known = self._known[answers] = _read(body, self._limits)
            if len(self._known) > KEPT:
                self._known.popitem(last=False)
            return known
        payload, signature = SIGNED.read(body[1:end])
        result = Authenticated(Decoder(self._limits).batch_result(payload), payload, signature)
        return tuple([Reply(reply.outcome, result, reply.index, reply.count, reply.path) for reply in known])


def _read(body: bytes, limits: Limits) -> tuple[Reply, ...]:
    replies: Replies = decode_body(MessageType.REPLIES, body, limits).unverified
    return replies.replies
