"""The samples in which a replica's status tells the last ten minutes."""

from typing import Final, NamedTuple, TypeAlias

from bft.protocol.messages import ReplicaId, View

INTERVAL_S: Final = 2
SAMPLES_MAX: Final = 300

Standing: TypeAlias = tuple[int, View | None, tuple[ReplicaId, ...], tuple[ReplicaId, ...]]  # a sample's last fields


class Sample(NamedTuple):
    """One interval at one replica; an array in JSON.

    A batch's latency begins when the replica first has the batch's PRE-PREPARE or one of the batch's requests, and ends
    when the replica has executed the batch.  Both latencies are 0 if no batch with requests was executed.
    """

    time: int  # the interval's end on the replica's wall clock, in seconds: a multiple of INTERVAL_S
    throughput: float  # ops/s
    mean_latency_us: int
    longest_latency_us: int
    epoch: int
    view: View | None  # None in a view change
    disconnected: tuple[ReplicaId, ...]  # peers
    accused: tuple[ReplicaId, ...]  # the replica holds evidence against these
