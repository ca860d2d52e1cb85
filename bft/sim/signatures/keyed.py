"""Real Ed25519 signatures and the real codec for the simulator.  Messages are bytes, opened by `codec.auth`."""

from collections.abc import Sequence
from typing import Any, Self, cast

from bft.authenticator import Authenticator
from bft.common.codec import FrameMessage, Limits, MessageType, encode_body, encode_payload
from bft.common.codec.replies import open_early_reply, open_refusal, open_replies
from bft.common.codec.signer import KeySigner
from bft.consensus.effects import Record
from bft.errors import InvalidMessage
from bft.protocol.invariants import invariant
from bft.protocol.messages import (
    Authenticated,
    ClientKey,
    EarlyReply,
    PeerMessage,
    Refusal,
    ReplicaId,
    Reply,
    Request,
    SignedMessage,
)
from bft.protocol.parameters import Parameters
from bft.replica.rounds.ports import Opener
from bft.sim.signatures.symbolic import Registry, Sealed, nested, private_key
from bft.storage.records import decode_record, encode_record
from bft_crypto.signatures import Domain

_DOMAIN = Domain("simulated", 1)
_SIGNATURE_SIZE = 64

# The kind of statement, its payload (which names the signer) and the signature.
type _Signature = tuple[int, bytes, bytes]


class _CheckingAuthenticator(Authenticator):
    """Checks that a frame decodes to what was sent.  To save time, all receivers share the valid signatures."""

    def __init__(self, replica_keys: Sequence[bytes], limits: Limits, valid: set[_Signature]) -> None:
        super().__init__(_DOMAIN, replica_keys, limits)
        self._valid = valid

    def open_peer(self, sender: ReplicaId, frame_type: int, body: bytes) -> PeerMessage:
        message = super().open_peer(sender, frame_type, body)
        invariant(message == cast("Sealed", body).message, "a message was changed by encoding and decoding it")
        return message

    def _is_signed(self, kind: int, statement: Authenticated[Any]) -> bool:
        signature = kind, statement.payload, statement.signature
        if signature not in self._valid and super()._is_signed(kind, statement):
            self._valid.add(signature)
        return signature in self._valid


class KeyedRegistry(Registry):
    """A registry that signs with real keys.  Each receiver decodes and verifies every message, as a node does."""

    def __init__(self, parameters: Parameters) -> None:
        super().__init__(parameters.n)
        self._request_signers: dict[ClientKey, KeySigner] = {}
        self._made: set[tuple[bytes, bytes]] = set()  # the payload and signature of everything signed here
        self._valid: set[_Signature] = set()
        self._use_keys_for(parameters)

    def for_epoch(self, parameters: Parameters) -> Self:
        later = super().for_epoch(parameters)
        later._use_keys_for(parameters)  # noqa: SLF001 (of this class)
        return later

    def _use_keys_for(self, parameters: Parameters) -> None:
        keys = [private_key(b"replica", replica) for replica in range(parameters.n)]
        public = [key.public.raw for key in keys]
        limits = Limits.of(parameters)
        self._signers = [KeySigner(key, _DOMAIN) for key in keys]
        self._request_signers.update(zip(public, self._signers, strict=True))  # a READY is a replica's request
        self._authenticators = [_CheckingAuthenticator(public, limits, self._valid) for _ in keys]
        self._client_authenticator = _CheckingAuthenticator(public, limits, self._valid)

    def client_key(self, index: int) -> ClientKey:
        key = private_key(b"client", index)
        self._request_signers[key.public.raw] = KeySigner(key, _DOMAIN)
        return key.public.raw

    def mint[S: SignedMessage](self, message: S) -> Authenticated[S]:
        known = self._minted.get(message)
        if known is None:
            owner = (
                self._request_signers[message.client]
                if isinstance(message, Request)
                else self._signers[message.replica]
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

    def check_record(self, record: Record) -> None:
        decoded = decode_record(encode_record(record), self._client_authenticator.limits)
        invariant(decoded == record, "a WAL record was changed by encoding and decoding it")

    def opener(self, receiver: ReplicaId) -> Opener:
        return self._authenticators[receiver]

    def open_replies(self, sender: ReplicaId, frame: Sealed) -> Sequence[Reply | EarlyReply | Refusal]:
        authenticator = self._client_authenticator
        try:
            if frame.kind == MessageType.EARLY_REPLY:
                return (open_early_reply(frame, authenticator.limits),)
            if frame.kind == MessageType.REFUSAL:
                return (open_refusal(frame, authenticator.limits),)
            return [
                reply
                for reply in open_replies(sender, frame, authenticator.limits)
                if authenticator.verify_reply(reply)
            ]
        except InvalidMessage:
            return ()
