"""A replica's only entry point for signed messages: no caller sees one before its signatures are verified.

`bft.common.codec` first decodes the message and checks its shape, which is cheap.  This produces a list of all its
signatures, including nested ones, which are then verified here.  Verified statements are cached, as are the replica's
own.  As a result, the header that every PREPARE carries is verified only once, and so is a request that arrives both
from the client and from a backup.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from bft.common.codec import Claim, Decoded, Limits, MessageType, decode_body, encode_payload, message_type
from bft.common.codec.signer import VerifiedStatements
from bft.consensus.evidence import proves
from bft.consensus.new_view import valid_new_view, valid_view_change
from bft.errors import InvalidMessage
from bft.protocol.messages import (
    Authenticated,
    Batches,
    Bodies,
    ClientKey,
    Commit,
    Digest,
    Evidence,
    NewView,
    PeerMessage,
    Prepare,
    Proposal,
    ReplicaId,
    Reply,
    ReplyStable,
    Request,
    ShortNewView,
    SignedMessage,
    StableCheckpoint,
    ViewChange,
)
from bft.protocol.quorum import Quorums
from bft_crypto import merkle
from bft_crypto.keys import InvalidKey, PublicKey
from bft_crypto.signatures import Domain
from bft_crypto.verifier import verify

_REQUEST: Final = MessageType.REQUEST  # looking up a member of an Enum is slow
_BAD_NEW_VIEW: Final = "invalid NEW-VIEW: it does not follow from the VIEW-CHANGEs that it contains"
_BAD_CHECKPOINT: Final = "invalid checkpoint certificate: expected matching CHECKPOINTs from a quorum of replicas"
# A peer may send these too, but two belong to the greeting, and the third needs `open_short_new_view`.
_NOT_FOR_THE_CORE: Final = frozenset({MessageType.HELLO, MessageType.EPOCH_PROOFS, MessageType.SHORT_NEW_VIEW})


class Authenticator:
    """Decodes and verifies the frames of one cluster and epoch, raising InvalidMessage for any that is unacceptable.

    `replica_keys[i]` is the pinned raw public key of replica i.  `verified` is the cache that is shared with the
    replica's own `KeySigner`.  An authenticator is not thread-safe.
    """

    def __init__(
        self,
        domain: Domain,
        replica_keys: Sequence[bytes],
        limits: Limits,
        *,
        verified: VerifiedStatements | None = None,
    ) -> None:
        if len(replica_keys) != limits.n:
            raise ValueError(f"expected one key for each of the {limits.n} replicas, got {len(replica_keys)} keys")
        self._keys = tuple(PublicKey(key).raw for key in replica_keys)
        self._domain = domain
        self.limits = limits
        self._peer_types = limits.peer.keys() - _NOT_FOR_THE_CORE
        self._quorums = Quorums.of(limits.n)
        self._verified = VerifiedStatements(limits.parameters) if verified is None else verified
        self.verifications = 0  # the number of signatures verified, not counting cache hits

    # --- between replicas

    def open_peer(self, sender: ReplicaId, frame_type: int, body: bytes) -> PeerMessage:
        """Decode and verify a frame that arrived on the connection from replica `sender`.

        Some statements are relayed, so it is up to the core to decide whether `sender` may deliver a statement that was
        signed by someone else.
        """
        decoded = self._decode_peer(sender, frame_type, body)
        reason = self._structure_error(sender, decoded.unverified)
        if reason:
            raise InvalidMessage(reason)
        self._verify(decoded.claims)
        return decoded.unverified

    def open_vote(
        self, sender: ReplicaId, frame_type: int, body: bytes, is_redundant: Callable[[Prepare | Commit], bool]
    ) -> PeerMessage | None:
        """Decode and verify a PREPARE or COMMIT frame, or return None without verifying it if the vote is redundant.

        `is_redundant` is called before the signatures are verified, so it must not act on the vote.
        """
        decoded = self._decode_peer(sender, frame_type, body)
        message = decoded.unverified
        if not isinstance(message, Authenticated) or not isinstance(message.message, (Prepare, Commit)):
            raise InvalidMessage(f"expected a PREPARE or COMMIT, got a frame of type {frame_type}")
        if is_redundant(message.message):
            return None
        self._verify(decoded.claims)
        return message

    def open_short_new_view(
        self, body: bytes, held: Mapping[Digest, Authenticated[ViewChange]]
    ) -> Authenticated[NewView] | None:
        """Rebuild the full NEW-VIEW from a SHORT-NEW-VIEW frame, and check it as if it had arrived in full.

        `held` contains verified VIEW-CHANGEs by digest.  If one that the frame omits is not among them, this returns
        None without verifying anything.
        """
        decoded: Decoded[ShortNewView] = decode_body(MessageType.SHORT_NEW_VIEW, body, self.limits)
        new_view = decoded.unverified.rebuild(held)
        if new_view is None:
            return None
        if not valid_new_view(new_view, self._quorums, self.limits.parameters):
            raise InvalidMessage(_BAD_NEW_VIEW)
        statement = Authenticated(new_view, encode_payload(new_view), decoded.unverified.signature)
        self._verify(((MessageType.NEW_VIEW, statement), *decoded.claims))
        return statement

    # --- the client port of a replica

    def open_request(self, client_key: ClientKey, body: bytes) -> Authenticated[Request]:
        """Decode and verify a REQUEST frame from the client that TLS has authenticated as `client_key`."""
        decoded: Decoded[Authenticated[Request]] = decode_body(_REQUEST, body, self.limits)
        if decoded.unverified.message.client != client_key:
            raise InvalidMessage("the client key in the request does not match the key of the connection")
        self._verify(decoded.claims)
        return decoded.unverified

    def open_question(self, frame_type: int, body: bytes) -> Any:
        """Decode a frame that is not meant for the core.  It is unsigned, so only the connection authenticates it."""
        return decode_body(frame_type, body, self.limits).unverified

    # --- signatures

    def verify_reply(self, reply: Reply) -> bool:
        """Return whether the replica signed the root and the root includes the outcome, as a receipt requires."""
        result = reply.result
        if not self.is_genuine(result):
            return False
        return merkle.verify_inclusion(result.message.root, reply.outcome.leaf, reply.index, reply.count, reply.path)

    def is_genuine(self, statement: Authenticated[Any]) -> bool:
        """Return whether a statement was signed by the replica that it specifies.  Nested ones are not checked."""
        message = statement.message
        return 0 <= message.replica < self.limits.n and self._is_signed(message_type(message), statement)

    def _verify(self, claims: Sequence[Claim]) -> None:
        """Verify each claim that is not cached yet, in the given order, stopping at the first invalid signature."""
        for kind, statement in claims:
            key = VerifiedStatements.key(kind, statement)
            table = self._verified.table(kind)
            if not table.knows(key):
                self.verifications += 1
                if not self._is_signed(kind, statement):
                    raise _forged(statement.message)
                table.add(key)

    def _is_signed(self, kind: int, statement: Authenticated[Any]) -> bool:
        """Return whether a statement's signature is valid.  The codec has already checked that the signer exists."""
        message = statement.message
        signer = message.client if type(message) is Request else self._keys[message.replica]
        return verify(signer, self._domain.signing_input(kind, statement.payload), statement.signature)

    # --- shape

    def _structure_error(self, sender: ReplicaId, message: PeerMessage) -> str | None:  # noqa: PLR0911 (one per reason)
        """Return why the message would be invalid even with valid signatures, or None if it could be valid.

        This is checked before any signature, because a faulty replica can sign statements faster than the receiver can
        verify them.
        """
        quorums = self._quorums
        parameters = self.limits.parameters
        match message:
            case Proposal(header, batch):
                if header.message.replica != sender:
                    return f"replica {sender} sent a proposal that claims to come from replica {header.message.replica}"
                if not batch.evidence:
                    return None
            case Authenticated(ViewChange() as view_change) if not valid_view_change(view_change, quorums, parameters):
                return "invalid VIEW-CHANGE: its certificates do not prove what it claims"
            case Authenticated(NewView() as new_view) if not valid_new_view(new_view, quorums, parameters):
                return _BAD_NEW_VIEW
            case StableCheckpoint(certificate) if not quorums.proves_stable(certificate):
                return _BAD_CHECKPOINT
            case ReplyStable(_, _, stable) if not quorums.proves_stable(stable):
                return _BAD_CHECKPOINT
            case Batches(batches) if not all(quorums.proves_committed(certified) for certified in batches):
                return "invalid certified batch: expected matching COMMITs from a quorum of replicas"
        if not all(proves(evidence, quorums, parameters) for evidence in _evidence_in(message)):
            return "invalid evidence: the two statements prove no conflict"
        return None

    def _decode_peer(self, sender: ReplicaId, frame_type: int, body: bytes) -> Decoded[PeerMessage]:
        if not 0 <= sender < self.limits.n:
            raise InvalidMessage(f"invalid sender: there is no replica {sender} in a cluster of {self.limits.n}")
        if frame_type not in self._peer_types:
            raise InvalidMessage(f"frames of type {frame_type} are not allowed between replicas")
        return decode_body(frame_type, body, self.limits)


def _evidence_in(message: PeerMessage) -> Sequence[Evidence]:
    match message:
        case Evidence():
            return (message,)
        case Proposal(_, batch):
            return batch.evidence
        case Batches(batches):
            return [evidence for certified in batches for evidence in certified.batch.evidence]
        case Bodies(batches):
            return [evidence for batch in batches for evidence in batch.evidence]
    return ()


def _forged(message: SignedMessage) -> InvalidMessage:
    """Return the error to raise for a statement whose signature is invalid."""
    if not isinstance(message, Request):
        return InvalidMessage(
            f"invalid signature: replica {message.replica} did not sign this {type(message).__name__}"
        )
    try:
        PublicKey(message.client)
    except InvalidKey as error:
        return InvalidMessage(f"invalid client key in request: {error}")
    return InvalidMessage("invalid signature: the client did not sign this request")
