"""What a Byzantine behaviour sees."""

from __future__ import annotations

from random import Random

from msgspec import Struct, field

from bft.core.ports import Signer
from bft.protocol.messages import ReplicaId, Seq, View
from bft.protocol.parameters import Parameters
from bft.sim.conspiracy import Conspiracy


class BehaviourContext(Struct, frozen=True):
    """What the faulty replica has at hand."""

    id: ReplicaId
    n: int
    signer: Signer  # its own handle, no other's
    random: Random
    now_ns: int  # its monotonic clock
    parameters: Parameters = field(default_factory=lambda: Parameters(n=4))
    view: View = 0  # in which its own core is
    executed: Seq = 0  # by its own core
    stable: Seq = 0  # its core's low watermark
    conspiracy: Conspiracy | None = None  # what the colluders of this run share; None: it is alone

    @property
    def f(self) -> int:
        return (self.n - 1) // 3

    @property
    def others(self) -> list[ReplicaId]:
        return [replica for replica in range(self.n) if replica != self.id]

    @property
    def second_half(self) -> list[ReplicaId]:
        """Half of the others, rounded down: the primary and the first half are a quorum or nearly so."""
        others = self.others
        return others[(len(others) + 1) // 2 :]
