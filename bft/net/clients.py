"""The clients' port: admits clients, and finds the link for each answer."""

import ssl
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable
from typing import Final

from bft.codec import encode_frame
from bft.config import Address
from bft.core.effects import Rejection
from bft.governance.administrators import CA_DECIDES, Administrators
from bft.net.connection import ALL_HAVE_TOO_MANY, CLIENT_HAS_TOO_MANY, Link, LinkRefused, LinkSettings
from bft.net.inbox import Inbox, Source
from bft.net.listener import Listener
from bft.net.notices import Notices
from bft.protocol.messages import Refusal
from bft_crypto.certificates import Certificate, Role

LINKS_MAX: Final = 512
LINKS_PER_CLIENT_MAX: Final = 64  # as many as it may have sessions, by default: one each for a pool of processes
INBOUND_ITEMS_MAX: Final = 512
INBOUND_BYTES_MAX: Final = 1 << 20
OUTBOUND_BYTES_MAX: Final = 8 << 20  # of one link, when there are few links
OUTBOUND_ALL_BYTES_MAX: Final = 32 << 20
_LARGE_BYTES: Final = 4096
_SENDING_NS: Final = 5  # a byte, to encrypt and to copy, which happens later
_GAVE_WAY: Final = "all places are taken, and this client had most of them"
_SHUT_OUT: Final = {  # why a certificate is refused, and what its holder is told
    reason: encode_frame(Refusal(0, 0, reason)) for reason in (Rejection.REVOKED, Rejection.NOT_ADMITTED)
}
_TELL_CLIENT_FULL: Final = encode_frame(Refusal(0, 0, CLIENT_HAS_TOO_MANY))
_TELL_ALL_FULL: Final = encode_frame(Refusal(0, 0, ALL_HAVE_TOO_MANY))
_SESSIONS_PER_CLIENT_MAX: Final = 256  # answers to further sessions go to all links of the client


class _Client:
    """One identity, with all its links."""

    __slots__ = ("links", "name", "sessions", "source")

    def __init__(self, key: bytes, name: str) -> None:
        self.name: Final = name
        self.source: Final = Source(
            replica=None, key=key, name=name, items_max=INBOUND_ITEMS_MAX, bytes_max=INBOUND_BYTES_MAX
        )
        self.links: list[Link] = []
        self.sessions: OrderedDict[int, Link] = OrderedDict()  # where each session last sent from


