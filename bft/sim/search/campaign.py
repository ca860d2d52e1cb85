"""Run a simulator campaign, which is many seeds spread over several processes, and summarize the results."""

import multiprocessing
import os
import shlex
import signal
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from multiprocessing import resource_tracker

from bft.errors import InvalidArgument
from bft.sim import simulation
from bft.sim.dense import dense_size, draw_dense
from bft.sim.options import Family, RunKind, SimOptions
from bft.sim.scheduler import MS
from bft.sim.violation import Violation


@dataclass(frozen=True, slots=True)
class SeedResult:
    """The result of one seed."""

    seed: int
    n: int
    families: tuple[str, ...]
    events: int
    virtual_ms: int
    violation: str | None = None  # None if every property held
    options: str = ""  # empty unless the run failed; the following fields are empty if it did
    accepted: int = 0
    view_changes: int = 0
    accused: int = 0
    trace_hash: str = ""
    lies: dict[int, int] = field(default_factory=dict)  # by replica
    coverage: dict[str, int] = field(default_factory=dict)  # the count for each bucket of bft.sim.coverage


@dataclass(frozen=True, slots=True)
class Summary:
    """The results of all seeds."""

    results: tuple[SeedResult, ...]
    seconds: float

    @property
    def violations(self) -> list[SeedResult]:
        return [result for result in self.results if result.violation is not None]

    @property
    def lies(self) -> Counter[int]:
        """The number of lies of each replica that had a behaviour, over all seeds."""
        return sum([Counter(result.lies) for result in self.results], Counter())

    @property
    def coverage(self) -> Counter[str]:
        """The number of times each bucket of `bft.sim.coverage` occurred, over all seeds."""
        counts: Counter[str] = Counter()
        for result in self.results:
            counts.update(result.coverage)
        return counts


@dataclass(frozen=True, slots=True)
class Draw:
    """Constraints on the options that each seed draws."""

    families: tuple[str, ...]
    kind: RunKind | None = None  # if None, the seed determines the kind
    behaviours: tuple[tuple[int, str], ...] = ()  # by replica; replace the drawn permanently faulty replicas
    has_faults: bool = True
    requests: int | None = None  # of each client
    only_harm: bool = False

    def options(self, seed: int, n: int) -> SimOptions:
        """Return the options for one seed and cluster size.

        Raises InvalidArgument if `behaviours` makes more replicas faulty than the cluster can tolerate.
        """
        kind = self.kind or RunKind.of(seed)
        if not self.has_faults:
            options = SimOptions.without_faults(seed, n)
        elif kind is RunKind.DENSE:
            options = draw_dense(seed, n)
        elif kind is RunKind.TIMELY:
            options = SimOptions.draw_timely(seed, n)
        else:
            options = SimOptions.draw(seed, n, tuple(Family(family) for family in self.families))
        options = replace(options, requests=self.requests or options.requests, only_harm=self.only_harm)
        if not self.behaviours:
            return options
        try:
            return replace(options, byzantine=self.behaviours, liars=(), crash_stop=(), twins=(), rounds=())
        except ValueError as error:
            raise InvalidArgument(f"{error}; use more replicas, or --harm to see what breaks") from error

    def command(self, seed: int, n: int) -> str:
        """Return the shell command that repeats one run."""
        words = ["bft", "sim", "--seed", str(seed), "-n", str(n)]
        if not self.has_faults:
            words.append("--no-faults")
        elif self.kind is not None:
            words += ["--kind", self.kind]
        if len(self.families) < len(Family):
            words += [f"--family={family}" for family in self.families]
        words += [f"--behaviour={replica}={text}" for replica, text in self.behaviours]
        if self.requests is not None:
            words += ["--requests", str(self.requests)]
        if self.only_harm:
            words.append("--harm")
        return shlex.join(words)


def run_seed(task: tuple[int, int, Draw]) -> SeedResult:
    """Run a single seed.  `task` contains the seed, the cluster size and the constraints on the options."""
    seed, n, draw = task
    options = draw.options(seed, n)
    drawn = tuple(str(family) for family in options.families)
    if options.timely or options.beat_ns:
        drawn = (str(RunKind.TIMELY if options.timely else RunKind.DENSE),)
    try:
        run = simulation.simulate(options)
    except Violation as violation:
        return SeedResult(
            seed=seed,
            n=n,
            families=drawn,
            events=violation.event,
            virtual_ms=violation.now_ns // MS,
            violation=f"{violation}\nreplay: {draw.command(seed, n)}",
            options=options.describe(),
        )
    return SeedResult(
        seed=seed,
        n=n,
        families=drawn,
        events=run.events,
        virtual_ms=run.virtual_ns // MS,
        accepted=run.accepted,
        view_changes=run.view_changes,
        accused=len(run.accused),
        trace_hash=run.trace_hash,
        lies=run.lies,
        coverage=run.coverage,
    )


def run_seeds(seeds: Sequence[int], sizes: Sequence[int], *, jobs: int, draw: Draw) -> Iterator[SeedResult]:
    """Run every seed with every cluster size, and yield the results in order of completion.

    If `jobs` is 0, one process per core is used.  If `sizes` is empty, each seed draws its own cluster size.
    Abandoning the generator terminates the worker processes.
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
        # Spawn instead of forking, so that each worker is a fresh interpreter regardless of the parent's threads.
        with _safe_path(), multiprocessing.get_context("spawn").Pool(jobs) as pool:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
            yield from pool.imap_unordered(run_seed, tasks)
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})


@contextmanager
def _safe_path() -> Iterator[None]:
    """Prevent processes started within the block from importing anything from the current directory."""
    before = os.environ.get("PYTHONSAFEPATH", "")
    os.environ["PYTHONSAFEPATH"] = "1"  # equivalent to `python -P`, for which multiprocessing has no setting
    try:
        yield
    finally:
        os.environ["PYTHONSAFEPATH"] = before
