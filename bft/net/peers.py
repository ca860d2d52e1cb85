"""The connections between replicas: each replica dials every peer and sends only on the dialled connections.

Each connection carries one direction.  So two replicas that dial each other at once need not agree on a connection, and
a replica can still receive from a peer that the replica cannot dial.
"""

import ssl
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from bft.config import Address, ClusterConfig
from bft.net.connection import Connection, ConnectionRefused, ConnectionSettings
from bft.net.dialer import Dialer
from bft.net.heartbeat import SILENT
from bft.net.inbox import Inbox, Sender
from bft.net.listener import Listener
from bft.net.warning_log import WarningLog
from bft_crypto.certificates import Role

INBOUND_ITEMS_MAX: Final = 4096
INBOUND_BYTES_MAX: Final = 16 << 20
OUTBOUND_BYTES_MAX: Final = 32 << 20
_REPLACED: Final = "the peer connected again"


def check_replica(connection: Connection, cluster: ClusterConfig, own: int) -> int:
    """The replica at the other end, proven by the pinned key.  Raises ConnectionRefused."""
    subject = connection.certificate.subject_identity
    if subject.role is not Role.REPLICA:
        raise ConnectionRefused(f"{subject.role} {subject.name} is not a replica: this is the replicas' port")
    peer = cluster.replica_of(connection.certificate)
    if peer is None or peer == own:
        raise ConnectionRefused(f"the members pinned the key of {subject.uri} for no other replica")
    return peer


class _OutboundHandler:
    """The handler of outbound connections, on which the peer sends only a HELLO and HEARTBEATs."""

    def __init__(self, network: "PeerNetwork", peer: int) -> None:
        self._network = network
        self._peer = peer

    def admit(self, connection: Connection) -> None:
        found = check_replica(connection, self._network.cluster, self._network.own)
        if found != self._peer:
            raise ConnectionRefused(f"replica {found} answers where replica {self._peer} was expected")

    def opened(self, connection: Connection) -> None:
        self._network.dialers[self._peer].opened(connection)
        self._network.report_connections(self._peer)

    def received(self, connection: Connection, frames: list[tuple[int, bytes]]) -> None:
        connection.close("frames on a send-only connection")

    def closed(self, connection: Connection, reason: str) -> None:
        pass  # the dialer waits for the end of the connection


class PeerNetwork:
    """All connections to and from the other replicas; also the handler of inbound connections."""

    def __init__(
        self,
        cluster: ClusterConfig,
        own: int,
        *,
        listen: Address,
        server_context: Callable[[], ssl.SSLContext],
        client_contexts: Callable[[], Sequence[ssl.SSLContext]],
        settings: ConnectionSettings,
        inbox: Inbox,
        warning_log: WarningLog,
        follow: Callable[[bytes], None],
        on_connected: Callable[[int], None],
    ) -> None:
        """`follow` gets epoch-change proofs; `on_connected` gets each peer that is connected in both directions."""
        self.cluster: Final = cluster
        self.own: Final = own
        self.traffic: Final = settings.traffic
        self._on_connected = on_connected
        self._inbox = inbox
        self._warning_log = warning_log
        self._sources = {
            replica.id: Sender(
                replica=replica.id,
                name=str(replica.id),
                items_max=INBOUND_ITEMS_MAX,
                bytes_max=INBOUND_BYTES_MAX,
            )
            for replica in cluster.replicas
            if replica.id != own
        }
        self._inbound: dict[int, Connection] = {}
        self._senders: dict[Connection, Sender] = {}  # of the inbound connections
        self.listener: Final = Listener("peer", listen, server_context, lambda: Connection(self, settings), warning_log)
        self.dialers: Final[dict[int, Dialer]] = {}
        for replica in cluster.replicas:
            if replica.id != own:
                connect = partial(Connection, _OutboundHandler(self, replica.id), settings, follow=follow)
                self.dialers[replica.id] = Dialer(replica.id, replica.peer, client_contexts, connect, warning_log)
        self.unsent: Counter[int] = Counter()  # frames for peers that were not connected
        self.closed_for_cause = 0  # connections closed for input that no peer of this version sends

    @property
    def sources(self) -> list[Sender]:
        """The other replicas, as senders."""
        return list(self._sources.values())

    # --- sending

    def send(self, peer: int, frame: bytes) -> None:
        """Queue a frame for `peer`. Without a connection the frame is dropped and counted; the protocol retransmits."""
        dialer = self.dialers.get(peer)
        if dialer is None or dialer.connection is None:
            self.unsent[peer] += 1
        else:
            dialer.connection.send(frame)

    def broadcast(self, frame: bytes) -> None:
        """Queue a frame for every other replica."""
        for peer in self.dialers:
            self.send(peer, frame)

    def flush(self) -> None:
        """Send the queued frames."""
        for dialer in self.dialers.values():
            if dialer.connection is not None:
                dialer.connection.flush()

    def is_connected(self, peer: int) -> bool:
        """Whether there are connections in both directions."""
        return self.dialers[peer].connection is not None and peer in self._inbound

    def report_connections(self, peer: int) -> None:
        """A connection to or from this peer was opened."""
        if self.is_connected(peer):
            self._on_connected(peer)

    def backlog_ns(self, peers: int) -> int:
        """How long frames of so many peers have waited here unread, apart from delays that the senders caused."""
        now_ns = time.monotonic_ns()
        waits_ns = [now_ns - source.frames[0].waits_since_ns for source in self._sources.values() if source.frames]
        return max(0, sorted(waits_ns)[-peers]) if len(waits_ns) >= peers else 0

    def last_error(self, peer: int) -> str:
        """Why there is no outbound connection to `peer`; empty while connected."""
        return self.dialers[peer].last_error

    def dropped(self, peer: int) -> int:
        """Frames for `peer` that were given up."""
        return self.unsent[peer] + self.dialers[peer].dropped

    def close(self) -> None:
        """Close every connection."""
        for connection in (
            *self._inbound.values(),
            *(d.connection for d in self.dialers.values() if d.connection is not None),
        ):
            connection.close()

    # --- inbound connections

    def admit(self, connection: Connection) -> None:
        self._senders[connection] = self._sources[check_replica(connection, self.cluster, self.own)]

    def opened(self, connection: Connection) -> None:
        peer = check_replica(connection, self.cluster, self.own)
        previous = self._inbound.get(peer)
        self._inbound[peer] = connection
        if previous is not None:
            previous.abort(_REPLACED)
        if self.dialers[peer].connection is None:
            self.dialers[peer].hurry()
        self.report_connections(peer)

    def received(self, connection: Connection, frames: list[tuple[int, bytes]]) -> None:
        self._inbox.put(self._senders[connection], connection, frames)

    def closed(self, connection: Connection, reason: str) -> None:
        peer = check_replica(connection, self.cluster, self.own)
        if self._inbound.get(peer) is connection:
            del self._inbound[peer]
        self._inbox.forget(self._senders.pop(connection), connection)
        if reason:
            self.closed_for_cause += reason not in (_REPLACED, SILENT)
            self._warning_log.warn(f"inbound {peer}", "connection closed", peer=peer, reason=reason)
