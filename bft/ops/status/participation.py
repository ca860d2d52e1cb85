"""Determines which replicas vote, as defined in `bft.protocol.voting`, and which of them the cluster can rely on."""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from bft.common.config.status import PeerLink, ReportedStatus
from bft.ops.status.observation import CONNECTION_TIMEOUT_S, Observation, answers
from bft.protocol.parameters import SECOND, Parameters
from bft.protocol.quorum import Quorums
from bft.protocol.voting import ClockLead, Obstacle

_SILENT_MS: Final = 3000  # six probes


@dataclass(frozen=True, slots=True, kw_only=True)
class Participation:
    """How each replica takes part.  Each of the last four sets is a subset of the one before."""

    obstacles: dict[int, Obstacle | None]  #: of each replica that answers
    convicted: set[int]  #: proven faulty
    broken: set[frozenset[int]]  #: the pairs that cannot work together, because of their link or their clocks
    view: int | None  #: the view in which the most replicas are active
    ordering: set[int]  #: in that view, and connected to a quorum; these may be lagging
    voting: set[int]
    sound: set[int]  #: not proven faulty, not diverged, and with room on their disks
    reliable: set[int]  #: without a broken pair among them

    def works_with_all(self, replica: int) -> bool:
        """Check whether a replica votes, and can work with every other replica that does."""
        return replica in self.voting and replica not in _broken_among(self.voting, self.broken)


def participation_of(observations: Sequence[Observation], parameters: Parameters) -> Participation:
    """Combine one observation of each replica.  Liars cannot make a correct replica look unsound."""
    quorums = Quorums.of(parameters.n)
    statuses = answers(observations)
    obstacles = {status.id: status.obstacle for status in statuses}
    convicted = {proof.accused for o in observations for proof in o.proofs}
    broken = _broken_pairs(statuses, parameters)
    # A planned view change is no obstacle.
    working = [status for status in statuses if status.active or status.obstacle is None]
    views = Counter(status.view for status in working if not status.recovery_state)
    view = max(views, key=lambda each: (views[each], each), default=None)

    prevented = {replica for replica, obstacle in obstacles.items() if obstacle and obstacle.prevents_ordering}
    in_view = {status.id for status in statuses if status.view == view} - prevented
    spare = len(in_view) - quorums.quorum
    ordering = in_view - {replica for replica, count in _broken_among(in_view, broken).items() if count > spare}
    voting = {replica for replica in ordering if obstacles[replica] is None}

    sound = voting - convicted - _diverged(statuses, quorums)
    with_room = sound - {status.id for status in statuses if status.disk.space_low}
    if len(with_room) >= quorums.quorum:  # otherwise writes are refused already, and a stop makes that no worse
        sound = with_room

    # With a broken link between 1 and 2, all four replicas hear a quorum, but neither 0 nor 3 may stop.
    reliable = set(sound)
    while counts := _broken_among(reliable, broken):
        reliable.remove(counts.most_common(1)[0][0])
    return Participation(
        obstacles=obstacles,
        convicted=convicted,
        broken=broken,
        view=view,
        ordering=ordering,
        voting=voting,
        sound=sound,
        reliable=reliable,
    )


def _diverged(statuses: Sequence[ReportedStatus], quorums: Quorums) -> set[int]:
    """Return the replicas whose state so many others contradict that it cannot be part of a stable checkpoint."""
    rooted = [status for status in statuses if status.state_root]
    diverged = set()
    for status in rooted:
        roots = [other.state_root for other in rooted if other.last_executed == status.last_executed]
        if len(roots) - roots.count(status.state_root) > quorums.n - quorums.quorum:
            diverged.add(status.id)
    return diverged


def _broken_pairs(statuses: Sequence[ReportedStatus], parameters: Parameters) -> set[frozenset[int]]:
    pairs = set()
    for status in statuses:
        peers = [peer.id for peer in status.peers if is_broken(peer)]
        peers += [peer for peer, lead in _leads(status, statuses).items() if lead.exceeds(parameters.clock_bound_ns)]
        pairs |= {frozenset((status.id, peer)) for peer in peers}
    return pairs


def is_broken(link: PeerLink) -> bool:
    """Check whether a connection is missing, or is open but delivers nothing."""
    return not link.connected or link.silent_ms >= _SILENT_MS


def _broken_among(replicas: set[int], broken: Collection[frozenset[int]]) -> Counter[int]:
    """Count each replica's broken links to the other `replicas`."""
    return Counter([end for link in broken if link <= replicas for end in link])


def _leads(status: ReportedStatus, everyone: Sequence[ReportedStatus]) -> dict[int, ClockLead]:
    error_ns = int(CONNECTION_TIMEOUT_S * SECOND)  # the replicas did not all answer at the same moment
    leads = {}
    for other in everyone:
        if status.time is not None and other.time is not None:
            lead_ns = int((other.time - status.time) * SECOND)
            leads[other.id] = ClockLead(lead_ns - error_ns, lead_ns + error_ns)
    return leads
