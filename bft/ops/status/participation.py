"""Determines which replicas vote, as defined in `bft.protocol.voting`, and which of them the cluster can rely on."""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from bft.config.status import PeerLink, ReplicaStatus
from bft.core.quorum import Quorums
from bft.ops.status.observation import CONNECTION_TIMEOUT_S, Observation, answers
from bft.protocol.parameters import SECOND, Parameters
from bft.protocol.voting import ClockLead, Obstacle, is_clock_wrong

_SILENT_MS: Final = 3000  # six probes


@dataclass(frozen=True, slots=True)
class Participation:
    """How each replica takes part.  `reliable` is a subset of `voting`, which is a subset of `ordering`."""

    obstacles: dict[int, Obstacle | None]  #: of each replica that answers
    convicted: set[int]  #: proven faulty
    view: int | None  #: the view in which the most replicas are active
    ordering: set[int]  #: in that view, and connected to a quorum; these may be lagging
    voting: set[int]
    reliable: set[int]  #: not proven faulty, and all connected to each other


def participation_of(observations: Sequence[Observation], parameters: Parameters) -> Participation:
    """Combine one observation of each replica.  A liar can exclude only itself, or one peer in its place."""
    quorums = Quorums.of(parameters.n)
    statuses = answers(observations)
    obstacles = {status.id: _obstacle(status, statuses, parameters) for status in statuses}
    views = Counter(status.view for status in statuses if status.active and not status.recovery_state)
    view = max(views, key=lambda each: (views[each], each), default=None)
    prevented = {replica for replica, obstacle in obstacles.items() if obstacle and obstacle.prevents_ordering}
    ordering = {status.id for status in statuses if status.view == view} - prevented
    broken = {frozenset((status.id, peer.id)) for status in statuses for peer in status.peers if is_broken(peer)}
    cut_off = {
        each for each, count in _broken_among(ordering, broken).items() if len(ordering) - count < quorums.quorum
    }
    ordering -= cut_off
    voting = {replica for replica in ordering if obstacles[replica] is None}
    convicted = {proof.accused for o in observations for proof in o.proofs}
    # With a broken link between 1 and 2, all four replicas hear a quorum, but neither 0 nor 3 may stop.
    reliable = voting - convicted
    while counts := _broken_among(reliable, broken):
        reliable.remove(max(sorted(counts), key=counts.__getitem__))
    return Participation(obstacles, convicted, view, ordering, voting, reliable)


def is_broken(link: PeerLink) -> bool:
    """Check whether a connection is missing, or is open but delivers nothing."""
    return not link.connected or link.silent_ms >= _SILENT_MS


def _broken_among(replicas: set[int], broken: Collection[frozenset[int]]) -> Counter[int]:
    """Count each replica's broken links to the other `replicas`."""
    return Counter([end for link in broken if link <= replicas for end in link])


def _obstacle(status: ReplicaStatus, everyone: Sequence[ReplicaStatus], parameters: Parameters) -> Obstacle | None:
    """Return a replica's obstacle.  Its clock is checked here too, because release 0.2 sends no probes."""
    if status.time is None or (status.obstacle and status.obstacle.prevents_ordering):
        return status.obstacle
    error_ns = int(CONNECTION_TIMEOUT_S * SECOND)  # the replicas did not all answer at the same moment
    leads_ns = [int((other.time - status.time) * SECOND) for other in everyone if other.time is not None]
    leads = [ClockLead(lead_ns - error_ns, lead_ns + error_ns) for lead_ns in leads_ns]
    dispensable = parameters.n - Quorums.of(parameters.n).quorum
    if is_clock_wrong(leads, bound_ns=parameters.clock_bound_ns, dispensable=dispensable):
        return Obstacle.CLOCK
    return status.obstacle
