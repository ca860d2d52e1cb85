"""Measure running systems in alternating turns, so that changes in the machine's speed affect them all equally.

`python -m bft_bench.turns` runs one side of a comparison: a cluster and a load that work only when told to.
`bench/tools.py compare` starts one side per build, using this code together with that build's `bft`.

in:   the options; then one number per line, the seconds to work; at end of input, report the verdict and exit
out:  {"machine": ...} once the load is ready; the figures of each turn; {"verdict": ...}
"""

import asyncio
import json
import sys
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from typing import Any, Final, TypeVar

from bft.errors import BftError, ConfigurationError, EnvironmentFailure
from bft_bench import helper, machine
from bft_bench.figures import percentile
from bft_bench.janitor import workplace
from bft_bench.load import LoadGenerator, connected
from bft_bench.options import BenchOptions
from bft_bench.systems import System, started
from bft_bench.usage import ResourceUse
from bft_bench.verdict import checks, require_safe

T = TypeVar("T")

_TRAILING_S_MAX: Final = 0.1


def check(options: BenchOptions) -> None:
    """Check that the load can be run in turns.  Raises ConfigurationError otherwise."""
    if options.faults or options.cluster is not None:
        raise ConfigurationError(
            "--cluster and --behaviour cannot be used in a comparison, which starts its own clusters without faults"
        )


async def _serve() -> None:
    """Act as one side of a comparison until standard input is closed.  Raises BftError or OSError."""
    commands = await helper.commands()
    options = BenchOptions.in_helper(json.loads(await commands.readline()))
    with workplace() as scratch:
        async with started(options, scratch) as system, connected(options, system.directory, scratch) as load:
            helper.send({"machine": machine.describe()})
            while command := await commands.readline():
                helper.send(await turn(load, system, float(command)))
            record = await load.finish()
            found = await checks(options, system, load.prefix, record)
    safe = all(one.holds for one in found)
    helper.send({"verdict": {"safe": safe, "checks": [one._asdict() for one in found]}})


def in_turns(sides: Sequence[T], turns: int) -> Iterator[T]:
    """Yield each side `turns` times, reversing the order on every other pass."""
    for number in range(turns):
        yield from reversed(sides) if number % 2 else sides


async def alternate(
    sides: Sequence[tuple[BenchOptions, System]], *, turns: int, turn_s: float
) -> dict[str, list[dict[str, Any]]]:
    """Apply load to running systems in turns, after one warm-up turn, and return the figures of each system's turns.

    Raises VerificationFailed if a system was not safe, and BftError or OSError if the measurement fails.
    """
    found: dict[str, list[dict[str, Any]]] = {options.system: [] for options, _ in sides}
    async with AsyncExitStack() as stack:
        scratch = stack.enter_context(workplace())
        loaded = [
            (options, system, await stack.enter_async_context(connected(options, system.directory, scratch)))
            for options, system in sides
        ]
        for options, system, load in in_turns(loaded, 1 + turns):
            found[options.system].append(await turn(load, system, turn_s))
        for options, system, load in loaded:
            require_safe(options.system, await checks(options, system, load.prefix, await load.finish()))
    return {name: own[1:] for name, own in found.items()}


async def turn(load: LoadGenerator, system: System, seconds: float) -> dict[str, Any]:
    """Start operations for `seconds`, wait for all of them to complete, and return the figures of this turn.

    The turn lasts until the last response.  With a fixed length, it could include one wave of responses more or fewer
    whenever the latency is a large fraction of the turn.
    """
    before = ResourceUse.now(system, load.pids)
    begin_s = load.soon()
    work = await load.work(begin_s, begin_s + seconds)
    took_s = max(work.ended_s, default=begin_s + seconds) - begin_s
    operations = len(work.ended_s)
    ordered = sorted(work.latency_ms)
    # After an early reply the replicas still commit and execute.  That work belongs to this turn, not to the next.
    await asyncio.sleep(min(ordered[0] / 1000, _TRAILING_S_MAX) if ordered else 0)
    after = ResourceUse.now(system, load.pids)
    used = after.since(before)
    if None in used.servers_s:
        raise EnvironmentFailure("a replica exited during the comparison; use `bft bench run` to investigate")
    servers_s = [cpu_s or 0.0 for cpu_s in used.servers_s]
    return {
        "operations_per_s": operations / took_s,
        "p50_ms": percentile(ordered, 50) if ordered else 0.0,
        "p99_ms": percentile(ordered, 99) if ordered else 0.0,
        "replicas_cpu_us_per_operation": sum(servers_s) * 1e6 / operations if operations else 0.0,
        "busiest_cpu_us_per_operation": max(servers_s, default=0.0) * 1e6 / operations if operations else 0.0,
        "thread_cpu_us_per_operation": used.busiest_thread_s * 1e6 / operations if operations else 0.0,
        "load_cpu_us_per_operation": sum(used.load_s) * 1e6 / operations if operations else 0.0,
        "replica_mb": sum(filter(None, used.resident_mb)) / max(1, len(servers_s)),
        "others_cores": used.others_s / (after.seconds - begin_s),
    }


if __name__ == "__main__":
    try:
        asyncio.run(_serve())
    except BftError as error:
        sys.stderr.write(f"error: {error}\n")
        sys.exit(error.exit_code)
