"""The links between replicas: each dials every other and sends on the link that it dialled.

Each link carries one direction.  So two replicas that dial each other at once need not agree on one connection, and a
peer that we cannot reach can still reach us.
"""

import ssl
from collections import Counter
from collections.abc import Callable
from typing import Final

from bft.codec import MessageType
from bft.config import Address, ClusterConfig
from bft.net.connection import Link, LinkRefused, LinkSettings
from bft.net.dialer import Dialer
from bft.net.inbox import Inbox, Source
from bft.net.listener import Listener
from bft.net.notices import Notices
from bft_crypto.certificates import Role

INBOUND_ITEMS_MAX: Final = 4096
INBOUND_BYTES_MAX: Final = 16 << 20
OUTBOUND_BYTES_MAX: Final = 32 << 20
_REPLACED: Final = "the peer connected again"


def check_replica(link: Link, cluster: ClusterConfig, own: int) -> int:
    """The replica at the other end, proven by the pinned key.  Raises LinkRefused."""
    subject = link.certificate.subject_identity
    if subject.role is not Role.REPLICA:
        raise LinkRefused(f"{subject.role} {subject.name} is not a replica: this is the replicas' port")
    peer = int(subject.name)
    if peer == own or peer >= len(cluster.replicas):
        raise LinkRefused(f"there is no other replica {peer}")
    if link.certificate.public_key.raw != cluster.replicas[peer].public_key:
        raise LinkRefused(f"replica {peer} shows another key than cluster.toml pins")
    return peer


class _Dialled:
    """The handler of links that we dialled: only a HELLO comes back on them."""

    def __init__(self, network: "PeerNetwork", peer: int) -> None:
        self._network = network
        self._peer = peer

    def admit(self, link: Link) -> None:
        found = check_replica(link, self._network.cluster, self._network.own)
        if found != self._peer:
            raise LinkRefused(f"replica {found} answers where replica {self._peer} was expected")

    def opened(self, link: Link) -> None:
        self._network.dialers[self._peer].opened(link)
        self._network.report_links(self._peer)

    def received(self, link: Link, frames: list[tuple[int, bytes]]) -> None:
        link.close("frames on a link that only we send on")

    def closed(self, link: Link, reason: str) -> None:
        pass  # the dialer waits for the end of its link


class PeerNetwork:
    """All links to and from the other replicas; the handler of those that others dialled."""

    def __init__(
        self,
        cluster: ClusterConfig,
        own: int,
        *,
        listen: Address,
        server_context: ssl.SSLContext,
        client_context: ssl.SSLContext,
        settings: LinkSettings,
        inbox: Inbox,
        notices: Notices,
        follow: Callable[[bytes], None],
        on_linked: Callable[[int], None],
    ) -> None:
        """`follow` gets links to a later epoch, as `Link` says; `on_linked` each peer with links in both directions."""
        self.cluster: Final = cluster
        self.own: Final = own
        self.traffic: Final = settings.traffic
        self._follow = follow
        self._on_linked = on_linked
        self._inbox = inbox
        self._notices = notices
        self._sources = {
            replica.id: Source(
                replica=replica.id,
                key=replica.public_key,
                name=str(replica.id),
                items_max=INBOUND_ITEMS_MAX,
                bytes_max=INBOUND_BYTES_MAX,
            )
            for replica in cluster.replicas
            if replica.id != own
        }
        self._inbound: dict[int, Link] = {}
        self._senders: dict[Link, Source] = {}  # of the inbound links
        self.listener: Final = Listener("peer", listen, server_context, lambda: Link(self, settings), notices)
        self.dialers: Final[dict[int, Dialer]] = {}
        for replica in cluster.replicas:
            if replica.id != own:
                self.dialers[replica.id] = self._dialer(replica.id, replica.peer, client_context, settings)
        self._unflushed = False
        self.unsent: Counter[int] = Counter()  # frames for peers that were not connected
        self.closed_for_cause = 0  # links that sent what no peer of this version sends

    @property
    def sources(self) -> list[Source]:
        """The other replicas, as senders."""
        return list(self._sources.values())

    # --- sending

    def send(self, peer: int, frame: bytes) -> None:
        """Queue a frame for `peer`.  Without a link the frame is lost and counted; the protocol repeats it."""
        dialer = self.dialers.get(peer)
        if dialer is None or dialer.link is None:
            self.unsent[peer] += 1
        else:
            dialer.link.send(frame)
            self._unflushed = True

    def broadcast(self, frame: bytes) -> None:
        """Queue a frame for every other replica."""
        self._unflushed = True
        for peer, dialer in self.dialers.items():
            if dialer.link is None:
                self.unsent[peer] += 1
            else:
                dialer.link.send(frame)

    def flush(self) -> None:
        """Send what is queued."""
        if self._unflushed:
            self._unflushed = False
            for dialer in self.dialers.values():
                if dialer.link is not None:
                    dialer.link.flush()

    def is_connected(self, peer: int) -> bool:
        """Whether there are links in both directions."""
        return self.dialers[peer].link is not None and peer in self._inbound

    def report_links(self, peer: int) -> None:
        """A link to or from this peer was opened."""
        if self.is_connected(peer):
            self._on_linked(peer)

    def is_sending(self, peer: int) -> bool:
        """Whether a frame of `peer` is coming in steadily, or a proposal of `peer` waits here to be read."""
        if peer not in self._inbound:
            return False
        waiting = self._sources[peer].frames
        return self._inbound[peer].is_receiving_steadily or any(f.type == MessageType.PROPOSAL for f in waiting)

    def trouble(self, peer: int) -> str:
        """Why we cannot send to `peer`; empty if we can."""
        return self.dialers[peer].trouble

    def dropped(self, peer: int) -> int:
        """Frames for `peer` that were given up."""
        return self.unsent[peer] + self.dialers[peer].dropped

    def close(self) -> None:
        """Close every link."""
        for link in (*self._inbound.values(), *(d.link for d in self.dialers.values() if d.link is not None)):
            link.close()

    # --- links that others dialled

    def admit(self, link: Link) -> None:
        self._senders[link] = self._sources[check_replica(link, self.cluster, self.own)]

    def opened(self, link: Link) -> None:
        peer = int(link.certificate.subject_identity.name)
        previous = self._inbound.get(peer)
        self._inbound[peer] = link
        if previous is not None:
            previous.abort(_REPLACED)
        if self.dialers[peer].link is None:
            self.dialers[peer].hurry()
        self.report_links(peer)

    def received(self, link: Link, frames: list[tuple[int, bytes]]) -> None:
        self._inbox.put(self._senders[link], link, frames)

    def closed(self, link: Link, reason: str) -> None:
        peer = int(link.certificate.subject_identity.name)
        if self._inbound.get(peer) is link:
            del self._inbound[peer]
        self._inbox.forget(self._senders.pop(link), link)
        if reason:
            self.closed_for_cause += reason != _REPLACED
            self._notices.warn(f"inbound {peer}", "link closed", peer=peer, reason=reason)

    def _dialer(self, peer: int, address: Address, context: ssl.SSLContext, settings: LinkSettings) -> Dialer:
        handler = _Dialled(self, peer)
        return Dialer(peer, address, context, lambda: Link(handler, settings, follow=self._follow), self._notices)
