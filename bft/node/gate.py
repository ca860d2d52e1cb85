"""Turns frames into events: decodes the frames and verifies the signatures.

The gate opens a frame in the sender's turn and not on arrival, so that a flood uses up only the flooding sender's
turns.
"""

from collections import Counter
from collections.abc import Callable
from typing import Final, NamedTuple, TypeAlias
from weakref import WeakValueDictionary

from bft.codec import Inspect, MessageType, Prove, Query, Watch, decode_body
from bft.codec.auth import Authenticator
from bft.core.events import ClientRequest, Event, Received
from bft.errors import InvalidMessage, rejection_reason
from bft.net.clients import ClientPort
from bft.net.connection import Connection
from bft.net.inbox import Frame
from bft.protocol.messages import (
    Authenticated,
    Batches,
    Bodies,
    ClientKey,
    Commit,
    FetchState,
    Prepare,
    ReplyStable,
    Request,
    RequestKind,
    StateChunk,
)
from bft_crypto.certificates import Role

_VOTES: Final = frozenset({MessageType.PREPARE, MessageType.COMMIT})
_ANSWERS: Final[dict[int, type]] = {  # large, and useful only if this replica asked
    MessageType.BATCHES: Batches,
    MessageType.BODIES: Bodies,
    MessageType.STATE_CHUNK: StateChunk,
    MessageType.REPLY_STABLE: ReplyStable,
}
_ADMIN_ONLY: Final[dict[int, str]] = {MessageType.INSPECT: "the status", MessageType.FETCH_STATE: "the whole state"}
_QUESTIONS: Final = frozenset({MessageType.QUERY, MessageType.WATCH, MessageType.PROVE, *_ADMIN_ONLY})
_LARGE_BYTES: Final = 16 << 10  # smaller requests cost less to read again than to remember
_NAMES: Final = {int(kind): kind.name for kind in MessageType}


class ClientQuery(NamedTuple):
    """A client's query, and the connection for the answer."""

    connection: Connection
    query: Query | Watch | Prove | Inspect


class StateQuestion(NamedTuple):
    """An administrator asks for nodes of a checkpoint, to save a backup; and the connection for the answer."""

    connection: Connection
    message: FetchState


Opened: TypeAlias = Event | ClientQuery | StateQuestion | None


class Gate:
    """Authenticates frames. A refused frame is counted, and the connection is closed.

    Open a frame only after the core consumed the previous frame, which decides whether a vote is redundant.
    """

    def __init__(
        self,
        authenticator: Authenticator,
        clients: ClientPort,
        is_redundant: Callable[[Prepare | Commit], bool],
        expects: Callable[[int, type], bool],
    ) -> None:
        self._authenticator = authenticator
        self._clients = clients
        self._is_redundant = is_redundant
        self._expects = expects
        # Large requests that are still referenced, by client and hash of the frame.
        self._large: WeakValueDictionary[tuple[ClientKey, int], Authenticated[Request]] = WeakValueDictionary()
        self.invalid: Counter[str] = Counter()  # frames that were refused, by type
        self.received: Counter[str] = Counter()  # frames that came, by type
        self.redundant = 0  # votes after the quorum was complete, and answers to no question

    def open(self, frame: Frame) -> Opened:
        """The content of the frame; None if the frame is refused or redundant."""
        name = _NAMES[frame.type]
        self.received[name] += 1
        sender = frame.source.replica
        try:
            return self._open_client(frame) if sender is None else self._open_peer(frame, sender)
        except Exception as error:  # noqa: BLE001 (see `rejection_reason`)
            self.invalid[name] += 1
            frame.connection.close(f"{name}: {rejection_reason(error)}")
            return None

    def _open_peer(self, frame: Frame, sender: int) -> Event | None:
        if frame.type in _VOTES:
            vote = self._authenticator.open_vote(sender, frame.type, frame.body, self._is_redundant)
            if vote is None:
                self.redundant += 1
                return None
            return Received(sender, vote, frame.waits_since_ns)
        if self._is_unwanted(frame, sender):
            return None
        message = self._authenticator.open_peer(sender, frame.type, frame.body)
        return Received(sender, message, frame.waits_since_ns, frame.receiving_ns)

    def _is_unwanted(self, frame: Frame, sender: int) -> bool:
        """Whether the frame answers a question that nobody asked."""
        answer = _ANSWERS.get(frame.type)
        if answer is None or self._expects(sender, answer):
            return False
        self.redundant += 1
        return True

    def _open_client(self, frame: Frame) -> Event | ClientQuery | StateQuestion:
        if frame.type == MessageType.REQUEST:
            key = frame.connection.certificate.public_key.raw
            request = self._open_request(key, frame.body)
            self._clients.remember(key, answer_key(request), frame.connection)
            return ClientRequest(request, frame.source.name)
        if frame.type not in _QUESTIONS:
            raise InvalidMessage("a client sends requests, queries and watches")
        if frame.type in _ADMIN_ONLY and frame.connection.certificate.subject_identity.role is not Role.ADMIN:
            raise InvalidMessage(f"only an administrator reads {_ADMIN_ONLY[frame.type]}")
        question = decode_body(frame.type, frame.body, self._authenticator.limits).unverified
        if isinstance(question, FetchState):
            return StateQuestion(frame.connection, question)
        return ClientQuery(frame.connection, question)

    def _open_request(self, client: ClientKey, body: bytes) -> Authenticated[Request]:
        """A client may retransmit a request until answered; while a large request waits, copies are not decoded."""
        if len(body) < _LARGE_BYTES:
            return self._authenticator.open_request(client, body)
        # The hash is salted anew in each process.  A collision would harm only the client that made both frames.
        key = client, hash(body)
        request = self._large.get(key)
        if request is None:
            request = self._large[key] = self._authenticator.open_request(client, body)
        return request


def answer_key(request: Authenticated[Request]) -> int:
    """The number that routes an answer to a connection: the session, or a registration's nonce."""
    message = request.message
    return message.number if message.kind is RequestKind.REGISTER else message.session
