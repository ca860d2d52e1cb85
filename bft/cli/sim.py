"""`bft sim`: seeds of the deterministic simulator, many at once or one with its full trace."""

from __future__ import annotations

import multiprocessing
import signal
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field, replace
from multiprocessing import resource_tracker
from typing import TYPE_CHECKING

import click

from bft.cli.output import examples, print_json, print_table
from bft.cli.real import Real
from bft.errors import ConfigurationError, ExitCode

if TYPE_CHECKING:
    from bft.testing.options import Options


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
    options: str  # expanded; empty unless it failed
    coverage: dict[str, int] = field(default_factory=dict)  # buckets of bft.testing.coverage, how often each


@dataclass(frozen=True, slots=True)
class Summary:
    """The results of all seeds."""

    results: tuple[SeedResult, ...]
    seconds: float

    @property
    def violations(self) -> list[SeedResult]:
        return [result for result in self.results if result.violation is not None]


@dataclass(frozen=True, slots=True)
class Draw:
    """The choices from which the seeds draw."""

    families: tuple[str, ...]
    behaviours: tuple[tuple[int, str], ...] = ()  # by replica: these in place of the replicas that are faulty for good

    def options(self, seed: int, n: int) -> Options:
        """Those of a run.  Raises UsageError when more replicas are faulty than any promise holds for."""
        from bft.testing.options import Family, Options

        options = Options.draw(seed, n, tuple(Family(family) for family in self.families))
        if not self.behaviours:
            return options
        try:
            return replace(options, byzantine=self.behaviours, crash_stop=(), twins=(), rounds=())
        except ValueError as error:
            raise click.UsageError(str(error)) from error


def run_seed(task: tuple[int, int, Draw]) -> SeedResult:
    """Run one drawn seed: (seed, n, what it draws from)."""
    from bft.testing.simulation import simulate
    from bft.testing.violation import Violation

    seed, n, draw = task
    options = draw.options(seed, n)
    drawn = tuple(str(family) for family in options.families)
    try:
        run = simulate(options)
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


def run_sim(seeds: Sequence[int], sizes: Sequence[int], *, jobs: int, draw: Draw) -> Iterator[SeedResult]:
    """Every seed with every cluster size, as they finish."""
    tasks = [(seed, n, draw) for n in sizes for seed in seeds]
    if jobs == 1:
        yield from map(run_seed, tasks)
        return
    # Ctrl-C reaches every process of a terminal.  Workers inherit that it is held back, and end with the pool.
    resource_tracker.ensure_running()  # which would let it pass again if the pool started it
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        # spawned, not forked: a fresh interpreter a worker, whatever threads this one has
        with multiprocessing.get_context("spawn").Pool(jobs) as pool:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
            yield from pool.imap_unordered(run_seed, tasks)
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})


