"""A campaign of the simulator: many seeds, in several processes, and the summary of the results."""

import multiprocessing
import os
import signal
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from multiprocessing import resource_tracker

from bft.errors import InvalidArgument
from bft.sim import simulation
from bft.sim.dense import dense_size, draw_dense
from bft.sim.options import Family, RunKind, SimOptions
from bft.sim.violation import Violation


@dataclass(frozen=True, slots=True)
class SeedResult:
    """The result of one seed."""

    seed: int
    n: int
    violation: str | None  # None: everything held
    events: int
    virtual_ms: int
    accepted: int
    view_changes: int
    accused: int
    families: tuple[str, ...]
    trace_hash: str
    options: str  # expanded; empty unless the run failed
    coverage: dict[str, int] = field(default_factory=dict)  # buckets of bft.sim.coverage, how often each


@dataclass(frozen=True, slots=True)
class Summary:
    """The results of all seeds."""

    results: tuple[SeedResult, ...]
    seconds: float

    @property
    def violations(self) -> list[SeedResult]:
        return [result for result in self.results if result.violation is not None]

    @property
    def coverage(self) -> Counter[str]:
        """How often each bucket of `bft.sim.coverage` occurred."""
        counts: Counter[str] = Counter()
        for result in self.results:
            counts.update(result.coverage)
        return counts


@dataclass(frozen=True, slots=True)
class Draw:
    """The choices from which the seeds draw."""

    families: tuple[str, ...]
    kind: RunKind | None = None  # None: each seed has its own kind
    behaviours: tuple[tuple[int, str], ...] = ()  # by replica; replace the drawn permanently faulty replicas

    def options(self, seed: int, n: int) -> SimOptions:
        """The options of a run.  Raises InvalidArgument when more replicas are faulty than any promise holds for."""
        kind = self.kind or RunKind.of(seed)
        if kind is RunKind.DENSE:
            options = draw_dense(seed, n)
        elif kind is RunKind.TIMELY:
            options = SimOptions.draw_timely(seed, n)
        else:
            options = SimOptions.draw(seed, n, tuple(Family(family) for family in self.families))
        if not self.behaviours:
            return options
        try:
            return replace(options, byzantine=self.behaviours, liars=(), crash_stop=(), twins=(), rounds=())
        except ValueError as error:
            raise InvalidArgument(str(error)) from error


def run_seed(task: tuple[int, int, Draw]) -> SeedResult:
    """Run one drawn seed: (seed, n, the choices to draw from)."""
    seed, n, draw = task
    options = draw.options(seed, n)
    drawn = tuple(str(family) for family in options.families)
    if options.timely or options.beat_ns:
        drawn = (str(RunKind.TIMELY if options.timely else RunKind.DENSE),)
    try:
        run = simulation.simulate(options)
    except Violation as violation:
        virtual_ms = violation.now_ns // 1_000_000
        described = options.describe()
        return SeedResult(seed, n, str(violation), violation.event, virtual_ms, 0, 0, 0, drawn, "", described)
    return SeedResult(
        seed=seed,
        n=n,
        violation=None,
        events=run.events,
        virtual_ms=run.virtual_ns // 1_000_000,
        accepted=run.accepted,
        view_changes=run.view_changes,
        accused=len(run.accused),
        families=drawn,
        trace_hash=run.trace_hash,
        options="",
        coverage=run.coverage,
    )


def run_seeds(seeds: Sequence[int], sizes: Sequence[int], *, jobs: int, draw: Draw) -> Iterator[SeedResult]:
    """The result of every seed with every cluster size, in order of completion; with `jobs` 0, a process per core.

    Without `sizes`, each seed draws its own.
    """
    tasks = [(seed, n, draw) for n in sizes for seed in seeds] or [(seed, dense_size(seed), draw) for seed in seeds]
    jobs = jobs or multiprocessing.cpu_count()
    if jobs == 1:
        yield from map(run_seed, tasks)
        return
    # Ctrl-C reaches every process of a terminal.  Workers inherit the blocked signal, and end with the pool.
    with _safe_path():
        resource_tracker.ensure_running()  # would unblock the signal if the pool started the tracker
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        # spawned, not forked: a fresh interpreter per worker, whatever threads the parent has
        with _safe_path(), multiprocessing.get_context("spawn").Pool(jobs) as pool:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
            yield from pool.imap_unordered(run_seed, tasks)
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})


def within(budget: float | None, results: Iterator[SeedResult], started: float) -> Iterator[SeedResult]:
    """The results that come in time; abandoning the generator ends the worker processes."""
    for result in results:
        yield result
        if budget is not None and time.monotonic() - started >= budget:
            return


@contextmanager
def _safe_path() -> Iterator[None]:
    """Keep the processes that start within the block from importing anything from the current directory."""
    before = os.environ.get("PYTHONSAFEPATH", "")
    os.environ["PYTHONSAFEPATH"] = "1"  # as `python -P`, which multiprocessing has no setting for
    try:
        yield
    finally:
        os.environ["PYTHONSAFEPATH"] = before
