"""Encodes and decodes the payloads of signed statements, including nested ones.

`Decoder` checks everything that does not depend on protocol state: types, sizes, counts, that the signers exist, and
that a header's replica is the primary of its view.  It does not verify signatures.  Instead, each signed statement
becomes a `Claim`, which `bft.authenticator` verifies before any other code sees the message.
"""

from collections.abc import Callable
from functools import cache
from itertools import repeat
from types import MethodType
from typing import Any, Final, cast

from msgspec import Struct

from bft.common.codec.limits import CHECKPOINT, COMMIT, PRE_PREPARE, PREPARE, Limits
from bft.common.codec.shapes import DIGEST, NATURAL, SIGNATURE, SIGNED, Shape, array, record, sized
from bft.common.codec.wire import MessageType, blob
from bft.errors import InvalidMessage
from bft.protocol.messagepack import pack
from bft.protocol.messages import (
    Authenticated,
    BatchResult,
    Checkpoint,
    CheckpointCertificate,
    Commit,
    NewView,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Request,
    RequestKind,
    SignedMessage,
    ViewChange,
)

type Signed = tuple[bytes, bytes]  # a `SIGNED` that was read

STATEMENT: Final = Shape("signed statement", payload=bytes, signature=SIGNATURE)  # when it is not nested
_PLACE: Final = {"view": NATURAL, "seq": NATURAL}
_PRE_PREPARE: Final = Shape("pre-prepare", **_PLACE, digest=DIGEST, replica=NATURAL)
_PREPARE: Final = Shape("prepare", header=SIGNED, replica=NATURAL)
_COMMIT: Final = Shape("commit", **_PLACE, digest=DIGEST, replica=NATURAL)
_BATCH_RESULT: Final = Shape("batch result", **_PLACE, root=DIGEST, replica=NATURAL)
_CHECKPOINT: Final = Shape("checkpoint", seq=NATURAL, root=DIGEST, replica=NATURAL)


@cache
def _request_shape(operations_max: int) -> Shape:
    return Shape(
        "request",
        client=sized(bytes, 32, 32),
        session=NATURAL,
        number=NATURAL,
        acked=NATURAL,
        kind=RequestKind,
        operations=array(bytes, 1, operations_max),
    )


def prepared_type(n: int) -> object:
    """Return the wire type of a prepared certificate, which consists of the header and the PREPAREs."""
    return record(SIGNED, array(SIGNED, 0, n))


@cache
def _view_change_shape(n: int, window: int) -> Shape:
    prepared = array(prepared_type(n), 0, window)
    return Shape("view-change", view=NATURAL, stable=array(SIGNED, 0, n), prepared=prepared, replica=NATURAL)


@cache
def _new_view_shape(n: int, window: int) -> Shape:
    changes = array(SIGNED, 0, n)
    headers = array(SIGNED, 0, window)
    return Shape("new-view", view=NATURAL, view_changes=changes, pre_prepares=headers, replica=NATURAL)


# A signed statement found in a message, together with its kind.  It holds only if the signature is valid.
Claim = tuple[MessageType, Authenticated[SignedMessage]]


class Decoded[T](Struct, frozen=True):
    """A well-formed but unverified message.  Do not trust it until all of its claims have been verified.

    The statements inside already have the type `Authenticated`, to avoid constructing each of them twice.  Only
    `bft.authenticator` and the recovery from the replica's own WAL may access `unverified`.
    """

    unverified: T
    claims: tuple[Claim, ...]  # outer statements come before inner statements; only a request may come twice


def encode_payload(message: SignedMessage) -> bytes:
    """Return the bytes that are signed for `message`."""
    return pack(_PAYLOADS[type(message)][1](message))


def message_type(message: SignedMessage) -> MessageType:
    """Return the message type of `message`, which is included in its signature."""
    return _PAYLOADS[type(message)][0]


def decode_payload(kind: int, payload: bytes, limits: Limits) -> Decoded[SignedMessage]:
    """Decode the payload of a signed message, raising InvalidMessage if it is malformed."""
    decoder = Decoder(limits)
    return Decoded(decoder.reader(kind)(payload), decoder.claims())


def signed_fields(statement: Authenticated[SignedMessage]) -> tuple[bytes, bytes]:
    """Return the wire representation of a signed statement, whether it stands alone or is nested in another."""
    return (statement.payload, statement.signature)


