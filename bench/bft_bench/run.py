"""Perform a single benchmark run: apply load to a system, inject faults, and report figures and a safety verdict."""

import asyncio
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any, Final

from bft_bench import figures, machine
from bft_bench.faults import Fault
from bft_bench.figures import Status
from bft_bench.helper import Step, together
from bft_bench.janitor import workplace
from bft_bench.load import LoadGenerator, connected
from bft_bench.options import BenchOptions
from bft_bench.systems import System, started
from bft_bench.systems.pbft import PbftSystem
from bft_bench.usage import ResourceUse
from bft_bench.verdict import checks

SCHEMA: Final = "bft-bench-run/6"


async def run(options: BenchOptions, step: Step) -> dict[str, Any]:
    """Perform a run and return the contents of result.json, in which `figures` is None if the run was not safe.

    Raises BftError or OSError if the run cannot be performed.
    """
    began = datetime.now(UTC)
    with workplace() as scratch:
        async with started(options, scratch, step) as system, connected(options, system.directory, scratch) as load:
            phases = f"{options.warmup_s:g} s of warm-up, then {options.duration_s:g} s measured"
            step(f"concurrency {options.concurrency}: {phases}")
            found = await _measure(options, system, load, step)
            record = await load.finish()
            step("reading every key back and comparing the replicas")
            verdict = await checks(options, system, load.prefix, record)
    safe = all(check.holds for check in verdict)
    return {
        "schema": SCHEMA,
        "began": began.isoformat(timespec="seconds"),
        "options": options.document(),
        "machine": machine.describe(),
        "safe": safe,
        "checks": [check._asdict() for check in verdict],
        "figures": found if safe else None,
    }


async def _measure(options: BenchOptions, system: System, load: LoadGenerator, step: Step) -> dict[str, Any]:
    begin_s = load.soon() + options.warmup_s
    end_s = begin_s + options.duration_s
    cluster = system if isinstance(system, PbftSystem) else None

    async def sample(at_s: float) -> tuple[ResourceUse, Sequence[Status]]:
        await asyncio.sleep(max(0.0, at_s - time.monotonic()))
        used = ResourceUse.now(system, load.pids)
        return used, [None] * len(used.servers_s) if cluster is None else await cluster.statuses()

    async def fault(one: Fault) -> dict[str, Any]:
        return await _inject(one, cluster, begin_s, step)

    work, (first, before), (last, after), *faults = await together(
        load.work(begin_s - options.warmup_s, end_s), sample(begin_s), sample(end_s), *map(fault, options.faults)
    )
    changes = []
    if cluster is not None:
        correct = [i for i in cluster.replicas if i not in {one.replica for one in options.faults}]
        epoch_s = time.time() - time.monotonic() + begin_s  # when the measurement began, by the clock of the logs
        for change in cluster.view_changes(correct):
            if epoch_s < change.end_s and change.begin_s < epoch_s + options.duration_s:
                times = {"begin_s": round(change.begin_s - epoch_s, 3), "end_s": round(change.end_s - epoch_s, 3)}
                changes.append({"view": change.view, **times})
    statuses = list(zip(before, after, strict=True))
    return figures.of(work, last.since(first), statuses, begin_s=begin_s, end_s=end_s, changes=changes, faults=faults)


async def _inject(fault: Fault, cluster: PbftSystem | None, begin_s: float, step: Step) -> dict[str, Any]:
    """Start and end a fault on schedule, and return the actual times in seconds from the start of the measurement."""
    name = f"replica {fault.replica}: {fault.behaviour}"
    mark: dict[str, Any] = {"name": name, "begin_s": 0.0, "end_s": None}
    if cluster is None or fault.at_s is None:
        return mark
    for at_s, edge, act in ((fault.at_s, "begin_s", cluster.begin), (fault.until_s, "end_s", cluster.end)):
        if at_s is not None:
            await asyncio.sleep(max(0.0, begin_s + at_s - time.monotonic()))
            step(name if edge == "begin_s" else f"{name} ends")
            await act(fault)
            mark[edge] = round(time.monotonic() - begin_s, 3)
    return mark
