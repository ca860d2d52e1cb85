"""Compute what the calls of a run cost the servers and the load."""

from collections.abc import Callable, Sequence
from typing import Final

from bft.common.config.status import ReportedStatus
from bft_bench.documents import Figures, ReplicaCosts
from bft_bench.figures.usage import ResourceUse
from bft_bench.systems.statuses import Status

BUSY_CORES: Final = 0.25  # if other processes use more cores than this, the figures are too low to be quoted
# Counters of a replica that are reported per operation.
_COUNTERS: Final[dict[str, Callable[[ReportedStatus], int]]] = {
    "batches": lambda status: status.executed_batches,
    "wal_syncs": lambda status: status.wal.syncs,
    "wal_bytes": lambda status: status.wal.bytes,
    "signatures_made": lambda status: status.signatures["made"],
    "signatures_verified": lambda status: status.signatures["verified"],
    "bytes_to_peers": lambda status: status.traffic["peer"]["sent"],
}


def add_costs(figures: Figures, local: ResourceUse, before: Sequence[Status], after: Sequence[Status]) -> None:
    """Fill in the costs of a period.  The replicas' own reports count unless all of them are processes seen locally."""
    used = local
    if len(local.servers_s) < len(after):
        used = ResourceUse.reported(after, local.seconds).since(ResourceUse.reported(before, 0.0))
    operations = figures.operations
    unknown = [None] * len(used.servers_s)
    figures.replicas = [
        ReplicaCosts(
            cores=None if cpu_s is None else round(cpu_s / used.seconds, 3),
            resident_mb=None if resident_mb is None else round(resident_mb, 1),
            per_operation=_per_operation(first, last, operations),
        )
        for cpu_s, resident_mb, first, last in zip(
            used.servers_s, used.resident_mb, before or unknown, after or unknown, strict=False
        )
    ]

    def us_each(cpu_s: float) -> float | None:
        return round(cpu_s * 1e6 / operations, 1) if operations else None

    servers_s = [cpu_s for cpu_s in used.servers_s if cpu_s is not None]
    if 0 < len(servers_s) == len(used.servers_s):
        figures.cpu_us_per_operation = us_each(sum(servers_s))
        figures.busiest_cpu_us_per_operation = us_each(max(servers_s))
        figures.thread_cpu_us_per_operation = us_each(used.busiest_thread_s)
    figures.load_cpu_us_per_operation = us_each(sum(local.load_s))
    figures.load_cores = [round(load_s / local.seconds, 2) for load_s in local.load_s]
    if local.servers_s and None not in local.servers_s:
        figures.others_cores = round(local.others_s / local.seconds, 2)
    if primaries := [status for status in after if status and status.id == status.primary]:
        figures.phase_us = max(primaries, key=lambda status: status.view).phase_us


def _per_operation(first: Status, last: Status, operations: int) -> dict[str, float] | None:
    if not (first and last and first.pid == last.pid and operations):
        return None
    try:
        return {name: round((count(last) - count(first)) / operations, 4) for name, count in _COUNTERS.items()}
    except KeyError:  # a faulty replica may leave out anything
        return None
