"""Signatures without cryptography: a statement is signed iff its owner's signer put it in the registry."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from functools import cache
from typing import Any, Self, TypeVar, cast

from bft.codec import FrameMessage, Replies
from bft.codec.frames import frame_type
from bft.core.quorum import Quorums
from bft.errors import ApplicationError, InvalidMessage
from bft.governance.pending_commands import CommandKind, PendingCommand, encode_decision
from bft.governance.ports import CertifiedClient, RevokedCertificates
from bft.messagepack import pack_strict
from bft.protocol.messages import (
    Authenticated,
    Batch,
    Batches,
    BatchResult,
    Bodies,
    Checkpoint,
    ClientKey,
    Commit,
    Digest,
    EarlyReply,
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
    Seq,
    ShortNewView,
    SignedMessage,
    StableCheckpoint,
    StateChunk,
    ViewChange,
)
from bft.rounds.ports import Opener, Remote
from bft.rules.limits import VALID_NS_MAX
from bft.rules.refusals import RefusalKind
from bft_crypto.certificates import Role, Subject
from bft_crypto.digests import tagged
from bft_crypto.names import OWNER, prefix_of

S = TypeVar("S", bound=SignedMessage)
OnSigned = Callable[[ReplicaId, Authenticated[Any]], None]
_STATEMENT_BYTES = 120  # a signature, and the fields of a vote
_PREPARE_BYTES = 70  # besides the header inside


class Padded(bytes):
    """Bytes that count as `padding` bytes longer, and whose execution as an operation counts as `work`.

    So a large or expensive request takes virtual time, but neither memory nor CPU time.
    """

    padding: int
    work: int

    def __new__(cls, content: bytes, padding: int, work: int = 0) -> Self:
        padded = super().__new__(cls, content)
        padded.padding = padding
        padded.work = work
        return padded

    def __len__(self) -> int:
        return super().__len__() + self.padding


class Sealed(bytes):
    """A frame, and the message in it.  Without real signatures the frame has no content, only a length."""

    message: Any
    kind: int
    size: int
    is_seen = False  # by the liar

    def __new__(cls, message: FrameMessage, size: int, content: bytes = b"") -> Self:
        sealed = super().__new__(cls, content)
        sealed.message, sealed.kind, sealed.size = message, frame_type(message), size
        return sealed

    def __len__(self) -> int:
        return self.size

    def __hash__(self) -> int:
        return hash(self.message)


class Registry:
    """All signed statements of one simulation, in place of `bft.codec.auth`.

    A statement is genuine iff the very object came out of a signer, so verification is a set look-up.  The registry
    keeps every statement alive, so that an identity is never used twice.
    """

    def __init__(self, n: int, *, counts_bytes: bool = False) -> None:
        self.n = n
        self._counts_bytes = counts_bytes  # otherwise all frames are short
        self.on_signed: OnSigned | None = None
        self._minted: dict[SignedMessage, Authenticated[Any]] = {}
        self._genuine: set[int] = set()  # identities of the values of `_minted`
        self._verified: set[int] = set()  # genuine statements whose nested statements are genuine too

    def for_epoch(self, n: int) -> Self:
        """The registry of a later epoch with `n` replicas, in which the clients' requests stay genuine."""
        later = copy(self)
        later.n = n
        later._verified = set()  # noqa: SLF001 (of this class)
        return later

    def mint(self, message: S) -> Authenticated[S]:
        """Sign, for the handles below only.  The same message again gives the same statement, as Ed25519 would."""
        known = self._minted.get(message)
        if known is None:
            number = len(self._minted) + 1
            payload = _request_payload(message) if isinstance(message, Request) else b""
            known = Authenticated(message, payload, number.to_bytes(8, "big"))
            self._minted[message] = known
            self._genuine.add(id(known))
        return cast("Authenticated[S]", known)

    def is_genuine(self, statement: Authenticated[Any]) -> bool:
        """Whether the statement, and each nested statement, is well-formed and signed by the named signer."""
        identity = id(statement)
        if identity in self._verified:
            return True
        message = statement.message
        genuine = (
            identity in self._genuine
            and self._well_formed(message)
            and all(self.is_genuine(inner) for inner in nested(message))
        )
        if genuine:
            self._verified.add(identity)
        return genuine

    def accepts(self, message: PeerMessage) -> bool:
        """Whether `bft.codec.auth` would let the message in."""
        return all(self.is_genuine(statement) for statement in statements_of(message))

    # --- the wire format: here simply the message object

    def client_key(self, index: int) -> ClientKey:
        """The public key of client number `index`."""
        return tagged(b"bft-testing-client", index.to_bytes(8, "big"))

    def forge(self, request: Request) -> Authenticated[Request]:
        """The request under a wrong signature."""
        return Authenticated(request, _request_payload(request), b"forged")

    def seal(self, message: FrameMessage) -> Sealed:
        """The message in the form that the network carries."""
        return Sealed(message, _STATEMENT_BYTES + (wire_bytes(message) if self._counts_bytes else 0))

    def opener(self, receiver: ReplicaId) -> Opener:
        """What stands for the replica's `Authenticator`."""
        return self

    def open_peer(self, sender: ReplicaId, frame_type: int, body: Any) -> PeerMessage:
        message: PeerMessage = body.message
        if not self.accepts(message):
            raise InvalidMessage("not authentic")
        return message

    def open_vote(
        self, sender: ReplicaId, frame_type: int, body: Any, is_redundant: Callable[[Prepare | Commit], bool]
    ) -> PeerMessage | None:
        return None if is_redundant(body.message.message) else self.open_peer(sender, frame_type, body)

    def open_short_new_view(
        self, body: Any, held: Mapping[Digest, Authenticated[ViewChange]]
    ) -> Authenticated[NewView] | None:
        short: ShortNewView = body.message
        new_view = short.rebuild(held)
        if new_view is None:
            return None
        signed = self._minted.get(new_view)
        if signed is None or signed.signature != short.signature or not self.accepts(signed):
            raise InvalidMessage("not authentic")
        return signed

    def open_request(self, client_key: ClientKey, body: Any) -> Authenticated[Request]:
        """Also takes a request of another client, which a process would refuse."""
        return cast("Authenticated[Request]", self.open_peer(0, body.kind, body))

    def open_question(self, frame_type: int, body: Any) -> Any:
        return body.message

    def open_replies(self, sender: ReplicaId, frame: Sealed) -> Sequence[Reply | EarlyReply | Refusal]:
        """The answers in a replica's frame, as far as a client accepts them."""
        return frame.message.replies if isinstance(frame.message, Replies) else (frame.message,)

    def _well_formed(self, message: SignedMessage) -> bool:
        if isinstance(message, Request):
            return True
        if not 0 <= message.replica < self.n:
            return False
        return not isinstance(message, (PrePrepare, NewView)) or message.replica == message.view % self.n


