"""Pure functions that compute the figures of a report from the measurements of a run."""

from collections.abc import Mapping, Sequence
from functools import reduce
from itertools import pairwise
from typing import Any, Final, TypeAlias

from bft_bench.load import TimedAnswers
from bft_bench.usage import ResourceUse

INTERVAL_S: Final = 0.1
BUSY_CORES: Final = 0.25  # if other processes use more cores than this, the figures are too low to be quoted
_LOADED: Final = 0.85  # a load process that uses more than this fraction of a core may be the bottleneck
_PERCENTILES: Final = (50.0, 90.0, 99.0, 99.9)
# Counters of a replica that are reported per operation, each with a path in `/status`.
_COUNTERS: Final = {
    "batches": ("executed_batches",),
    "wal_syncs": ("wal", "syncs"),
    "wal_bytes": ("wal", "bytes"),
    "signatures_made": ("signatures", "made"),
    "signatures_verified": ("signatures", "verified"),
    "bytes_to_peers": ("traffic", "peer", "sent"),
}

Status: TypeAlias = Mapping[str, Any] | None  # None: the server has no status, or does not answer


def percentile(ordered: Sequence[float], percent: float) -> float:
    """Return the smallest value that `percent` percent of the sorted values do not exceed.

    All percentiles in a report use this definition.
    """
    return ordered[max(0, -int(-len(ordered) * percent // 100) - 1)]


def latency_ms(latencies: Sequence[float]) -> dict[str, float]:
    """Return the latency percentiles shown in a report, or an empty dict if there are no latencies."""
    if not latencies:
        return {}
    ordered = sorted(latencies)
    values = {f"p{percent:g}": percentile(ordered, percent) for percent in _PERCENTILES}
    return {name: round(ms, 3) for name, ms in (values | {"max": ordered[-1]}).items()}


def timeline(ended_s: Sequence[float], latencies: Sequence[float], *, begin_s: float, end_s: float) -> list[Any]:
    """Return the number of completed operations and their median and maximum latency, for each 100 ms interval.

    The latencies are None for an interval without any completed operations.
    """
    answered: list[list[float]] = [[] for _ in range(round((end_s - begin_s) / INTERVAL_S))]
    for at_s, ms in zip(ended_s, latencies, strict=True):
        if begin_s <= at_s < end_s:
            answered[min(int((at_s - begin_s) / INTERVAL_S), len(answered) - 1)].append(ms)
    return [
        {
            "begin_s": round(number * INTERVAL_S, 1),
            "operations": len(ms),
            "p50_ms": round(percentile(sorted(ms), 50), 3) if ms else None,
            "max_ms": round(max(ms), 3) if ms else None,
        }
        for number, ms in enumerate(answered)
    ]


def speed(work: TimedAnswers, begin_s: float, end_s: float, *, is_last: bool = True) -> dict[str, Any]:
    """Return the throughput and latency for one part of the measurement.

    Throughput counts the operations that completed within that part.  For the last part, the latencies also include
    operations that completed after it ended.  Otherwise a run that ends in a stall would look as fast as before.
    """
    answers = [(at_s, ms) for at_s, ms in zip(work.ended_s, work.latency_ms, strict=True) if at_s >= begin_s]
    inside = [ms for at_s, ms in answers if at_s < end_s]
    return {
        "operations_per_s": round(len(inside) / (end_s - begin_s), 1),
        "latency_ms": latency_ms([ms for _, ms in answers] if is_last else inside),
    }


def longest_pause_s(ended_s: Sequence[float], *, begin_s: float, end_s: float) -> float:
    """Return the longest period, in seconds, during which no operation completed."""
    moments = [begin_s, *sorted(at_s for at_s in ended_s if begin_s <= at_s < end_s), end_s]
    return round(max(later - earlier for earlier, later in pairwise(moments)), 3)


def of(
    work: TimedAnswers,
    used: ResourceUse,
    statuses: Sequence[tuple[Status, Status]],
    *,
    begin_s: float,
    end_s: float,
    changes: Sequence[Mapping[str, Any]],
    faults: Sequence[Mapping[str, Any]],
) -> dict[str, Any]:
    """Compute the figures of a run.  `statuses` contains each server's status at the start and at the end."""
    seconds = end_s - begin_s
    lines = timeline(work.ended_s, work.latency_ms, begin_s=begin_s, end_s=end_s)
    operations = sum(line["operations"] for line in lines)
    fault_s = begin_s + min((fault["begin_s"] for fault in faults), default=0.0)  # the first fault
    replicas = [_replica(used, number, *both, operations) for number, both in enumerate(statuses)]
    cores = [replica["cores"] for replica in replicas]
    known = bool(cores) and None not in cores and operations > 0
    # Replicas can be in different views, so use the primary of the latest one.
    primaries = sorted((s for _, s in statuses if s and s["id"] == s["primary"]), key=lambda status: status["view"])
    return {
        "seconds": seconds,
        "operations": operations,
        **speed(work, begin_s, end_s),
        "errors": dict(work.errors),
        "longest_pause_s": longest_pause_s(work.ended_s, begin_s=begin_s, end_s=end_s),
        "view_changes": list(changes),
        "faults": list(faults),
        "before_fault": speed(work, begin_s, fault_s, is_last=False) if fault_s > begin_s else None,
        "since_fault": speed(work, fault_s, end_s) if fault_s > begin_s else None,
        "cpu_us_per_operation": round(sum(cores) * seconds * 1e6 / operations, 1) if known else None,
        "busiest_cpu_us_per_operation": round(max(cores) * seconds * 1e6 / operations, 1) if known else None,
        "thread_cpu_us_per_operation": round(used.busiest_thread_s * 1e6 / operations, 1) if known else None,
        "phase_us": primaries[-1]["phase_us"] if primaries else {},
        "replicas": replicas,
        "load_cores": [round(load_s / used.seconds, 2) for load_s in used.load_s],
        "others_cores": round(used.others_s / used.seconds, 2) if replicas else None,
        "timeline": lines,
    }


def _replica(used: ResourceUse, number: int, status: Status, status_then: Status, operations: int) -> dict[str, Any]:
    """Compute the figures of one replica or member.  A figure is None if it is unknown, for example after a crash."""
    cpu_s = used.servers_s[number]
    resident_mb = used.resident_mb[number]
    per_operation = None
    if status and status_then and status["pid"] == status_then["pid"] and operations:
        grown = {name: _at(status_then, path) - _at(status, path) for name, path in _COUNTERS.items()}
        per_operation = {name: round(count / operations, 4) for name, count in grown.items()}
    return {
        "cores": None if cpu_s is None else round(cpu_s / used.seconds, 3),
        "resident_mb": None if resident_mb is None else round(resident_mb, 1),
        "per_operation": per_operation,
    }


def _at(status: Mapping[str, Any], path: Sequence[str]) -> float:
    found: Any = reduce(lambda inner, name: inner[name], path, status)
    return float(found)


def notes(document: Mapping[str, Any]) -> list[str]:
    """Return warnings that the reader needs in order to interpret the figures."""
    figures = document["figures"]
    found = []
    if (figures["others_cores"] or 0.0) > BUSY_CORES:
        found.append(f"other processes used {figures['others_cores']:g} cores, so the results are too low")
    if max(figures["load_cores"]) > _LOADED:
        found.append("a load process used most of a core and may be the bottleneck; use more --clients")
    if figures["view_changes"] and not figures["faults"]:
        found.append("the view changed without a fault because operations waited too long; lower --concurrency")
    found += [f"{count} operations failed: {text}" for text, count in figures["errors"].items()]
    return found
