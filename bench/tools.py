"""Benchmarks for the maintainers of bft.  This script is not installed: run it in the environment of `make setup`."""

import asyncio
import json
import shlex
import sys
from pathlib import Path

import click

from bft.cli import main
from bft.cli.bench import JSON_OPTION, OUT_OPTION, options_of, print_step, results_directory, run
from bft.cli.invocation import current_invocation
from bft.cli.options import PATH, require_linux
from bft.cli.output import Group, examples, print_json, print_table
from bft.errors import ExitCode
from bft_bench.options import BenchOptions
from bft_bench.suites import compare as comparing
from bft_bench.suites.gateway import COLUMNS, GatewayOptions, measure, rows
from bft_bench.turns import check


@click.group("python bench/tools.py", cls=Group, result_callback=main.finish)
def tools() -> None:
    """Compare two builds, or the etcd gateway with etcd."""


@tools.command(
    context_settings={"ignore_unknown_options": True},
    epilog=examples(
        "python bench/tools.py compare ../before . --identities 12 --concurrency 200 --bundle 1 --duration 5",
        "python bench/tools.py compare . . --bundle 1 --duration 5 --only-b '--full-history 4'",
    ),
)
@click.argument("a", type=PATH)
@click.argument("b", type=PATH)
@click.option(
    "--rounds",
    type=click.IntRange(6, 100),
    default=8,
    show_default=True,
    help="Number of times that both clusters are started.",
)
@click.option(
    "--only-b", metavar="OPTIONS", default="", help="Additional `bft bench run` options that apply only to B."
)
@OUT_OPTION
@JSON_OPTION
@click.argument("load", nargs=-1, type=click.UNPROCESSED)
def compare(
    a: Path,
    b: Path,
    rounds: int,
    load: tuple[str, ...],
    *,
    only_b: str,
    out: Path | None,
    as_json: bool,
) -> int:
    """Report whether build B performs differently from build A.

    A and B are checkouts of the project. If a checkout has a .venv, it runs in that environment. All other options are
    those of `bft bench run`. Each time, both clusters are started and then take turns of 0.4 s, until each has run for
    --duration seconds. For two identical builds, the result is "no difference" in 19 out of 20 comparisons.
    """
    require_linux()

    def parse(*arguments: str) -> BenchOptions:
        given = run.make_context("bft bench run", list(arguments), obj=current_invocation()).params
        if given.pop("varied") or given.pop("repeat") > 1:
            raise click.UsageError("a comparison does not support --vary or --repeat: use --only-b and --rounds")
        del given["out"], given["as_json"], given["p99_ms"]
        options = options_of(**given)
        check(options)
        return options

    try:
        further = shlex.split(only_b)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--only-b") from error
    both = parse(*load), parse(*load, *further)
    with results_directory(out) as directory:
        document = asyncio.run(comparing.compare((a, b), both, rounds, print_step))
        (directory / "compare.json").write_text(json.dumps(document, indent=2) + "\n")
    if as_json:
        print_json(document)
        return ExitCode.OK
    ratios = [
        (metric, *(f"{found[name]:.3f}" for name in ("b_to_a", "low", "high")))
        for metric, found in document["ratios"].items()
    ]
    print_table(("", "B / A#", "from#", "to#"), ratios)
    for alarm in document["alarms"]:
        click.echo(f"note: {alarm}")
    click.echo(f"{document['conclusion']}\nresults in {directory}")
    return ExitCode.OK


@tools.command(
    epilog=examples("python bench/tools.py gateway", "python bench/tools.py gateway --keys 50000 --value-size 4096")
)
@click.option(
    "--keys", type=click.IntRange(1000), default=1_000_000, show_default=True, help="Number of keys in the range."
)
@click.option(
    "--value-size", type=click.IntRange(16, 4096), default=100, show_default=True, help="Size of each value in bytes."
)
@click.option("--turns", type=click.IntRange(1, 100), default=10, show_default=True, help="Number of turns per system.")
@OUT_OPTION
@JSON_OPTION
def gateway(*, keys: int, value_size: int, turns: int, out: Path | None, as_json: bool) -> None:
    """Compare `bft etcd` with a three-member etcd cluster.

    Measures gets, puts, paging through a large range, and start-up. The same client code drives both systems, which
    take turns. Exits with 8 if a response is incorrect.
    """
    require_linux()
    with results_directory(out) as directory:
        document = asyncio.run(measure(GatewayOptions(keys, value_size, turns), print_step))
        (directory / "gateway.json").write_text(json.dumps(document, indent=2) + "\n")
    if as_json:
        print_json(document)
        return
    print_table(COLUMNS, list(rows(document["figures"])))
    click.echo(f"results in {directory}")


if __name__ == "__main__":
    sys.exit(main.run(sys.argv[1:], tools))
