"""`bft bench`: measures throughput and latency, optionally under attack, and checks each run for safety."""

import asyncio
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from bft.cli.options import PATH, Real, cluster_option, require_linux
from bft.cli.output import Group, examples, print_json, print_table
from bft.errors import EnvironmentFailure, ExitCode
from bft_crypto.extras import installation_advice

if TYPE_CHECKING:
    from bft_bench.options import BenchOptions

F = TypeVar("F", bound=Callable[..., Any])
OUT_OPTION: Final = click.option(
    "--out", metavar="DIR", type=PATH, help="A new directory for the results.  [default: bench-results/TIME]"
)
JSON_OPTION: Final = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")


class _Bundle(click.IntRange):
    """A number of operations, or `auto`, which is converted to None."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return None if value == "auto" else super().convert(value, param, ctx)


_OPTIONS: Final = (
    click.option(
        "--system",
        metavar="NAME",
        default="pbft",
        show_default=True,
        help="The system to measure: pbft (this project), etcd, or your own module:Class.",
    ),
    click.option(
        "--replicas",
        "-n",
        type=click.IntRange(4, 16),
        default=4,
        show_default=True,
        help="Number of replicas, all on this machine.",
    ),
    cluster_option("Measure a cluster that is already running, locally or elsewhere.", metavar="DIR", envvar=None),
    click.option("--clients", type=click.IntRange(1, 256), help="Number of sessions.  [default: 4, or --identities]"),
    click.option(
        "--identities",
        type=click.IntRange(1, 256),
        default=1,
        show_default=True,
        help="Number of client certificates to use, each for a different tenant.",
    ),
    click.option(
        "--concurrency",
        type=click.IntRange(1),
        help="Operations in flight, divided among the clients.  [default: 16 per client, times N of --bundle]",
    ),
    click.option(
        "--bundle",
        type=_Bundle(1, 1024),
        metavar="auto|N",
        default="auto",
        show_default=True,
        help="Number of operations per signed request. With auto, all waiting operations are bundled.",
    ),
    click.option(
        "--value-size",
        type=click.IntRange(16, 1_000_000),
        default=100,
        show_default=True,
        help="Size of each value in bytes.",
    ),
    click.option(
        "--reads", type=Real(0, 1), default=0.0, show_default=True, help="Fraction of the operations that are reads."
    ),
    click.option("--ordered-reads", is_flag=True, help="Order every read, as is done for a receipt."),
    click.option("--keys", type=click.IntRange(1, 100_000), default=2000, show_default=True, help="Number of keys."),
    click.option(
        "--full-history",
        "full_history_mib",
        metavar="MIB",
        type=click.IntRange(1, 1024),
        help="Limit the history to this many MiB and fill it before the warm-up, so that each put also evicts an old "
        "version.",
    ),
    click.option("--duration", type=Real(1, 600), default=10.0, show_default=True, help="Seconds to measure for."),
    click.option(
        "--warmup", type=Real(0, 600), default=2.0, show_default=True, help="Seconds of load before the measurement."
    ),
    click.option(
        "--durability",
        type=click.Choice(["fsync", "os", "memory"]),
        default="fsync",
        show_default=True,
        help="How durably a replica stores a vote before sending it.",
    ),
    click.option(
        "--behaviour",
        "behaviours",
        multiple=True,
        metavar="N=NAME[@Ts[..Ts]]",
        help="Make replica N misbehave, starting T seconds into the measurement and lasting until its end or until the "
        "second T. NAME is crash, or one of the Byzantine behaviours that the manual lists.",
    ),
    click.option(
        "--network",
        metavar="PROFILE",
        help="Emulate a network for the servers and clients: lan, wan, ms=20 or ms=20,mbit=50. "
        "All connections of a server share its outgoing bandwidth.",
    ),
    click.option("--disk", metavar="ms=N", help="Add N ms to each disk sync of a replica or etcd member."),
)


def _load_options(command: F) -> F:
    """Add the options that describe a run.  `options_of` converts their values."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def options_of(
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
    """Convert command-line options into `BenchOptions`.  Raises ConfigurationError if they are invalid."""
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
    class_for(options)  # reject an invalid --system before starting anything
    return options