class ClientPort:
    """All links of clients and administrators."""

    def __init__(
        self,
        *,
        listen: Address,
        server_context: ssl.SSLContext,
        settings: LinkSettings,
        inbox: Inbox,
        notices: Notices,
        on_closed: Callable[[Link], None],
    ) -> None:
        self.traffic: Final = settings.traffic
        self._settings = settings
        self._outbound_bytes_max: Final = settings.waiting_bytes_max
        self._inbox = inbox
        self._notices = notices
        self._on_closed = on_closed  # of an admitted link
        self._clients: dict[bytes, _Client] = {}
        self._links = 0
        self._unflushed: dict[Link, None] = {}
        self._revoked: frozenset[int] = frozenset()
        self._administrators = CA_DECIDES
        self.listener: Final = Listener("client", listen, server_context, lambda: Link(self, settings), notices)
        self.closed_for_cause = 0  # links that sent what no client of this version sends

    def __len__(self) -> int:
        return self._links

    # --- answering

    def remember(self, client: bytes, session: int, link: Link) -> None:
        """Answers to this session go to this link from now on."""
        known = self._clients.get(client)
        if known is None or link not in known.links:
            return
        sessions = known.sessions
        if sessions.get(session) is not link:
            sessions[session] = link
            if len(sessions) > _SESSIONS_PER_CLIENT_MAX:
                sessions.popitem(last=False)

    def link_of(self, client: bytes, session: int) -> Link | None:
        """The link on which the session sent last; None if there is none or it is closed."""
        known = self._clients.get(client)
        return None if known is None else known.sessions.get(session)

    def route(self, client: bytes, session: int) -> Iterable[Link]:
        """The links for an answer to this session: the one that it sent on last, or all links of the client."""
        known = self._clients.get(client)
        if known is None:
            return ()
        link = known.sessions.get(session)
        return known.links if link is None else (link,)

    def is_connected(self, client: bytes) -> bool:
        """Whether the client has a link here.  Otherwise nobody needs to encode its answers."""
        return client in self._clients

    def send(self, client: bytes, session: int, frame: bytes) -> None:
        """Queue an answer to a session, if its client is still connected."""
        for link in self.route(client, session):
            self.send_on(link, frame)

    def send_on(self, link: Link, frame: bytes) -> None:
        """Queue an answer on one link."""
        if len(frame) >= _LARGE_BYTES:
            self._inbox.charge(link.certificate.subject_identity.name, len(frame) * _SENDING_NS)
        link.send(frame)
        self._unflushed[link] = None

    def tell_all(self, frame: bytes) -> None:
        """Send a frame on every link."""
        for client in self._clients.values():
            for link in client.links:
                self.send_on(link, frame)
        self.flush()

    def flush(self) -> None:
        """Send what is queued."""
        if self._unflushed:
            for link in self._unflushed:
                link.flush()
            self._unflushed.clear()

    def shut_out(self, revoked: frozenset[int], administrators: Administrators) -> None:
        """Refuse links with these certificates, or that the administrators do not admit, from now on.

        Tell the clients on open ones why, and close them.
        """
        if revoked is self._revoked and administrators is self._administrators:
            return
        self._revoked, self._administrators = revoked, administrators
        for link in [link for client in self._clients.values() for link in client.links]:
            if reason := self._refusal(link.certificate):
                link.send(_SHUT_OUT[reason])
                link.flush()
                link.close(reason)

    def _refusal(self, certificate: Certificate) -> Rejection | None:
        """Why a client with this valid certificate is shut out, or None."""
        if certificate.serial in self._revoked:
            return Rejection.REVOKED
        subject = certificate.subject_identity
        is_administrator = subject.role is Role.ADMIN
        key = certificate.public_key.raw
        is_in = self._administrators.admits(subject.name, key, is_administrator=is_administrator)
        return None if is_in else Rejection.NOT_ADMITTED

    def close(self) -> None:
        """Close every link."""
        for client in tuple(self._clients.values()):
            for link in tuple(client.links):
                link.close()

    # --- the handler of every link

    def admit(self, link: Link) -> None:
        subject = link.certificate.subject_identity
        if subject.role not in (Role.CLIENT, Role.ADMIN):
            raise LinkRefused(f"{subject.role} {subject.name} is no client: this is the clients' port")
        if reason := self._refusal(link.certificate):
            raise LinkRefused(f"{subject.role} {subject.name}: {reason}", last_words=_SHUT_OUT[reason])
        known = self._clients.get(link.certificate.public_key.raw)
        held = 0 if known is None else len(known.links)
        if held >= LINKS_PER_CLIENT_MAX:
            raise LinkRefused(
                f"{subject.role} {subject.name} has {LINKS_PER_CLIENT_MAX} connections already",
                last_words=_TELL_CLIENT_FULL,
            )
        if self._links >= LINKS_MAX:
            self._make_room(subject.name)
        self._count(1)
        key = link.certificate.public_key.raw
        client = self._clients.setdefault(key, known or _Client(key, subject.name))
        client.links.append(link)

    def _make_room(self, name: str) -> None:
        """All places are taken: let the name with most connections give one up, or raise LinkRefused."""
        held: Counter[str] = Counter()
        for client in self._clients.values():
            held[client.name] += len(client.links)
        greediest, most = held.most_common(1)[0]
        if most <= held[name] + 1:
            raise LinkRefused(f"there are {LINKS_MAX} connections already", last_words=_TELL_ALL_FULL)
        next(client for client in self._clients.values() if client.name == greediest).links[0].abort(_GAVE_WAY)

    def opened(self, link: Link) -> None:
        pass

    def received(self, link: Link, frames: list[tuple[int, bytes]]) -> None:
        self._inbox.put(self._clients[link.certificate.public_key.raw].source, link, frames)

    def closed(self, link: Link, reason: str) -> None:
        key = link.certificate.public_key.raw
        client = self._clients[key]
        self._count(-1)
        self._unflushed.pop(link, None)
        self._on_closed(link)
        self._inbox.forget(client.source, link)
        client.links.remove(link)
        for session in [session for session, at in client.sessions.items() if at is link]:
            del client.sessions[session]
        if not client.links:
            del self._clients[key]
        if reason:
            self.closed_for_cause += reason not in (_GAVE_WAY, *_SHUT_OUT)
            self._notices.warn(f"client {client.name}", "client link closed", client=client.name, reason=reason)

    def _count(self, links: int) -> None:
        """Count links, and share the memory for unread answers equally among them."""
        self._links += links
        share = OUTBOUND_ALL_BYTES_MAX // max(self._links, 1)
        self._settings.waiting_bytes_max = min(self._outbound_bytes_max, share)
