"""Pure functions that derive the figures of a run from the records of its calls.  All percentiles are exact."""

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any, Final

import numpy as np

from bft_bench.load.calls import Calls, Numbers

INTERVAL_S: Final = 0.1
PERCENTILES: Final = {"p50": 50.0, "p90": 90.0, "p99": 99.0, "p99.9": 99.9, "max": 100.0}
_PERIOD_S_MIN: Final = 0.1  # a shorter period before or after a fault has no figures
# The generator has kept up if its own delay is below either limit, both at the median and at p99.
_LAG_SHARE_MAX: Final = 0.2  # of the latency
_LAG_MS_MAX: Final = {"p50": 2.0, "p99": 20.0}


def percentiles(values: Numbers, weights: Numbers | None = None) -> dict[str, float]:
    """Return for each percentile the smallest value that this share of the weight does not exceed, or {} for none."""
    if not len(values):
        return {}
    order = np.argsort(values)
    totals = np.arange(1, len(values) + 1) if weights is None else np.cumsum(weights[order])
    # In thousandths, so that counts stay integers and no rounding error moves a rank.
    ranks = np.searchsorted(totals * 1000, [round(percent * 10) * totals[-1] for percent in PERCENTILES.values()])
    return {name: round(float(values[order[rank]]), 3) for name, rank in zip(PERCENTILES, ranks, strict=True)}


def speed(calls: Calls, begin_s: float, end_s: float, *, of: Calls | None = None) -> dict[str, Any]:
    """Return the figures of a period.

    Throughput counts the calls that succeeded in it.  The other figures describe the calls `of`, by default all that
    were in flight at any time in it, however late they ended.  In `latency_by_time_ms`, each call weighs as much as its
    caller waited during the period, so a stall shows even if a closed loop made few calls meanwhile.
    """
    own = calls.in_flight_between(begin_s, end_s) if of is None else of
    successes = calls.succeeded_between(begin_s, end_s)
    waited_s = np.minimum(own.ended_s, end_s) - np.maximum(own.due_s, begin_s)
    moments = np.concatenate(([begin_s], np.sort(successes.ended_s), [end_s]))
    return {
        "seconds": round(end_s - begin_s, 6),
        "operations": len(successes),
        "operations_per_s": round(len(successes) / (end_s - begin_s), 1),
        "offered_per_s": round(int(((calls.due_s >= begin_s) & (calls.due_s < end_s)).sum()) / (end_s - begin_s), 1),
        "outcomes": dict(own.outcomes),
        "failed_share": float((~own.is_ok).mean()) if len(own) else 0.0,
        "latency_ms": percentiles(own.latency_ms),
        "latency_by_time_ms": percentiles(own.latency_ms, waited_s),
        "longest_pause_s": round(float(np.diff(moments).max()), 3),
    }


def around(calls: Calls, begin_s: float, end_s: float | None, seconds: float) -> dict[str, Any]:
    """Return the figures before, during and after a fault.  A call that overlaps the fault counts only as during it."""
    end_s = seconds if end_s is None else min(end_s, seconds)
    measured = calls.in_flight_between(0.0, seconds)
    found: dict[str, Any] = dict.fromkeys(("before", "during", "after"))
    if begin_s >= _PERIOD_S_MIN:
        found["before"] = speed(calls, 0.0, begin_s, of=measured.where(measured.ended_s < begin_s))
    if begin_s < end_s:
        found["during"] = speed(calls, begin_s, end_s)
    if seconds - end_s >= _PERIOD_S_MIN:
        found["after"] = speed(calls, end_s, seconds, of=measured.where(measured.due_s >= end_s))
    return found


def timeline(calls: Calls, seconds: float) -> list[dict[str, Any]]:
    """Return the number of successful calls that ended in each 100 ms, with their median and maximum latency."""
    successes = calls.succeeded_between(0.0, seconds)
    order = np.argsort(successes.ended_s)
    elapsed_ms = successes.elapsed_ms[order]
    begins_s = np.arange(max(1, round(seconds / INTERVAL_S))) * INTERVAL_S
    firsts = [*np.searchsorted(successes.ended_s[order], begins_s).tolist(), len(successes)]
    lines = []
    for begin_s, (first, following) in zip(begins_s.tolist(), pairwise(firsts), strict=True):
        latency = percentiles(elapsed_ms[first:following])
        lines.append(
            {
                "begin_s": round(begin_s, 1),
                "operations": following - first,
                "p50_ms": latency.get("p50"),
                "max_ms": latency.get("max"),
            }
        )
    return lines


def generator(calls: Calls) -> dict[str, Any]:
    """Return how late the generator started the calls that it was free to start, and how many it had to queue."""
    free = calls.where(~calls.was_queued)
    lag_ms = percentiles((free.sent_s - free.due_s) * 1000)
    latency_ms = percentiles(free.elapsed_ms)
    kept_up = not lag_ms or all(
        lag_ms[name] <= max(limit_ms, _LAG_SHARE_MAX * latency_ms[name]) for name, limit_ms in _LAG_MS_MAX.items()
    )
    return {"kept_up": kept_up, "lag_ms": lag_ms, "queued": len(calls) - len(free)}


def latency_growth(calls: Calls) -> float:
    """Return the seconds that the median latency gains per second.  It is 0.1 at 1.1 times a system's capacity."""
    third = len(calls) // 3
    if not third:
        return 0.0
    elapsed_s = calls.ended_s - calls.due_s
    gained_s = np.median(elapsed_s[-third:]) - np.median(elapsed_s[:third])
    passed_s = np.median(calls.due_s[-third:]) - np.median(calls.due_s[:third])
    return round(float(gained_s / max(passed_s, INTERVAL_S)), 4)


def of_calls(calls: Calls, seconds: float, faults: Sequence[Mapping[str, Any]] = ()) -> dict[str, Any]:
    """Return all figures that derive from the records.  Each fault needs `begin_s` and `end_s`."""
    first_s = min((fault["begin_s"] for fault in faults), default=0.0)
    first = around(calls, first_s, None, seconds) if first_s >= _PERIOD_S_MIN else {}
    measured = calls.in_flight_between(0.0, seconds)
    return {
        **speed(calls, 0.0, seconds),
        "errors": dict(calls.errors),
        "generator": generator(measured),
        "latency_growth": latency_growth(measured),
        "faults": [{**fault, **around(calls, fault["begin_s"], fault["end_s"], seconds)} for fault in faults],
        "before_fault": first.get("before"),
        "since_fault": first.get("during"),
        "timeline": timeline(calls, seconds),
    }
