"""The clients' port: admits clients, and finds the connection for each answer."""

import ssl
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Mapping
from typing import Final
from weakref import WeakValueDictionary

from bft.codec import MessageType, encode_frame
from bft.config import Address
from bft.core.effects import Rejection
from bft.governance.ports import RevokedCertificates
from bft.net.connection import ALL_HAVE_TOO_MANY, CLIENT_HAS_TOO_MANY, Connection, ConnectionRefused, ConnectionSettings
from bft.net.heartbeat import SILENT
from bft.net.inbox import Inbox, Sender
from bft.net.listener import Listener
from bft.net.warning_log import WarningLog
from bft.protocol.messages import Refusal
from bft_crypto.certificates import Certificate, Role
from bft_crypto.names import member_of, tenant_of

CONNECTIONS_MAX: Final = 512
CONNECTIONS_PER_CLIENT_MAX: Final = 64  # the default session limit: a connection for each process of a pool
INBOUND_ITEMS_MAX: Final = 512
INBOUND_BYTES_MAX: Final = 1 << 20
OUTBOUND_BYTES_MAX: Final = 8 << 20  # of one connection, when there are few connections
OUTBOUND_ALL_BYTES_MAX: Final = 32 << 20
_LARGE_BYTES: Final = 4096
_SENDING_NS: Final = 5  # a byte, to encrypt and to copy, which happens later
_EVICTED: Final = "evicted: the connection limit is reached, and this tenant had the most connections"
_TELL_REFUSED: Final = {  # for each reason to refuse a certificate, the frame that tells the client
    reason: encode_frame(Refusal(0, 0, reason)) for reason in (Rejection.REVOKED, Rejection.ADMISSION_UNKNOWN)
}
_TELL_CLIENT_FULL: Final = encode_frame(Refusal(0, 0, CLIENT_HAS_TOO_MANY))
_TELL_ALL_FULL: Final = encode_frame(Refusal(0, 0, ALL_HAVE_TOO_MANY))
_SESSIONS_PER_CLIENT_MAX: Final = 256  # answers to further sessions go to all connections of the client


class _Client:
    """A client identity, with all its connections."""

    __slots__ = ("connections", "sessions")

    def __init__(self) -> None:
        self.connections: list[Connection] = []
        self.sessions: OrderedDict[int, Connection] = OrderedDict()  # where each session last sent from


