"""Pure functions that compute what the calls of a run cost the servers and the load."""

from collections.abc import Mapping, Sequence
from functools import reduce
from typing import Any, Final

from bft_bench.figures.usage import ResourceUse
from bft_bench.systems.statuses import Status

BUSY_CORES: Final = 0.25  # if other processes use more cores than this, the figures are too low to be quoted
# Counters of a replica that are reported per operation, each with a path in its status.
_COUNTERS: Final = {
    "batches": ("executed_batches",),
    "wal_syncs": ("wal", "syncs"),
    "wal_bytes": ("wal", "bytes"),
    "signatures_made": ("signatures", "made"),
    "signatures_verified": ("signatures", "verified"),
    "bytes_to_peers": ("traffic", "peer", "sent"),
}


def costs(local: ResourceUse, before: Sequence[Status], after: Sequence[Status], operations: int) -> dict[str, Any]:
    """Compute the costs of a period.  The replicas' own reports count unless all of them are processes seen locally."""
    used = local
    if len(local.servers_s) < len(after):
        used = ResourceUse.reported(after, local.seconds).since(ResourceUse.reported(before, 0.0))
    unknown = [None] * len(used.servers_s)
    replicas = [
        {
            "cores": None if cpu_s is None else round(cpu_s / used.seconds, 3),
            "resident_mb": None if resident_mb is None else round(resident_mb, 1),
            "per_operation": _per_operation(first, last, operations),
        }
        for cpu_s, resident_mb, first, last in zip(
            used.servers_s, used.resident_mb, before or unknown, after or unknown, strict=False
        )
    ]
    servers_s = [cpu_s for cpu_s in used.servers_s if cpu_s is not None]
    is_known = 0 < len(servers_s) == len(used.servers_s) and operations > 0
    # Replicas can be in different views, so use the primary of the latest one.
    primaries = sorted((s for s in after if s and s["id"] == s["primary"]), key=lambda status: status["view"])

    def us_each(cpu_s: float) -> float:
        return round(cpu_s * 1e6 / operations, 1)

    return {
        "cpu_us_per_operation": us_each(sum(servers_s)) if is_known else None,
        "busiest_cpu_us_per_operation": us_each(max(servers_s)) if is_known else None,
        "thread_cpu_us_per_operation": us_each(used.busiest_thread_s) if is_known else None,
        "load_cpu_us_per_operation": us_each(sum(local.load_s)) if operations else None,
        "phase_us": primaries[-1]["phase_us"] if primaries else {},
        "replicas": replicas,
        "load_cores": [round(load_s / local.seconds, 2) for load_s in local.load_s],
        "others_cores": round(local.others_s / local.seconds, 2)
        if local.servers_s and None not in local.servers_s
        else None,
    }


def _per_operation(first: Status, last: Status, operations: int) -> dict[str, float] | None:
    if not (first and last and first["pid"] == last["pid"] and operations):
        return None
    try:
        return {name: round((_at(last, path) - _at(first, path)) / operations, 4) for name, path in _COUNTERS.items()}
    except KeyError:  # a faulty replica may leave out anything
        return None


def _at(status: Mapping[str, Any], path: Sequence[str]) -> float:
    found: Any = reduce(lambda inner, name: inner[name], path, status)
    return float(found)