class SymbolicSigner:
    """Signs as one replica; there is no other way to get that replica's signatures."""

    def __init__(self, registry: Registry, replica: ReplicaId) -> None:
        self._registry = registry
        self._replica = replica

    def sign(self, message: S) -> Authenticated[S]:
        """Raises ValueError for a statement in another's name."""
        if isinstance(message, Request) or message.replica != self._replica:
            raise ValueError(f"replica {self._replica} cannot sign {message!r}")
        statement = self._registry.mint(message)
        if self._registry.on_signed is not None:
            self._registry.on_signed(self._replica, statement)
        return statement


class ClientSigner:
    """Signs as one client."""

    def __init__(self, registry: Registry, client: ClientKey) -> None:
        self._registry = registry
        self._client = client

    def sign(self, request: Request) -> Authenticated[Request]:
        """Raises ValueError for a request in another's name."""
        if request.client != self._client:
            raise ValueError("a client signs its own requests only")
        return self._registry.mint(request)


# --- the members' keys.  Whoever calls one of these functions for a member acts as the holder of that member's key.

_SERIAL_BYTES = 20


def symbolic_authority(member: str = OWNER) -> bytes:
    """The key of the member's CA."""
    return f"symbolic CA of {member}:".encode()


def symbolic_name(client: ClientKey, member: str = OWNER) -> str:
    """The name in the client's certificate."""
    return f"{prefix_of(member)}client-{client[:4].hex()}"


