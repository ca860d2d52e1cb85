"""The only gate for signed messages: no caller sees a message before all of the message's signatures are verified.

`bft.codec` first reads the message and checks the shape, which is cheap.  The message's signatures, nested signatures
included, then form a list that is verified here.  Verified statements are cached, and so are the replica's own: the
header in every PREPARE is verified once, and so is a request that came from the client and from a backup.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeVar

from bft.codec import (
    Claim,
    Decoded,
    Limits,
    MessageType,
    Replies,
    decode_body,
    encode_payload,
    message_type,
)
from bft.core.evidence import proves
from bft.core.new_view import valid_new_view, valid_view_change
from bft.core.quorum import Quorums
from bft.errors import InvalidMessage
from bft.protocol.messages import (
    Authenticated,
    Batches,
    BatchResult,
    Bodies,
    ClientKey,
    Commit,
    Digest,
    EarlyReply,
    Evidence,
    NewView,
    PeerMessage,
    Prepare,
    Proposal,
    Refusal,
    ReplicaId,
    Reply,
    ReplyStable,
    Request,
    ShortNewView,
    SignedMessage,
    StableCheckpoint,
    ViewChange,
)
from bft.protocol.parameters import Parameters
from bft_crypto import merkle
from bft_crypto.keys import InvalidKey, PrivateKey, PublicKey
from bft_crypto.signatures import Domain
from bft_crypto.verifier import verify

S = TypeVar("S", bound=SignedMessage)

_REQUESTS_MAX: Final = 24_576  # half as many are enough for a full table of pending requests
_REQUEST_KEY_BYTES: Final = 200  # of memory
_STATEMENT_KEY_BYTES: Final = 360  # likewise; the key of a PREPARE is the longest
_BAD_NEW_VIEW: Final = "a NEW-VIEW that does not follow from its VIEW-CHANGEs"
_SHORT: Final = frozenset({MessageType.PRE_PREPARE, MessageType.PREPARE, MessageType.COMMIT})  # not worth hashing
_NOT_FOR_THE_CORE: Final = frozenset(  # a HELLO opens a connection and is not valid later
    {
        MessageType.SHORT_NEW_VIEW,
        MessageType.HELLO,
        MessageType.EPOCH_PROOFS,
        MessageType.REPLIES,
        MessageType.EARLY_REPLY,
        MessageType.REFUSAL,
        MessageType.QUERY,
        MessageType.QUERY_ANSWER,
        MessageType.WATCH,
        MessageType.WATCH_ANSWER,
        MessageType.WATCH_PROGRESS,
        MessageType.PROVE,
        MessageType.PROOF,
        MessageType.ASK_JOURNAL,
        MessageType.JOURNAL_NOTE,
        MessageType.ASK_RECEIPT,
        MessageType.ASK_EVENT_RECEIPT,
        MessageType.RECEIPT,
    }
)


class RecentKeys:
    """Remembers at most `capacity` keys, and always the `capacity // 2` that were used last.

    Two sets, young and old, are quicker than an LRU list.
    """

    __slots__ = ("_generation", "_old", "_young", "capacity")

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self._generation = capacity // 2
        self._young: set[bytes] = set()
        self._old: set[bytes] = set()

    def __len__(self) -> int:
        return len(self._young | self._old)

    def add(self, key: bytes) -> None:
        if len(self._young) >= self._generation:
            self._old = self._young
            self._young = set()
        self._young.add(key)

    def knows(self, key: bytes) -> bool:
        """Whether the key is remembered; marks it as used."""
        if key in self._young:
            return True
        if key not in self._old:
            return False
        self.add(key)
        return True


class VerifiedStatements:
    """The signatures that were verified or made recently, in one cluster and epoch.

    A nested statement has an entry of its own.  Requests are kept apart from the replicas' statements, so that no load
    evicts the votes of the current window, which a view change shows again.
    """

    __slots__ = ("_of_replicas", "_requests")

    def __init__(self, parameters: Parameters) -> None:
        self._requests = RecentKeys(_REQUESTS_MAX)
        # A window has 2 n votes for each batch, and n more leave room for the VIEW-CHANGEs and for a new view's votes.
        self._of_replicas = RecentKeys(2 * 3 * parameters.n * parameters.window)

    def __len__(self) -> int:
        return len(self._requests) + len(self._of_replicas)

    @property
    def memory_bytes_max(self) -> int:
        """The most memory that the entries take."""
        return self._requests.capacity * _REQUEST_KEY_BYTES + self._of_replicas.capacity * _STATEMENT_KEY_BYTES

    def table(self, kind: int) -> RecentKeys:
        """The keys of the verified statements of this kind."""
        return self._requests if kind == MessageType.REQUEST else self._of_replicas

    @staticmethod
    def key(kind: int, statement: Authenticated[Any]) -> bytes:
        """Covers the kind, the payload (which names the signer) and the signature."""
        if kind == MessageType.REQUEST:
            return statement.digest  # the request holds the digest anyway
        return bytes((kind,)) + (statement.signature + statement.payload if kind in _SHORT else statement.digest)


class KeySigner:
    """Signs this replica's, or this client's, own statements; the core's `Signer`."""

    def __init__(self, key: PrivateKey, domain: Domain, verified: VerifiedStatements | None = None) -> None:
        self._key = key
        self._domain = domain
        self._verified = verified
        self.made = 0  # signatures

    def sign(self, message: S) -> Authenticated[S]:
        """Encode and sign a message; the replica's own gate need not verify the signature later."""
        kind = message_type(message)
        payload = encode_payload(message)
        self.made += 1
        statement = Authenticated(message, payload, self._key.sign(self._domain.signing_input(kind, payload)))
        if self._verified is not None and not isinstance(message, BatchResult):  # replicas receive none
            self._verified.table(kind).add(VerifiedStatements.key(kind, statement))
        return statement