def signed_all(statements: tuple[Authenticated[Any], ...]) -> tuple[tuple[bytes, bytes], ...]:
    """Return the wire representation of an array of signed statements."""
    return tuple([(s.payload, s.signature) for s in statements])


def prepared_fields(certificate: PreparedCertificate) -> tuple[Any, ...]:
    """Return the wire representation of a prepared certificate."""
    return (signed_fields(certificate.header), signed_all(certificate.prepares))


def _view_change_fields(m: ViewChange) -> tuple[Any, ...]:
    return (m.view, signed_all(m.stable.checkpoints), tuple(prepared_fields(c) for c in m.prepared), m.replica)


def _new_view_fields(m: NewView) -> tuple[Any, ...]:
    return (m.view, signed_all(m.view_changes), signed_all(m.pre_prepares), m.replica)


_PAYLOADS: Final[dict[type, tuple[MessageType, Callable[[Any], tuple[Any, ...]]]]] = {
    Request: (MessageType.REQUEST, lambda m: (m.client, m.session, m.number, m.acked, int(m.kind), m.operations)),
    PrePrepare: (MessageType.PRE_PREPARE, lambda m: (m.view, m.seq, m.digest, m.replica)),
    Prepare: (MessageType.PREPARE, lambda m: (signed_fields(m.header), m.replica)),
    Commit: (MessageType.COMMIT, lambda m: (m.view, m.seq, m.digest, m.replica)),
    Checkpoint: (MessageType.CHECKPOINT, lambda m: (m.seq, m.root, m.replica)),
    ViewChange: (MessageType.VIEW_CHANGE, _view_change_fields),
    NewView: (MessageType.NEW_VIEW, _new_view_fields),
    BatchResult: (MessageType.BATCH_RESULT, lambda m: (m.view, m.seq, m.root, m.replica)),
}

type _Key = tuple[MessageType, bytes, bytes]  # kind, payload, signature


