"""`bft bench`: throughput and latency, also while replicas misbehave, and a verdict on safety from the same run."""

import asyncio
import json
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from bft.cli.options import PATH, Real, require_linux
from bft.cli.output import Group, examples, print_json, print_table
from bft.errors import EnvironmentFailure, ExitCode

if TYPE_CHECKING:
    from bft_bench.options import BenchOptions

F = TypeVar("F", bound=Callable[..., Any])
_OUT: Final = click.option(
    "--out", metavar="DIR", type=PATH, help="A new directory for the results.  [default: bench-results/TIME]"
)
_JSON: Final = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")


class _Bundle(click.IntRange):
    """A number of operations, or `auto`, which is None."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return None if value == "auto" else super().convert(value, param, ctx)


_OPTIONS: Final = (
    click.option(
        "--system",
        metavar="NAME",
        default="pbft",
        show_default=True,
        help="The measured system: pbft (this project), etcd, or module:Class of your own.",
    ),
    click.option(
        "--replicas",
        "-n",
        type=click.IntRange(4, 16),
        default=4,
        show_default=True,
        help="Number of replicas, all on this machine.",
    ),
    click.option(
        "--cluster", metavar="DIR", type=PATH, help="Measure a cluster that is already running, on any machines."
    ),
    click.option("--clients", type=click.IntRange(1, 256), help="How many sessions.  [default: 4, or --identities]"),
    click.option(
        "--identities",
        type=click.IntRange(1, 256),
        default=1,
        show_default=True,
        help="How many client certificates to use, each for a different tenant.",
    ),
    click.option(
        "--concurrency",
        type=click.IntRange(1),
        help="Operations in flight, divided among the clients.  [default: 16 a client, times N of --bundle]",
    ),
    click.option(
        "--bundle",
        type=_Bundle(1, 1024),
        metavar="auto|N",
        default="auto",
        show_default=True,
        help="Operations under one signature.  auto: all that wait at the same time.",
    ),
    click.option(
        "--value-size", type=click.IntRange(16, 1_000_000), default=100, show_default=True, help="Bytes of a value."
    ),
    click.option(
        "--reads", type=Real(0, 1), default=0.0, show_default=True, help="Share of reads among the operations."
    ),
    click.option("--ordered-reads", is_flag=True, help="Have every read ordered, as for a receipt."),
    click.option("--keys", type=click.IntRange(1, 100_000), default=2000, show_default=True, help="How many keys."),
    click.option(
        "--full-history",
        "full_history_mib",
        metavar="MIB",
        type=click.IntRange(1, 1024),
        help="Limit the history to this many MiB, and fill it before the warm-up: then each put also removes one.",
    ),
    click.option("--duration", type=Real(1, 600), default=10.0, show_default=True, help="Seconds measured."),
    click.option(
        "--warmup", type=Real(0, 600), default=2.0, show_default=True, help="Seconds of load before the measurement."
    ),
    click.option(
        "--durability",
        type=click.Choice(["fsync", "os", "memory"]),
        default="fsync",
        show_default=True,
        help="How safely a replica stores a vote before sending it.",
    ),
    click.option(
        "--behaviour",
        "behaviours",
        multiple=True,
        metavar="N=NAME[@Ts[..Ts]]",
        help="Replica N misbehaves, from T seconds of the measurement to the end or to another T. "
        "NAME is one of docs/reference/behaviours.md, or crash.",
    ),
    click.option(
        "--network",
        metavar="PROFILE",
        help="Links of the servers and the clients: lan, wan, ms=20 or ms=20,mbit=50. "
        "All connections of a server share its bandwidth for sending.",
    ),
    click.option("--disk", metavar="ms=N", help="Each sync of a replica or member takes N ms longer."),
)


def _load_options(command: F) -> F:
    """Give a command the options of a run, for `_options_of`."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def _options_of(
    *,
    bundle: int | None,
    duration: float,
    warmup: float,
    behaviours: tuple[str, ...],
    network: str | None,
    disk: str | None,
    clients: int | None,
    identities: int,
    concurrency: int | None,
    **same: Any,
) -> "BenchOptions":
    """The run that the options say.  Raises ConfigurationError."""
    from bft_bench.emulation.disk import SlowDisk
    from bft_bench.emulation.network import Profile
    from bft_bench.faults import Fault
    from bft_bench.options import BenchOptions, concurrency_for
    from bft_bench.systems import class_for

    clients = clients or max(4, identities)
    options = BenchOptions(
        clients=clients,
        identities=identities,
        concurrency=concurrency or concurrency_for(clients=clients, bundle=bundle),
        bundle=bundle,
        duration_s=duration,
        warmup_s=warmup,
        faults=tuple(map(Fault.parse, behaviours)),
        network=None if network is None else Profile.parse(network),
        disk=None if disk is None else SlowDisk.parse(disk),
        **same,
    )
    class_for(options)  # refuses a wrong --system before anything starts
    return options


