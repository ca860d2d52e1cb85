"""The one gate for signed messages: nobody sees a message before all of its signatures are verified.

`bft.codec` first reads the message and checks its shape, which is cheap.  The signatures in it, nested ones included,
then form one list, a `Plan`, which is verified here or in a pool.  Verified statements are remembered, and so are our
own: the header in every PREPARE costs one verification, and so does a request that came from its client and from a
backup.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final, TypeVar

from bft.codec import (
    Claim,
    Decoded,
    ForeseenVotes,
    Limits,
    MessageType,
    SharedAnswers,
    decode_body,
    decode_request,
    encode_payload,
    message_type,
)
from bft.core.evidence import proves
from bft.core.messages import (
    Authenticated,
    Batches,
    Bodies,
    ClientKey,
    Commit,
    Evidence,
    NewView,
    PeerMessage,
    Prepare,
    PrePrepare,
    Proposal,
    Refusal,
    ReplicaId,
    Reply,
    ReplyStable,
    Request,
    SignedMessage,
    StableCheckpoint,
    ViewChange,
)
from bft.core.new_view import valid_new_view, valid_view_change
from bft.core.quorum import Quorums
from bft.errors import InvalidMessage
from crypto import merkle
from crypto.keys import InvalidKey, PrivateKey, PublicKey
from crypto.pool import WORTHWHILE, Verification, VerifierPool
from crypto.signatures import Domain
from crypto.verifier import verify

S = TypeVar("S", bound=SignedMessage)

VERIFIED_MAX: Final = 32_768  # statements remembered
CLIENT_KEYS_MAX: Final = 16_384  # verdicts on client keys remembered
_KINDS: Final = tuple(bytes((kind,)) for kind in range(max(MessageType) + 1))
_SHORT: Final = frozenset({MessageType.PRE_PREPARE, MessageType.PREPARE, MessageType.COMMIT})  # not worth hashing
_NOT_BETWEEN_REPLICAS: Final = frozenset(  # a HELLO opens a link and is no message of it
    {
        MessageType.HELLO,
        MessageType.LINKS,
        MessageType.REPLIES,
        MessageType.REFUSAL,
        MessageType.QUERY,
        MessageType.QUERY_ANSWER,
        MessageType.WATCH,
        MessageType.PROVE,
        MessageType.PROOF,
    }
)


class VerifiedStatements:
    """Signed statements that were verified; the least recently used is forgotten first.

    A statement inside another one has its own entry.  An entry holds in one (cluster, epoch) only.
    """

    __slots__ = ("_entries", "_most")

    def __init__(self, most: int = VERIFIED_MAX) -> None:
        self._most = most
        self._entries: OrderedDict[bytes, None] = OrderedDict()

    def __len__(self) -> int:
        return len(self._entries)

    @staticmethod
    def key(kind: int, statement: Authenticated[Any]) -> bytes:
        """Covers kind, payload (which names the signer) and signature."""
        return _KINDS[kind] + (statement.signature + statement.payload if kind in _SHORT else statement.digest)

    def add(self, key: bytes) -> None:
        """Remember a statement whose own signature holds, and which was not known."""
        self._entries[key] = None
        if len(self._entries) > self._most:
            self._entries.popitem(last=False)

    def knows(self, key: bytes) -> bool:
        """Whether exactly this signature over these bytes was verified; marks the entry as used."""
        if key not in self._entries:
            return False
        self._entries.move_to_end(key)
        return True


class KeySigner:
    """Signs this replica's, or this client's, own statements; the core's `Signer`."""

    def __init__(self, key: PrivateKey, domain: Domain, verified: VerifiedStatements | None = None) -> None:
        self._key = key
        self._domain = domain
        self._verified = verified
        self.made = 0  # signatures

    def sign(self, message: S) -> Authenticated[S]:
        """Encode and sign a message; the replica's own gate need not verify it later."""
        kind = message_type(message)
        payload = encode_payload(message)
        self.made += 1
        statement = Authenticated(message, payload, self._key.sign(self._domain.signing_input(kind, payload)))
        if self._verified is not None and kind is not MessageType.BATCH_RESULT:  # nobody sends us that
            self._verified.add(VerifiedStatements.key(kind, statement))
        return statement