class ClientPort:
    """All connections of clients and administrators.

    While the replica does not know who is admitted, the port serves only the status, and only to administrators that
    the replica's last state admits.
    """

    def __init__(
        self,
        *,
        listen: Address,
        server_context: Callable[[], ssl.SSLContext],
        settings: ConnectionSettings,
        inbox: Inbox,
        warning_log: WarningLog,
        on_closed: Callable[[Connection], None],
    ) -> None:
        self.traffic: Final = settings.traffic
        self._outbound_bytes_max: Final = settings.waiting_bytes_max
        self._inbox = inbox
        self._warning_log = warning_log
        self._on_closed = on_closed  # of an admitted connection
        self._clients: dict[bytes, _Client] = {}
        self._tenants: WeakValueDictionary[str, Sender] = WeakValueDictionary()  # a tenant's clients share a queue
        self._senders: dict[Connection, Sender] = {}
        self._unflushed: dict[Connection, None] = {}
        self._revoked: Mapping[bytes, RevokedCertificates] = {}
        self._knows_admission = True
        self.listener: Final = Listener(
            "client", listen, server_context, lambda: Connection(self, settings), warning_log
        )
        self.closed_for_cause = 0  # connections closed for input that no client of this version sends

    def __len__(self) -> int:
        return len(self._senders)

    # --- answering

    def remember(self, client: bytes, session: int, connection: Connection) -> None:
        """Route the session's answers to `connection` from now on."""
        known = self._clients.get(client)
        if known is None or connection not in known.connections:
            return
        sessions = known.sessions
        if sessions.get(session) is not connection:
            sessions[session] = connection
            if len(sessions) > _SESSIONS_PER_CLIENT_MAX:
                sessions.popitem(last=False)

    def connection_of(self, client: bytes, session: int) -> Connection | None:
        """The connection that the session used last; None if there is no such open connection."""
        known = self._clients.get(client)
        return None if known is None else known.sessions.get(session)

    def route(self, client: bytes, session: int) -> Iterable[Connection]:
        """Where an answer goes: to the connection that the session used last, or to all connections of the client."""
        known = self._clients.get(client)
        if known is None or not self._knows_admission:
            return ()
        connection = known.sessions.get(session)
        return known.connections if connection is None else (connection,)

    def is_connected(self, client: bytes) -> bool:
        """Whether the client has a connection here. Otherwise answers to the client need not be encoded."""
        return client in self._clients

    def send(self, client: bytes, session: int, frame: bytes) -> None:
        """Queue a reply to a session, if the client is still connected.

        The tenant is not charged here, because the primary can cause replies.  Results count in the cost of a request.
        """
        for connection in self.route(client, session):
            connection.send(frame)
            self._unflushed[connection] = None

    def send_on(self, connection: Connection, frame: bytes) -> None:
        """Queue an answer on one connection, and charge the tenant."""
        if len(frame) >= _LARGE_BYTES:
            self._inbox.charge(tenant_at(connection), len(frame) * _SENDING_NS)
        connection.send(frame)
        self._unflushed[connection] = None

    def tell_all(self, frame: bytes) -> None:
        """Send a frame on every connection."""
        for client in self._clients.values():
            for connection in client.connections:
                self.send_on(connection, frame)
        self.flush()

    def flush(self) -> None:
        """Send the queued frames."""
        if self._unflushed:
            for connection in self._unflushed:
                connection.flush()
            self._unflushed.clear()

    def close_revoked(self, revoked: Mapping[bytes, RevokedCertificates], *, is_known: bool) -> None:
        """From now on, refuse the certificates that their own CA revoked; `revoked` is by the CA's key.

        Open connections with such a certificate are told the reason and closed.  When the replica ceases to know who is
        admitted (`is_known`), all connections are closed, so that no watch or backup goes on.
        """
        if revoked is self._revoked and is_known == self._knows_admission:
            return
        self._revoked, self._knows_admission = revoked, is_known
        for connection in [connection for client in self._clients.values() for connection in client.connections]:
            if reason := self._refusal(connection.certificate) if is_known else Rejection.ADMISSION_UNKNOWN:
                _refuse(connection, reason)

    def _refusal(self, certificate: Certificate) -> Rejection | None:
        """Why a client with this valid certificate is refused, or None."""
        listed = self._revoked.get(certificate.authority)
        is_revoked = listed is not None and certificate.serial in listed.serials
        if not self._knows_admission:  # a client would take the other reason as final
            is_administrator = certificate.subject_identity.role is Role.ADMIN
            return None if is_administrator and not is_revoked else Rejection.ADMISSION_UNKNOWN
        return Rejection.REVOKED if is_revoked else None

    def close(self) -> None:
        """Close every connection."""
        for client in tuple(self._clients.values()):
            for connection in tuple(client.connections):
                connection.close()

    # --- the handler of every connection

    def admit(self, connection: Connection) -> None:
        subject = connection.certificate.subject_identity
        if subject.role not in (Role.CLIENT, Role.ADMIN):
            raise ConnectionRefused(f"{subject.role} {subject.name} is no client: this is the clients' port")
        if reason := self._refusal(connection.certificate):
            raise ConnectionRefused(f"{subject.role} {subject.name}: {reason}", final_frame=_TELL_REFUSED[reason])
        known = self._clients.get(connection.certificate.public_key.raw)
        held = 0 if known is None else len(known.connections)
        if held >= CONNECTIONS_PER_CLIENT_MAX:
            raise ConnectionRefused(
                f"{subject.role} {subject.name} has {CONNECTIONS_PER_CLIENT_MAX} connections already",
                final_frame=_TELL_CLIENT_FULL,
            )
        tenant = tenant_at(connection)
        if len(self) >= CONNECTIONS_MAX:
            self._make_capacity(tenant)
        key = connection.certificate.public_key.raw
        client = self._clients.setdefault(key, known or _Client())
        client.connections.append(connection)
        sender = Sender(replica=None, name=tenant, items_max=INBOUND_ITEMS_MAX, bytes_max=INBOUND_BYTES_MAX)
        self._senders[connection] = self._tenants.setdefault(tenant, sender)
        self._share_memory()

    def _make_capacity(self, tenant: str) -> None:
        """All places are taken: let the tenant with most connections give one up, or raise ConnectionRefused.

        The connection is the oldest of that tenant's name with most connections.
        """
        held = Counter(sender.name for sender in self._senders.values())
        top_holder, most = held.most_common(1)[0]
        if most <= held[tenant] + 1:
            raise ConnectionRefused(f"there are {CONNECTIONS_MAX} connections already", final_frame=_TELL_ALL_FULL)
        names = {each: name_at(each) for each, sender in self._senders.items() if sender.name == top_holder}
        of_name = Counter(names.values())
        max(names, key=lambda each: of_name[names[each]]).abort(_EVICTED)

    def opened(self, connection: Connection) -> None:
        pass

    def received(self, connection: Connection, frames: list[tuple[int, bytes]]) -> None:
        if self._knows_admission or all(kind == MessageType.INSPECT for kind, _ in frames):
            self._inbox.put(self._senders[connection], connection, frames)
        else:
            _refuse(connection, Rejection.ADMISSION_UNKNOWN)

    def closed(self, connection: Connection, reason: str) -> None:
        key = connection.certificate.public_key.raw
        client = self._clients[key]
        self._unflushed.pop(connection, None)
        self._inbox.forget(self._senders.pop(connection), connection)
        self._share_memory()
        client.connections.remove(connection)
        for session in [session for session, at in client.sessions.items() if at is connection]:
            del client.sessions[session]
        if not client.connections:
            del self._clients[key]
        self._on_closed(connection)
        if reason:
            self.closed_for_cause += reason not in (_EVICTED, SILENT, *_TELL_REFUSED)
            self._warning_log.warn(
                f"client {tenant_at(connection)}", "client connection closed", client=name_at(connection), reason=reason
            )

    def _share_memory(self) -> None:
        """Divide the memory for unread answers equally among the members, and then among each member's connections."""
        members = {connection: member_of(sender.name) for connection, sender in self._senders.items()}
        held = Counter(members.values())
        shares = {
            member: min(self._outbound_bytes_max, OUTBOUND_ALL_BYTES_MAX // len(held) // connections)
            for member, connections in held.items()
        }
        for connection, member in members.items():
            connection.waiting_bytes_max = shares[member]


def name_at(connection: Connection) -> str:
    """The certified name of the connection's client, which has the rights."""
    return connection.certificate.subject_identity.name


def tenant_at(connection: Connection) -> str:
    """The tenant of the connection's client, which has the limits and the fair share."""
    return tenant_of(name_at(connection))


def _refuse(connection: Connection, reason: Rejection) -> None:
    connection.send(_TELL_REFUSED[reason])
    connection.flush()
    connection.close(reason)