@cache
def symbolic_replica(replica: ReplicaId) -> Remote:
    """A replica, as its certificate describes it."""
    return Remote(Subject(Role.REPLICA, str(replica)), b"replica %d" % replica, symbolic_authority(), 0, replica)


def symbolic_client(client: ClientKey, member: str = OWNER) -> Remote:
    """A client, as its certificate describes it."""
    subject = Subject(Role.ADMIN, symbolic_name(client, member))
    serial = int.from_bytes(client[:_SERIAL_BYTES])
    return Remote(subject, client, symbolic_authority(member), serial, None)


def symbolic_certificate(client: ClientKey, member: str = OWNER, *, is_administrator: bool = True) -> bytes:
    """The certificate that the member's CA issues for the client's key."""
    return symbolic_authority(member) + (b"admin" if is_administrator else b"client") + client


def symbolic_revocations(number: int, clients: Iterable[ClientKey], member: str = OWNER) -> bytes:
    """A revocation list of the member's CA."""
    serials = b"".join([client[:_SERIAL_BYTES] for client in clients])
    return symbolic_authority(member) + b"list" + number.to_bytes(8, "big") + serials


def symbolic_approval(digest: Digest, member: str = OWNER, *, begun: Seq = 0) -> bytes:
    """The signature of the member's administrator over a proposal's digest, in the epoch that began at `begun`."""
    return tagged(b"bft-testing-approval", digest, begun.to_bytes(8, "big"), member.encode())


def symbolic_proposal(
    kind: CommandKind,
    command: bytes,
    member: str = OWNER,
    *,
    since_ns: int = 0,
    valid_ns: int = VALID_NS_MAX,
    begun: Seq = 0,
) -> bytes:
    """The operation with which the member proposes a command; `since_ns` grows from proposal to proposal."""
    proposal = PendingCommand(member, since_ns, since_ns + valid_ns, kind, command)
    return encode_decision(*proposal.proposing(symbolic_approval(proposal.digest, member, begun=begun)))


def symbolic_change(begun: Seq = 0) -> bytes:
    """A change of the members that is possible in the epoch that began at `begun`."""
    return b"symbolic change of the members " + begun.to_bytes(8, "big")


class SymbolicAuthority:
    """A member's CA in a simulation.  Each revocation list revokes all clients of the previous list, and one more."""

    def __init__(self, member: str = OWNER) -> None:
        self._member = member
        self.revoked: list[ClientKey] = []

    def revocations(self, number: int | None = None) -> bytes:
        """The latest list, or an earlier one."""
        listed = self.revoked[:number]
        return symbolic_revocations(len(listed), listed, self._member)