@dataclass(frozen=True, slots=True)
class Plan:
    """The signatures that are still to be verified before a message is believed."""

    items: list[Verification]
    keys: list[bytes]  # one an item


class Authenticator:
    """Opens the frames of one cluster and epoch.  Raises InvalidMessage for everything unacceptable.

    `replica_keys[i]` is replica i's pinned raw public key.  `verified` is shared with the replica's own `KeySigner`.
    Without a `pool`, `open_peer_async` verifies inline.  Use it from one thread.
    """

    def __init__(
        self,
        domain: Domain,
        replica_keys: Sequence[bytes],
        limits: Limits,
        *,
        pool: VerifierPool | None = None,
        verified: VerifiedStatements | None = None,
    ) -> None:
        if len(replica_keys) != limits.n:
            raise ValueError(f"{len(replica_keys)} keys for {limits.n} replicas")
        self._keys = tuple(PublicKey(key).raw for key in replica_keys)
        self._domain = domain
        self.limits = limits
        self._quorums = Quorums.of(limits.n)
        self._pool = pool
        self._verified = VerifiedStatements() if verified is None else verified
        self._foreseen = ForeseenVotes()
        self._answers = SharedAnswers(limits)
        self.verifications = 0  # of signatures; known ones are not counted
        self._client_key_refusal = lru_cache(maxsize=CLIENT_KEYS_MAX)(_client_key_refusal)

    # --- between replicas

    def open_peer(self, sender: ReplicaId, frame_type: int, body: bytes) -> PeerMessage:
        """The message in a frame that came on the link of replica `sender`.

        The core decides whether `sender` may bring a statement of another signer: some statements are relayed.
        """
        decoded = self._decode_peer(sender, frame_type, body)
        self._verify(decoded.claims)
        return decoded.unverified

    async def open_peer_async(self, sender: ReplicaId, frame_type: int, body: bytes) -> PeerMessage:
        """As `open_peer`, with the signatures verified in the pool."""
        decoded = self._decode_peer(sender, frame_type, body)
        await self._verify_async(decoded.claims)
        return decoded.unverified

    def foresee_votes(self, header: Authenticated[PrePrepare]) -> None:
        """The protocol accepted the proposal with this header: votes that agree with it are now opened quickly."""
        self._foreseen.expect(header)

    def open_vote(
        self, sender: ReplicaId, frame_type: int, body: bytes, is_redundant: Callable[[Prepare | Commit], bool]
    ) -> PeerMessage | None:
        """As `open_peer`, for a PREPARE or COMMIT.  Returns None, and verifies nothing, if the vote is redundant.

        `is_redundant` sees the vote before its signatures are verified, and must not act on it.
        """
        vote = self._foreseen.find(sender, frame_type, body)
        if vote is not None:
            if is_redundant(vote.message):
                return None
            self._verify_one(frame_type, vote)
            return vote
        decoded = self._decode_peer(sender, frame_type, body)
        message = decoded.unverified
        if not isinstance(message, Authenticated) or not isinstance(message.message, (Prepare, Commit)):
            raise InvalidMessage(f"a frame of type {frame_type} is no vote")
        if is_redundant(message.message):
            return None
        self._verify(decoded.claims)
        return message

    # --- the client port of a replica

    def open_request(self, client_key: ClientKey, body: bytes) -> Authenticated[Request]:
        """The request in a REQUEST frame that came on the link of the client that TLS knows by `client_key`."""
        request = decode_request(body, self.limits)
        if request.message.client != client_key:
            raise InvalidMessage("a request of another client than the link's")
        self._verify_one(MessageType.REQUEST, request)
        return request

    # --- the SDK

    def open_replies(self, sender: ReplicaId, body: bytes) -> tuple[Reply, ...]:
        """The replies in a REPLIES frame from replica `sender`; its own, but `result`'s signature is not verified.

        The link proves the sender, and f + 1 equal outcomes from distinct links prove the outcome.  For a receipt, call
        `verify_reply` too.
        """
        replies = self._answers.read(body)
        signer = replies[0].result.message.replica
        if signer != sender:
            raise InvalidMessage(f"replica {sender} sent a reply of replica {signer}")
        return replies

    def open_refusal(self, body: bytes) -> Refusal:
        """The refusal in a REFUSAL frame; unsigned, so only as good as the link."""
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
        """Whether the replica that the statement names signed it.  Nested statements are not checked."""
        message = statement.message
        return 0 <= message.replica < self.limits.n and self._holds(message_type(message), statement)

    def plan(self, claims: Sequence[Claim]) -> Plan:
        """The claims that are not verified yet, in their order.  Raises InvalidMessage for a bad client key."""
        plan = Plan([], [])
        for kind, statement in claims:
            key = VerifiedStatements.key(kind, statement)
            if not self._verified.knows(key):
                signing_input = self._domain.signing_input(kind, statement.payload)
                plan.items.append((self._signer(statement.message), signing_input, statement.signature))
                plan.keys.append(key)
        return plan

    def _verify(self, claims: Sequence[Claim]) -> None:
        """Verify those that are not verified yet, up to the first that fails."""
        for kind, statement in claims:
            self._verify_one(kind, statement)

    def _verify_one(self, kind: int, statement: Authenticated[Any]) -> None:
        key = VerifiedStatements.key(kind, statement)
        if not self._verified.knows(key):
            self.verifications += 1
            if not self._holds(kind, statement):
                raise _forged(statement.message)
            self._verified.add(key)

    async def _verify_async(self, claims: Sequence[Claim]) -> None:
        plan = self.plan(claims) if self._pool is not None and len(claims) >= WORTHWHILE else None
        if self._pool is None or plan is None or len(plan.items) < WORTHWHILE:
            self._verify(claims)
            return
        self.verifications += len(plan.items)
        if not await self._pool.verify_all_async(plan.items):
            raise InvalidMessage(f"one of {len(plan.items)} signatures does not verify")
        for key in plan.keys:
            self._verified.add(key)

    def _holds(self, kind: int, statement: Authenticated[Any]) -> bool:
        signing_input = self._domain.signing_input(kind, statement.payload)
        return verify(self._signer(statement.message), signing_input, statement.signature)

    def _signer(self, message: SignedMessage) -> bytes:
        """The raw public key that the statement must be signed with; the codec checked that the replica exists."""
        if type(message) is not Request:
            return self._keys[message.replica]
        if reason := self._client_key_refusal(message.client):
            raise InvalidMessage(f"a request's client key: {reason}")
        return message.client

    # --- shape

    def _unfounded(self, sender: ReplicaId, message: PeerMessage) -> str | None:  # noqa: PLR0911 (one a reason)
        """Why this message would be bad even if all signatures were good; None if it could be good.

        Asked before any signature is verified, because a liar makes signed statements faster than we verify them.
        """
        quorums, parameters = self._quorums, self.limits.parameters
        match message:
            case Proposal(header, batch):
                if header.message.replica != sender:
                    return "a proposal that is not the sender's own"
                if not batch.evidence:
                    return None
            case Authenticated(ViewChange() as view_change) if not valid_view_change(view_change, quorums, parameters):
                return "a VIEW-CHANGE whose certificates prove nothing"
            case Authenticated(NewView() as new_view) if not valid_new_view(new_view, quorums, parameters):
                return "a NEW-VIEW that does not follow from its VIEW-CHANGEs"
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
        if frame_type in _NOT_BETWEEN_REPLICAS:
            raise InvalidMessage(f"a frame of type {frame_type} has no place between replicas")
        decoded: Decoded[PeerMessage] = decode_body(frame_type, body, self.limits)
        if reason := self._unfounded(sender, decoded.unverified):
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


def _client_key_refusal(raw: bytes) -> str | None:
    """Why no request of this key is accepted, or None."""
    try:
        PublicKey(raw)
    except InvalidKey as error:
        return str(error)
    return None


def _forged(message: SignedMessage) -> InvalidMessage:
    signer = "its client" if isinstance(message, Request) else f"replica {message.replica}"
    return InvalidMessage(f"a {type(message).__name__} that {signer} did not sign")
