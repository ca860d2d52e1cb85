"""`bft sim`: runs the deterministic simulator on many seeds, or on a single seed with the full trace."""

from __future__ import annotations

import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from bft.cli.options import Real
from bft.cli.output import examples, print_json, print_table
from bft.errors import ConfigurationError, ExitCode

if TYPE_CHECKING:
    from bft.sim.options import SimOptions
    from bft.sim.search.campaign import SeedResult, Summary


@click.command(
    epilog=examples(
        "bft sim --seeds 200",
        "bft sim --kind dense --seeds 2000 --fail-fast",
        "bft sim --seed 123 -n 4",
        "bft sim -n 7 --family partition --family crash",
    ),
)
@click.option("--seeds", default=200, show_default=True, type=click.IntRange(1), help="Number of seeds to run.")
@click.option("--start", default=0, show_default=True, type=click.IntRange(0), help="The first seed.")
@click.option("--seed", type=click.IntRange(0), help="Run a single seed, with the full trace.")
@click.option(
    "-n",
    "--replicas",
    "sizes",
    multiple=True,
    type=click.IntRange(1, 31),
    help="Cluster size. May be repeated. Default: 4 and 7, except that each dense seed picks a size from 4 to 10.",
)
@click.option(
    "--kind",
    type=click.Choice(["faults", "timely", "dense"]),
    help="Run only one kind of simulation: long runs with faults; timely runs, which check the bound on delay under "
    "attack; or dense runs, which are short and find protocol bugs fastest. "
    "Default: runs with faults, with every third seed a timely run unless you pass --family or --behaviour.",
)
@click.option(
    "--family", "families", multiple=True, help="Inject only this kind of fault, such as crash. May be repeated."
)
@click.option(
    "--behaviour",
    "behaviours",
    multiple=True,
    metavar="N=NAME",
    help="Make replica N misbehave in every run, as in `bft cluster up`. May be repeated.",
)
@click.option("--budget", type=Real(0), help="Stop waiting for results after this many seconds.")
@click.option("--fail-fast", is_flag=True, help="Stop at the first violation.")
@click.option("--shrink", is_flag=True, help="With --seed: minimise a failing run and print it.")
@click.option("--show-options", is_flag=True, help="Print the options that each seed generates, without running it.")
@click.option("--jobs", default=0, type=click.IntRange(0), help="Number of processes. Default: one per core.")
@click.option("--quiet", is_flag=True, help="With --seed: do not print the trace.")
@click.option("--list-behaviours", is_flag=True, help="Print the catalogue of Byzantine behaviours and exit.")
@click.option("--json", "as_json", is_flag=True, help="Print the results as JSON.")
def sim(  # noqa: PLR0917 - click passes them by name
    seeds: int,
    start: int,
    seed: int | None,
    sizes: tuple[int, ...],
    kind: str | None,
    families: tuple[str, ...],
    behaviours: tuple[str, ...],
    budget: float | None,
    fail_fast: bool,
    shrink: bool,
    show_options: bool,
    jobs: int,
    quiet: bool,
    list_behaviours: bool,
    as_json: bool,
) -> int:
    """Run entire clusters in the deterministic simulator, with faults that are generated from each seed.

    Every safety property is checked after every event, and the clients' history must be linearizable. Once the faults
    have ended, every request must complete, even though the Byzantine replicas keep misbehaving. In a timely run, every
    request must complete within the bound on delay, and no correct primary may time out.

    If a property is violated, the command prints how to reproduce the violation and exits with 1.
    """
    from bft.sim.dense import dense_size
    from bft.sim.options import RunKind
    from bft.sim.search.campaign import Draw, run_seeds

    if list_behaviours:
        _print_behaviours(as_json=as_json)
        return ExitCode.OK
    if families and kind in (RunKind.TIMELY, RunKind.DENSE):
        raise click.UsageError(f"--family cannot be used with --kind {kind}, which has no families of faults")
    only = None
    if kind:
        only = RunKind(kind)
    elif families or behaviours:
        only = RunKind.FAULTS
    chosen = Draw(_checked_families(families), only, _checked_behaviours(behaviours, sizes or (4,)))

    def sizes_of(seed: int) -> Sequence[int]:
        default = dense_size(seed) if only is RunKind.DENSE else 4
        return sizes or (default,)

    if show_options:
        selected = range(start, start + seeds) if seed is None else [seed]
        for each in selected:
            for n in sizes_of(each):
                click.echo(chosen.options(each, n).describe())
        return ExitCode.OK
    if seed is not None and shrink:
        return _shrink_one(chosen.options(seed, sizes_of(seed)[0]), seconds=60.0 if budget is None else budget)
    if seed is not None:
        return _show_one(chosen.options(seed, sizes_of(seed)[0]), quiet=quiet)
    if shrink:
        raise click.UsageError("--shrink requires --seed, which selects the run to minimise")
    clusters = sizes if sizes or only is RunKind.DENSE else (4, 7)
    return _run_campaign(
        run_seeds(range(start, start + seeds), clusters, jobs=jobs, draw=chosen),
        total=seeds * max(1, len(clusters)),
        budget=budget,
        fail_fast=fail_fast,
        as_json=as_json,
    )


