"""`bft bench suite`: measure the figures that this project quotes, and compare them with other systems in a table."""

import shutil
import statistics
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias

from bft.errors import EnvironmentFailure
from bft_bench import machine
from bft_bench.emulation.disk import SlowDisk
from bft_bench.emulation.network import Profile
from bft_bench.faults import CRASH, FREEZE, PRIMARY, Fault
from bft_bench.figures.costs import BUSY_CORES
from bft_bench.helper import Step
from bft_bench.janitor import workplace
from bft_bench.options import ETCD, PBFT, BenchOptions
from bft_bench.show import python, rate
from bft_bench.suites import command, scale
from bft_bench.sweep import Point, Sweep
from bft_bench.systems import find, started
from bft_bench.systems.base import ManagedSystem
from bft_bench.turns import compared
from bft_bench.verdict import require_no_violation

Figures: TypeAlias = dict[str, dict[str, float]]  # for one case: by system, then by the name of the figure


class Case(NamedTuple):
    """A workload, and the rows that it contributes to the table."""

    title: str
    options: BenchOptions
    rows: Mapping[str, str]  # the title of each figure
    is_command: bool = False  # whether a command is timed instead of a load


_TURN_S: Final = 1.5
_OVERWRITES_S: Final = 4.0
_COMMANDS_PER_TURN: Final = 3
_PUT: Final = {"p50_ms": "put, p50 ms"}
_GET: Final = {"p50_ms": "linearizable get, p50 ms"}
_SERVERS: Final = {"replicas_cpu_us_per_operation": "CPU time of all servers, us/op"}
_CPU: Final = _SERVERS | {"thread_cpu_us_per_operation": "CPU time of the busiest thread, us/op"}
_CLIENTS: Final = {"load_cpu_us_per_operation": "CPU time of the clients, us/op"}
_PUTS: Final = {"operations_per_s": "puts a second"} | _CPU
_LONE: Final = BenchOptions(clients=1, concurrency=1, keys=200)
_PROGRAM: Final = BenchOptions(clients=1, concurrency=200)
_TENANTS: Final = BenchOptions(clients=12, identities=12, concurrency=200)
_UNBUNDLED: Final = replace(_TENANTS, bundle=1)
_WAN: Final = replace(_LONE, network=Profile.parse("wan"))
_LIARS: Final = (Fault(0, "equivocate", 4.0), Fault(1, "equivocate", 4.0))
_ONE_LIAR: Final = BenchOptions(clients=2, bundle=1, reads=0.5, duration_s=8.0, warmup_s=1.0, faults=_LIARS[:1])
_TWO_LIARS: Final = replace(_ONE_LIAR, replicas=7, faults=_LIARS)
# An open loop, because a closed one would measure how long etcd keeps the calls that it forwarded to the old leader.
_STEADY: Final = BenchOptions(clients=3, concurrency=3000, rate=300, duration_s=9.0, warmup_s=1.0)
_KILLED: Final = replace(_STEADY, faults=(Fault(PRIMARY, CRASH, 3.0),))
_FROZEN: Final = replace(_STEADY, faults=(Fault(PRIMARY, FREEZE, 3.0, 8.0),))
_PAUSE: Final = {"pause_ms": "longest pause, ms"}
_ATTACKED: Final = {
    "before_per_s": "ops/s before",
    "since_per_s": "ops/s since",
    "lies": "lies told",
    "pause_ms": "longest pause, ms",
} | _SERVERS
CASES: Final = (
    Case("one client, concurrency 200, the SDK's defaults", _PROGRAM, _PUTS | _CLIENTS),
    Case(
        "the same, reads",
        replace(_PROGRAM, reads=1.0),
        {"operations_per_s": "linearizable gets a second"} | _CPU | _CLIENTS,
    ),
    Case(
        "the same, a typed service",
        replace(_PROGRAM, service="bft_bench.invoices:Invoices", workload="bft_bench.workloads:invoices"),
        {"operations_per_s": "calls a second, each writing ten fields, two indexes and an event"} | _CPU,
    ),
    Case("12 clients and certificates, concurrency 200, the SDK's defaults", _TENANTS, _PUTS | _CLIENTS),
    Case("the same, one put a request", _UNBUNDLED, _PUTS | {"p99_ms": "put, p99 ms"}),
    Case("the same, one put a request, the history at its limit", replace(_UNBUNDLED, full_history_mib=4), _PUTS),
    Case("200 clients and certificates, one put at a time each", replace(_TENANTS, clients=200, identities=200), _PUTS),
    Case(
        "a command: `bft kv get` or `etcdctl get`",
        _LONE,
        {"command_ms": "from start to exit, ms", "command_cpu_ms": "CPU time of the command, ms"},
        is_command=True,
    ),
    Case("concurrency 1", _LONE, _PUT | _SERVERS),
    Case("concurrency 1, reads", replace(_LONE, reads=1.0), _GET),
    Case("concurrency 1, links of 1 ms, syncs 5 ms slower", replace(_LONE, network=Profile(1), disk=SlowDisk(5)), _PUT),
    Case("concurrency 1, links of 20 ms and 100 Mbit/s", _WAN, _PUT),
    Case("the same, reads", replace(_WAN, reads=1.0), _GET),
    Case("300 puts a second, the leader is killed", _KILLED, _PAUSE),
    Case("the same, the leader is frozen", _FROZEN, _PAUSE),
    Case("concurrency 64, one operation a request, the primary of four equivocates", _ONE_LIAR, _ATTACKED),
    Case("the same, two of seven equivocate", _TWO_LIARS, _ATTACKED),
)
_LARGE_ROWS: Final = {
    name: scale.ROWS[name]
    for name in (
        "load_per_s",
        "load_servers_us",
        "overwrites_per_s",
        "overwrite_servers_us",
        "overwrite_thread_us",
        "memory_mb",
        "restart_s",
        "rejoin_s",
    )
}


