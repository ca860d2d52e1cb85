"""Decoding frames and verifying their signatures, to turn them into events and questions."""

from collections import Counter
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from bft.common.codec import (
    AskEventReceipt,
    AskJournal,
    AskReceipt,
    Begin,
    Defragment,
    Examine,
    FetchEntries,
    FetchHashes,
    FetchRecords,
    Inspect,
    MessageType,
    Probe,
    Prove,
    Query,
    Resume,
    Watch,
)
from bft.consensus.events import ClientRequest, Received
from bft.consensus.replica import Replica
from bft.errors import InvalidMessage, rejection_reason
from bft.protocol.messages import (
    Authenticated,
    Batches,
    Bodies,
    ClientKey,
    FetchState,
    ReplicaId,
    ReplyStable,
    Request,
    RequestKind,
    StateChunk,
)
from bft.replica.rounds.accounts import AccountedConnection, Frame
from bft.replica.rounds.connections import Connections
from bft.replica.rounds.journal import JournalMessage
from bft.replica.rounds.ports import Opener
from bft_crypto.certificates import Role

_VOTES: Final = frozenset({MessageType.PREPARE, MessageType.COMMIT})
_ANSWERS: Final[dict[int, type]] = {  # large, and useful only if this replica asked
    MessageType.BATCHES: Batches,
    MessageType.BODIES: Bodies,
    MessageType.STATE_CHUNK: StateChunk,
    MessageType.REPLY_STABLE: ReplyStable,
}
_ADMIN_ONLY: Final[dict[int, str]] = {
    MessageType.INSPECT: "read the status",
    MessageType.POLL: "read the status",
    MessageType.FETCH_STATE: "read the whole state",
    MessageType.DEFRAGMENT: "start a defragmentation",
    MessageType.EXAMINE: "examine the execution",
    MessageType.RESUME: "end a halt",
    MessageType.BEGIN: "order a first start",
}
_JOURNAL_READS: Final = (MessageType.FETCH_ENTRIES, MessageType.FETCH_RECORDS, MessageType.FETCH_HASHES)
_JOURNAL: Final = frozenset(
    {MessageType.JOURNAL_SIGNATURE, MessageType.ENTRIES, MessageType.RECORDS, MessageType.HASHES, *_JOURNAL_READS}
)
_QUESTIONS: Final = frozenset(
    {MessageType.QUERY, MessageType.WATCH, MessageType.PROVE, MessageType.ASK_JOURNAL, *_JOURNAL_READS, *_ADMIN_ONLY}
    | {MessageType.ASK_RECEIPT, MessageType.ASK_EVENT_RECEIPT, MessageType.ASK_USER_RECEIPT, MessageType.ARCHIVED}
)
_LARGE_BYTES: Final = 16 << 10  # smaller requests cost less to read again than to remember
_NAMES: Final = {int(kind): kind.name for kind in MessageType}


class JournalFrame(NamedTuple):
    """A peer's message about the journal, which the core does not see."""

    sender: ReplicaId
    message: JournalMessage


class ProbeFrame(NamedTuple):
    """A peer's probe, which the core does not see."""

    sender: ReplicaId
    probe: Probe


type Question = (
    Query
    | Watch
    | Prove
    | Inspect
    | Begin
    | Defragment
    | Examine
    | Resume
    | FetchState
    | AskJournal
    | FetchEntries
    | FetchRecords
    | FetchHashes
    | AskReceipt
    | AskEventReceipt
)


class Gate:
    """Authenticates incoming frames.  If a frame is invalid, it is counted and its connection is closed.

    Do not open a frame until the core has consumed the previous one, because that determines whether a vote is
    redundant.
    """

    def __init__(self, opener: Opener, connections: Connections, core: Replica) -> None:
        self._opener = opener
        self._connections = connections
        self._core = core
        # Large requests that are still referenced, by client and hash of the frame.
        self._large: WeakValueDictionary[tuple[ClientKey, int], Authenticated[Request]] = WeakValueDictionary()
        self.invalid: Counter[str] = Counter()  # rejected frames, by type
        self.received: Counter[str] = Counter()  # received frames, by type
        self.redundant = 0  # votes after the quorum, unsolicited answers, and NEW-VIEWs that cannot be rebuilt

    def open(
        self, connection: AccountedConnection, frame: Frame
    ) -> Received | JournalFrame | ProbeFrame | ClientRequest | Question | None:
        """Decode and verify a frame, and return its content.  Returns None if the frame is invalid or ignored."""
        name = _NAMES[frame.type]
        sender = connection.account.replica
        self.received[name] += 1
        try:
            if sender is None:
                return self._open_client(connection, frame)
            return self._open_peer(connection, frame, sender)
        except Exception as error:  # noqa: BLE001 (see `rejection_reason`)
            self.invalid[name] += 1
            self._connections.close(connection, f"{name}: {rejection_reason(error)}")
            return None

    def _open_peer(
        self, connection: AccountedConnection, frame: Frame, sender: ReplicaId
    ) -> Received | JournalFrame | ProbeFrame | None:
        if connection.transport.dialled is not None:
            raise InvalidMessage("received a frame on a send-only connection")
        if frame.type == MessageType.PROBE:
            return ProbeFrame(sender, self._opener.open_question(frame.type, frame.body))
        if connection is not self._connections.inbound.get(sender):  # a standby
            return None
        if frame.type in _VOTES:
            message = self._opener.open_vote(sender, frame.type, frame.body, self._core.is_redundant)
        elif frame.type in _JOURNAL:
            return JournalFrame(sender, self._opener.open_question(frame.type, frame.body))
        elif frame.type == MessageType.SHORT_NEW_VIEW:
            message = self._opener.open_short_new_view(frame.body, self._core.acknowledged_view_changes)
        elif frame.type in _ANSWERS and not self._core.expects(sender, _ANSWERS[frame.type]):
            message = None
        else:
            message = self._opener.open_peer(sender, frame.type, frame.body)
        if message is None:
            self.redundant += 1
            return None
        return Received(sender, message)

    def _open_client(self, connection: AccountedConnection, frame: Frame) -> ClientRequest | Question:
        if frame.type == MessageType.REQUEST:
            request = self._open_request(connection.remote.key, frame.body)
            message = request.message
            session = message.number if message.kind is RequestKind.REGISTER else message.session
            self._connections.remember(session, connection)
            subject = connection.remote.subject
            return ClientRequest(request, connection.account.name, subject.role is Role.ADMIN, subject.name)
        if frame.type not in _QUESTIONS:
            raise InvalidMessage("unexpected frame type from a client: expected a request, a query or a watch")
        if frame.type in _ADMIN_ONLY and connection.remote.subject.role is not Role.ADMIN:
            raise InvalidMessage(f"only an administrator may {_ADMIN_ONLY[frame.type]}")
        question: Question = self._opener.open_question(frame.type, frame.body)
        return question

    def _open_request(self, client: ClientKey, body: bytes) -> Authenticated[Request]:
        """Decode a request.  Retransmitted copies of a large request that is still waiting are not decoded again."""
        if len(body) < _LARGE_BYTES:
            return self._opener.open_request(client, body)
        # The hash has a different salt in each process.  A collision would only harm the client that sent both frames.
        key = client, hash(body)
        request = self._large.get(key)
        if request is None:
            request = self._large[key] = self._opener.open_request(client, body)
        return request
