"""`bft bench scale`: measure what a large store costs in memory, pauses, restarts, state transfer and backups."""

import asyncio
import contextlib
import random
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple, cast

from msgspec import Struct

from bft.errors import VerificationFailed
from bft_bench import machine
from bft_bench.documents import Machine
from bft_bench.figures.usage import ResourceUse
from bft_bench.helper import Step, output_of, spawn, together
from bft_bench.janitor import workplace
from bft_bench.options import ETCD, PBFT
from bft_bench.systems import find
from bft_bench.systems.base import BUNDLE, BulkSession, ManagedSystem

SYSTEMS: Final = (PBFT, ETCD)
_WRITERS: Final = 8  # each with one bundle in flight
_CHECKED_EVERY: Final = 997  # one key in this many is read back at the end
_KEY_BYTES: Final = 600  # what each key counts towards the store's limit, in addition to its value
_SAMPLE_S: Final = 0.05
_REST_S: Final = 2.0  # after a load, until the members have saved what they want to save

ROWS: Final = {
    "memory_mb": "anonymous memory after the load, MiB",
    "memory_peak_mb": "its peak, also in restart and transfer, MiB",
    "disk_mb": "a member's files, MiB",
    "load_per_s": "new keys a second",
    "load_servers_us": "CPU time of all servers for a new key, us",
    "overwrites_per_s": "random overwrites a second",
    "overwrite_servers_us": "CPU time of all servers for an overwrite, us",
    "overwrite_server_us": "CPU time of the busiest server for an overwrite, us",
    "overwrite_thread_us": "CPU time of the busiest thread for an overwrite, us",
    "pause_ms": "longest pause under load, ms",
    "leader_changes": "view changes or elections under load",
    "restart_s": "restart after kill -9 just before a checkpoint, s",
    "rejoin_s": "a wiped member is back, s",
    "backup_s": "backup, s",
    "backup_mb": "memory of backup, MiB",
    "verify_mb": "memory of verify, MiB",
    "restore_mb": "memory of restore, MiB",
}


@dataclass(frozen=True, slots=True)
class ScaleOptions:
    """Options for `bft bench scale`: the size of the store, and how long to overwrite keys."""

    keys: int
    value_size: int
    duration_s: float


class Scale(Struct, kw_only=True):
    """The contents of scale.json."""

    schema: str = "bft-bench-scale/1"
    options: ScaleOptions
    machine: Machine
    figures: dict[str, dict[str, float]]  # by system, then by the names of `ROWS`


async def measure(systems: Sequence[str], options: ScaleOptions, step: Step) -> Scale:
    """Measure some of the `SYSTEMS` in sequence.  Raises BftError or OSError."""
    figures = {}
    for name in systems:
        step(f"starting {name}")
        with workplace() as scratch:
            kind = cast("type[ManagedSystem]", find(name))
            system = kind(scratch / "system", store_bytes=options.keys * (options.value_size + _KEY_BYTES))
            system.directory.mkdir()
            async with system.running_at_scale() as session:
                figures[name] = await _measure(system, session, options, scratch, step)
    return Scale(options=options, machine=machine.describe(), figures=figures)


async def _measure(
    system: ManagedSystem, session: BulkSession, options: ScaleOptions, scratch: Path, step: Step
) -> dict[str, float]:
    found: dict[str, float] = {}
    leaders = await system.leader_changes()
    async with _peak_memory(system.pids) as peak:
        load = _Load(system, session, options)
        step(f"writing {options.keys:,} keys")
        found |= await load.fill()
        step("overwriting random keys")
        found |= await load.overwrite()
        found["pause_ms"] = 1000 * load.longest_pause_s
        await asyncio.sleep(_REST_S)
        found["leader_changes"] = await system.leader_changes() - leaders
        found["memory_mb"] = statistics.median(filter(None, map(machine.anonymous_mb, system.pids())))
        found["disk_mb"] = await asyncio.to_thread(_disk_mb, system.victim_directory)
        for name, is_wiped in (("restart_s", False), ("rejoin_s", True)):
            step("wiping a member" if is_wiped else "restarting a member")
            await system.kill_victim(wipe=is_wiped)
            found[name] = await _seconds(system.bring_back_victim())
        step("backing up, verifying and restoring")
        for name, command in system.backup_commands(scratch).items():
            began = time.monotonic()
            found[f"{name}_mb"] = await _memory_of(command)
            found[f"{name}_s"] = time.monotonic() - began
    found["memory_peak_mb"] = max(peak)
    for key, value in load.checked.items():
        if await session.get(key) != value:
            raise VerificationFailed(
                f"key {key.decode()} does not contain the value that was written, so no results are reported"
            )
    return found