@dataclass(frozen=True, slots=True)
class SuiteOptions:
    """Options for `bft bench suite`: the systems to compare, the turns per case, and the size of the large store."""

    systems: Sequence[str]
    turns: int
    keys: int


def sides_of(case: Case, systems: Sequence[str]) -> list[BenchOptions]:
    """Return the case's options for each system that supports it.  Raises ConfigurationError."""
    return [replace(case.options, system=system) for system in systems if _supports(system, case)]


def _supports(system: str, case: Case) -> bool:
    options = case.options
    if options.faults:
        return system == PBFT or (system == ETCD and options.has_faults_for_etcd)
    if options.service or options.full_history_mib is not None:
        return system == PBFT
    if case.is_command:
        return issubclass(find(system), ManagedSystem)
    return find(system).can_be_slowed or not options.is_slowed


async def measure(options: SuiteOptions, directory: Path, step: Step) -> dict[str, Any]:
    """Measure all cases, and return the contents of suite.json.

    Raises VerificationFailed as soon as a run violates safety, and BftError or OSError if it cannot be performed.
    """
    began = datetime.now(UTC)
    etcd = _etcd_version() if ETCD in options.systems else None
    cases = []
    for number, case in enumerate(CASES, 1):
        if sides := sides_of(case, options.systems):
            step(f"case {number} of {len(CASES)}: {case.title}")
            if case.is_command:
                found = await _time_commands(sides, options.turns)
            else:
                found = await _sweep(sides, options.turns, directory / f"case-{number}")
            cases.append({"title": case.title, "rows": case.rows, **found})
    large = scale.ScaleOptions(options.keys, _LONE.value_size, _OVERWRITES_S)
    if systems := [system for system in options.systems if system in scale.SYSTEMS]:
        figures = (await scale.measure(systems, large, step))["figures"]
        cases.append({"title": f"a store of {options.keys:,} keys", "rows": _LARGE_ROWS, "figures": figures})
    return {
        "schema": "bft-bench-suite/2",
        "began": began.isoformat(timespec="seconds"),
        "options": asdict(options),
        "machine": machine.describe(),
        "etcd": etcd,
        "cases": cases,
    }


def _etcd_version() -> str:
    """Return the installed version of etcd.  Raises EnvironmentFailure if etcd or etcdctl is missing."""
    if shutil.which("etcd") is None or shutil.which("etcdctl") is None:
        raise EnvironmentFailure(
            "etcd is not installed; run `apt install etcd-server etcd-client`, or pass --system pbft to skip it"
        )
    printed = subprocess.run(["etcd", "--version"], capture_output=True, text=True, check=False).stdout
    return printed.partition("\n")[0].removeprefix("etcd Version: ")