@click.group(
    cls=Group,
    epilog=examples(
        "bft bench run --clients 4 --concurrency 64",
        "bft bench run --behaviour 0=equivocate_split@4s",
        "bft bench suite",
        "bft bench scale",
        "bft bench growth",
        "bft bench gateway",
        "bft bench compare ../before .",
    ),
)
def bench() -> None:
    """Measure throughput and latency, also while replicas misbehave."""


@bench.command(
    epilog=examples(
        "bft bench run --clients 1 --concurrency 1",
        "bft bench run --clients 2 --concurrency 200 --bundle 1 --reads 0.5 --duration 20",
        "bft bench run --behaviour 0=equivocate_split@8s --duration 20 --out equivocation",
        "bft bench run --clients 1 --concurrency 1 --network ms=1 --disk ms=5 --system etcd",
        "bft bench run --cluster mycluster",
    )
)
@_load_options
@_OUT
@_JSON
def run(*, out: Path | None, as_json: bool, **load: Any) -> int:
    """Put load on a cluster, measure throughput and latency, and check safety.

    The load is a closed loop: each answer starts the next operation. A run that was not safe shows no figures and exits
    with 8.
    """
    require_linux()
    from bft_bench import show

    options = _options_of(**load)
    with _results(out) as directory:
        document = _run_and_save(options, directory)
    if as_json:
        print_json(document)
    else:
        click.echo(show.summary(document))
        click.echo(f"\nresults in {directory}")
    return ExitCode.OK if document["safe"] else ExitCode.VERIFICATION


@bench.command(
    epilog=examples(
        "bft bench suite",
        "bft bench suite --keys 1000000 --turns 10",
        "bft bench suite --system pbft --system your.module:Class",
    )
)
@click.option(
    "--system",
    "systems",
    multiple=True,
    default=("pbft", "etcd"),
    metavar="NAME",
    help="A measured system, as for `bft bench run`; may be repeated.  [default: pbft and etcd]",
)
@click.option("--turns", type=click.IntRange(1, 100), default=4, show_default=True, help="Turns of each system.")
@click.option("--keys", type=click.IntRange(1000), default=100_000, show_default=True, help="Keys of the large store.")
@_OUT
def suite(*, systems: tuple[str, ...], turns: int, keys: int, out: Path | None) -> None:
    """Measure the standard cases beside etcd, and print one table in Markdown.

    Low and high concurrency, slow disks and links, an equivocating primary, a large store. Exits with 8 and without a
    table when any run was not safe.
    """
    require_linux()
    from bft_bench.suite import SuiteOptions, markdown, measure

    options = SuiteOptions(tuple(dict.fromkeys(systems)), turns, keys)
    with _results(out) as directory:
        document = asyncio.run(measure(options, _step))
        (directory / "suite.json").write_text(json.dumps(document, indent=2) + "\n")
        (directory / "suite.md").write_text(table := markdown(document))
    _step(f"results in {directory}")
    click.echo(table, nl=False)