@click.group(
    cls=Group,
    epilog=examples(
        "bft bench run --clients 4 --concurrency 64",
        "bft bench run --behaviour 0=equivocate_split@4s",
        "bft bench suite",
        "bft bench scale",
        "bft bench growth",
    ),
)
def bench() -> None:
    """Measure throughput and latency, optionally while replicas misbehave."""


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
@OUT_OPTION
@JSON_OPTION
def run(*, out: Path | None, as_json: bool, **load: Any) -> int:
    """Put load on a cluster, measure throughput and latency, and check safety.

    The load is a closed loop, in which each response triggers the next operation. If the run violated safety, the
    command reports no measurements and exits with 8.
    """
    require_linux()
    from bft_bench import show

    options = options_of(**load)
    with results_directory(out) as directory:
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
    help="A system to measure, as in `bft bench run`. May be repeated.  [default: pbft and etcd]",
)
@click.option("--turns", type=click.IntRange(1, 100), default=4, show_default=True, help="Number of turns per system.")
@click.option(
    "--keys", type=click.IntRange(1000), default=100_000, show_default=True, help="Number of keys in the large store."
)
@OUT_OPTION
def suite(*, systems: tuple[str, ...], turns: int, keys: int, out: Path | None) -> None:
    """Measure the standard cases side by side with etcd, and print a Markdown table.

    The cases cover the SDK's defaults, typed calls, a command's start, slow disks and networks, an equivocating primary
    and a large store. If any run violated safety, the command prints no table and exits with 8.
    """
    require_linux()
    from bft_bench.suite import SuiteOptions, markdown, measure

    options = SuiteOptions(tuple(dict.fromkeys(systems)), turns, keys)
    with results_directory(out) as directory:
        document = asyncio.run(measure(options, print_step))
        (directory / "suite.json").write_text(json.dumps(document, indent=2) + "\n")
        table = markdown(document)
        (directory / "suite.md").write_text(table)
    print_step(f"results in {directory}")
    click.echo(table, nl=False)


@bench.command(
    epilog=examples("bft bench scale", "bft bench scale --keys 250000 --value-size 4096 --system pbft --system etcd")
)
@click.option("--keys", type=click.IntRange(1000), default=1_000_000, show_default=True, help="Number of keys.")
@click.option(
    "--value-size", type=click.IntRange(1, 16_384), default=100, show_default=True, help="Size of each value in bytes."
)
@click.option(
    "--duration", type=Real(1, 3600), default=20.0, show_default=True, help="Minimum seconds of random overwrites."
)
@click.option(
    "--system",
    "systems",
    multiple=True,
    default=("pbft",),
    type=click.Choice(["pbft", "etcd"]),
    help="A system to measure. May be repeated.  [default: pbft]",
)
@OUT_OPTION
@JSON_OPTION
def scale(
    *, keys: int, value_size: int, duration: float, systems: tuple[str, ...], out: Path | None, as_json: bool
) -> None:
    """Measure the costs of a large store: memory, pauses, a restart, recovery from a lost disk, and a backup.

    Writes all keys and then overwrites random ones, in bundles of 64. The files of all servers are kept in the
    temporary directory (TMPDIR). Exits with 8 if a key does not contain the value that was written.
    """
    require_linux()
    from bft_bench.scale import ROWS, ScaleOptions, measure
    from bft_bench.show import rate

    with results_directory(out) as directory:
        document = asyncio.run(measure(systems, ScaleOptions(keys, value_size, duration), print_step))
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
    help="A cluster size to measure. May be repeated.  [default: 4, 7, 10, 13 and 16]",
)
@OUT_OPTION
@JSON_OPTION
def growth(*, sizes: tuple[int, ...], out: Path | None, as_json: bool) -> None:
    """Measure and plot how the cost of a put and of a view change grows with the number of replicas.

    Starts the clusters one after another on this machine, and kills the primary of each when its log is full. Exits
    with 8 if a response is incorrect.
    """
    require_linux()
    from bft_bench.growth import measure, rows

    with results_directory(out) as directory:
        from bft_bench.plots import growth_png

        document = asyncio.run(measure(sorted(set(sizes)), print_step))
        (directory / "growth.json").write_text(json.dumps(document, indent=2) + "\n")
        (directory / "growth.png").write_bytes(growth_png(document))
    if as_json:
        print_json(document)
        return
    figures = document["figures"]
    print_table(("replicas", *(f"{found['replicas']}#" for found in figures)), list(rows(figures)))
    click.echo(f"results in {directory}")


def _run_and_save(options: "BenchOptions", directory: Path) -> dict[str, Any]:
    """Run the benchmark and write result.json.  If the run was safe, also write run.png."""
    from bft_bench import plots, show
    from bft_bench.run import run as measure

    document = asyncio.run(measure(options, print_step))
    (directory / "result.json").write_text(json.dumps(document, indent=2) + "\n")
    if document["safe"] and document["figures"]["operations"]:
        (directory / "run.png").write_bytes(plots.png(document, show.headline(document)))
    return document


@contextmanager
def results_directory(out: Path | None) -> Iterator[Path]:
    """Yield a new or empty directory for the results, and remove it afterwards if it is still empty.

    Raises EnvironmentFailure or OSError before anything is measured.
    """
    if find_spec("matplotlib") is None:
        raise EnvironmentFailure(f"the plots require matplotlib: {installation_advice('bench')}")
    directory = out or Path("bench-results") / datetime.now(UTC).strftime("%Y-%m-%d-%H%M%S")
    directory.mkdir(parents=True, exist_ok=True)
    if any(directory.iterdir()):
        raise EnvironmentFailure(f"{directory} is not empty: specify a new directory with --out")
    try:
        yield directory
    finally:
        with suppress(OSError):  # the directory holds results
            directory.rmdir()


def print_step(text: str) -> None:
    """Print a line of progress on stderr, with the time."""
    click.echo(f"{datetime.now().astimezone():%H:%M:%S}  {text}", err=True)
