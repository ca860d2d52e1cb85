"""`bft bench`: measures throughput and latency, optionally under attack, and checks each run for safety."""

import asyncio
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from bft.cli.echo import echo
from bft.cli.options import PATH, cluster_option, require_linux
from bft.cli.output import Group, examples, print_json, print_table
from bft.cli.value_types import Duration, Real, Whole
from bft.common.quantities import parse_whole, unit_of
from bft.errors import ConfigurationError, EnvironmentFailure
from bft_crypto.extras import installation_advice

if TYPE_CHECKING:
    from bft_bench.options import BenchOptions
    from bft_bench.sweep import Point

OUT_OPTION: Final = click.option(
    "--out", metavar="DIR", type=PATH, help="A new directory for the results.  [default: bench-results/TIME]"
)
JSON_OPTION: Final = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
_REPLICAS_MIN: Final = 4
_REPLICAS_MAX: Final = 16
_P99_OPTION: Final = click.option(
    "--p99",
    "p99_ms",
    type=Duration(0.01, 600_000, unit="ms"),
    help="If the rate varies, report the highest one with at most this p99, in ms.  [default: the saved one, or 100]",
)


class _Bundle(click.IntRange):
    """A number of operations, or `auto`, which is converted to None."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return None if value == "auto" else super().convert(value, param, ctx)


def options_of(
    *,
    bundle: int | None,
    duration: float,
    warmup: float,
    behaviours: tuple[str, ...],
    hosts: str | None,
    network: str | None,
    disk: str | None,
    clients: int | None,
    identities: int,
    concurrency: int | None,
    protocol: tuple[str, ...],
    **same: Any,
) -> BenchOptions:
    """Convert command-line options into `BenchOptions`.  Raises ConfigurationError if they are invalid."""
    from bft_bench.emulation.disk import SlowDisk
    from bft_bench.emulation.network import Profile
    from bft_bench.faults import Fault
    from bft_bench.load.caller import workload_named
    from bft_bench.options import BenchOptions, concurrency_for
    from bft_bench.systems import class_for

    clients = clients or max(4, identities)
    usual = concurrency_for(clients=clients, bundle=bundle, rate=same["rate"], value_size=same["value_size"])
    options = BenchOptions(
        hosts=_hosts_in(hosts),
        clients=clients,
        identities=identities,
        concurrency=concurrency or usual,
        protocol=_settings(protocol),
        bundle=bundle,
        duration_s=duration,
        warmup_s=warmup,
        faults=tuple(map(Fault.parse, behaviours)),
        network=None if network is None else Profile.parse(network),
        disk=None if disk is None else SlowDisk.parse(disk),
        **same,
    )
    # Reject an invalid system, service or workload before starting anything.
    class_for(options)
    workload_named(options.workload)
    return options


def _hosts_in(text: str | None) -> tuple[str, ...]:
    hosts = () if text is None else tuple(map(str.strip, text.split(",")))
    if len(hosts) > _REPLICAS_MAX:
        raise ConfigurationError(f"--hosts accepts at most {_REPLICAS_MAX} hosts, got {len(hosts)}")
    return hosts


def _settings(texts: Sequence[str]) -> dict[str, int]:
    settings = {}
    for text in texts:
        key, _, value = text.partition("=")
        if unit := unit_of(key):
            with suppress(ValueError):
                value = str(parse_whole(value, unit))
        if not re.fullmatch(r"[0-9]{1,18}", value):
            raise ConfigurationError(f'invalid protocol setting "{text}": expected KEY=NUMBER, such as window=512')
        if key in settings:
            raise ConfigurationError(f"{key} was specified more than once: keep one --protocol, or only --vary")
        settings[key] = int(value)
    return settings


def _points_of(varied: Sequence[str], load: Mapping[str, Any]) -> list[Point]:
    """Return the valid options of every combination.  Raises ConfigurationError or click.UsageError."""
    from bft.common.config.settings import ALL_KEYS
    from bft_bench.faults import NONE
    from bft_bench.sweep import Point, label_of
    from bft_bench.vary import combinations

    context = click.get_current_context()
    parameters = {max(each.opts, key=len).lstrip("-"): each for each in context.command.params if each.name in load}
    del parameters["protocol"]
    if context.get_parameter_source("replicas") is click.core.ParameterSource.DEFAULT:
        load = {**load, "replicas": max(_REPLICAS_MIN, len(_hosts_in(load["hosts"])))}
    points = []
    for values in combinations(varied, [*parameters, *ALL_KEYS]):
        given = dict(load)
        for name, text in values.items():
            if name in parameters:
                given[str(parameters[name].name)] = _varied_value(context, parameters[name], text, load)
            elif text != NONE:
                given["protocol"] = (*given["protocol"], f"{name}={text}")
        try:
            points.append(Point(values, options_of(**given)))
        except ConfigurationError as error:
            if not values:
                raise
            raise ConfigurationError(f"with {label_of(values)}: {error}") from error
    return points


def _varied_value(context: click.Context, parameter: click.Parameter, text: str, load: Mapping[str, Any]) -> Any:
    """Convert a value of --vary as its option would."""
    from bft_bench.faults import NONE

    name = str(parameter.name)
    if name == "hosts":
        raise click.UsageError("--hosts cannot be varied: list all hosts in it, and use --vary replicas")
    if context.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE:
        raise click.UsageError(f"{parameter.opts[0]} is both given and varied: list all its values in --vary")
    if text == NONE:
        return load[name]
    return parameter.type_cast_value(context, re.split(r" +(?=[0-9]+=)", text) if parameter.multiple else text)


@click.group(
    cls=Group,
    epilog=examples(
        "bft bench run --clients 4 --concurrency 64",
        "bft bench run --rate 500 --behaviour 0=equivocate@4s",
        "bft bench suite",
        "bft bench scale",
        "bft bench interfaces",
    ),
)
def bench() -> None:
    """Measure throughput and latency, optionally while replicas misbehave."""


@bench.command(
    epilog=examples(
        "bft bench run --clients 1 --concurrency 1",
        "bft bench run --clients 2 --concurrency 200 --bundle 1 --reads 0.5 --duration 20",
        "bft bench run --rate 500 --behaviour 0=equivocate@8s..14s --duration 20 --out equivocation",
        "bft bench run --vary rate=500,1000,2000,4000 --vary behaviour=none,0=equivocate --repeat 3",
        "bft bench run --service bft_bench.invoices:Invoices --workload bft_bench.workloads:invoices",
        "bft bench run --clients 1 --concurrency 1 --network ms=1 --disk ms=5 --system etcd",
        "bft bench run --hosts a,b,c,d --rate 200 --behaviour 0=equivocate@4s",
        "bft bench run --cluster mycluster",
    )
)
@click.option(
    "--system",
    metavar="NAME",
    default="pbft",
    show_default=True,
    help="The system to measure: pbft (this project), etcd, or your own module:Class.",
)
@click.option(
    "--replicas",
    "-n",
    type=click.IntRange(_REPLICAS_MIN, _REPLICAS_MAX),
    default=4,
    show_default=True,
    help="Number of replicas. With --hosts, the default is one for each host.",
)
@click.option(
    "--hosts",
    metavar="A,B,...",
    help="Run the replicas on these machines, through ssh and in temporary directories. The load comes from here.",
)
@cluster_option("Measure a cluster that is already running, locally or elsewhere.", metavar="DIR", envvar=None)
@click.option("--clients", type=click.IntRange(1, 256), help="Number of sessions.  [default: 4, or --identities]")
@click.option(
    "--identities",
    type=click.IntRange(1, 256),
    default=1,
    show_default=True,
    help="Number of client certificates to use, each for a different tenant.",
)
@click.option(
    "--concurrency",
    type=click.IntRange(1),
    help="Operations in flight, divided among the clients. With --rate, only a limit.  "
    "[default: 16 per client, times N of --bundle; with --rate, thousands]",
)
@click.option(
    "--rate",
    type=Real(1, 1_000_000),
    help="Offer this many calls a second, at random times and regardless of the answers (an open loop).",
)
@click.option(
    "--timeout",
    "timeout_s",
    type=Duration(0.5, 600),
    default=30.0,
    show_default=True,
    help="Seconds after which a call fails. The run also waits this long for its last calls.",
)
@click.option("--service", metavar="MODULE:CLASS", help="Replicate this service instead of the key-value store.")
@click.option(
    "--workload",
    metavar="MODULE:FUNCTION",
    default="bft_bench.workloads:uniform",
    show_default=True,
    help="An `async def function(caller)` that makes one call. That module also has `skewed` and `invoices`.",
)
@click.option(
    "--protocol",
    multiple=True,
    metavar="KEY=VALUE",
    help="A protocol setting, or an internal one such as batch_requests_max=16. May be repeated.",
)
@click.option(
    "--bundle",
    type=_Bundle(1, 1024),
    metavar="auto|N",
    default="auto",
    show_default=True,
    help="Number of operations per signed request. With auto, all waiting operations are bundled.",
)
@click.option(
    "--value-size",
    type=Whole(16, 1_000_000, unit="B"),
    default=100,
    show_default=True,
    help="Size of each value in bytes.",
)
@click.option(
    "--reads", type=Real(0, 1), default=0.0, show_default=True, help="Fraction of the operations that are reads."
)
@click.option("--ordered-reads", is_flag=True, help="Order every read, as is done for a receipt.")
@click.option("--keys", type=click.IntRange(1, 100_000), default=2000, show_default=True, help="Number of keys.")
@click.option(
    "--full-history",
    "full_history_mib",
    hidden=True,
    type=Whole(1, 1024, unit="MiB"),
    help="Limit the history to this many MiB and fill it before the warm-up, so that each put also evicts an old "
    "version.",
)
@click.option("--duration", type=Duration(1, 600), default=10.0, show_default=True, help="Seconds to measure for.")
@click.option(
    "--warmup", type=Duration(0, 600), default=2.0, show_default=True, help="Seconds of load before the measurement."
)
@click.option(
    "--durability",
    type=click.Choice(["fsync", "os", "memory"]),
    default="fsync",
    show_default=True,
    help="How durably a replica stores a vote before sending it.",
)
@click.option(
    "--behaviour",
    "behaviours",
    multiple=True,
    metavar="N=NAME[@Ts[..Ts]]",
    help="Make replica N misbehave, starting T seconds into the measurement and lasting until its end or until the "
    "second T. N counts from the replica that leads when the first fault begins, so 0, or `primary`, is the primary. "
    "NAME is crash, freeze, or a behaviour from `bft sim --list-behaviours`.",
)
@click.option(
    "--network",
    metavar="PROFILE",
    help="Emulate a network for the servers and clients: lan, wan, ms=20 or ms=20,mbit=50. "
    "All connections of a server share its outgoing bandwidth.",
)
@click.option("--disk", metavar="ms=N", help="Add N ms to each disk sync of a replica or etcd member.")
@click.option(
    "--vary",
    "varied",
    multiple=True,
    metavar="NAME=A,B,...",
    help="Measure each of these values of an option or a protocol setting; `none` leaves an option out. "
    "If repeated, all combinations are measured.",
)
@click.option("--repeat", type=click.IntRange(1, 100), default=1, show_default=True, help="Runs of each combination.")
@_P99_OPTION
@OUT_OPTION
@JSON_OPTION
def run(
    *, varied: tuple[str, ...], repeat: int, p99_ms: float | None, out: Path | None, as_json: bool, **load: Any
) -> int:
    """Put load on a cluster, measure throughput and latency, and check safety.

    Use --rate to see the latency that arriving users would get. Without it the load is a closed loop, in which each
    response triggers the next call, to find the maximum throughput.

    If a run violated safety, the command reports no measurements for it and exits with 8. It exits with 1 if a fault
    never acted or missed the primary, if a safety check could not be decided, or if one of several runs could not be
    performed.
    """
    _require_extra(needs_plots=not as_json)
    from bft_bench import results
    from bft_bench.hosts.installations import Installations
    from bft_bench.run import run as measure
    from bft_bench.sweep import SWEEP_FILE, Sweep
    from bft_bench.systems import Start, started

    points = _points_of(varied, load)
    with results_directory(out) as directory, closing(Installations(print_step)) as installations:
        start: Start = installations.started if load["hosts"] else started
        if varied or repeat > 1:
            try:
                asyncio.run(Sweep(points, repeat, directory).measure(print_step, keeps_going=True, start=start))
            except KeyboardInterrupt:
                if (directory / SWEEP_FILE).exists():
                    print_step("interrupted: reporting the finished runs")
                    _report(directory, p99_ms=p99_ms, as_json=as_json)
                raise
        else:
            [[result]] = asyncio.run(measure([points[0].options], print_step, start=start))
            results.save(result, directory)
    return _report(directory, p99_ms=p99_ms, as_json=as_json)


@bench.command(
    epilog=examples("bft bench report results --p99 50", "bft bench report results/point-2/run-1 --format pdf")
)
@click.argument("directory", metavar="DIR", type=PATH)
@_P99_OPTION
@click.option(
    "--format",
    "suffix",
    type=click.Choice(["png", "pdf", "svg"]),
    default="png",
    show_default=True,
    help="Format of the plots.",
)
@JSON_OPTION
def report(directory: Path, *, p99_ms: float | None, suffix: str, as_json: bool) -> int:
    """Print the figures and redraw the plots of saved results, without measuring again.

    DIR was written by `bft bench run`, even one that was interrupted, or is one of the runs in such a directory. The
    exit codes are those of that command.
    """
    _require_extra(needs_plots=not as_json)
    return _report(directory, p99_ms=p99_ms, as_json=as_json, suffix=suffix)


def _report(directory: Path, *, p99_ms: float | None, as_json: bool, suffix: str = "png") -> int:
    from bft_bench.reports.report import report as produce

    found = produce(directory, p99_ms=p99_ms, suffix=suffix if find_spec("matplotlib") else None)
    if as_json:
        print_json(msgspec.to_builtins(found.document))
    else:
        echo(f"{found.text}\nresults in {directory}")
    return found.exit_code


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
@click.option(
    "--attacks",
    is_flag=True,
    hidden=True,
    help="Instead, search for the worst attacks in the simulator, and confirm them on real processes.",
)
@OUT_OPTION
def suite(*, systems: tuple[str, ...], turns: int, keys: int, attacks: bool, out: Path | None) -> None:
    """Measure the standard cases side by side with etcd, and print a Markdown table.

    The cases cover the SDK's defaults, typed calls, a command's start, slow disks and networks, an equivocating primary
    and a large store. If any run violated safety, the command prints no table and exits with 8.
    """
    _require_extra()
    from bft_bench.results import write_json
    from bft_bench.suites import attacks as attacking
    from bft_bench.suites.suite import SuiteOptions, markdown, measure

    sources = map(click.get_current_context().get_parameter_source, ("systems", "turns", "keys"))
    if attacks and click.core.ParameterSource.COMMANDLINE in sources:
        raise click.UsageError("--attacks cannot be combined with --system, --turns or --keys")
    with results_directory(out) as directory:
        if attacks:
            name = "attacks"
            found = asyncio.run(attacking.confirm(attacking.screen_all(print_step), directory, print_step))
            write_json(directory / "attacks.json", found)
            table = attacking.markdown(found)
        else:
            name = "suite"
            options = SuiteOptions(tuple(dict.fromkeys(systems)), turns, keys)
            document = asyncio.run(measure(options, directory, print_step))
            write_json(directory / "suite.json", document)
            table = markdown(document)
        (directory / f"{name}.md").write_text(table)
    print_step(f"results in {directory}")
    echo(table, nl=False)


@bench.command(
    epilog=examples("bft bench scale", "bft bench scale --keys 250000 --value-size 4096 --system pbft --system etcd")
)
@click.option("--keys", type=click.IntRange(1000), default=1_000_000, show_default=True, help="Number of keys.")
@click.option(
    "--value-size", type=Whole(1, 16_384, unit="B"), default=100, show_default=True, help="Size of each value in bytes."
)
@click.option(
    "--duration", type=Duration(1, 3600), default=20.0, show_default=True, help="Minimum seconds of random overwrites."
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

    Writes all keys and then overwrites random ones, in bundles of 64. The files of all servers are kept in
    /var/tmp, or in TMPDIR if that is set. Exits with 8 if a key does not contain the value that was written.
    """
    _require_extra()
    from bft_bench.results import write_json
    from bft_bench.show import rate
    from bft_bench.suites.scale import ROWS, ScaleOptions, measure

    with results_directory(out) as directory:
        document = asyncio.run(measure(systems, ScaleOptions(keys, value_size, duration), print_step))
        write_json(directory / "scale.json", document)
    if as_json:
        print_json(msgspec.to_builtins(document))
        return
    figures = document.figures
    rows = [(title, *(rate(found[name]) for found in figures.values())) for name, title in ROWS.items()]
    print_table(("", *(f"{system}#" for system in figures)), rows)
    echo(f"results in {directory}")


