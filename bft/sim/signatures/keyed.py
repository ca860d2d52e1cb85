"""Real Ed25519 signatures and the real codec for the simulator.  Messages are bytes, opened by `bft.codec.auth`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypeVar, cast

from bft.codec import FrameMessage, Limits, MessageType, encode_body, encode_payload
from bft.codec.auth import Authenticator, KeySigner
from bft.errors import InvalidMessage
from bft.protocol.messages import (
    Authenticated,
    ClientKey,
    EarlyReply,
    Refusal,
    ReplicaId,
    Reply,
    Request,
    SignedMessage,
)
from bft.protocol.parameters import Parameters
from bft.rounds.ports import Opener
from bft.sim.signatures.symbolic import Registry, Sealed, nested
from bft_crypto.digests import tagged
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import Domain

S = TypeVar("S", bound=SignedMessage)

_DOMAIN = Domain("simulated", 1)
_SIGNATURE_SIZE = 64


class KeyedRegistry(Registry):
    """A registry that signs with real keys.  Each receiver decodes and verifies every message, as a node does."""

    def __init__(self, parameters: Parameters) -> None:
        super().__init__(parameters.n)
        keys = [PrivateKey(_seed(b"replica", replica)) for replica in range(parameters.n)]
        limits = Limits.of(parameters)
        self._signers = [KeySigner(key, _DOMAIN) for key in keys]
        self._client_signers: dict[ClientKey, KeySigner] = {}
        public = [key.public.raw for key in keys]
        self._authenticators = [Authenticator(_DOMAIN, public, limits) for _ in range(parameters.n)]
        self._client_authenticator = Authenticator(_DOMAIN, public, limits)
        self._made: set[tuple[bytes, bytes]] = set()  # the payload and signature of everything signed here

    def client_key(self, index: int) -> ClientKey:
        key = PrivateKey(_seed(b"client", index))
        self._client_signers[key.public.raw] = KeySigner(key, _DOMAIN)
        return key.public.raw

    def mint(self, message: S) -> Authenticated[S]:
        known = self._minted.get(message)
        if known is None:
            owner = (
                self._client_signers[message.client] if isinstance(message, Request) else self._signers[message.replica]
            )
            known = self._minted[message] = owner.sign(message)
            self._made.add((known.payload, known.signature))
        return cast("Authenticated[S]", known)

    def forge(self, request: Request) -> Authenticated[Request]:
        return Authenticated(request, encode_payload(request), bytes(_SIGNATURE_SIZE))

    def is_genuine(self, statement: Authenticated[Any]) -> bool:
        """Return whether the statement was signed here.  This compares bytes, since decoding creates a new object."""
        return (statement.payload, statement.signature) in self._made and all(
            self.is_genuine(inner) for inner in nested(statement.message)
        )

    def seal(self, message: FrameMessage) -> Sealed:
        """Encode the message as a frame that contains only the body, which is all that the receiver opens."""
        _, body = encode_body(message)
        return Sealed(message, len(body), body)

    def opener(self, receiver: ReplicaId) -> Opener:
        return self._authenticators[receiver]

    def open_replies(self, sender: ReplicaId, frame: Sealed) -> Sequence[Reply | EarlyReply | Refusal]:
        authenticator = self._client_authenticator
        try:
            if frame.kind == MessageType.EARLY_REPLY:
                return (authenticator.open_early_reply(frame),)
            if frame.kind == MessageType.REFUSAL:
                return (authenticator.open_refusal(frame),)
            return [reply for reply in authenticator.open_replies(sender, frame) if authenticator.verify_reply(reply)]
        except InvalidMessage:
            return ()


def _seed(whose: bytes, number: int) -> bytes:
    return tagged(b"bft-testing-key", whose, number.to_bytes(8, "big"))
