"""Signatures without cryptography.  A statement is considered signed only if its owner's signer registered it."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from functools import cache
from typing import Any, Self, cast

from bft.common.codec import FrameMessage, Replies
from bft.common.codec.frames import frame_type
from bft.common.net.remote import Remote
from bft.consensus.effects import Record
from bft.errors import ApplicationError, InvalidMessage
from bft.governance.ports import CertifiedClient, RevokedCertificates
from bft.protocol.messagepack import pack_strict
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
from bft.protocol.parameters import Parameters
from bft.protocol.quorum import Quorums
from bft.protocol.rules.refusals import RefusalKind
from bft.replica.rounds.ports import Opener
from bft_crypto.certificates import Role, Subject
from bft_crypto.digests import tagged
from bft_crypto.keys import PrivateKey
from bft_crypto.names import OWNER, prefix_of

type OnSigned = Callable[[ReplicaId, Authenticated[Any]], None]
_STATEMENT_BYTES = 120  # a signature, and the fields of a vote
_PREPARE_BYTES = 70  # besides the header inside


class Padded(bytes):
    """Bytes that report a length `padding` bytes greater than their content, and that cost `work` to execute.

    This lets a large or expensive request consume virtual time without consuming real memory or CPU time.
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
    """A frame together with the message it carries.  Without real signatures, the frame has a length but no content."""

    message: Any
    kind: int
    size: int
    is_seen = False  # by the liar

    def __new__(cls, message: FrameMessage, size: int, content: bytes = b"") -> Self:
        sealed = super().__new__(cls, content)
        sealed.message = message
        sealed.kind = frame_type(message)
        sealed.size = size
        return sealed

    def __len__(self) -> int:
        return self.size

    def __hash__(self) -> int:
        return hash(self.message)


class Registry:
    """A record of all signed statements in one simulation, which replaces `bft.authenticator`.

    A statement is genuine only if that exact object was returned by a signer, so verification is a set lookup.  The
    registry keeps every statement alive, so object identities are never reused.
    """

    def __init__(self, n: int, *, counts_bytes: bool = False) -> None:
        self.n = n
        self._counts_bytes = counts_bytes  # otherwise all frames are short
        self.on_signed: OnSigned | None = None
        self._minted: dict[SignedMessage, Authenticated[Any]] = {}
        self._genuine: set[int] = set()  # identities of the values of `_minted`
        self._verified: set[int] = set()  # genuine statements whose nested statements are genuine too

    def for_epoch(self, parameters: Parameters) -> Self:
        """Return the registry for a later epoch.  Existing client requests remain genuine."""
        later = copy(self)
        later.n = parameters.n
        later._verified = set()  # noqa: SLF001 (of this class)
        return later

    def mint[S: SignedMessage](self, message: S) -> Authenticated[S]:
        """Sign a message.  As with Ed25519, signing the same message again produces the same statement.

        This is meant to be called through `SymbolicSigner` and `ClientSigner`.
        """
        known = self._minted.get(message)
        if known is None:
            number = len(self._minted) + 1
            payload = _request_payload(message) if isinstance(message, Request) else b""
            known = Authenticated(message, payload, number.to_bytes(8, "big"))
            self._minted[message] = known
            self._genuine.add(id(known))
        return cast("Authenticated[S]", known)

    def is_genuine(self, statement: Authenticated[Any]) -> bool:
        """Return whether the statement and all nested statements are well-formed and signed by their stated signers."""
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
        """Return whether `bft.authenticator` would accept the message."""
        return all(self.is_genuine(statement) for statement in verified_in(message))

    # --- the wire format: here simply the message object

    def client_key(self, index: int) -> ClientKey:
        """Return the public key of client number `index`."""
        return tagged(b"bft-testing-client", index.to_bytes(8, "big"))

    def forge(self, request: Request) -> Authenticated[Request]:
        """Return the request with an invalid signature."""
        return Authenticated(request, _request_payload(request), b"forged")

    def seal(self, message: FrameMessage) -> Sealed:
        """Wrap the message in a frame that the simulated network can carry."""
        return Sealed(message, _STATEMENT_BYTES + (wire_bytes(message) if self._counts_bytes else 0))

    def check_record(self, record: Record) -> None:
        """Check that a WAL record survives encoding and decoding.  A symbolic signature cannot be encoded."""

    def opener(self, receiver: ReplicaId) -> Opener:
        """Return the object that stands in for the replica's `Authenticator`."""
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
        """Open a client's request.  Unlike a real process, this also accepts a request signed by another client."""
        return cast("Authenticated[Request]", self.open_peer(0, body.kind, body))

    def open_question(self, frame_type: int, body: Any) -> Any:
        return body.message

    def open_replies(self, sender: ReplicaId, frame: Sealed) -> Sequence[Reply | EarlyReply | Refusal]:
        """Return the replies in a replica's frame that a client would accept."""
        return frame.message.replies if isinstance(frame.message, Replies) else (frame.message,)

    def _well_formed(self, message: SignedMessage) -> bool:
        if isinstance(message, Request):
            return True
        if not 0 <= message.replica < self.n:
            return False
        return not isinstance(message, (PrePrepare, NewView)) or message.replica == message.view % self.n