@click.command(
    epilog=examples("bft sim --seeds 200", "bft sim --seed 123 -n 4", "bft sim -n 7 --family partition --family crash"),
)
@click.option("--seeds", default=200, show_default=True, type=click.IntRange(1), help="How many seeds.")
@click.option("--start", default=0, show_default=True, type=click.IntRange(0), help="The first seed.")
@click.option("--seed", type=click.IntRange(0), help="One seed only, with its whole trace.")
@click.option(
    "-n", "--replicas", "sizes", multiple=True, type=click.IntRange(1, 31), help="Cluster size; may be repeated. [4, 7]"
)
@click.option("--family", "families", multiple=True, help="Only faults of this kind, as crash; may be repeated.")
@click.option(
    "--behaviour",
    "behaviours",
    multiple=True,
    metavar="N=NAME",
    help="Replica N misbehaves so in every run, as of `bft cluster up`; may be repeated.",
)
@click.option("--budget", type=Real(0), help="Seconds after which no more results are waited for.")
@click.option("--shrink", is_flag=True, help="With --seed: make a failing run small, and show what is left of it.")
@click.option("--show-options", is_flag=True, help="Print what the seeds draw; run nothing.")
@click.option("--jobs", default=0, type=click.IntRange(0), help="Processes; one a core by default.")
@click.option("--quiet", is_flag=True, help="With --seed: no trace.")
@click.option("--list-behaviours", is_flag=True, help="Print the catalogue of Byzantine behaviours and end.")
@click.option("--json", "as_json", is_flag=True, help="Print the results as JSON.")
def sim(  # noqa: PLR0917 - click passes them by name
    seeds: int,
    start: int,
    seed: int | None,
    sizes: tuple[int, ...],
    families: tuple[str, ...],
    behaviours: tuple[str, ...],
    budget: float | None,
    shrink: bool,
    show_options: bool,
    jobs: int,
    quiet: bool,
    list_behaviours: bool,
    as_json: bool,
) -> int:
    """Run whole clusters in the deterministic simulator, under faults that each seed draws.

    Every safety property is checked after every event; after the faults end, every request has to complete while the
    Byzantine replicas go on.  What the clients were told has to be linearizable.

    Exits with 1 when a property did not hold, and prints the command that shows it again.
    """
    if list_behaviours:
        _print_behaviours(as_json=as_json)
        return ExitCode.OK
    chosen = Draw(_checked_families(families), _checked_behaviours(behaviours, sizes or (4,)))
    if show_options:
        _show_options([seed] if seed is not None else range(start, start + seeds), sizes or (4,), chosen)
        return ExitCode.OK
    if seed is not None and shrink:
        return _shrink_one(chosen.options(seed, (sizes or (4,))[0]), seconds=60.0 if budget is None else budget)
    if seed is not None:
        return _show_one(chosen.options(seed, (sizes or (4,))[0]), quiet=quiet)
    if shrink:
        raise click.UsageError("--shrink needs --seed: which run?")
    clusters = sizes or (4, 7)
    started = time.monotonic()
    running = run_sim(range(start, start + seeds), clusters, jobs=jobs or multiprocessing.cpu_count(), draw=chosen)
    results: list[SeedResult] = []
    try:
        for result in _with_progress(_within(budget, running, started), len(clusters) * seeds):
            results.append(result)  # noqa: PERF402 (an interrupted campaign keeps them)
    finally:
        summary = Summary(tuple(results), time.monotonic() - started)
        if results:
            (_print_json if as_json else _print_summary)(summary)
    return ExitCode.FAILED if summary.violations else ExitCode.OK


def _print_behaviours(*, as_json: bool) -> None:
    from bft.testing.behaviours.grammar import COMBINATORS
    from bft.testing.byzantine import CATALOGUE

    if as_json:
        print_json(
            [
                {"name": e.name, "settings": e.defaults, "role": e.role, "does": e.does, "must_hold": e.must}
                for e in CATALOGUE
            ]
        )
        return
    rows = [(entry.usage, entry.role, entry.does, entry.must) for entry in CATALOGUE]
    print_table(("behaviour", "as", "does", "must hold, besides safety"), rows)
    click.echo(f"composed as A + B, {', '.join(COMBINATORS.values())}, and at the end A@signal, A@8s or A@8s..12s")


def _checked_families(families: tuple[str, ...]) -> tuple[str, ...]:
    from bft.testing.options import Family

    known = [str(family) for family in Family]
    for family in families:
        if family not in known:
            raise click.BadParameter(f"{family!r} is none of {', '.join(known)}", param_hint="--family")
    return families or tuple(known)


def _checked_behaviours(texts: tuple[str, ...], sizes: Sequence[int]) -> tuple[tuple[int, str], ...]:
    if not texts:
        return ()
    from bft.ops.lifecycle import parse_behaviours
    from bft.testing.byzantine import parse

    try:
        behaviours = parse_behaviours(texts, range(min(sizes)))
        for behaviour in behaviours.values():
            parse(behaviour)
    except (ConfigurationError, ValueError) as error:
        raise click.BadParameter(str(error), param_hint="--behaviour") from error
    return tuple(sorted(behaviours.items()))


def _within(budget: float | None, results: Iterator[SeedResult], started: float) -> Iterator[SeedResult]:
    """The results that come in time; an abandoned generator ends its processes."""
    for result in results:
        yield result
        if budget is not None and time.monotonic() - started >= budget:
            return


def _print_json(summary: Summary) -> None:
    results = [{key: value for key, value in asdict(r).items() if key != "coverage"} for r in summary.results]
    from bft.testing.coverage import rare_last

    buckets, fresh = rare_last([result.coverage for result in summary.results])
    print_json(
        {
            "seconds": summary.seconds,
            "coverage": {
                "buckets": buckets,
                "new_in_last_tenth": fresh,
                "counts": dict(sorted(_coverage(summary).items())),
            },
            "results": results,
        }
    )


def _coverage(summary: Summary) -> Counter[str]:
    counts: Counter[str] = Counter()
    for result in summary.results:
        counts.update(result.coverage)
    return counts


def _show_options(seeds: Sequence[int], sizes: Sequence[int], draw: Draw) -> None:
    for n in sizes:
        for seed in seeds:
            click.echo(draw.options(seed, n).describe())