@bench.command(
    context_settings={"ignore_unknown_options": True},
    epilog=examples(
        "bft bench compare ../before . --identities 12 --concurrency 200 --bundle 1 --duration 5",
        "bft bench compare . . --bundle 1 --duration 5 --only-b '--full-history 4'",
    ),
)
@click.argument("a", type=PATH)
@click.argument("b", type=PATH)
@click.option(
    "--rounds", type=click.IntRange(6, 100), default=8, show_default=True, help="How often both clusters are started."
)
@click.option("--only-b", metavar="OPTIONS", default="", help="Further options of `bft bench run`, for B alone.")
@_OUT
@_JSON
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
    """Say whether build B differs from build A.

    A and B are checkouts of the project; a checkout with a .venv runs in that .venv. The other options are those of
    `bft bench run`. In each round both clusters are up and work in turns of 0.4 s, --duration seconds each. For two
    equal builds the result is "no difference" in 19 of 20 comparisons.
    """
    require_linux()
    from bft_bench import compare as comparing
    from bft_bench.turns import check

    def options_of(*arguments: str) -> "BenchOptions":
        given = run.make_context("run", list(arguments), parent=click.get_current_context().parent).params
        del given["out"], given["as_json"]
        options = _options_of(**given)
        check(options)
        return options

    try:
        further = shlex.split(only_b)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--only-b") from error
    both = options_of(*load), options_of(*load, *further)
    with _results(out) as directory:
        document = asyncio.run(comparing.compare((a, b), both, rounds, _step))
        (directory / "compare.json").write_text(json.dumps(document, indent=2) + "\n")
    if as_json:
        print_json(document)
        return ExitCode.OK
    rows = [
        (metric, *(f"{found[name]:.3f}" for name in ("b_to_a", "low", "high")))
        for metric, found in document["ratios"].items()
    ]
    print_table(("", "B / A#", "from#", "to#"), rows)
    for alarm in document["alarms"]:
        click.echo(f"note: {alarm}")
    click.echo(f"{document['conclusion']}\nresults in {directory}")
    return ExitCode.OK


@bench.command(
    epilog=examples("bft bench scale", "bft bench scale --keys 250000 --value-size 4096 --system pbft --system etcd")
)
@click.option("--keys", type=click.IntRange(1000), default=1_000_000, show_default=True, help="How many keys.")
@click.option("--value-size", type=click.IntRange(1, 16_384), default=100, show_default=True, help="Bytes of a value.")
@click.option(
    "--duration", type=Real(1, 3600), default=20.0, show_default=True, help="Seconds of random overwrites, at least."
)
@click.option(
    "--system",
    "systems",
    multiple=True,
    default=("pbft",),
    type=click.Choice(["pbft", "etcd"]),
    help="The measured system; may be repeated.  [default: pbft]",
)
@_OUT
@_JSON
def scale(
    *, keys: int, value_size: int, duration: float, systems: tuple[str, ...], out: Path | None, as_json: bool
) -> None:
    """Measure what a large store costs: memory, pauses, a restart, a lost disk, a backup.

    Writes the keys and then random keys, in bundles of 64. The files of all members are in the temporary directory
    (TMPDIR). Exits with 8 when a key does not hold what was written.
    """
    require_linux()
    from bft_bench.scale import ROWS, ScaleOptions, measure
    from bft_bench.show import rate

    with _results(out) as directory:
        document = asyncio.run(measure(systems, ScaleOptions(keys, value_size, duration), _step))
        (directory / "scale.json").write_text(json.dumps(document, indent=2) + "\n")
    if as_json:
        print_json(document)
        return
    figures = document["figures"]
    rows = [(title, *(rate(found[name]) for found in figures.values())) for name, title in ROWS.items()]
    print_table(("", *(f"{system}#" for system in figures)), rows)
    click.echo(f"results in {directory}")


