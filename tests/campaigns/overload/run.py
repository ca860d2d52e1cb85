"""Offer real clusters three times their capacity, and check that they keep serving and recover: `make overload`.

Each scene leaves its logs and the records of its calls in build/overload.
"""

import argparse
import asyncio
import io
import json
import random
import shutil
import sys
import time
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import uvloop

from bft.errors import BftError
from bft_bench.helper import together
from bft_bench.janitor import workplace
from bft_bench.load.caller import Caller, SharedState, workload_named
from bft_bench.load.calls import Calls
from bft_bench.load.clock import PreciseClock
from bft_bench.load.generator import Generator
from bft_bench.load.record_writer import RecordWriter
from bft_bench.options import BenchOptions, concurrency_for
from tests.campaigns.overload.scenes import SCENES, Scene, Stage
from tests.campaigns.overload.verdict import RECOVERY_S, TIMEOUT_S, Result, median_ms
from tests.helpers.repository import ROOT

FOLDER: Final = ROOT / "build" / "overload"
_CALLERS: Final = 32  # of the closed loop: about a second of work, which keeps the cluster busy without a timeout
_CAPACITY_S: Final = 8.0
_NORMAL_S: Final = 5.0  # measured before the overload, and after the recovery
_NORMAL_LOAD: Final = 0.5  # of the capacity
_OVERLOAD: Final = 3.0
_ROW: Final = "{:<13}{:>9}{:>19}{:>6}{:>7}{:>19}{:>22}  {}\n"
_TITLES: Final = ("capacity", "goodput by thirds", "view", "lease", "failed afterwards", "p50 before and after")


class Load(NamedTuple):
    """A period of calls."""

    options: BenchOptions
    begin_s: float
    end_s: float


async def generate(stage: Stage, *loads: Load) -> Calls:
    """Apply loads that may overlap, the first of which begins now.

    The generators run in this process, so that the lease can share a client with them.
    """
    first = loads[0]
    origin_ns = time.monotonic_ns() - int(first.begin_s * 1e9)
    shared = SharedState(first.options, "load/", io.BytesIO(), random.Random())
    file = io.BytesIO()
    records = RecordWriter(file)

    async def apply(load: Load) -> None:
        generator = Generator(
            load.options,
            range(load.options.clients),
            workload=workload_named(load.options.workload),
            caller_of=lambda client: Caller(shared, client, stage.sessions[client]),
            clock=PreciseClock(),
            chance=shared.random,
            records=records,
        )
        await generator.run(origin_ns + int(load.begin_s * 1e9), origin_ns + int(load.end_s * 1e9))

    await together(*map(apply, loads))
    return Calls.of_generators([(file.getvalue(), records.kinds)], origin_ns)


async def measure_capacity(stage: Stage, options: BenchOptions) -> float:
    """Return the throughput of a closed loop.  Raises BftError if a call fails, because the result would be too low."""
    clients = min(options.clients, _CALLERS)
    closed_loop = replace(options, clients=clients, identities=clients, concurrency=_CALLERS)
    calls = await generate(stage, Load(closed_loop, 0.0, _CAPACITY_S))
    if calls.errors:
        raise BftError(f"could not measure the capacity: {next(iter(calls.errors))}")
    return len(calls) / float(calls.ended_s.max())


def open_loop(options: BenchOptions, rate: float) -> BenchOptions:
    concurrency = concurrency_for(clients=options.clients, bundle=None, rate=rate, value_size=options.value_size)
    return replace(options, rate=rate, concurrency=concurrency)


async def play(scene: Scene, directory: Path, overload_s: float) -> Result:
    options = scene.options
    async with scene.running(directory, options) as stage:
        capacity = await measure_capacity(stage, options)
        normal = Load(open_loop(options, _NORMAL_LOAD * capacity), -_NORMAL_S, overload_s + RECOVERY_S + _NORMAL_S)
        surge = Load(open_loop(options, (_OVERLOAD - _NORMAL_LOAD) * capacity), 0.0, overload_s)
        has_lost_lease = None
        async with asyncio.TaskGroup() as tasks:
            holder = None if stage.hold_lease is None else tasks.create_task(stage.hold_lease())
            calls = await generate(stage, normal, surge)
            if holder is not None:
                has_lost_lease = holder.done()
                holder.cancel()
        statuses = await stage.cluster.statuses()
    (directory / "statuses.json").write_text(json.dumps(msgspec.to_builtins(statuses)))
    views = [event.view for status in statuses if status for event in status.view_events]
    return Result(capacity, overload_s, calls, max(views, default=0), statuses.count(None), has_lost_lease)


def run(name: str, overload_s: float) -> Result:
    """Play a scene on a new cluster, and keep its logs and records.  Raises BftError."""
    kept = FOLDER / name
    shutil.rmtree(kept, ignore_errors=True)
    kept.mkdir(parents=True)
    with workplace() as scratch:
        directory = scratch / name
        directory.mkdir()
        try:
            result = uvloop.run(play(SCENES[name], directory, overload_s))
        finally:
            for file in [*directory.glob("*.json"), *directory.glob("*.log"), *directory.glob("**/replica-*/*.log")]:
                shutil.copy(file, kept / f"{file.parent.name}-{file.name}")
    result.calls.save(kept / "calls.csv.gz")
    return result


def row(name: str, result: Result) -> str:
    failures = result.failures()
    afterwards = result.afterwards
    return _ROW.format(
        name,
        f"{result.capacity:.1f}/s",
        " ".join(f"{share:.2f}" for share in result.thirds),
        result.view,
        {None: "-", False: "kept", True: "lost"}[result.has_lost_lease],
        f"{afterwards.errors.total()} of {len(afterwards)}",
        f"{median_ms(result.before):.0f}, {median_ms(afterwards):.0f} ms",
        f"FAILED: {', '.join(failures)}" if failures else "ok",
    )


def details(result: Result) -> str:
    step_s = int(TIMEOUT_S)
    shares = [result.goodput(at_s, at_s + step_s) for at_s in range(0, round(result.calls.due_s[-1]), step_s)]
    lines = [f"goodput in each {step_s} s: {' '.join(f'{share:.2f}' for share in shares)}"]
    lines += [f"{count} x {error}" for error, count in result.calls.errors.most_common(5)]
    return "".join(f"  {line}\n" for line in lines)


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="make overload", usage="%(prog)s ARGS='[OPTION ...] [SCENE ...]'", description=__doc__
    )
    parser.add_argument("scenes", nargs="*", metavar="SCENE", help=f"default: all of {', '.join(SCENES)}")
    parser.add_argument("--duration", type=float, default=60.0, help="seconds of overload (default: 60)")
    parser.add_argument("--verbose", action="store_true", help="also the goodput over time, and the commonest errors")
    options = parser.parse_args()
    if unknown := sorted({*options.scenes} - {*SCENES}):
        parser.error(f"no such scene: {', '.join(unknown)}; there are {', '.join(SCENES)}")
    if options.duration <= TIMEOUT_S:
        parser.error(f"--duration must exceed the callers' timeout of {TIMEOUT_S:g} s, got {options.duration:g}")
    sys.stdout.write(_ROW.format("scene", *_TITLES, "verdict"))
    has_failed = False
    for name in options.scenes or SCENES:
        sys.stdout.flush()
        try:
            result = run(name, options.duration)
        except BftError as error:
            sys.stdout.write(f"{name}  FAILED: {error}\n")
            has_failed = True
            continue
        sys.stdout.write(row(name, result))
        if options.verbose:
            sys.stdout.write(details(result))
        has_failed = has_failed or bool(result.failures())
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
