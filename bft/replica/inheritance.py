"""What a node begins with, and what it leaves to the next one.

A process runs one node after another.  Each gets an `Inheritance`, and returns an `Ending` that contains the next.
Whatever is missing from an inheritance, the node opens itself:

| the node follows                       | ports | open_state | lock, paused |
|----------------------------------------|-------|------------|--------------|
| a start, or an epoch that it missed    |       |            |              |
| the order for the first start          | yes   |            |              |
| an epoch that it executed to the end   | yes   | yes        |              |
| a process that had another release     | yes   |            | yes          |
"""

import socket
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Self

from bft.common.codec import Limits
from bft.common.config.replica import ReplicaConfig
from bft.common.proofs.epochs import Epochs
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.state_machine import StateMachine
from bft.replica.identity import OwnIdentity
from bft.replica.local_releases import LocalReleases
from bft.replica.monitoring.timeline import Timeline
from bft.replica.recovery import require_executable
from bft.replica.release_keeper import ReleaseKeeper
from bft.replica.rounds.rounds import PausedRounds
from bft.storage.directory import DataDirectory, DirectoryLock, Recovered
from bft.storage.first_start import Marker
from bft.storage.wal_format import Identity

type StateFactory = Callable[[StateMachine], ReplicatedState]


@dataclass(frozen=True, slots=True)
class OpenState:
    """The state with its data directory.  Opening them again for each epoch would keep the clients waiting."""

    state: ReplicatedState
    data: DataDirectory
    releases: ReleaseKeeper
    history: Timeline


@dataclass(frozen=True, slots=True)
class Inheritance:
    """Everything that a node takes over from its process, the previous node or the previous process."""

    identity: OwnIdentity
    code: LocalReleases
    epochs: Epochs  # they end with the node's own
    # Still listening, because the peers would replace a primary that refuses them.
    ports: dict[str, socket.socket] = field(default_factory=dict)
    open_state: OpenState | None = None  # the epoch's initial state, already on disk
    has_not_voted: bool = False  # no later epoch had begun when this process asked the peers for its earlier votes
    lock: DirectoryLock | None = None
    paused: PausedRounds | None = None

    @classmethod
    def of(cls, config: ReplicaConfig) -> Self:
        """Read the keys and inspect the service, for a node in the first epoch.  Raises the errors in `bft.errors`."""
        return cls(OwnIdentity(config), LocalReleases(config), Epochs((config.cluster,)))

    def afresh(self, epochs: Epochs) -> Inheritance:
        """Return only what lasts as long as the process, with the epochs that are known by now."""
        return Inheritance(self.identity, self.code, epochs)

    def open(self, config: ReplicaConfig, make_state: StateFactory) -> tuple[OpenState, Recovered | None]:
        """Return the inherited state, or an empty one together with what the data directory has for its recovery."""
        cluster = config.cluster
        limits = Limits.of(cluster.parameters)
        if self.open_state is not None:
            self.open_state.data.enter_epoch(limits)
            return self.open_state, None
        state = make_state(self.code.first_service())
        state.set_policy(cluster.policy)
        if cluster.epoch == 0 and cluster.genesis_root is None and Marker(config.first_start).is_unused:
            # Now, because opening the directory would use up the first start.
            require_executable(config, cluster.versions, cluster.release)
        owner = Identity(cluster.cluster, config.first_id)
        data, recovered = DataDirectory.open(
            config.data, config.first_start, owner, config.durability, limits, self.lock
        )
        return OpenState(state, data, ReleaseKeeper(self.code, state, config.data), Timeline()), recovered

    async def close(self) -> None:
        """Release the ports and the data directory, if no node takes them over."""
        for port in self.ports.values():
            port.close()
        if self.open_state is not None:
            await self.open_state.data.close()


class Next(Enum):
    """What replaces a node."""

    EPOCH = auto()  # a node for the latest of the epochs
    FIRST_START = auto()  # a node on a volume that begins as a founder's, as the administrator has ordered
    PROCESS = auto()  # a process that imports the release for the next batch; see `Node.hand_over`


@dataclass(frozen=True, slots=True)
class Ending:
    """The result of `Node.run`."""

    next: Next
    inheritance: Inheritance
    is_amnesiac: bool = False  # the replica may have lost votes of the next epoch, too
