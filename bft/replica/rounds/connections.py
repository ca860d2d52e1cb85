"""A replica's open connections: admitting them, replacing them, and routing answers to them.

Each replica dials every peer and sends only on the connections that it dialled.  Two replicas that dial each other
simultaneously therefore need not agree on a connection, and a replica can still receive from a peer that it cannot
dial.

A replica listens to one inbound connection of each peer.  Further ones wait; see `bft.replica.rounds.standbys`.
"""

from collections import OrderedDict
from collections.abc import Callable, Collection, Mapping
from typing import Final

from bft.common.codec import Limits
from bft.common.net.remote import Remote
from bft.consensus.effects import EVERY_CLIENT
from bft.consensus.events import ClientGone, Connected, Event, Unreachable
from bft.governance.ports import RevokedCertificates
from bft.protocol.messages import ClientKey, Refusal, ReplicaId
from bft.protocol.rejections import Rejection
from bft.replica.rounds.accounts import OUTGOING, STANDBYS_MAX, AccountedConnection, Accounts
from bft.replica.rounds.ports import Ports, Transport
from bft.replica.rounds.standbys import Standbys
from bft_crypto.certificates import Role
from bft_crypto.cutoffs import Holder, Validity

CONNECTIONS_PER_CLIENT_MAX: Final = 64  # the default session limit: a connection for each process of a pool
REPLACED: Final = "replaced by another connection with the same replica's key"
EVICTED: Final = "evicted because the replica reached a resource limit and this tenant was using the most"
_SESSIONS_PER_CLIENT_MAX: Final = 256  # answers to further sessions go to all connections of the client


class _Client:
    """The connections and sessions that belong to one client key."""

    __slots__ = ("connections", "sessions")

    def __init__(self) -> None:
        self.connections: list[AccountedConnection] = []
        self.sessions: OrderedDict[int, AccountedConnection] = OrderedDict()  # where each session last sent from


