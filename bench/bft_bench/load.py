"""Generate the load for a run, using at most one process per core and dividing the clients among them."""

import contextlib
import os
import secrets
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bft.client import connect
from bft.client.identity import identity_directory, load_identity
from bft_bench import helper
from bft_bench.helper import Helper, for_each
from bft_bench.operations import OPERATIONS_MAX, Row
from bft_bench.options import BenchOptions
from bft_crypto.names import prefix_of

_START_S: Final = 0.02  # until every process has received the start time


@dataclass(frozen=True, slots=True)
class TimedAnswers:
    """The timings of all operations that completed during one period of work."""

    ended_s: Sequence[float]  # when each operation was answered, CLOCK_MONOTONIC
    latency_ms: Sequence[float]
    errors: Counter[str]


@dataclass(frozen=True, slots=True)
class LoadRecord:
    """A summary and log of all operations performed by the load."""

    acknowledged: int
    fast_reads: int  # acknowledged operations that were answered without being ordered
    failed: int  # operations with an unknown outcome
    keys: int  # keys with a lower number have all their operations in `rows`
    rows: list[Row]

    @property
    def ordered(self) -> int:
        """The number of acknowledged operations that the replicas must have executed: writes and ordered reads."""
        return self.acknowledged - self.fast_reads


class LoadGenerator:
    """A handle to the running load processes."""

    def __init__(self, prefix: str, workers: Sequence[Helper]) -> None:
        self.prefix = prefix
        self._workers = workers

    @property
    def pids(self) -> list[int]:
        return [worker.pid for worker in self._workers]

    @staticmethod
    def soon() -> float:
        """Return the earliest time, on CLOCK_MONOTONIC, at which all processes can start together."""
        return time.monotonic() + _START_S

    async def work(self, begin_s: float, end_s: float) -> TimedAnswers:
        """Run the load from `begin_s` to `end_s`, and return once the last operation completes.  Raises BftError."""
        command = (int(begin_s * 1e9), int(end_s * 1e9))
        answers = await helper.together(*(worker.ask(command) for worker in self._workers))
        return TimedAnswers(
            [ended_ns / 1e9 for part in answers for ended_ns in part["ended_ns"]],
            [latency_ns / 1e6 for part in answers for latency_ns in part["latency_ns"]],
            sum((Counter(part["errors"]) for part in answers), Counter()),
        )

    async def finish(self) -> LoadRecord:
        """Stop the load and return the log of its operations.  Raises BftError."""
        answers = await helper.together(*(worker.finish() for worker in self._workers))
        keys = min(part["keys"] for part in answers)
        return LoadRecord(
            acknowledged=sum(part["acknowledged"] for part in answers),
            fast_reads=sum(part["fast_reads"] for part in answers),
            failed=sum(part["failed"] for part in answers),
            keys=keys,
            rows=[tuple(row) for part in answers for row in part["rows"] if row[0] < keys],
        )


@contextlib.asynccontextmanager
async def connected(options: BenchOptions, directory: Path, scratch: Path) -> AsyncIterator[LoadGenerator]:
    """Start the load processes, and connect every client to the system in `directory`. Raises BftError."""
    count = min(options.clients, len(os.sched_getaffinity(0)))
    prefix = f"bench/{secrets.token_hex(4)}/"  # so that concurrent benchmarks of one cluster use different keys
    if options.cluster is not None:  # the default policy allows a member only the keys under its name
        identity = load_identity(identity_directory(options.cluster, "default"))
        prefix = prefix_of(identity.subject.member) + prefix
    async with contextlib.AsyncExitStack() as stack:
        # The argument tells `bft_bench.janitor` which run the process belongs to.
        processes = [helper.started("bft_bench.worker", str(scratch)) for _ in range(count)]
        workers = [await stack.enter_async_context(process) for process in processes]
        plan = {"options": options.for_helper(), "directory": str(directory), "prefix": prefix}
        shares = [
            {"clients": list(range(number, options.clients, count)), "operations_max": OPERATIONS_MAX // count}
            for number in range(count)
        ]
        await helper.together(*(worker.ask(plan | share) for worker, share in zip(workers, shares, strict=True)))
        try:
            yield LoadGenerator(prefix, workers)
        finally:
            if options.cluster is not None:
                await _remove(options.cluster, [f"{prefix}{key}".encode() for key in range(options.keys)])


async def _remove(cluster: Path, keys: Iterable[bytes]) -> None:
    """Delete the run's keys from a cluster that has other users.  Raises BftError."""
    async with connect(cluster) as client:
        await for_each(keys, client.delete)
