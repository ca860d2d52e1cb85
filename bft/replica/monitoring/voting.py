"""Whether this replica votes and is ready, as defined in `bft.protocol.voting`."""

import time
from collections import Counter
from typing import Final

from bft.common.config.status import DISK_HANGS_MS
from bft.consensus.replica import Replica
from bft.protocol.messages import View
from bft.protocol.parameters import MS, SECOND
from bft.protocol.voting import Obstacle
from bft.replica.rounds.rounds import Rounds
from bft.storage.directory import DataDirectory

_RECONNECT_GRACE_NS: Final = 40 * SECOND  # the name server of Kubernetes usually caches an address for 30 s
_REASONS: Final = {
    Obstacle.AMNESIA: "{recovery_state}",
    Obstacle.DISK_HANGS: "it is waiting for its disk",
    Obstacle.RECOVERING: "{recovery_state}",
    Obstacle.UNAPPROVED_RELEASE: "it does not have the release in force",
    Obstacle.CLOCK: "it rejects proposals because its clock differs too much from its peers' clocks",
    Obstacle.VIEW_CHANGE: "it is changing to view {view}",
    Obstacle.STATE_TRANSFER: "it is fetching the state",
    Obstacle.BEHIND: "it is catching up with its peers",
}


class Voting:
    """Combines what the core, the probes and the disk know."""

    def __init__(self, core: Replica, rounds: Rounds, data: DataDirectory) -> None:
        self._core: Final = core
        self._connections: Final = rounds.connections
        self._prober: Final = rounds.prober
        self._data: Final = data
        self._started_ns: Final = time.monotonic_ns()

    def obstacle(self) -> Obstacle | None:
        """Return why the replica does not vote, or None if it does."""
        disk_hangs = self._data.wal.waiting_ns >= DISK_HANGS_MS * MS
        return self._core.obstacle(time.monotonic_ns(), self._prober.clock_leads(), disk_hangs=disk_hangs)

    def voters_by_view(self) -> Counter[View]:
        """Count the voting replicas that this replica hears and can send to, including itself."""
        abstaining = {peer for peer, heard in self._prober.heard.items() if not heard.probe.votes}
        voters: Counter[View] = Counter()
        for peer, view in self._core.views_of_peers(time.monotonic_ns()).items():
            if peer in self._connections.outbound and peer not in abstaining:
                voters[view] += 1
        if self.obstacle() is None:
            voters[self._core.view] += 1
        return voters

    def why_not_ready(self) -> str:
        """Return why the replica is not ready, or "" if it votes and hears a quorum that votes."""
        core = self._core
        if obstacle := self.obstacle():
            return _REASONS[obstacle].format(recovery_state=core.recovery_state, view=core.view)
        voters = self.voters_by_view()[core.view]
        if voters < core.quorums.quorum:
            return f"it hears {voters} voting replicas including itself, but a quorum requires {core.quorums.quorum}"
        return self._awaited_peer()

    def _awaited_peer(self) -> str:
        """Report a running peer that has not reconnected to this replica since its restart.

        The peer may not find the replica until its cached address expires, and until then the cluster cannot afford to
        lose a third replica.  A faulty peer can delay readiness by no more than the grace period.
        """
        one_way = sorted(self._connections.outbound.keys() - self._connections.inbound.keys())
        if one_way and time.monotonic_ns() < self._started_ns + _RECONNECT_GRACE_NS:
            return f"replica {one_way[0]} is running but has not connected back yet"
        return ""