class Connections:
    """The handler for all transports that have completed their greeting.

    While the replica does not know which clients are admitted, it serves only the status and BEGIN, and only to
    administrators that were admitted in its last known state.
    """

    def __init__(self, own: ReplicaId, limits: Limits, ports: Ports, post: Callable[[Event], None]) -> None:
        """`post` is called to queue an event for the core."""
        self._clock = ports.clock
        self._encode = ports.encode
        self._post = post
        peers = [peer for peer in range(limits.n) if peer != own]
        self.accounts: Final = Accounts(peers, limits, ports, lambda each: self.close(each, EVICTED))
        self.inbound: Final[dict[ReplicaId, AccountedConnection]] = {}
        self.outbound: Final[dict[ReplicaId, AccountedConnection]] = {}
        self.standbys: Final = {peer: Standbys() for peer in peers}
        self._lost: set[ReplicaId] = set()  # the peers whose outbound connection has closed since their last refusal
        self._open: dict[Transport, AccountedConnection] = {}
        self._clients: dict[ClientKey, _Client] = {}
        self._revoked: Mapping[bytes, RevokedCertificates] = {}
        self.knows_admitted = True

    @property
    def of_clients(self) -> list[AccountedConnection]:
        """All connections of clients and administrators."""
        return [connection for client in self._clients.values() for connection in client.connections]

    def crowded_identities(self) -> dict[str, int]:
        """Return the number of connections of each client key that is above 90 % of its limit, by the client's name."""
        return {
            client.connections[0].remote.subject.name: len(client.connections)
            for client in self._clients.values()
            if 10 * len(client.connections) > 9 * CONNECTIONS_PER_CLIENT_MAX
        }

    def is_connected(self, peer: ReplicaId) -> bool:
        """Check whether this replica is connected to `peer` in both directions."""
        return peer in self.inbound and peer in self.outbound

    def wire_version(self, peer: ReplicaId) -> int | None:
        """Return the wire version of the outbound connection to `peer`, or None if there is no such connection."""
        connection = self.outbound.get(peer)
        return None if connection is None else connection.transport.wire_version

    # --- called by the transports

    def on_open(self, transport: Transport) -> None:
        peer = transport.remote.replica
        if peer is None:
            self._open_client(transport)
            return
        standbys = self.standbys[peer]
        is_inbound = transport.dialled is None
        must_wait = is_inbound and peer in self.inbound
        if must_wait and len(standbys.connections) >= STANDBYS_MAX:
            self.close(standbys.connections[0], REPLACED)
        if not is_inbound and peer in self.outbound:
            self.close(self.outbound[peer], REPLACED)
        if connection := self.accounts.open(transport):
            self._open[transport] = connection
            if must_wait:
                standbys.add(connection, self._clock.monotonic_ns())
            else:
                self._use(peer, connection)

    def on_readable(self, transport: Transport) -> None:
        if connection := self._open.get(transport):
            connection.readable_ns = self._clock.monotonic_ns()
            self.accounts.make_ready(connection)

    def on_written(self, transport: Transport) -> None:
        """Update the connection's account after the number of unsent bytes in its transport has changed."""
        connection = self._open.get(transport)
        if connection is None:
            return
        if grown := transport.unsent_bytes - connection.unsent_bytes:
            connection.unsent_bytes += grown
            self.accounts.add(connection, OUTGOING, grown)

    def on_closed(self, transport: Transport) -> None:
        """Forget a connection and its unhandled frames.  It is safe to call this more than once."""
        connection = self._open.pop(transport, None)
        if connection is None:
            return
        self.accounts.close(connection)
        remote = connection.remote
        if remote.replica is not None:
            self._forget(remote.replica, connection)
            return
        client = self._clients[remote.key]
        client.connections.remove(connection)
        for session in [session for session, at in client.sessions.items() if at is connection]:
            del client.sessions[session]
        if not client.connections:
            del self._clients[remote.key]
            self._post(ClientGone(remote.key, connection.account.name))

    def on_dial_refused(self, peer: ReplicaId) -> None:
        """Tell the core, once for each lost connection, that nothing listens on a peer's port any more.

        A peer that has not been connected in this epoch is not reported, because it may still be starting.
        """
        if peer in self._lost:
            self._lost.remove(peer)
            self._post(Unreachable(peer))

    # --- choosing among a peer's connections

    def on_echo(self, peer: ReplicaId, connection: AccountedConnection, sent_ns: int) -> None:
        """Listen to `connection`, which was the first to echo the probe that this replica sent at `sent_ns`."""
        if connection is not self.inbound.get(peer):
            self._promote(peer, connection)
        self.standbys[peer].rule_out_before(sent_ns)

    def _promote(self, peer: ReplicaId, standby: AccountedConnection) -> None:
        replaced = self.inbound.get(peer)
        self.standbys[peer].discard(standby)
        self._use(peer, standby)
        if replaced is not None:
            self.close(replaced, REPLACED)

    def _use(self, peer: ReplicaId, connection: AccountedConnection) -> None:
        side = self.inbound if connection.transport.dialled is None else self.outbound
        side[peer] = connection
        if self.is_connected(peer):
            self._post(Connected(peer))

    def _forget(self, peer: ReplicaId, closed: AccountedConnection) -> None:
        self.standbys[peer].discard(closed)
        if closed is self.outbound.get(peer):
            del self.outbound[peer]
            self._lost.add(peer)
        if closed is self.inbound.get(peer):
            del self.inbound[peer]
            if successor := self.standbys[peer].successor():
                self._promote(peer, successor)

    # --- admission

    def _open_client(self, transport: Transport) -> None:
        remote = transport.remote
        client = self._clients.get(remote.key) or _Client()
        if reason := self._refusal(remote):
            self.refuse(transport, reason)
            return
        if len(client.connections) >= CONNECTIONS_PER_CLIENT_MAX:
            self.refuse(transport, Rejection.CLIENT_CONNECTIONS)
            return
        connection = self.accounts.open(transport)
        if connection is None:
            self.refuse(transport, Rejection.ALL_CONNECTIONS)
            return
        client.connections.append(connection)
        self._clients[remote.key] = client
        self._open[transport] = connection

    def admit_by(self, revoked: Mapping[bytes, RevokedCertificates], *, is_known: bool) -> None:
        """Start refusing the certificates that their CA has revoked.  `revoked` is keyed by the CA's public key.

        Open connections that use such a certificate are told the reason and closed.  If `is_known` is false, the
        replica no longer knows which clients are admitted, and closes all client connections so that no watch or
        backup continues.
        """
        if revoked is self._revoked and is_known == self.knows_admitted:
            return
        self._revoked = revoked
        self.knows_admitted = is_known
        for connection in self.of_clients:
            reason = self._refusal(connection.remote) if is_known else Rejection.ADMISSION_UNKNOWN
            if reason:
                self.refuse(connection.transport, reason)

    def _refusal(self, remote: Remote) -> Rejection | None:
        """Return the reason for refusing a client with this valid certificate, or None if it is admitted."""
        is_revoked = self._is_revoked(remote)
        if not self.knows_admitted:  # do not report REVOKED, which the client would treat as final
            return None if remote.subject.role is Role.ADMIN and not is_revoked else Rejection.ADMISSION_UNKNOWN
        return Rejection.REVOKED if is_revoked else None

    def _is_revoked(self, remote: Remote) -> bool:
        """Check the issuer's list.  Cutoffs apply under every version, because no result depends on a connection."""
        listed = self._revoked.get(remote.authority)
        if listed is None:
            return False
        holder = Holder(remote.subject.name, remote.key, remote.subject.role is Role.ADMIN)
        validity = Validity.of(remote.not_before, remote.not_after)
        if remote.serial in listed.serials or listed.cutoffs.ban(holder, validity):
            return True
        return listed.cutoffs.revoke(holder, validity, time_ns=self._clock.time_ns())

    def refuse(self, transport: Transport, reason: Rejection) -> None:
        """Send a REFUSAL that refers to no particular request, and close the client's connection."""
        transport.send(self._encode(Refusal(0, 0, reason)))
        transport.close(reason)
        self.on_closed(transport)

    def close(self, connection: AccountedConnection, reason: str = "") -> None:
        connection.transport.close(reason)
        self.on_closed(connection.transport)

    def close_all(self) -> None:
        for connection in tuple(self._open.values()):
            self.close(connection)

    # --- routing answers

    def remember(self, session: int, connection: AccountedConnection) -> None:
        """Route the session's answers to `connection` from now on."""
        sessions = self._clients[connection.remote.key].sessions
        if sessions.get(session) is not connection:
            sessions[session] = connection
            if len(sessions) > _SESSIONS_PER_CLIENT_MAX:
                sessions.popitem(last=False)

    def on_registered(self, client: ClientKey, nonce: int, session: int) -> None:
        """Route a new session's answers to the connection that sent the registration, if this replica received it."""
        known = self._clients.get(client)
        if known is None:
            return
        if connection := known.sessions.get(nonce):
            self.remember(session, connection)

    def route(self, client: ClientKey, session: int) -> Collection[AccountedConnection]:
        """Return the connections on which to answer a session.

        This is the connection that the session used last or, if that is unknown, all connections of the client.
        The result is a copy, because making room for an answer can evict one of these connections.
        """
        known = self._clients.get(client)
        if known is None or not self.knows_admitted:
            return self.of_clients if client == EVERY_CLIENT and self.knows_admitted else ()
        connection = known.sessions.get(session)
        return tuple(known.connections) if connection is None else (connection,)
