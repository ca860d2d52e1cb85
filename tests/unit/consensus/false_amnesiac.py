"""A faulty replica that keeps claiming to have lost its disk, to cause view changes and empty batches."""

from dataclasses import dataclass

from bft.consensus.effects import ViewEntered
from bft.consensus.events import Received
from bft.protocol.messages import QueryStable
from bft.protocol.parameters import SECOND
from tests.unit.consensus.cluster import CoreCluster

INTERVAL_S = 40


@dataclass(frozen=True)
class Strategy:
    """The liar sends its claim once a second, and all faulty replicas vote for every next view."""

    tells: str  # "primary", "all", "backups", "one backup" or "primary and one backup"
    new_claim_every: str  # "second", "view" or "interval"
    wants_batches: bool


class FalseAmnesiac:
    """Acts as the last f replicas of an idle cluster."""

    def __init__(self, n: int, strategy: Strategy, *, timeout_ns: int = SECOND // 4) -> None:
        self._f = (n - 1) // 3
        self._faulty = tuple(range(n - self._f, n))
        self._strategy = strategy
        self._claims: dict[int, QueryStable] = {}
        self._second = 0
        self._voted_for = 0
        self.longest_timeout_ns = 0
        self.cluster = CoreCluster(
            n,
            dead=self._faulty,
            rejoin_interval_ns=INTERVAL_S * SECOND,
            straggler_wait_ns=2 * SECOND,
            request_timeout_ns=timeout_ns,
            view_change_timeout_ns=timeout_ns,
        )

    def lie(self, *, intervals: int) -> tuple[int, int]:
        """Return how many views began and how many batches were executed in that time."""
        witness = self.cluster.stages[0]
        executed = witness.replica.last_executed
        views = 0
        for _ in range(intervals * INTERVAL_S):
            self._send()
            self.cluster.pass_time(SECOND)
            self._second += 1
            self.longest_timeout_ns = max(self.longest_timeout_ns, witness.replica._suspicion.request_timeout_ns)
            views += sum(isinstance(effect, ViewEntered) for effect in witness.effects)
            for stage in self.cluster.stages:
                stage.effects.clear()
        return views, witness.replica.last_executed - executed

    def _send(self) -> None:
        witness = self.cluster.stages[0]
        core = witness.replica
        if core.active and self._voted_for <= core.view:
            self._voted_for = core.view + 1
            for faulty in self._faulty:
                for replica in self.cluster.alive:
                    self.cluster.tell(replica, Received(faulty, witness.view_change(faulty, view=self._voted_for)))
        periods = {"second": self._second, "view": core.view, "interval": self._second // INTERVAL_S}
        until = core.stable.seq + 2 * witness.parameters.window if self._strategy.wants_batches else 4
        fresh = QueryStable(0, until, core.view + self._f + 2)
        claim = self._claims.setdefault(periods[self._strategy.new_claim_every], fresh)
        for replica in self._audience(core.primary):
            if replica in self.cluster.alive:
                self.cluster.tell(replica, Received(self._faulty[-1], claim))

    def _audience(self, primary: int) -> list[int]:
        backups = [replica for replica in self.cluster.alive if replica != primary]
        backup = backups[self._second // 4 % len(backups)]
        audiences = {
            "primary": [primary],
            "all": [*backups, primary],
            "backups": backups,
            "one backup": [backup],
            "primary and one backup": [backup, primary],
        }
        return audiences[self._strategy.tells]