@bench.command(epilog=examples("bft bench growth", "bft bench growth -n 4 -n 16"))
@click.option(
    "--replicas",
    "-n",
    "sizes",
    multiple=True,
    default=(4, 7, 10, 13, 16),
    type=click.IntRange(4, 16),
    help="The size of a cluster; may be repeated.  [default: 4, 7, 10, 13 and 16]",
)
@_OUT
@_JSON
def growth(*, sizes: tuple[int, ...], out: Path | None, as_json: bool) -> None:
    """Measure and plot how the cost of a put and of a view change grows with the number of replicas.

    Starts one cluster after the other on this machine, and kills each one's primary when its log is full. Exits with 8
    when an answer is wrong.
    """
    require_linux()
    from bft_bench.growth import measure, rows

    with _results(out) as directory:
        from bft_bench.plots import growth_png

        document = asyncio.run(measure(sorted(set(sizes)), _step))
        (directory / "growth.json").write_text(json.dumps(document, indent=2) + "\n")
        (directory / "growth.png").write_bytes(growth_png(document))
    if as_json:
        print_json(document)
        return
    figures = document["figures"]
    print_table(("replicas", *(f"{found['replicas']}#" for found in figures)), list(rows(figures)))
    click.echo(f"results in {directory}")


@bench.command(epilog=examples("bft bench gateway", "bft bench gateway --keys 50000 --value-size 4096"))
@click.option("--keys", type=click.IntRange(1000), default=1_000_000, show_default=True, help="Keys of the range.")
@click.option("--value-size", type=click.IntRange(16, 4096), default=100, show_default=True, help="Bytes of a value.")
@click.option("--turns", type=click.IntRange(1, 100), default=10, show_default=True, help="Turns of each system.")
@_OUT
@_JSON
def gateway(*, keys: int, value_size: int, turns: int, out: Path | None, as_json: bool) -> None:
    """Measure `bft etcd` beside three members of etcd: gets, puts, pages of a large range, a start.

    The same client code drives both systems, which work in turns. Exits with 8 when an answer is wrong.
    """
    require_linux()
    try:
        from bft_bench.gateway import COLUMNS, GatewayOptions, measure, rows
    except ModuleNotFoundError as error:
        raise EnvironmentFailure(
            f"{error.name} is not installed: run `pip install '.[bench,etcd]'` in the clone"
        ) from error

    with _results(out) as directory:
        document = asyncio.run(measure(GatewayOptions(keys, value_size, turns), _step))
        (directory / "gateway.json").write_text(json.dumps(document, indent=2) + "\n")
    if as_json:
        print_json(document)
        return
    print_table(COLUMNS, list(rows(document["figures"])))
    click.echo(f"results in {directory}")


def _run_and_save(options: "BenchOptions", directory: Path) -> dict[str, Any]:
    """Run, and write result.json and, of a safe run, run.png."""
    from bft_bench import plots, show
    from bft_bench.run import run as measure

    document = asyncio.run(measure(options, _step))
    (directory / "result.json").write_text(json.dumps(document, indent=2) + "\n")
    if document["safe"] and document["figures"]["operations"]:
        (directory / "run.png").write_bytes(plots.png(document, show.headline(document)))
    return document


@contextmanager
def _results(out: Path | None) -> Iterator[Path]:
    """A new or empty directory for results, which is removed if there are none.

    Raises EnvironmentFailure or OSError before anything is measured.
    """
    if find_spec("matplotlib") is None:
        raise EnvironmentFailure("the plots need matplotlib: run `pip install '.[bench]'` in the clone")
    directory = out or Path("bench-results") / datetime.now(UTC).strftime("%Y-%m-%d-%H%M%S")
    directory.mkdir(parents=True, exist_ok=True)
    if any(directory.iterdir()):
        raise EnvironmentFailure(f"{directory} holds other files: name a new directory with --out")
    try:
        yield directory
    finally:
        with suppress(OSError):  # the directory holds results
            directory.rmdir()


def _step(text: str) -> None:
    click.echo(f"{datetime.now().astimezone():%H:%M:%S}  {text}", err=True)
