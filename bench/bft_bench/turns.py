"""Measure running systems in alternating turns, so that changes in the machine's speed affect them all equally.

`python -m bft_bench.turns` runs one side of a comparison: a cluster and a load that work only when told to.
`bench/tools.py compare` starts one side per build, using this code together with that build's `bft`.

in:   the options; then one number per line, the seconds to work; at end of input, report the verdict and exit
out:  {"machine": ...} once the load is ready; the figures of each turn; {"checks": ...}
"""

import asyncio
import json
import sys
from collections.abc import Mapping
from typing import Any

from bft.errors import BftError, ConfigurationError, EnvironmentFailure
from bft_bench import helper, machine
from bft_bench.janitor import workplace
from bft_bench.load.processes import connected
from bft_bench.options import BenchOptions
from bft_bench.run import turn
from bft_bench.systems import started
from bft_bench.verdict import checks


def check(options: BenchOptions) -> None:
    """Check that the load can be run in turns.  Raises ConfigurationError otherwise."""
    if options.faults or options.hosts or options.cluster is not None or options.rate is not None:
        raise ConfigurationError(
            "--cluster, --hosts, --behaviour and --rate cannot be used in a comparison, which runs a closed loop on "
            "its own local clusters without faults"
        )


async def _serve() -> None:
    """Act as one side of a comparison until standard input is closed.  Raises BftError or OSError."""
    commands = await helper.commands()
    options = BenchOptions.in_helper(json.loads(await commands.readline()))
    with workplace() as scratch:
        async with started(options, scratch) as system, connected(options, system.directory, scratch) as load:
            helper.send({"machine": machine.describe()})
            while command := await commands.readline():
                helper.send(compared((await turn(system, load, float(command))).figures))
            record = await load.finish()
            found = await checks(options, system, load.prefix, record)
    helper.send({"checks": [one.document() for one in found]})


def compared(figures: Mapping[str, Any]) -> dict[str, float]:
    """Return the figures that the suite and a comparison use, with 0 for unknown ones.  Raises EnvironmentFailure."""
    replicas = figures["replicas"]
    if not figures["faults"] and any(replica["cores"] is None for replica in replicas):
        raise EnvironmentFailure("a replica exited during the comparison; use `bft bench run` to investigate")
    same = ("busiest_cpu_us_per_operation", "thread_cpu_us_per_operation", "load_cpu_us_per_operation", "others_cores")
    return {
        "operations_per_s": figures["operations_per_s"],
        "p50_ms": figures["latency_ms"].get("p50", 0.0),
        "p99_ms": figures["latency_ms"].get("p99", 0.0),
        "pause_ms": 1000 * figures["longest_pause_s"],
        "replicas_cpu_us_per_operation": figures["cpu_us_per_operation"] or 0.0,
        "replica_mb": sum(replica["resident_mb"] or 0.0 for replica in replicas) / max(1, len(replicas)),
        **{name: figures[name] or 0.0 for name in same},
    }


if __name__ == "__main__":
    try:
        asyncio.run(_serve())
    except BftError as error:
        sys.stderr.write(f"error: {error}\n")
        sys.exit(error.exit_code)
