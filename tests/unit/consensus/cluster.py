"""A cluster of replica cores that exchange messages without delay."""

from typing import Any

from bft.consensus import effects as fx
from bft.consensus.events import ClientRequest, Event, Received, SnapshotSaved, Start
from bft.protocol.messages import Authenticated, CheckpointCertificate
from bft.protocol.parameters import MS
from tests.helpers.consensus.stage import TENANT, Stage


class CoreCluster:
    """A cluster of ``n`` replicas. Those in ``dead`` neither send nor receive anything."""

    def __init__(self, n: int, *, dead: tuple[int, ...] = (), **parameters: Any) -> None:
        self.stages = [Stage(n=n, me=replica, **parameters) for replica in range(n)]
        for stage in self.stages:
            stage.heard.clear()
        self.dead = set(dead)
        self.signed = [0] * n  # the statements that each replica has signed and sent since it lost its disk

    @property
    def alive(self) -> dict[int, Stage]:
        return {replica: stage for replica, stage in enumerate(self.stages) if replica not in self.dead}

    @property
    def executed(self) -> list[int]:
        return [stage.replica.last_executed for stage in self.stages]

    @property
    def silent(self) -> list[int]:
        return [replica for replica, stage in enumerate(self.stages) if stage.replica.recovery_state]

    def tell(self, replica: int, event: Event) -> None:
        self._deliver([(replica, effect) for effect in self.stages[replica].step(event)])

    def order(self, number: int) -> None:
        """Send a client request to all live replicas."""
        for replica in self.alive:
            self.tell(replica, ClientRequest(self.stages[0].request(number), TENANT))

    def pass_time(self, nanoseconds: int) -> None:
        for _ in range(nanoseconds // (100 * MS)):
            # Advance all clocks before delivering, so that no message arrives before it was sent.
            self._deliver([(at, effect) for at, stage in self.alive.items() for effect in stage.wait(100 * MS)])

    def save_states(self) -> None:
        """Report the stable checkpoint as saved.  Until then, a replica that fetched a state withholds CHECKPOINTs."""
        for replica, stage in self.alive.items():
            if 0 < stage.replica.stable.seq <= stage.replica.last_executed:
                self.tell(replica, SnapshotSaved(stage.replica.stable.seq))

    def lose_disk(self, *replicas: int) -> None:
        """Restart the given replicas at the same time, with empty disks."""
        started = []
        for replica in replicas:
            stage = self.stages[replica]
            stage.replica = stage._new_replica()
            stage.replica.recover([], CheckpointCertificate(()))
            self.signed[replica] = 0
            started += [(replica, effect) for effect in stage.step(Start(100 + replica, amnesiac=True))]
        self._deliver(started)

    def _deliver(self, sent: list[tuple[int, Any]]) -> None:
        while sent:
            sender, effect = sent.pop(0)
            if not isinstance(effect, fx.Broadcast | fx.Send):
                continue
            message = effect.message
            if isinstance(message, Authenticated) and getattr(message.message, "replica", None) == sender:
                self.signed[sender] += 1
            for target in [effect.to] if isinstance(effect, fx.Send) else range(len(self.stages)):
                if target != sender and target not in self.dead:
                    sent += [(target, new) for new in self.stages[target].step(Received(sender, message))]