async def _sweep(sides: Sequence[BenchOptions], turns: int, directory: Path) -> dict[str, Any]:
    """Measure a case on each system, in turns unless it has a fault.  Returns its figures and what stayed unchecked."""
    if sides[0].faults:
        points = [Point({"system": side.system}, side) for side in sides]
        documents = await Sweep(points, 1, directory).measure(lambda _: None)
    else:
        points = [Point({"system": side.system}, replace(side, duration_s=_TURN_S)) for side in sides]
        documents = await Sweep(points, turns, directory).measure_in_turns()
    runs = {}
    for side, own in zip(sides, documents, strict=True):
        require_no_violation(side.system, own[0]["checks"])
        runs[side.system] = [_figures_of(document["figures"]) for document in own]
    unchecked = {check["found"] for own in documents for check in own[0]["checks"] if not check["holds"]}
    return {"figures": _medians(runs), "unchecked": sorted(unchecked)}


def _figures_of(figures: Mapping[str, Any]) -> dict[str, float]:
    found = compared(figures)
    if figures["faults"]:
        found["before_per_s"] = figures["before_fault"]["operations_per_s"]
        found["since_per_s"] = figures["since_fault"]["operations_per_s"]
        found["lies"] = sum(fault["lies"] for fault in figures["faults"])
    return found


async def _time_commands(sides: Sequence[BenchOptions], turns: int) -> dict[str, Any]:
    async with AsyncExitStack() as stack:
        managed = {}
        for side in sides:
            system = await stack.enter_async_context(started(side, stack.enter_context(workplace())))
            if isinstance(system, ManagedSystem):
                managed[side.system] = system
        return {"figures": _medians(await command.measure(managed, turns * _COMMANDS_PER_TURN))}


def _medians(runs: Mapping[str, Sequence[Mapping[str, float]]]) -> Figures:
    return {
        system: {name: statistics.median(run[name] for run in own) for name in own[0]} for system, own in runs.items()
    }


def markdown(document: Mapping[str, Any]) -> str:
    """Format the results as a Markdown table, followed by the date, machine, verdict and any warning about noise."""
    systems = document["options"]["systems"]
    ratios = [system for system in systems if system != ETCD] if ETCD in systems else []
    columns = [*systems, *(f"{system} / {ETCD}" for system in ratios)]
    rows = [row for case in document["cases"] for row in _rows(case, systems, ratios)]
    table = [f"| {' | '.join(row)} |" for row in (["case", "figure", *columns], *rows)]
    table.insert(1, "|---|---|" + "---:|" * len(columns))
    return "\n".join([*table, "", *_circumstances(document), ""])


def _rows(case: Mapping[str, Any], systems: Sequence[str], ratios: Sequence[str]) -> Iterator[list[str]]:
    for number, (name, title) in enumerate(case["rows"].items()):
        values = {system: figures[name] for system, figures in case["figures"].items() if figures[name] is not None}
        etcd = values.get(ETCD)
        yield [
            "" if number else case["title"],
            title,
            *(rate(values[system]) if system in values else "" for system in systems),
            *(f"{values[system] / etcd:.2f}" if etcd and system in values else "" for system in ratios),
        ]


def _circumstances(document: Mapping[str, Any]) -> Iterator[str]:
    host = document["machine"]
    options = document["options"]
    etcd = "" if document["etcd"] is None else f", etcd {document['etcd']}"
    yield (
        f"`bft bench suite` on {document['began'][:10]}: {host['cpu']}, {host['memory_mb'] / 1024:.0f} GiB, "
        f"Linux {host['kernel'].partition('-')[0]}, {python(host)}{etcd}."
    )
    yield f"**All servers and the load shared {host['cores']} cores and one disk.**"
    yield f"All loads without a rate were closed loops. Values had {_LONE.value_size} bytes."
    yield "The journal's throttle was off. By default, it limits sustained writes to 4.8 MB/s."
    yield (
        f"The systems worked in turns of {_TURN_S:g} s, {options['turns']} each, and the table has the medians; "
        "the faults and the large store are single runs."
    )
    yield "Verdict: **no violation** in the histories, the replicas' states or the sampled keys of the large store."
    for case in document["cases"]:
        for reason in case.get("unchecked", ()):
            yield f'Unchecked in "{case["title"]}": {reason}.'
    others = [figures.get("others_cores", 0.0) for case in document["cases"] for figures in case["figures"].values()]
    if max(others, default=0.0) > BUSY_CORES:
        yield f"**Warning: other processes used up to {max(others):.2f} cores, so these figures are noise.**"