class SymbolicSigner:
    """Signs on behalf of one replica.  This is the only way to obtain that replica's signatures."""

    def __init__(self, registry: Registry, replica: ReplicaId) -> None:
        self._registry = registry
        self._replica = replica

    def sign[S: SignedMessage](self, message: S) -> Authenticated[S]:
        """Sign a message.  Raises ValueError if it belongs to a different signer."""
        if isinstance(message, Request) and message.client == symbolic_replica(self._replica).key:
            return self._registry.mint(message)
        if isinstance(message, Request) or message.replica != self._replica:
            raise ValueError(f"replica {self._replica} cannot sign {message!r}")
        statement = self._registry.mint(message)
        if self._registry.on_signed is not None:
            self._registry.on_signed(self._replica, statement)
        return statement


class ClientSigner:
    """Signs requests on behalf of one client."""

    def __init__(self, registry: Registry, client: ClientKey) -> None:
        self._registry = registry
        self._client = client

    def sign(self, request: Request) -> Authenticated[Request]:
        """Sign a request.  Raises ValueError if it belongs to a different client."""
        if request.client != self._client:
            raise ValueError("cannot sign a request that belongs to a different client")
        return self._registry.mint(request)


# --- the members' keys.  The caller of these functions acts as the holder of the given member's key.

_SERIAL_BYTES = 20


def symbolic_authority(member: str = OWNER) -> bytes:
    """Return the key of the member's CA."""
    return f"symbolic CA of {member}:".encode()


def symbolic_name(client: ClientKey, member: str = OWNER) -> str:
    """Return the name in the client's certificate."""
    return f"{prefix_of(member)}client-{client[:4].hex()}"


@cache
def private_key(role: bytes, number: int) -> PrivateKey:
    """Return the real key of a simulated replica or client.  Only `KeyedRegistry` signs with it."""
    return PrivateKey(tagged(b"bft-testing-key", role, number.to_bytes(8, "big")))


@cache
def symbolic_replica(replica: ReplicaId) -> Remote:
    """Return a replica's identity, as stated in its certificate."""
    key = private_key(b"replica", replica).public.raw
    return Remote(Subject(Role.REPLICA, str(replica)), key, symbolic_authority(), 0, replica)


def symbolic_client(client: ClientKey, member: str = OWNER) -> Remote:
    """Return a client's identity, as stated in its certificate."""
    subject = Subject(Role.ADMIN, symbolic_name(client, member))
    serial = int.from_bytes(client[:_SERIAL_BYTES])
    return Remote(subject, client, symbolic_authority(member), serial, None)


def symbolic_certificate(client: ClientKey, member: str = OWNER, *, is_administrator: bool = True) -> bytes:
    """Return the certificate that the member's CA issues for the client's key."""
    role = b"admin" if is_administrator else b"client"
    return symbolic_authority(member) + role + client


