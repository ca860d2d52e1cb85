"""Measure running systems in alternating turns, so that changes in the machine's speed affect them all equally.

`python -m bft_bench.turns` runs one side of a comparison: a cluster and a load that work only when told to.
`bench/tools.py compare` starts one side per build, using this code together with that build's `bft`.

in:   the options; then one number per line, the seconds to work; at end of input, report the verdict and exit
out:  the `Machine` once the load is ready; the values of each turn; the checks
"""

import asyncio
import json
import sys

from bft.errors import BftError, ConfigurationError, EnvironmentFailure
from bft_bench import helper, machine
from bft_bench.documents import Figures
from bft_bench.figures.table import Values, values_of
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
    options = helper.typed(json.loads(await commands.readline()), BenchOptions)
    with workplace() as scratch:
        async with started(options, scratch) as system, connected(options, system.directory, scratch) as load:
            helper.send(machine.describe())
            while command := await commands.readline():
                helper.send(compared((await turn(system, load, float(command))).figures))
            record = await load.finish()
            found = await checks(options, system, load.prefix, record)
    helper.send(found)


def compared(figures: Figures) -> Values:
    """Return the values by which a turn is compared.  Raises EnvironmentFailure."""
    if not figures.faults and any(replica.cores is None for replica in figures.replicas):
        raise EnvironmentFailure("a replica exited during the comparison; use `bft bench run` to investigate")
    return values_of(figures)


if __name__ == "__main__":
    try:
        asyncio.run(_serve())
    except BftError as error:
        sys.stderr.write(f"error: {error}\n")
        sys.exit(error.exit_code)
