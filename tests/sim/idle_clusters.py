"""Simulated clusters with production settings on a wide-area network, whose clients have finished."""

from collections.abc import Callable
from typing import Any

from bft.consensus.replica import Replica
from bft.protocol.messages import RequestKind, Seq
from bft.protocol.parameters import Parameters
from bft.sim.clients.sdk import Call
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.simulation import Simulation

DEFAULTS = Parameters(n=4)


class IdleCluster(Simulation):
    """All checkers run.  `deepest` is the most batches that replica 0 has had in flight."""

    def __init__(self, **settings: Any) -> None:
        usual = {"seed": 1, "clients": 1, "in_flight": 1, "requests": 3, "operations": 1, "think_ns": 10 * MS}
        network = {"delay_ns": 30 * MS, "sync_ns": 2 * MS, "round_events_max": 128, "fault_phase_ns": 0}
        options: dict[str, Any] = usual | network | settings
        super().__init__(SimOptions(timely=True, request_timeout_ns=DEFAULTS.request_timeout_ns, **options))
        self.deepest = 0
        self.watch(2 * SECOND)
        assert self.clients[0].done

    def core(self, replica: int) -> Replica:
        core = self.hosts[replica].core
        assert core is not None
        return core

    def until(self, is_done: Callable[[], object]) -> int:
        """Run until the condition holds, and return how long that took in nanoseconds."""
        began_ns = self.scheduler.now_ns
        while not is_done():
            assert self.scheduler.now_ns < began_ns + 60 * SECOND, "the cluster makes no progress"
            self.scheduler.run_until(self.scheduler.now_ns + MS)
            first = self.core(0)
            self.deepest = max(self.deepest, first._ordering.next_seq - 1 - first.last_executed)
        return self.scheduler.now_ns - began_ns

    def order(self, kind: RequestKind, *operations: bytes) -> Seq:
        """Make a call, and return the sequence number of its batch."""
        done: list[Call] = []
        self.clients[0]._program.call(kind, operations, done.append)
        self.until(lambda: len(done) == len(operations))
        assert done[0].result is not None
        return done[0].result.seq

    def latency_ns(self) -> int:
        """Return how long a no-op takes."""
        began_ns = self.scheduler.now_ns
        self.order(RequestKind.NO_OP, b"")
        return self.scheduler.now_ns - began_ns