@bench.command(epilog=examples("bft bench interfaces", "bft bench interfaces --feature scan --items 5000"))
@click.option(
    "--items",
    type=click.IntRange(2, 10_000),
    default=500,
    show_default=True,
    help="How many items are many. Features with slow items use a fraction of this number.",
)
@click.option(
    "--feature",
    "features",
    multiple=True,
    metavar="NAME",
    help="Time only this feature, such as scan. May be repeated.",
)
@OUT_OPTION
@JSON_OPTION
def interfaces(*, items: int, features: tuple[str, ...], out: Path | None, as_json: bool) -> None:
    """Time each feature through both clients, the shell and both gateways, and print a Markdown table.

    The table has the CPU time for each item with one item, with many, and with ten times as many. If an answer is
    wrong or partial, the command prints no table and exits with 8.
    """
    _require_extra()
    if not all(map(find_spec, ("aiohttp", "grpc", "jwt", "ngh2"))):
        raise EnvironmentFailure(f"this benchmark runs both gateways: {installation_advice('bench,etcd,http')}")
    from bft_bench.results import write_json
    from bft_bench.suites.interfaces.measure import measure
    from bft_bench.suites.interfaces.table import markdown

    with results_directory(out) as directory:
        document = asyncio.run(measure(features, items, print_step))
        write_json(directory / "interfaces.json", document)
    print_step(f"results in {directory}")
    if as_json:
        print_json(msgspec.to_builtins(document))
    else:
        echo(markdown(document))


