"""`bft bench suite`: the cases that this project quotes, each several times and interleaved, also of other systems."""

import statistics
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from bft_bench.faults import Fault
from bft_bench.options import BenchOptions
from bft_bench.systems import PBFT

CASES: Final = {
    "concurrency 1": BenchOptions(clients=1, inflight=1, bundle=1, keys=200, duration_s=5.0, warmup_s=1.0),
    "concurrency 1, reads": BenchOptions(
        clients=1, inflight=1, bundle=1, keys=200, reads=1.0, duration_s=5.0, warmup_s=1.0
    ),
    "concurrency 200": BenchOptions(clients=2, inflight=100, bundle=1, duration_s=6.0, warmup_s=1.0),
    "concurrency 4,096, bundles of 64": BenchOptions(
        clients=4, inflight=16, bundle=64, keys=4096, duration_s=6.0, warmup_s=1.0
    ),
    "concurrency 64, the primary equivocates": BenchOptions(
        clients=2,
        inflight=32,
        bundle=1,
        reads=0.5,
        duration_s=10.0,
        warmup_s=1.0,
        faults=(Fault(0, "equivocate_split", 4.0),),
    ),
}
COLUMNS: Final = (
    "case",
    "system",
    "ops/s#",
    "min - max#",
    "p50 ms#",
    "p99 ms#",
    "CPU us/op#",
    "longest pause ms#",
    "safe",
)


def runs(systems: Sequence[str], repeats: int) -> Iterator[tuple[str, BenchOptions]]:
    """(case, options) of every run, interleaved, so that a disturbance of the machine hits all cases and systems.

    Other systems have neither bundles nor faults, and are left out of the cases with bundles or faults.
    """
    for _ in range(repeats):
        for case, options in CASES.items():
            for system in systems:
                if system == PBFT or (options.bundle == 1 and not options.faults):
                    yield case, replace(options, system=system)


def row(case: str, system: str, documents: Sequence[Mapping[str, Any]]) -> list[str]:
    """Medians of the repeats.  One unsafe run takes all figures away."""
    if not all(document["safe"] for document in documents):
        return [case, system, *[""] * (len(COLUMNS) - 3), "NO"]
    figures = [document["figures"] for document in documents]
    rates = [each["operations_per_s"] for each in figures]
    cpu_us = [each["cpu_us_per_operation"] for each in figures if each["cpu_us_per_operation"] is not None]
    return [
        case,
        system,
        f"{statistics.median(rates):,.0f}",
        f"{min(rates):,.0f} - {max(rates):,.0f}",
        *(f"{statistics.median(each['latency_ms'][name] for each in figures):,.1f}" for name in ("p50", "p99")),
        f"{statistics.median(cpu_us):,.0f}" if cpu_us else "",
        f"{statistics.median(each['longest_pause_s'] for each in figures) * 1000:,.0f}",
        "yes",
    ]
