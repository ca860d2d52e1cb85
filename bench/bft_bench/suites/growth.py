"""`bft bench growth`: measure how the cost of a put and of a view change grows with the number of replicas.

All replicas share this machine's cores, so the figures are CPU time and bytes, which would be the same if each replica
had its own machine.  Timeouts are multiplied by the number of replicas that share a core.
"""

import asyncio
import math
import os
import statistics
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from msgspec import Struct

from bft.common.config.status import ReportedStatus
from bft.errors import EnvironmentFailure, VerificationFailed
from bft_bench import machine
from bft_bench.documents import Machine
from bft_bench.figures.table import THREAD_CPU
from bft_bench.figures.usage import ResourceUse
from bft_bench.helper import Step, together
from bft_bench.janitor import workplace
from bft_bench.options import BenchOptions
from bft_bench.show import rate
from bft_bench.sweep import Point, Sweep
from bft_bench.systems.base import POLL_S, WAIT_MAX_S
from bft_bench.systems.pbft import PbftSystem, SdkSession
from bft_bench.systems.statuses import Status
from bft_bench.turns import compared
from bft_bench.verdict import require_no_violation

CONCURRENCY: Final = 32
_TURNS: Final = 3
_TURN_S: Final = 1.5
_TIMEOUT_MS: Final = 2000  # the default, for a replica with a core of its own
_TIMEOUT_MS_MAX: Final = 60_000
_LONE_PUTS_MIN: Final = 32

ROWS: Final = {
    "lone_thread_us": "a lone put: CPU time of the busiest thread, us",
    "loaded_thread_us": f"a put at concurrency {CONCURRENCY}: CPU time of the busiest thread, us",
    "lone_primary_kb": "a lone put: kB that the primary sends to its peers",
    "change_thread_ms": "a view change with a full log: CPU time of the busiest thread, ms",
    "change_primary_kb": "a view change with a full log: kB that the new primary sends",
    "views": "views that a killed primary costs",
    "pause_timeouts": "its pause, in timeouts",
    "timeout_s": "the timeout, s",
}


class Growth(Struct, kw_only=True):
    """The contents of growth.json."""

    schema: str = "bft-bench-growth/1"
    machine: Machine
    figures: list[dict[str, float]]  # for each size: "replicas", and the names of `ROWS`


async def measure(sizes: Sequence[int], directory: Path, step: Step) -> Growth:
    """Measure a cluster of each size.  Raises BftError or OSError."""
    figures = []
    for n in sizes:
        replicas_a_core = math.ceil(n / len(os.sched_getaffinity(0)))
        timeout_ms = min(_TIMEOUT_MS * replicas_a_core, _TIMEOUT_MS_MAX)
        protocol = {"request_timeout_ms": timeout_ms, "view_change_timeout_ms": timeout_ms}
        options = BenchOptions(
            replicas=n, clients=2, concurrency=CONCURRENCY, bundle=1, duration_s=_TURN_S, protocol=protocol
        )
        step(f"{n} replicas, with timeouts of {timeout_ms / 1000:g} s: puts at concurrency {CONCURRENCY}")
        sweep = Sweep([Point({"replicas": str(n)}, options)], _TURNS, directory / f"replicas-{n}")
        [turns] = await sweep.measure_in_turns()
        require_no_violation(options.system, turns[0].checks)
        loaded_us = statistics.median(compared(turn.figures)[THREAD_CPU.name] or 0.0 for turn in turns if turn.figures)
        with workplace() as scratch:
            system = PbftSystem(scratch / "system", options)
            system.directory.mkdir()
            async with system.running():
                change = await _view_change(system, timeout_ms / 1000, step)
        figures.append({"replicas": n, "loaded_thread_us": loaded_us, **change})
    return Growth(machine=machine.describe(), figures=figures)


def rows(figures: Sequence[Mapping[str, float]]) -> Iterator[tuple[str, ...]]:
    """Yield the rows of the results table, which has one column per cluster size."""
    for name, title in ROWS.items():
        yield title, *[rate(found[name]) for found in figures]


async def _view_change(system: PbftSystem, timeout_s: float, step: Step) -> dict[str, float]:
    """Kill the primary at the worst position in the log, which a fault at a fixed time would miss."""
    async with system.patient_session() as session:
        step("sending one put at a time until the log is full")
        lone = await _fill_log(system, session)
        step("killing the primary")
        change = await _kill_primary(system, session, timeout_s)
    return {"timeout_s": timeout_s, **lone, **change}


async def _fill_log(system: PbftSystem, session: SdkSession) -> dict[str, float]:
    sent = _sent_bytes(await system.statuses())
    before = ResourceUse.now(system, ())
    puts = 0
    while puts < _LONE_PUTS_MIN or not session.is_before_checkpoint:
        await session.put(b"growth", bytes(system.options.value_size))
        puts += 1
    used = ResourceUse.now(system, ()).since(before)
    statuses = await system.statuses()
    primary = _latest(statuses).primary
    return {
        "lone_thread_us": used.busiest_thread_s * 1e6 / puts,
        "lone_primary_kb": (_sent_bytes(statuses)[primary] - sent[primary]) / 1000 / puts,
    }


async def _kill_primary(system: PbftSystem, session: SdkSession, timeout_s: float) -> dict[str, float]:
    """Kill the primary and measure the view change.  Raises VerificationFailed if a pending write is lost."""
    statuses = await system.statuses()
    old = _latest(statuses)
    before = ResourceUse.now(system, ())  # the view change begins without waiting for a request
    await system.kill(old.primary)
    keys = [b"growth/%d" % number for number in range(CONCURRENCY)]
    await together(*(session.put(key, key) for key in keys))
    pause_s = time.monotonic() - before.seconds
    settled = await _until_all_follow(system)
    used = ResourceUse.now(system, ()).since(before)
    for key in keys:
        if await session.get(key) != key:
            raise VerificationFailed(
                f"key {key.decode()} does not contain the value that was written, so no results are reported"
            )
    new = _latest(settled)
    return {
        "change_thread_ms": used.busiest_thread_s * 1000,
        "change_primary_kb": (_sent_bytes(settled)[new.primary] - _sent_bytes(statuses)[new.primary]) / 1000,
        "views": new.view - old.view,
        "pause_timeouts": pause_s / timeout_s,
    }


async def _until_all_follow(system: PbftSystem) -> list[Status]:
    """Wait until all running replicas have executed up to the same point in the same view, and return the statuses."""
    async with asyncio.timeout(WAIT_MAX_S):
        while True:
            statuses = await system.statuses()
            positions = [(each.view, each.active, each.last_executed) for each in statuses if each is not None]
            if len(positions) == len(statuses) - 1 and len(set(positions)) == 1:
                return statuses
            await asyncio.sleep(POLL_S)


def _latest(statuses: Sequence[Status]) -> ReportedStatus:
    answers = [status for status in statuses if status is not None]
    if not answers:
        raise EnvironmentFailure("no replica is responding; try again on a quieter machine or with fewer --replicas")
    return max(answers, key=lambda status: status.view)


def _sent_bytes(statuses: Sequence[Status]) -> list[float]:
    return [math.nan if status is None else status.traffic["peer"]["sent"] for status in statuses]
