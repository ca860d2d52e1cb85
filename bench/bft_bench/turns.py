"""Systems that stay up and work in turns, so that a change of the machine's speed meets all systems.

`python -m bft_bench.turns` is one side of a comparison: a cluster and a load that work only on command.
`bft bench compare` starts a side for each build, with this code and that build's `bft`.

in:   the options; lines of a number S: work for S seconds; end of input: give the verdict and end
out:  {"machine": ...} as soon as the load can begin; the figures of each turn; {"verdict": ...}
"""

import asyncio
import json
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from typing import Any, Final, TypeVar

from bft.errors import BftError, ConfigurationError, EnvironmentFailure, VerificationFailed
from bft_bench import helper, machine
from bft_bench.disk import SlowDisk
from bft_bench.figures import percentile
from bft_bench.janitor import workplace
from bft_bench.load import LoadGenerator, connected
from bft_bench.network import Profile
from bft_bench.options import BenchOptions
from bft_bench.subject import SystemUnderTest, started
from bft_bench.verdict import checks

T = TypeVar("T")

_TRAILING_S_MAX: Final = 0.1


def check(options: BenchOptions) -> None:
    """Raises ConfigurationError for a load that cannot work in turns."""
    if options.faults or options.cluster is not None:
        raise ConfigurationError("a comparison has its own clusters and no faults: leave out --cluster and --behaviour")


async def _serve() -> None:
    """Serve as a side until the standard input ends. Raises BftError or OSError."""
    commands = await helper.commands()
    given = json.loads(await commands.readline())
    network, disk = given["network"] and Profile(**given["network"]), given["disk"] and SlowDisk(**given["disk"])
    options = BenchOptions(**given | {"faults": (), "network": network, "disk": disk})
    with workplace() as scratch:
        async with (
            started(options, scratch, lambda _: None) as subject,
            connected(options, subject.directory, scratch) as load,
        ):
            helper.send({"machine": machine.describe()})
            while command := await commands.readline():
                helper.send(await turn(load, subject, float(command)))
            record = await load.finish()
            found = await checks(options, subject, load.prefix, record)
    safe = all(one.holds for one in found)
    helper.send({"verdict": {"safe": safe, "checks": [one._asdict() for one in found]}})


def in_turns(sides: Sequence[T], turns: int) -> Iterator[T]:
    """Each side so many times; the sides take turns at going first."""
    for number in range(turns):
        yield from reversed(sides) if number % 2 else sides


async def alternate(
    sides: Sequence[tuple[BenchOptions, SystemUnderTest]], *, turns: int, turn_s: float
) -> dict[str, list[dict[str, Any]]]:
    """Put load on running systems in turns, after a turn of warm-up, and return the turns of each system.

    Raises VerificationFailed if a system was not safe; BftError or OSError.
    """
    found: dict[str, list[dict[str, Any]]] = {options.system: [] for options, _ in sides}
    async with AsyncExitStack() as stack:
        scratch = stack.enter_context(workplace())
        loaded = [
            (options, subject, await stack.enter_async_context(connected(options, subject.directory, scratch)))
            for options, subject in sides
        ]
        for options, subject, load in in_turns(loaded, 1 + turns):
            found[options.system].append(await turn(load, subject, turn_s))
        for options, subject, load in loaded:
            verdict = await checks(options, subject, load.prefix, await load.finish())
            if broken := [f"{one.claim}: {one.found}" for one in verdict if not one.holds]:
                raise VerificationFailed(f"{options.system} is not safe, so there are no figures: {'; '.join(broken)}")
    return {system: own[1:] for system, own in found.items()}


async def turn(load: LoadGenerator, subject: SystemUnderTest, seconds: float) -> dict[str, Any]:
    """Let tasks begin operations for that long. A turn lasts until the last answer and counts all answers.

    A turn of fixed length would hold a wave of answers more or less when latency is a large part of the turn.
    """
    pids = subject.pids()
    begin_s, before = load.soon(), _used(load, subject, pids)
    work = await load.work(begin_s, begin_s + seconds)
    took_s = max(work.ended_s, default=begin_s + seconds) - begin_s
    operations, ordered = len(work.ended_s), sorted(work.latency_ms)
    # After an early reply the replicas still commit and execute.  That work belongs to this turn, not to the next.
    await asyncio.sleep(min(ordered[0] / 1000, _TRAILING_S_MAX) if ordered else 0)
    busy_s, load_cpu_s, *servers_s = (b - a for a, b in zip(before, _used(load, subject, pids), strict=True))
    cpu_s = sum(servers_s)
    return {
        "operations_per_s": operations / took_s,
        "p50_ms": percentile(ordered, 50) if ordered else 0.0,
        "p99_ms": percentile(ordered, 99) if ordered else 0.0,
        "replicas_cpu_us_per_operation": cpu_s * 1e6 / operations if operations else 0.0,
        "busiest_cpu_us_per_operation": max(servers_s, default=0.0) * 1e6 / operations if operations else 0.0,
        "replica_mb": sum(machine.resident_mb(pid) or 0.0 for pid in pids) / max(1, len(pids)),
        "others_cores": max(0.0, busy_s - cpu_s - load_cpu_s) / (time.monotonic() - begin_s),
    }


def _used(load: LoadGenerator, subject: SystemUnderTest, pids: Sequence[int | None]) -> list[float]:
    """CPU time in seconds of the machine, of the load and of each server. Raises EnvironmentFailure."""
    replicas = [machine.cpu_s(pid) for pid in pids]
    if None in replicas:
        raise EnvironmentFailure("a replica ended during the comparison: `bft bench run` tells more")
    load_s = sum(machine.cpu_s(pid) or 0.0 for pid in load.pids)
    return [subject.busy_s(), load_s, *(cpu or 0.0 for cpu in replicas)]


if __name__ == "__main__":
    try:
        asyncio.run(_serve())
    except BftError as error:
        sys.stderr.write(f"error: {error}\n")
        sys.exit(error.exit_code)
