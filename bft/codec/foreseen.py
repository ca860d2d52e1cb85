"""The PREPAREs and COMMITs that agree with an accepted proposal: every byte but the signature is known beforehand.

The encoding is canonical, so a look-up by these bytes takes the place of decoding them.  A vote that says anything else
is not found here, and is read as any other message.
"""

from collections import OrderedDict
from typing import Final

from bft.codec.statements import encode_payload
from bft.codec.wire import MessageType, pack
from bft.core.messages import Authenticated, Commit, Prepare, PrePrepare, ReplicaId

KEPT: Final = 1024  # votes, two for each proposal
# A vote ends with the number of its sender (one byte if it is below 128), the head of the signature and the signature.
_NUMBER: Final = -67
_SIGNATURE: Final = -64
_SIGNATURE_HEAD: Final = b"\xc4\x40"
_ANY_SIGNATURE: Final = bytes(64)
_PREPARE: Final = MessageType.PREPARE
_COMMIT: Final = MessageType.COMMIT


class ForeseenVotes:
    """Those on the latest accepted proposals."""

    def __init__(self) -> None:
        # By what a frame's body has before the number: its type, the payload up to there, and the proposal's header.
        self._votes: OrderedDict[bytes, tuple[MessageType, bytes, Authenticated[PrePrepare]]] = OrderedDict()

    def expect(self, header: Authenticated[PrePrepare]) -> None:
        """The protocol accepted the proposal with this header, whose signature is verified."""
        place = header.message
        prepare = encode_payload(Prepare(header, 0))
        commit = encode_payload(Commit(place.view, place.seq, place.digest, 0))
        for kind, payload in ((_PREPARE, prepare), (_COMMIT, commit)):
            self._votes[pack((payload, _ANY_SIGNATURE))[:_NUMBER]] = kind, payload[:-1], header
        while len(self._votes) > KEPT:
            self._votes.popitem(last=False)

    def find(
        self, sender: ReplicaId, frame_type: int, body: bytes
    ) -> Authenticated[Prepare] | Authenticated[Commit] | None:
        """The foreseen vote that this is, its signature not verified yet; None if it is none."""
        found = self._votes.get(body[:_NUMBER])
        if found is None or body[_NUMBER] != sender or body[_NUMBER + 1 : _SIGNATURE] != _SIGNATURE_HEAD:
            return None
        kind, payload, header = found
        if kind != frame_type:
            return None
        payload += body[_NUMBER : _NUMBER + 1]
        if kind is _PREPARE:
            return Authenticated(Prepare(header, sender), payload, body[_SIGNATURE:])
        place = header.message
        return Authenticated(Commit(place.view, place.seq, place.digest, sender), payload, body[_SIGNATURE:])
