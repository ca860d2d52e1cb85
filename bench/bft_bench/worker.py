"""`python -m bft_bench.worker DIR`: a load process, driven by `bft_bench.load` in lines of JSON.

in:   a plan; then [begin, end] of each stretch of work, in nanoseconds of CLOCK_MONOTONIC; end of input: finish
out:  {} as soon as the load can begin; after each stretch {"ended_ns", "latency_ns", "errors"}; at last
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
from dataclasses import dataclass
from json import loads
from pathlib import Path
from typing import Any, Final, NamedTuple

import uvloop

from bft.client import ClientSettings
from bft.errors import BftError, EnvironmentFailure
from bft_bench import helper, systems
from bft_bench.history import History, name_of, value_of
from bft_bench.systems import SdkSession, StoreSession

_TASKS_MAX: Final = 10_000  # of a client
_BACK_OFF_S: Final = 0.05
_FILL_STEP_NS: Final = 10**9 // 2
_FILL_STEPS_MAX: Final = 1200


class ClientPlan(NamedTuple):
    """The share of one client in the load."""

    number: int
    identity: str
    concurrency: int


@dataclass(frozen=True, slots=True)
class WorkerPlan:
    """The share of one process in the load."""

    system: str
    directory: str  # of the system's files
    prefix: str  # of all keys of the run
    clients: list[ClientPlan]
    bundle: int | None  # None: the SDK decides
    keys: int
    value_size: int
    reads: float
    ordered_reads: bool
    fills_history: bool
    history_max: int

    def settings(self, client: ClientPlan) -> ClientSettings:
        """The settings with which calls that wait together become bundles of the wanted size."""
        if self.bundle is None:
            return ClientSettings()
        return ClientSettings(
            bundles_max=client.concurrency // self.bundle,
            bundle_operations_max=self.bundle,
            bundle_bytes_max=(self.value_size + 100) * self.bundle + 1024,
        )


class Worker:
    """The tasks of a load process: each task has one operation in flight, and begins the next after the answer."""

    def __init__(self, plan: WorkerPlan, sessions: list[StoreSession]) -> None:
        self._plan = plan
        self._own = [session for session in sessions if isinstance(session, SdkSession)]
        self._tasks = [
            (client.number * _TASKS_MAX + number, session)
            for client, session in zip(plan.clients, sessions, strict=True)
            for number in range(client.concurrency)
        ]
        self._random = random.Random(plan.clients[0].number)
        self._writes = 0
        self._acknowledged = 0
        self._failed = 0
        self._errors: Counter[str] = Counter()
        self._ended_ns, self._latency_ns = array("q"), array("q")
        self._history = History(plan.keys, plan.history_max)

    async def fill(self, session: StoreSession) -> None:
        """Write every key, so that reads find something."""
        task, _ = self._tasks[0]

        async def write(key: int) -> None:
            await self._put(key, task, session, time.monotonic_ns())
            self._acknowledged += 1

        await systems.for_each(range(self._plan.keys), write)

    async def fill_history(self) -> None:
        """Work until the cluster has begun to remove old history.  Raises BftError."""
        for _ in range(_FILL_STEPS_MAX):
            await self.work(time.monotonic_ns(), time.monotonic_ns() + _FILL_STEP_NS)
            is_full = await self._own[0].has_lost_history(self._name(0))
            self._acknowledged += 1
            if is_full:
                return
        raise EnvironmentFailure("the history did not reach its limit in ten minutes: lower --full-history")

    async def work(self, begin_ns: int, end_ns: int) -> dict[str, Any]:
        """Let all tasks begin operations during that time, and wait for the last answer."""
        await asyncio.sleep(max(0, begin_ns - time.monotonic_ns()) / 1e9)
        self._errors, self._ended_ns, self._latency_ns = Counter(), array("q"), array("q")
        await asyncio.gather(*(self._call(task, session, end_ns) for task, session in self._tasks))
        return {
            "ended_ns": self._ended_ns.tolist(),
            "latency_ns": self._latency_ns.tolist(),
            "errors": self._errors,
        }

    def record(self) -> dict[str, Any]:
        """The history of all tasks, for the verdict."""
        history = self._history
        fast_reads = sum(session.fast_reads for session in self._own)
        counts = {"acknowledged": self._acknowledged, "fast_reads": fast_reads, "failed": self._failed}
        return counts | {"keys": history.keys, "rows": history.rows}

    async def _call(self, task: int, session: StoreSession, end_ns: int) -> None:
        plan, chance = self._plan, self._random.random
        while (begin_ns := time.monotonic_ns()) < end_ns:
            key = int(chance() * plan.keys)
            operate = self._get if chance() < plan.reads else self._put
            try:
                ended_ns = await operate(key, task, session, begin_ns)
            except BftError as error:
                self._failed += 1
                self._errors[f"{type(error).__name__}: {error}"] += 1
                await asyncio.sleep(_BACK_OFF_S)  # a refusal comes at once, and must not cause a busy loop
                continue
            self._acknowledged += 1
            self._ended_ns.append(ended_ns)
            self._latency_ns.append(ended_ns - begin_ns)

    async def _get(self, key: int, task: int, session: StoreSession, begin_ns: int) -> int:
        """Read a key and return the time of the answer."""
        found = await session.get(self._name(key))
        ended_ns = time.monotonic_ns()
        self._history.add((key, task, None, name_of(found, self._plan.value_size), begin_ns, ended_ns))
        return ended_ns

    async def _put(self, key: int, task: int, session: StoreSession, begin_ns: int) -> int:
        """Write a new value and return the time of the answer."""
        self._writes += 1
        name, ended_ns = f"{task}.{self._writes}", None
        try:
            await session.put(self._name(key), value_of(name, self._plan.value_size))
            ended_ns = time.monotonic_ns()
        finally:
            self._history.add((key, task, name, None, begin_ns, ended_ns))
        return ended_ns

    def _name(self, key: int) -> bytes:
        return f"{self._plan.prefix}{key}".encode()


async def _main() -> None:
    commands = await helper.commands()
    given = loads(await commands.readline())
    plan = WorkerPlan(**given | {"clients": [ClientPlan(*client) for client in given["clients"]]})
    async with AsyncExitStack() as stack:
        sessions = [
            await stack.enter_async_context(
                systems.session(
                    plan.system,
                    Path(plan.directory),
                    client=client.number,
                    identity=client.identity,
                    settings=plan.settings(client),
                    ordered_reads=plan.ordered_reads,
                )
            )
            for client in plan.clients
        ]
        load = Worker(plan, sessions)
        if plan.reads and plan.clients[0].number == 0:
            async with systems.session(plan.system, Path(plan.directory)) as session:
                await load.fill(session)
        if plan.fills_history:
            await load.fill_history()
        helper.send({})
        while line := await commands.readline():
            helper.send(await load.work(*loads(line)))
        helper.send(load.record())


if __name__ == "__main__":
    gc.set_threshold(50_000, 20, 50)  # the history only grows: scanning would take a quarter of the time
    try:
        uvloop.run(_main())
    except BftError as error:
        sys.stderr.write(f"error: {error}\n")
        sys.exit(error.exit_code)
