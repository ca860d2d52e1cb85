"""`python -m bft_bench.worker DIR`: run a load process, controlled by `bft_bench.load` through JSON lines.

in:   {"options", "directory" of the system, "prefix" of the keys, the numbers of its "clients", "operations_max"};
      then [begin, end] for each period of work, in nanoseconds of CLOCK_MONOTONIC; at end of input, finish
out:  {} once the load is ready; {"ended_ns", "latency_ns", "errors"} after each period; and finally
      {"acknowledged", "fast_reads", "failed", "keys", "rows"}
"""

import asyncio
import gc
import random
import sys
import time
from array import array
from collections import Counter
from contextlib import AsyncExitStack
from json import loads
from pathlib import Path
from typing import Any, Final

import uvloop

from bft.errors import BftError, EnvironmentFailure
from bft_bench import helper, systems
from bft_bench.operations import OperationLog, name_of, value_of
from bft_bench.options import BenchOptions
from bft_bench.systems import StoreSession
from bft_bench.systems.pbft import SdkSession

_TASKS_MAX: Final = 10_000  # per client
_BACK_OFF_S: Final = 0.05
_FILL_STEP_NS: Final = 10**9 // 2
_FILL_STEPS_MAX: Final = 1200


class Worker:
    """Runs the tasks of one load process.  Each task keeps exactly one operation in flight."""

    def __init__(
        self, options: BenchOptions, sessions: dict[int, StoreSession], prefix: str, operations_max: int
    ) -> None:
        self._options = options
        self._prefix = prefix
        self._own = [session for session in sessions.values() if isinstance(session, SdkSession)]
        self._tasks = [
            (client * _TASKS_MAX + number, session)
            for client, session in sessions.items()
            for number in range(options.concurrency_of(client))
        ]
        self._random = random.Random(min(sessions))
        self._writes = 0
        self._acknowledged = 0
        self._failed = 0
        self._errors: Counter[str] = Counter()
        self._ended_ns = array("q")
        self._latency_ns = array("q")
        self._log = OperationLog(options.keys, operations_max)

    async def fill(self, session: StoreSession) -> None:
        """Write every key, so that reads find something."""
        task, _ = self._tasks[0]

        async def write(key: int) -> None:
            await self._put(key, task, session, time.monotonic_ns())
            self._acknowledged += 1

        await helper.for_each(range(self._options.keys), write)

    async def fill_history(self) -> None:
        """Apply load until the cluster starts discarding old history.  Raises BftError."""
        for _ in range(_FILL_STEPS_MAX):
            await self.work(time.monotonic_ns(), time.monotonic_ns() + _FILL_STEP_NS)
            is_full = await self._own[0].has_lost_history(self._name(0))
            self._acknowledged += 1
            if is_full:
                return
        raise EnvironmentFailure("the history did not reach its limit within ten minutes; lower --full-history")

    async def work(self, begin_ns: int, end_ns: int) -> dict[str, Any]:
        """Start operations from `begin_ns` until `end_ns`, wait for the last one to complete, and return timings."""
        await asyncio.sleep(max(0, begin_ns - time.monotonic_ns()) / 1e9)
        self._errors = Counter()
        self._ended_ns = array("q")
        self._latency_ns = array("q")
        await asyncio.gather(*(self._call(task, session, end_ns) for task, session in self._tasks))
        return {
            "ended_ns": self._ended_ns.tolist(),
            "latency_ns": self._latency_ns.tolist(),
            "errors": self._errors,
        }

    def record(self) -> dict[str, Any]:
        """Return the counts and the log of all tasks' operations, for the verdict."""
        fast_reads = sum(session.fast_reads for session in self._own)
        counts = {"acknowledged": self._acknowledged, "fast_reads": fast_reads, "failed": self._failed}
        return counts | {"keys": self._log.keys, "rows": self._log.rows}

    async def _call(self, task: int, session: StoreSession, end_ns: int) -> None:
        options = self._options
        chance = self._random.random
        while (begin_ns := time.monotonic_ns()) < end_ns:
            key = int(chance() * options.keys)
            operate = self._get if chance() < options.reads else self._put
            try:
                ended_ns = await operate(key, task, session, begin_ns)
            except BftError as error:
                self._failed += 1
                self._errors[f"{type(error).__name__}: {error}"] += 1
                await asyncio.sleep(_BACK_OFF_S)  # a refusal arrives immediately, and must not cause a busy loop
                continue
            self._acknowledged += 1
            self._ended_ns.append(ended_ns)
            self._latency_ns.append(ended_ns - begin_ns)

    async def _get(self, key: int, task: int, session: StoreSession, begin_ns: int) -> int:
        """Read a key and return the time of the answer."""
        found = await session.get(self._name(key))
        ended_ns = time.monotonic_ns()
        self._log.add((key, task, None, name_of(found, self._options.value_size), begin_ns, ended_ns))
        return ended_ns

    async def _put(self, key: int, task: int, session: StoreSession, begin_ns: int) -> int:
        """Write a new value and return the time of the answer."""
        self._writes += 1
        name = f"{task}.{self._writes}"
        ended_ns = None
        try:
            await session.put(self._name(key), value_of(name, self._options.value_size))
            ended_ns = time.monotonic_ns()
        finally:
            self._log.add((key, task, name, None, begin_ns, ended_ns))
        return ended_ns

    def _name(self, key: int) -> bytes:
        return f"{self._prefix}{key}".encode()


async def _main() -> None:
    commands = await helper.commands()
    plan = loads(await commands.readline())
    options = BenchOptions.in_helper(plan["options"])
    system = systems.find(options.system)(Path(plan["directory"]), options)
    async with AsyncExitStack() as stack:
        sessions = {client: await stack.enter_async_context(system.session(client)) for client in plan["clients"]}
        load = Worker(options, sessions, plan["prefix"], plan["operations_max"])
        if options.reads and 0 in sessions:
            async with system.unmeasured_session() as session:
                await load.fill(session)
        if options.full_history_mib is not None:
            await load.fill_history()
        helper.send({})
        while line := await commands.readline():
            helper.send(await load.work(*loads(line)))
        helper.send(load.record())


if __name__ == "__main__":
    gc.set_threshold(50_000, 20, 50)  # the log of operations only grows: scanning would take a quarter of the time
    try:
        uvloop.run(_main())
    except BftError as error:
        sys.stderr.write(f"error: {error}\n")
        sys.exit(error.exit_code)