class SymbolicMemberKeys:
    """The members of the epoch that began at `begun`, with the keys of the functions above.

    A change of the members keeps the `n` replicas.  Without replicas it waits for no roll call.
    """

    def __init__(self, begun: Seq = 0, *, members: Iterable[str] = (OWNER,), threshold: int = 1, n: int = 0) -> None:
        self._n = n
        self._begun = begun
        self._members = {symbolic_authority(member): member for member in members}
        self.threshold = threshold
        self.member_count = len(self._members)

    def admit(self, certificate: bytes, *, client: ClientKey, time_ns: int) -> CertifiedClient | None:
        for authority, member in self._members.items():
            for is_administrator in (True, False):
                if certificate == symbolic_certificate(client, member, is_administrator=is_administrator):
                    serial = int.from_bytes(client[:_SERIAL_BYTES], "big")
                    return CertifiedClient(symbolic_name(client, member), authority, serial, is_administrator)
        return None

    def has_authority(self, authority: bytes) -> bool:
        return authority in self._members

    def revoked(self, encoded: bytes, member: str) -> RevokedCertificates | None:
        authority = symbolic_authority(member)
        if authority not in self._members or not encoded.startswith(authority + b"list"):
            return None
        listed = encoded.removeprefix(authority + b"list")
        serials = [int.from_bytes(listed[at : at + _SERIAL_BYTES]) for at in range(8, len(listed), _SERIAL_BYTES)]
        return RevokedCertificates(authority, int.from_bytes(listed[:8]), frozenset(serials))

    def is_approval(self, member: str, digest: Digest, signature: bytes) -> bool:
        is_member = symbolic_authority(member) in self._members
        return is_member and signature == symbolic_approval(digest, member, begun=self._begun)

    def change_error(self, command: bytes, proposer: str) -> ApplicationError | None:
        return None if command.startswith(symbolic_change(self._begun)) else RefusalKind.CHANGE_MALFORMED.error()

    @property
    def replicas(self) -> tuple[tuple[bytes, ...], int]:
        return self.next_replicas(b"")  # a simulated change keeps the keys

    def offered_keys(self, command: bytes) -> tuple[str, list[bytes]]:
        return "", []

    def next_replicas(self, command: bytes) -> tuple[tuple[bytes, ...], int]:
        keys = tuple([symbolic_replica(replica).key for replica in range(self._n)])
        return keys, Quorums.of(self._n).quorum if keys else 0


def statements_of(message: FrameMessage) -> Iterable[Authenticated[Any]]:  # noqa: PLR0911 (one case a type)
    """The signed statements that a peer message consists of, the outermost level."""
    match message:
        case Authenticated():
            return (message,)
        case Proposal():
            return (message.header, *_in_batch(message.batch))
        case ShortNewView():
            return (*message.view_changes, *message.pre_prepares)
        case Evidence():
            return (message.first, message.second)
        case Batches():
            return [s for c in message.batches for s in (*_in_batch(c.batch), *c.commits)]
        case Bodies():
            return [s for batch in message.batches for s in _in_batch(batch)]
        case ReplyStable():
            return (*message.stable.checkpoints, *message.votes, *message.view_changes)
        case StableCheckpoint():
            return message.certificate.checkpoints
        case _:
            return ()


def wire_bytes(message: FrameMessage) -> int:
    """About as many bytes as the codec would write."""
    nodes = message.nodes if isinstance(message, StateChunk) else ()
    return sum([_statement_bytes(s) for s in statements_of(message)]) + sum([len(node) for _, node in nodes])


def _statement_bytes(statement: Authenticated[Any]) -> int:
    own_bytes = _PREPARE_BYTES if isinstance(statement.message, Prepare) else _STATEMENT_BYTES
    return own_bytes + len(statement.payload) + sum([_statement_bytes(s) for s in nested(statement.message)])


def _in_batch(batch: Batch) -> Iterable[Authenticated[Any]]:
    return (*batch.requests, *[s for evidence in batch.evidence for s in (evidence.first, evidence.second)])


def nested(message: SignedMessage) -> Iterable[Authenticated[Any]]:
    """The signed statements inside a signed one, the next level."""
    match message:
        case Prepare():
            return (message.header,)
        case ViewChange():
            certificates = [s for c in message.prepared for s in (c.header, *c.prepares)]
            return (*message.stable.checkpoints, *certificates)
        case NewView():
            return (*message.view_changes, *message.pre_prepares)
        case Request() | PrePrepare() | Commit() | Checkpoint() | BatchResult():
            return ()


def _request_payload(request: Request) -> bytes:
    """The real encoding: the digest identifies a request in batches and outcomes."""
    first = request.operations[0] if request.operations else b""
    operations = (bytes(first), *request.operations[1:]) if isinstance(first, Padded) else request.operations
    payload = pack_strict((*request.id, request.acked, int(request.kind), operations))
    return Padded(payload, first.padding) if isinstance(first, Padded) else payload