def symbolic_revocations(number: int, clients: Iterable[ClientKey], member: str = OWNER) -> bytes:
    """Return a revocation list from the member's CA that revokes `clients`."""
    serials = b"".join([client[:_SERIAL_BYTES] for client in clients])
    return symbolic_authority(member) + b"list" + number.to_bytes(8, "big") + serials


def symbolic_approval(digest: Digest, member: str = OWNER, *, begun: Seq = 0) -> bytes:
    """Return the member's administrator signature on a proposal's digest, for the epoch that began at `begun`."""
    return tagged(b"bft-testing-approval", digest, begun.to_bytes(8, "big"), member.encode())


def symbolic_change(begun: Seq = 0) -> bytes:
    """Return a membership change that is valid in the epoch that began at `begun`."""
    return b"symbolic change of the members " + begun.to_bytes(8, "big")


class SymbolicAuthority:
    """A member's simulated CA.  Each revocation list contains all clients from the previous list, plus one more."""

    def __init__(self, member: str = OWNER) -> None:
        self._member = member
        self.revoked: list[ClientKey] = []

    def revocations(self, number: int | None = None) -> bytes:
        """Return revocation list `number`, or the latest list by default."""
        listed = self.revoked[:number]
        return symbolic_revocations(len(listed), listed, self._member)


class SymbolicMemberKeys:
    """The members of the epoch that began at `begun`, using the symbolic keys defined in this module.

    A membership change keeps the same `n` replicas.  If `n` is 0, it takes effect without a roll call.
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

    def offered_list(self, command: bytes, encoded: bytes) -> RevokedCertificates | None:
        return None  # a simulated change adds no CA

    def next_replicas(self, command: bytes) -> tuple[tuple[bytes, ...], int]:
        keys = tuple([symbolic_replica(replica).key for replica in range(self._n)])
        return keys, Quorums.of(self._n).quorum if keys else 0


def unwrapped(message: Any) -> Any:
    """Return the statement inside a signed message, or an unsigned message unchanged."""
    return message.message if type(message) is Authenticated else message


def statements_of(message: FrameMessage) -> Iterable[Authenticated[Any]]:  # noqa: PLR0911 (one case a type)
    """Return the top-level signed statements contained in a peer message."""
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


def verified_in(message: FrameMessage) -> Iterable[Authenticated[Any]]:
    """Return the top-level statements whose signatures the codec verifies.  Verifying more would hide a forgery."""
    statements = statements_of(message)
    if not isinstance(message, Batches | Bodies):
        return statements
    return [each for each in statements if not isinstance(each.message, Request)]


def wire_bytes(message: FrameMessage) -> int:
    """Estimate the number of bytes that the codec would write for the message."""
    nodes = message.nodes if isinstance(message, StateChunk) else ()
    return sum([_statement_bytes(s) for s in statements_of(message)]) + sum([len(node) for _, node in nodes])


def _statement_bytes(statement: Authenticated[Any]) -> int:
    own_bytes = _PREPARE_BYTES if isinstance(statement.message, Prepare) else _STATEMENT_BYTES
    return own_bytes + len(statement.payload) + sum([_statement_bytes(s) for s in nested(statement.message)])


def _in_batch(batch: Batch) -> Iterable[Authenticated[Any]]:
    return (*batch.requests, *[s for evidence in batch.evidence for s in (evidence.first, evidence.second)])


def nested(message: SignedMessage) -> Iterable[Authenticated[Any]]:
    """Return the signed statements nested directly inside a signed message."""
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
    """Encode the request as the real codec does, since its digest identifies it in batches and outcomes."""
    first = request.operations[0] if request.operations else b""
    operations = (bytes(first), *request.operations[1:]) if isinstance(first, Padded) else request.operations
    payload = pack_strict((*request.id, request.acked, int(request.kind), operations))
    return Padded(payload, first.padding) if isinstance(first, Padded) else payload