class Decoder:
    """Decodes a message and collects its claims.

    A replica's statement that occurs several times in the message is decoded and claimed only once.
    """

    __slots__ = ("_claims", "_seen", "limits")

    def __init__(self, limits: Limits) -> None:
        self.limits = limits
        self._claims: list[Claim | None] = []  # outer statements come first; None: still being read
        self._seen: dict[_Key, Authenticated[SignedMessage]] = {}

    def claims(self) -> tuple[Claim, ...]:
        """Return the statements read so far, outermost first, so that a forged envelope costs only one verification."""
        return tuple(filter(None, self._claims))

    def reader(self, kind: int) -> Callable[[bytes], SignedMessage]:
        """Return the function that decodes payloads of the given kind."""
        read = _READERS.get(kind)
        if read is None:
            raise InvalidMessage(f"message type {kind} is not a signed message")
        return MethodType(read, self)

    def signed[S: SignedMessage](self, kind: MessageType, read: Callable[[bytes], S], raw: Signed) -> Authenticated[S]:
        """Decode a `[payload, signature]` pair as a statement of type `kind`, using `read` for the payload."""
        payload, signature = raw
        key = (kind, payload, signature)
        known = self._seen.get(key)
        if known is not None:
            return cast("Authenticated[S]", known)
        place = len(self._claims)
        self._claims.append(None)
        statement = Authenticated(read(payload), payload, signature)
        self._seen[key] = statement
        self._claims[place] = kind, statement
        return statement

    def signed_request(self, body: bytes) -> Authenticated[Request]:
        """Decode a signed request that is not part of a batch."""
        payload, signature = STATEMENT.read(body)
        request = Authenticated(self.request(payload), payload, signature)
        self._claims.append((MessageType.REQUEST, request))
        return request

    def requests(self, signed: tuple[Signed, ...], *, claimed: bool) -> tuple[Authenticated[Request], ...]:
        """Decode the signed requests of a batch.  Pass `claimed=False` if a quorum vouches for the batch."""
        limits = self.limits
        size = sum([len(payload) for payload, _ in signed])
        if size > limits.batch_bytes:
            raise InvalidMessage(f"the requests in a batch must be at most {limits.batch_bytes} bytes, got {size}")
        requests = tuple([Authenticated(self.request(payload), payload, signature) for payload, signature in signed])
        if claimed:
            self._claims += zip(repeat(MessageType.REQUEST), requests)
        return requests

    # --- statements nested in others and in frames

    def signed_pre_prepare(self, raw: Signed) -> Authenticated[PrePrepare]:
        return self.signed(MessageType.PRE_PREPARE, self.pre_prepare, raw)

    def signed_commit(self, raw: Signed) -> Authenticated[Commit]:
        return self.signed(MessageType.COMMIT, self.commit, raw)

    def stable(self, checkpoints: tuple[Signed, ...]) -> CheckpointCertificate:
        votes = tuple([self.signed(MessageType.CHECKPOINT, self.checkpoint, c) for c in checkpoints])
        return CheckpointCertificate(votes) if votes else CheckpointCertificate((), self.limits.parameters.begins)

    def prepared(self, header: Signed, prepares: tuple[Signed, ...]) -> PreparedCertificate:
        return PreparedCertificate(
            self.signed_pre_prepare(header),
            tuple([self.signed(MessageType.PREPARE, self.prepare, p) for p in prepares]),
        )

    # --- payloads

    def _replica(self, replica: int) -> int:
        if replica >= self.limits.n:
            raise InvalidMessage(f"invalid signer: there is no replica {replica} in a cluster of {self.limits.n}")
        return replica

    def primary(self, replica: int, view: int) -> int:
        """Return `replica` after checking that it is the primary of `view`."""
        if self._replica(replica) != view % self.limits.n:
            raise InvalidMessage(f"replica {replica} is not the primary of view {view}")
        return replica

    def request(self, payload: bytes) -> Request:
        blob(payload, "request", self.limits.request_bytes)
        return Request(*_request_shape(self.limits.operations_max).read(payload))

    def pre_prepare(self, payload: bytes) -> PrePrepare:
        blob(payload, "pre-prepare", PRE_PREPARE)
        view, seq, digest, replica = _PRE_PREPARE.read(payload)
        return PrePrepare(view, seq, digest, self.primary(replica, view))

    def prepare(self, payload: bytes) -> Prepare:
        blob(payload, "prepare", PREPARE)
        header, replica = _PREPARE.read(payload)
        return Prepare(self.signed_pre_prepare(header), self._replica(replica))

    def commit(self, payload: bytes) -> Commit:
        blob(payload, "commit", COMMIT)
        view, seq, digest, replica = _COMMIT.read(payload)
        return Commit(view, seq, digest, self._replica(replica))

    def checkpoint(self, payload: bytes) -> Checkpoint:
        blob(payload, "checkpoint", CHECKPOINT)
        seq, root, replica = _CHECKPOINT.read(payload)
        return Checkpoint(seq, root, self._replica(replica))

    def view_change(self, payload: bytes) -> ViewChange:
        limits = self.limits
        blob(payload, "view-change", limits.view_change)
        view, stable, prepared, replica = _view_change_shape(limits.n, limits.window).read(payload)
        signer = self._replica(replica)
        return ViewChange(view, self.stable(stable), tuple([self.prepared(*c) for c in prepared]), signer)

    def new_view(self, payload: bytes) -> NewView:
        limits = self.limits
        blob(payload, "new-view", limits.new_view)
        view, changes, headers, replica = _new_view_shape(limits.n, limits.window).read(payload)
        signer = self.primary(replica, view)
        return NewView(
            view,
            tuple([self.signed(MessageType.VIEW_CHANGE, self.view_change, change) for change in changes]),
            tuple([self.signed_pre_prepare(header) for header in headers]),
            signer,
        )

    def batch_result(self, payload: bytes) -> BatchResult:
        blob(payload, "batch result", PRE_PREPARE)
        view, seq, root, replica = _BATCH_RESULT.read(payload)
        return BatchResult(view, seq, root, self._replica(replica))


_READERS: Final[dict[int, Callable[[Decoder, bytes], SignedMessage]]] = {
    MessageType.REQUEST: Decoder.request,
    MessageType.PRE_PREPARE: Decoder.pre_prepare,
    MessageType.PREPARE: Decoder.prepare,
    MessageType.COMMIT: Decoder.commit,
    MessageType.CHECKPOINT: Decoder.checkpoint,
    MessageType.VIEW_CHANGE: Decoder.view_change,
    MessageType.NEW_VIEW: Decoder.new_view,
    MessageType.BATCH_RESULT: Decoder.batch_result,
}