class Authenticator:
    """Opens the frames of one cluster and epoch.  Raises InvalidMessage for everything unacceptable.

    `replica_keys[i]` is replica i's pinned raw public key.  `verified` is shared with the replica's own `KeySigner`.
    Use an authenticator from one thread.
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
            raise ValueError(f"{len(replica_keys)} keys for {limits.n} replicas")
        self._keys = tuple(PublicKey(key).raw for key in replica_keys)
        self._domain = domain
        self.limits = limits
        self._quorums = Quorums.of(limits.n)
        self._verified = VerifiedStatements(limits.parameters) if verified is None else verified
        self.verifications = 0  # of signatures; cache hits are not counted

    # --- between replicas

    def open_peer(self, sender: ReplicaId, frame_type: int, body: bytes) -> PeerMessage:
        """The message in a frame that came on the connection of replica `sender`.

        The core decides whether `sender` may bring a statement of another signer: some statements are relayed.
        """
        decoded = self._decode_peer(sender, frame_type, body)
        self._verify(decoded.claims)
        return decoded.unverified

    def open_vote(
        self, sender: ReplicaId, frame_type: int, body: bytes, is_redundant: Callable[[Prepare | Commit], bool]
    ) -> PeerMessage | None:
        """As `open_peer`, for a PREPARE or COMMIT.  Returns None, and verifies nothing, if the vote is redundant.

        `is_redundant` sees the vote before the signatures are verified, and must not act on the vote.
        """
        decoded = self._decode_peer(sender, frame_type, body)
        message = decoded.unverified
        if not isinstance(message, Authenticated) or not isinstance(message.message, (Prepare, Commit)):
            raise InvalidMessage(f"a frame of type {frame_type} is no vote")
        if is_redundant(message.message):
            return None
        self._verify(decoded.claims)
        return message

    def open_short_new_view(
        self, body: bytes, held: Mapping[Digest, Authenticated[ViewChange]]
    ) -> Authenticated[NewView] | None:
        """The whole NEW-VIEW for a SHORT-NEW-VIEW frame, checked as if it had arrived whole.

        `held` are verified VIEW-CHANGEs by digest.  Returns None, and verifies nothing, if an omitted one is missing.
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
        """The request in a REQUEST frame that came on the connection of the client that TLS knows by `client_key`."""
        decoded: Decoded[Authenticated[Request]] = decode_body(MessageType.REQUEST, body, self.limits)
        if decoded.unverified.message.client != client_key:
            raise InvalidMessage("a request of another client than the connection's")
        self._verify(decoded.claims)
        return decoded.unverified

    def open_question(self, frame_type: int, body: bytes) -> Any:
        """The message in a frame that the core never sees; unsigned, so only as good as the connection."""
        return decode_body(frame_type, body, self.limits).unverified

    # --- the SDK

    def open_replies(self, sender: ReplicaId, body: bytes) -> tuple[Reply, ...]:
        """The replies of replica `sender` in a REPLIES frame from `sender`; `result`'s signature is not verified.

        The connection proves the sender, and f + 1 equal outcomes from distinct connections prove the outcome.  For a
        receipt, call `verify_reply` too.
        """
        decoded: Decoded[Replies] = decode_body(MessageType.REPLIES, body, self.limits)
        replies = decoded.unverified.replies
        signer = replies[0].result.message.replica
        if signer != sender:
            raise InvalidMessage(f"replica {sender} sent a reply of replica {signer}")
        return replies

    def open_early_reply(self, body: bytes) -> EarlyReply:
        """The reply in an EARLY-REPLY frame; unsigned, so only as good as the connection."""
        reply: EarlyReply = decode_body(MessageType.EARLY_REPLY, body, self.limits).unverified
        return reply

    def open_refusal(self, body: bytes) -> Refusal:
        """The refusal in a REFUSAL frame; unsigned, so only as good as the connection."""
        refusal: Refusal = decode_body(MessageType.REFUSAL, body, self.limits).unverified
        return refusal

    def verify_reply(self, reply: Reply) -> bool:
        """Whether the replica's signature covers the root, and the root the outcome, as a receipt needs."""
        result = reply.result
        if not self.is_genuine(result):
            return False
        return merkle.verify_inclusion(result.message.root, reply.outcome.leaf, reply.index, reply.count, reply.path)

    # --- signatures

    def is_genuine(self, statement: Authenticated[Any]) -> bool:
        """Whether the statement has the signature of the replica named.  Nested statements are not checked."""
        message = statement.message
        return 0 <= message.replica < self.limits.n and self._is_signed(message_type(message), statement)

    def _verify(self, claims: Sequence[Claim]) -> None:
        """Verify the claims that are not verified yet, each once and in the given order, up to the first that fails."""
        for kind, statement in claims:
            key = VerifiedStatements.key(kind, statement)
            table = self._verified.table(kind)
            if not table.knows(key):
                self.verifications += 1
                if not self._is_signed(kind, statement):
                    raise _forged(statement.message)
                table.add(key)

    def _is_signed(self, kind: int, statement: Authenticated[Any]) -> bool:
        """Whether the statement has the signature of the signer named.  The codec checked that the replica exists."""
        message = statement.message
        signer = message.client if isinstance(message, Request) else self._keys[message.replica]
        return verify(signer, self._domain.signing_input(kind, statement.payload), statement.signature)

    # --- shape

    def _structure_error(self, sender: ReplicaId, message: PeerMessage) -> str | None:  # noqa: PLR0911 (one a reason)
        """Why the message would be invalid even if all signatures were good; None if the message could be valid.

        Checked before any signature, because a faulty replica signs statements faster than the receiver verifies.
        """
        quorums = self._quorums
        parameters = self.limits.parameters
        match message:
            case Proposal(header, batch):
                if header.message.replica != sender:
                    return "a proposal that is not the sender's own"
                if not batch.evidence:
                    return None
            case Authenticated(ViewChange() as view_change) if not valid_view_change(view_change, quorums, parameters):
                return "a VIEW-CHANGE whose certificates prove nothing"
            case Authenticated(NewView() as new_view) if not valid_new_view(new_view, quorums, parameters):
                return _BAD_NEW_VIEW
            case StableCheckpoint(certificate) if not quorums.proves_stable(certificate):
                return "a checkpoint certificate without a quorum"
            case ReplyStable(_, _, stable) if not quorums.proves_stable(stable):
                return "a checkpoint certificate without a quorum"
            case Batches(batches) if not all(quorums.proves_committed(certified) for certified in batches):
                return "a batch without a quorum of COMMITs"
        if not all(proves(evidence, quorums, parameters) for evidence in _evidence_in(message)):
            return "evidence of no conflict"
        return None

    def _decode_peer(self, sender: ReplicaId, frame_type: int, body: bytes) -> Decoded[PeerMessage]:
        if not 0 <= sender < self.limits.n:
            raise InvalidMessage(f"there is no replica {sender}")
        if frame_type in _NOT_FOR_THE_CORE:
            raise InvalidMessage(f"a frame of type {frame_type} has no place between replicas")
        decoded: Decoded[PeerMessage] = decode_body(frame_type, body, self.limits)
        if reason := self._structure_error(sender, decoded.unverified):
            raise InvalidMessage(reason)
        return decoded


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
    """The error for a statement whose signature does not verify."""
    if not isinstance(message, Request):
        return InvalidMessage(f"a {type(message).__name__} that replica {message.replica} did not sign")
    try:
        PublicKey(message.client)
    except InvalidKey as error:
        return InvalidMessage(f"a request's client key: {error}")
    return InvalidMessage("a Request that its client did not sign")
