"""Learning from PROBE messages whether each peer votes, how long a round trip takes, and how its clock differs.

Readiness, the status and a backup's patience with the primary depend on this.  Probes are sent periodically and are
never answered, so a peer cannot cause traffic with them.  Instead, each probe echoes the peer's latest stamp, plus the
time for which it was held, as RTCP does (RFC 3550 §6.4.1).  A faulty peer can only misreport itself and its own link.

A probe cannot have been under way for longer than the round trip.  A delay therefore widens the bounds on the peer's
clock, but never makes a correct clock look wrong.
"""

from collections import deque
from statistics import median_low
from typing import Final, NamedTuple

from bft.codec import Probe, introduced_in
from bft.core.quorum import Quorums
from bft.protocol.messages import ReplicaId
from bft.protocol.parameters import MS
from bft.protocol.voting import ClockLead
from bft.rounds.accounts import OUTGOING, AccountedConnection
from bft.rounds.clock import Clock
from bft.rounds.connections import Connections
from bft.rounds.outgoing import Outgoing

PROBE_INTERVAL_NS: Final = 500 * MS
_MEASURED: Final = 5  # round trips to each peer


class Heard(NamedTuple):
    """The latest probe of a peer."""

    probe: Probe
    connection: AccountedConnection
    arrived_ns: int  # monotonic
    round_trip_ns: int | None  # None if the peer had not heard from this replica yet


class Prober:
    """Sends this replica's probes, and keeps the latest probe of each peer."""

    def __init__(self, connections: Connections, outgoing: Outgoing, clock: Clock) -> None:
        self._connections: Final = connections
        self._outgoing: Final = outgoing
        self._clock: Final = clock
        self._heard: dict[ReplicaId, Heard] = {}
        self._round_trips_ns: dict[ReplicaId, deque[int]] = {}

    def send(self, *, votes: bool) -> None:
        """Probe each peer that supports it, without waiting for a round or for the disk."""
        for peer, connection in list(self._connections.outbound.items()):
            now_ns = self._clock.monotonic_ns()
            heard = self.heard.get(peer)
            probe = Probe(
                sent_ns=now_ns,
                echo_ns=0 if heard is None else heard.probe.sent_ns,
                held_ns=0 if heard is None else now_ns - heard.arrived_ns,
                wall_ns=max(0, self._clock.time_ns()),
                votes=votes,
            )
            is_supported = connection.transport.wire_version >= introduced_in(probe)
            if is_supported and self._connections.accounts.has_room(connection.account, OUTGOING):
                self._outgoing.answer_at_once(connection, probe)
        self._outgoing.flush()

    def on_probe(self, sender: ReplicaId, probe: Probe, connection: AccountedConnection) -> None:
        now_ns = self._clock.monotonic_ns()
        round_trip_ns = None
        if 0 < probe.echo_ns <= now_ns:
            round_trip_ns = max(0, now_ns - probe.echo_ns - probe.held_ns)
            self._round_trips_ns.setdefault(sender, deque(maxlen=_MEASURED)).append(round_trip_ns)
        self._heard[sender] = Heard(probe, connection, now_ns, round_trip_ns)

    @property
    def heard(self) -> dict[ReplicaId, Heard]:
        """The probes that arrived on open connections.  A peer that reconnects may run a release without probes."""
        return {peer: heard for peer, heard in self._heard.items() if heard.connection.is_open}

    def round_trip_ns(self, quorums: Quorums) -> int:
        """Return the usual round trip to the (f + 1)-th farthest peer, which f liars cannot inflate; 0 if unknown."""
        usual_ns = [median_low(recent_ns) for recent_ns in self._round_trips_ns.values()]
        return quorums.vouched(usual_ns) if len(usual_ns) >= quorums.weak else 0

    def clock_leads(self) -> list[ClockLead]:
        """Return how far the peers' wall clocks are ahead.  A step of the local clock shows immediately."""
        before_ns = self._clock.monotonic_ns()
        wall_ns = self._clock.time_ns()
        pause_ns = self._clock.monotonic_ns() - before_ns
        leads = []
        for heard in self.heard.values():
            if heard.round_trip_ns is not None:
                least_ns = heard.probe.wall_ns + (before_ns - heard.arrived_ns) - wall_ns
                leads.append(ClockLead(least_ns, least_ns + heard.round_trip_ns + pause_ns))
        return leads