def _shrink_one(options: Options, *, seconds: float) -> int:
    from bft.testing.shrinking import attempt, shrink, tell

    failure = attempt(options)
    if failure is None:
        click.echo(f"seed {options.seed} of {options.n} replicas holds: there is nothing to shrink")
        return ExitCode.OK
    click.echo(f"VIOLATION {failure.violation.what} (event {failure.violation.event})")
    small = shrink(
        failure,
        seconds=seconds,
        progress=lambda found: click.echo(f"  still, at event {found.violation.event}", err=True),
    )
    story = tell(small)
    click.echo(f"\nSMALLER {small.violation.what} (event {small.violation.event})")
    click.echo("\nfaults, in order:" if story.script else "\nno faults")
    for line in story.script:
        click.echo(f"  {line}")
    click.echo("\nhow it ended:")
    for line in story.tail:
        click.echo(f"  {line}")
    click.echo(f"\nreplay: {small.options.replay}")
    return ExitCode.FAILED


def _show_one(options: Options, *, quiet: bool) -> int:
    from bft.testing.simulation import simulate
    from bft.testing.violation import Violation

    click.echo(options.describe())
    try:
        run = simulate(options, None if quiet else click.echo)
    except Violation as violation:
        click.echo(f"VIOLATION {violation}")
        return ExitCode.FAILED
    click.echo(
        f"held: {run.events} events, {run.accepted} requests, {run.view_changes} view changes, "
        f"{run.virtual_ns / 1e9:.1f} s of virtual time, accused {list(run.accused)}, trace {run.trace_hash}"
    )
    return ExitCode.OK


def _with_progress(results: Iterator[SeedResult], total: int) -> Iterator[SeedResult]:
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (
        TextColumn("seeds"),
        BarColumn(),
        MofNCompleteColumn(),
        TimeRemainingColumn(),
        TextColumn("{task.fields[rate]}"),
        TextColumn("{task.fields[bad]}"),
    )
    with Progress(*columns, console=Console(stderr=True), transient=True, disable=not sys.stderr.isatty()) as progress:
        bar = progress.add_task("", total=total, bad="", rate="")
        bad = events = 0
        started = time.monotonic()
        for result in results:
            bad += result.violation is not None
            events += result.events
            rate = f"{events / max(time.monotonic() - started, 1e-9):,.0f} events a second"
            progress.update(bar, advance=1, bad=f"{bad} violations" if bad else "", rate=rate)
            yield result


def _print_summary(summary: Summary) -> None:
    rows = []
    for n in sorted({result.n for result in summary.results}):
        of_size = [result for result in summary.results if result.n == n]
        rows.append(
            (
                str(n),
                str(len(of_size)),
                f"{sum(result.events for result in of_size):,}",
                f"{sum(result.accepted for result in of_size):,}",
                f"{sum(result.view_changes for result in of_size):,}",
                str(sum(result.accused for result in of_size)),
                str(sum(result.violation is not None for result in of_size)),
            )
        )
    print_table(("replicas#", "seeds#", "events#", "requests#", "view changes#", "convicted#", "violations#"), rows)
    drawn = Counter(family for result in summary.results for family in result.families)
    click.echo("seeds with " + ", ".join(f"{family} {count}" for family, count in drawn.most_common()))
    _print_coverage(summary)
    rate = sum(result.events for result in summary.results) / max(summary.seconds, 1e-9)
    click.echo(f"{len(summary.results)} runs in {summary.seconds:.1f} s, {rate:,.0f} events a second")
    for result in sorted(summary.violations, key=lambda r: (r.n, r.seed))[:10]:
        click.echo(f"\nVIOLATION {result.violation}")


def _print_coverage(summary: Summary) -> None:
    """Few lines: how much of what can happen did, and whether further seeds still find more; --json has it all."""
    from bft.testing.coverage import rare_last

    counts = _coverage(summary)
    remarkable = ("view change: ", "convicted by ", "state transfer")
    rows = sorted((name, f"{count:,}") for name, count in counts.items() if name.startswith(remarkable))
    if rows:
        print_table(("what occurred", "times#"), rows)
    rejections = sum(name.startswith("rejected ") for name in counts)
    behaviours = {name.split(" as ")[0] for name in counts if " as " in name}
    buckets, fresh = rare_last([result.coverage for result in summary.results])
    click.echo(
        f"{buckets} buckets of what occurred in which phase under which faults, {fresh} of them only in the last tenth"
        f" of the seeds; {rejections} kinds of rejection, {len(behaviours)} Byzantine behaviours"
    )


if __name__ == "__main__":
    sim()
