"""Generate the load for a run, using at most one process per core and dividing the clients among them."""

import asyncio
import contextlib
import os
import secrets
import sys
import time
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bft.client import connect
from bft.client.identity import identity_directory, load_identity
from bft.common.config import load_cluster
from bft.common.config.cluster import KEY_VALUE
from bft.errors import BftError
from bft_bench import helper
from bft_bench.helper import Helper
from bft_bench.load.calls import Calls
from bft_bench.load.operations import OPERATIONS_MAX, Row
from bft_bench.options import BenchOptions
from bft_crypto.names import prefix_of

_START_S: Final = 0.02  # until every process has received the start time


@dataclass(frozen=True, slots=True)
class LoadRecord:
    """A summary and log of all operations performed by the load."""

    acknowledged: int
    fast_reads: int  # acknowledged operations that were answered without being ordered
    failed: int  # operations with an unknown outcome
    keys: int  # keys with a lower number have all their operations in `rows`
    rows: list[Row]
    until_ns: int | None = None  # if set, `rows` lacks the operations that were invoked later
    has_used_sdk: bool = False  # whether the workload made further calls, which are neither counted nor logged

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

    async def work(self, begin_s: float, seconds: float, *, warmup_s: float = 0.0) -> Calls:
        """Run the load for a measurement that starts at `begin_s`, and return all its calls.  Raises BftError."""
        command = (int((begin_s - warmup_s) * 1e9), int((begin_s + seconds) * 1e9))
        answers = await helper.together(*(worker.ask(command) for worker in self._workers))
        parts = ((Path(part["file"]).read_bytes(), part["kinds"]) for part in answers)  # noqa: ASYNC240 (in a thread)
        return await asyncio.to_thread(Calls.of_generators, parts, int(begin_s * 1e9))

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
            until_ns=min(filter(None, [part["until_ns"] for part in answers]), default=None),
            has_used_sdk=any(part["has_used_sdk"] for part in answers),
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
        after_the_workers = await stack.enter_async_context(contextlib.AsyncExitStack())
        # The argument tells `bft_bench.janitor` which run the process belongs to.
        processes = [helper.started("bft_bench.load.worker", str(scratch)) for _ in range(count)]
        workers = [await stack.enter_async_context(process) for process in processes]
        plan = {"options": options.for_helper(), "directory": str(directory), "prefix": prefix}
        shares = [
            {"clients": list(range(number, options.clients, count)), "operations_max": OPERATIONS_MAX // count}
            for number in range(count)
        ]
        await helper.together(*(worker.ask(plan | share) for worker, share in zip(workers, shares, strict=True)))
        if options.cluster is not None and load_cluster(options.cluster).service == KEY_VALUE:
            after_the_workers.push_async_callback(_remove, options.cluster, prefix, options.timeout_s)
        yield LoadGenerator(prefix, workers)


async def _remove(cluster: Path, prefix: str, timeout_s: float) -> None:
    """Delete the run's keys from a cluster that has other users.  A failure must not cost the run's results."""
    try:
        async with connect(cluster, timeout=timeout_s) as client:
            while (await client.delete_range(prefix=prefix)).next is not None:
                pass
    except BftError as error:
        sys.stderr.write(f"warning: could not delete the run's keys: {error}; run `bft kv del --prefix {prefix}`\n")