def _require_extra(*, needs_plots: bool = False) -> None:
    """Raise EnvironmentFailure unless the benchmark's modules can be imported here."""
    require_linux()
    if find_spec("numpy") is None:
        raise EnvironmentFailure(f"the benchmark requires numpy: {installation_advice('bench')}")
    if needs_plots and find_spec("matplotlib") is None:
        raise EnvironmentFailure(f"the plots require matplotlib: {installation_advice('bench')}, or pass --json")


@contextmanager
def results_directory(out: Path | None) -> Iterator[Path]:
    """Yield a new or empty directory for the results, and remove a new one afterwards if it is still empty.

    Raises EnvironmentFailure or OSError before anything is measured.
    """
    from bft.storage.scratch import contents_of

    directory = out or Path("bench-results") / datetime.now(UTC).strftime("%Y-%m-%d-%H%M%S")
    is_new = not directory.exists()
    directory.mkdir(parents=True, exist_ok=True)
    if contents_of(directory):
        raise EnvironmentFailure(f"{directory} is not empty: specify a new directory with --out")
    try:
        yield directory
    finally:
        if is_new:
            with suppress(OSError):  # the directory holds results
                directory.rmdir()


def print_step(text: str) -> None:
    """Print a line of progress on stderr, with the time."""
    echo(f"{datetime.now().astimezone():%H:%M:%S}  {text}", err=True)
