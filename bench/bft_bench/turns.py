"""`bft bench turns`: one side of a comparison, a cluster and a load that stay up and work only on command.

`bft bench compare` starts a side for each build.  A build may be older, so the options of the command and the keys
below change only if necessary.

in:   lines of a number S: work for S seconds; end of input: give the verdict and end
out:  {"ready": true, "machine": ..., "duration_s": S} after the warm-up; the figures of each turn; {"verdict": ...}
"""

import time
from collections.abc import Sequence
from typing import Any

from bft.errors import ConfigurationError, EnvironmentFailure
from bft_bench import helper, machine
from bft_bench.figures import percentile
from bft_bench.janitor import workplace
from bft_bench.load import LoadGenerator, connected
from bft_bench.options import BenchOptions
from bft_bench.subject import started
from bft_bench.verdict import checks


def check(options: BenchOptions) -> None:
    """Raises ConfigurationError for a load that cannot work in turns."""
    if options.faults or options.cluster is not None:
        raise ConfigurationError("a comparison has its own clusters and no faults: leave out --cluster and --behaviour")


async def serve(options: BenchOptions) -> bool:
    """Serve as a side until the standard input ends; True if the run was safe. Raises BftError or OSError."""
    check(options)
    commands = await helper.commands()
    with workplace() as scratch:
        async with (
            started(options, scratch, lambda _: None) as subject,
            connected(options, subject.directory, scratch) as load,
        ):
            pids = [pid for pid in subject.pids() if pid is not None]
            if options.warmup_s:
                await turn(load, pids, options.warmup_s)
            helper.send({"ready": True, "machine": machine.describe(), "duration_s": options.duration_s})
            while command := await commands.readline():
                helper.send(await turn(load, pids, float(command)))
            record = await load.finish()
            found = await checks(options, subject, load.prefix, record)
    safe = all(one.holds for one in found)
    helper.send({"verdict": {"safe": safe, "checks": [one._asdict() for one in found]}})
    return safe


async def turn(load: LoadGenerator, pids: Sequence[int], seconds: float) -> dict[str, Any]:
    """Let tasks begin operations for that long. A turn lasts until the last answer and counts all answers.

    A turn of fixed length would hold a wave of answers more or less when latency is a large part of the turn.
    """
    begin_s, before = load.soon(), _used(load, pids)
    work = await load.work(begin_s, begin_s + seconds)
    took_s = max(work.ended_s, default=begin_s + seconds) - begin_s
    busy_s, cpu_s, load_cpu_s = (b - a for a, b in zip(before, _used(load, pids), strict=True))
    operations, ordered = len(work.ended_s), sorted(work.latency_ms)
    return {
        "operations_per_s": operations / took_s,
        "p50_ms": percentile(ordered, 50) if ordered else 0.0,
        "p99_ms": percentile(ordered, 99) if ordered else 0.0,
        "replicas_cpu_us_per_operation": cpu_s * 1e6 / operations if operations else 0.0,
        "replica_mb": sum(machine.resident_mb(pid) or 0.0 for pid in pids) / max(1, len(pids)),
        "others_cores": max(0.0, busy_s - cpu_s - load_cpu_s) / (time.monotonic() - begin_s),
    }


def _used(load: LoadGenerator, pids: Sequence[int]) -> tuple[float, float, float]:
    """CPU time in seconds of the machine, of the replicas and of the load. Raises EnvironmentFailure."""
    replicas = [machine.cpu_s(pid) for pid in pids]
    if None in replicas:
        raise EnvironmentFailure("a replica ended during the comparison: `bft bench run` tells more")
    return machine.busy_s(), sum(cpu or 0.0 for cpu in replicas), sum(machine.cpu_s(pid) or 0.0 for pid in load.pids)