def _run_campaign(
    running: Iterator[SeedResult], *, total: int, budget: float | None, fail_fast: bool, as_json: bool
) -> int:
    from bft.sim.search.campaign import Summary, within

    started = time.monotonic()
    results: list[SeedResult] = []
    try:
        for result in _with_progress(within(budget, running, started), total):
            results.append(result)
            if fail_fast and result.violation is not None:
                break
    finally:
        summary = Summary(tuple(results), time.monotonic() - started)
        if results and as_json:
            _print_json(summary)
        elif results:
            _print_summary(summary)
    return ExitCode.FAILED if summary.violations else ExitCode.OK


def _print_behaviours(*, as_json: bool) -> None:

    from bft.sim.behaviours.grammar import COMBINATORS
    from bft.sim.byzantine import CATALOGUE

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

    from bft.sim.options import Family

    known = [str(family) for family in Family]
    for family in families:
        if family not in known:
            raise click.BadParameter(f"expected one of {', '.join(known)}, got {family!r}", param_hint="--family")
    return families or tuple(known)


def _checked_behaviours(texts: tuple[str, ...], sizes: Sequence[int]) -> tuple[tuple[int, str], ...]:
    from bft.ops.running.lifecycle import parse_behaviours
    from bft.sim.byzantine import parse

    if not texts:
        return ()

    try:
        behaviours = parse_behaviours(texts, range(min(sizes)))
        for behaviour in behaviours.values():
            parse(behaviour)
    except (ConfigurationError, ValueError) as error:
        raise click.BadParameter(str(error), param_hint="--behaviour") from error
    return tuple(sorted(behaviours.items()))


def _print_json(summary: Summary) -> None:
    from bft.sim.coverage import rare_last

    results = [{key: value for key, value in asdict(r).items() if key != "coverage"} for r in summary.results]

    buckets, fresh = rare_last([result.coverage for result in summary.results])
    print_json(
        {
            "seconds": summary.seconds,
            "coverage": {
                "buckets": buckets,
                "new_in_last_tenth": fresh,
                "counts": dict(sorted(summary.coverage.items())),
            },
            "results": results,
        }
    )


def _shrink_one(options: SimOptions, *, seconds: float) -> int:

    from bft.sim.search.shrinking import attempt, report_of, shrink

    failure = attempt(options)
    if failure is None:
        click.echo(f"seed {options.seed} with {options.n} replicas passes: there is nothing to shrink")
        return ExitCode.OK
    click.echo(f"VIOLATION {failure.violation.what} (event {failure.violation.event})")
    small = shrink(
        failure,
        seconds=seconds,
        progress=lambda found: click.echo(f"  still fails, at event {found.violation.event}", err=True),
    )
    story = report_of(small)
    click.echo(f"\nSMALLER {small.violation.what} (event {small.violation.event})")
    click.echo("\nfaults, in order:" if story.script else "\nno faults")
    for line in story.script:
        click.echo(f"  {line}")
    click.echo("\nhow it ended:")
    for line in story.tail:
        click.echo(f"  {line}")
    click.echo(f"\nreplay: {small.violation.replay}")
    return ExitCode.FAILED


def _show_one(options: SimOptions, *, quiet: bool) -> int:

    from bft.sim import simulation
    from bft.sim.violation import Violation

    click.echo(options.describe())
    try:
        run = simulation.simulate(options, None if quiet else click.echo)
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
            if result.violation is not None:
                bad += 1
            events += result.events
            rate = f"{events / max(time.monotonic() - started, 1e-9):,.0f} events/s"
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
    click.echo(
        "seeds by kind of fault or run: " + ", ".join(f"{family} {count}" for family, count in drawn.most_common())
    )
    _print_coverage(summary)
    rate = sum(result.events for result in summary.results) / max(summary.seconds, 1e-9)
    click.echo(f"{len(summary.results)} runs in {summary.seconds:.1f} s, {rate:,.0f} events/s")
    for result in sorted(summary.violations, key=lambda r: (r.n, r.seed))[:10]:
        click.echo(f"\nVIOLATION {result.violation}")


def _print_coverage(summary: Summary) -> None:
    """Print a coverage summary, and whether further seeds still add coverage.  --json prints all counts."""
    from bft.sim.coverage import rare_last

    counts = summary.coverage
    remarkable = ("view change: ", "convicted by ", "state transfer")
    rows = sorted((name, f"{count:,}") for name, count in counts.items() if name.startswith(remarkable))
    if rows:
        print_table(("what occurred", "times#"), rows)
    rejections = sum(name.startswith("rejected ") for name in counts)
    behaviours = {name.split(" as ")[0] for name in counts if " as " in name}
    buckets, fresh = rare_last([result.coverage for result in summary.results])
    click.echo(
        f"situations (event, phase, faults at work): {buckets}, of which the last tenth of the seeds added {fresh};"
        f" kinds of rejection: {rejections}; Byzantine behaviours: {len(behaviours)}"
    )