class _Moment(NamedTuple):
    """The work that a load has done up to a certain point."""

    written: int  # keys
    used: ResourceUse


class _Load:
    """Writes all keys, then overwrites random ones.  Writers never share a key, so every final value is known."""

    def __init__(self, system: ManagedSystem, session: BulkSession, options: ScaleOptions) -> None:
        self._system = system
        self._session = session
        self._options = options
        self._written = 0
        self._answered_s = 0.0
        self.longest_pause_s = 0.0
        self.checked: dict[bytes, bytes] = {}  # the last values of some keys

    async def fill(self) -> dict[str, float]:
        """Write all keys in order, and return the figures."""
        keys = self._options.keys
        firsts = iter(range(0, keys, BUNDLE))

        async def write() -> None:
            for first in firsts:
                await self._write(range(first, min(first + BUNDLE, keys)))

        before = self._now().used
        self._answered_s = time.monotonic()
        await together(*(write() for _ in range(_WRITERS)))
        used = self._now().used.since(before)
        return {"load_per_s": keys / used.seconds, "load_servers_us": sum(filter(None, used.servers_s)) * 1e6 / keys}

    async def overwrite(self) -> dict[str, float]:
        """Overwrite random keys, and return the figures.

        The cost of a write depends on its position between two checkpoints, so the measurement starts just before one
        checkpoint and ends just before a later one.  That is also the worst moment for a restart.
        """
        await self._overwrite_for(0)
        first = self._now()
        await self._overwrite_for(self._options.duration_s)
        last = self._now()
        written = last.written - first.written
        used = last.used.since(first.used)
        return {
            "overwrites_per_s": written / used.seconds,
            "overwrite_servers_us": sum(filter(None, used.servers_s)) * 1e6 / written,
            "overwrite_server_us": max(filter(None, used.servers_s)) * 1e6 / written,
            "overwrite_thread_us": used.busiest_thread_s * 1e6 / written,
        }

    async def _overwrite_for(self, seconds: float) -> None:
        until_s = time.monotonic() + seconds
        is_over = False

        async def write(own: range) -> None:
            nonlocal is_over
            while not is_over:
                await self._write(random.sample(own, min(BUNDLE, len(own))))
                if time.monotonic() >= until_s and self._session.is_before_checkpoint:
                    is_over = True

        await together(*(write(range(writer, self._options.keys, _WRITERS)) for writer in range(_WRITERS)))

    async def _write(self, numbers: Sequence[int]) -> None:
        values = {number: random.randbytes(self._options.value_size) for number in numbers}
        await self._session.put_all([(_key(number), value) for number, value in values.items()])
        now_s = time.monotonic()
        self.longest_pause_s = max(self.longest_pause_s, now_s - self._answered_s)
        self._answered_s = now_s
        self._written += len(values)
        self.checked.update({_key(number): value for number, value in values.items() if number % _CHECKED_EVERY == 0})

    def _now(self) -> _Moment:
        return _Moment(self._written, ResourceUse.now(self._system, ()))


def _key(number: int) -> bytes:
    return b"scale/%012d" % number


def _disk_mb(directory: Path) -> float:
    size = 0
    for file in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            size += file.stat().st_blocks * 512
    return size / 2**20


async def _seconds(work: Awaitable[None]) -> float:
    began = time.monotonic()
    await work
    return time.monotonic() - began


@contextlib.asynccontextmanager
async def _peak_memory(pids: Callable[[], Sequence[int | None]]) -> AsyncIterator[list[float]]:
    """Yield a one-item list that tracks the peak anonymous memory of any of the processes, in MiB, during the block."""
    peak = [0.0]

    async def sample() -> None:
        while True:
            peak[0] = max([peak[0], *filter(None, map(machine.anonymous_mb, pids()))])
            await asyncio.sleep(_SAMPLE_S)

    sampling = asyncio.create_task(sample())
    try:
        yield peak
    finally:
        sampling.cancel()


async def _memory_of(command: Sequence[str]) -> float:
    """Run a command, and return its peak anonymous memory in MiB.  Raises ProcessFailed."""
    process = await spawn(*command)
    async with _peak_memory(lambda: [process.pid]) as peak:
        await output_of(process)
    return peak[0]
