"""`python -m bft.sim.run_byzantine DIR --behaviour SPEC`: a real replica process that misbehaves, for tests.

`bft.sim.byzantine.parse` reads SPEC (`bft sim --list-behaviours` lists the behaviours).  A behaviour with `@signal`
begins when the process gets SIGUSR1, and ends with the next SIGUSR1.
"""

import argparse
import random
import signal
import sys
from functools import partial
from pathlib import Path

from bft.config import load_replica
from bft.errors import BftError, ConfigurationError
from bft.node import run
from bft.sim.behaviours.base import Behaviour
from bft.sim.behaviours.replica import ByzantineReplica, ByzantineState
from bft.sim.byzantine import parse, pull_trigger

SIGNAL = signal.SIGUSR1


def parse_behaviour(text: str) -> Behaviour:
    """The behaviour.  Raises ConfigurationError."""
    try:
        return parse(text)
    except ValueError as error:
        raise ConfigurationError(str(error)) from error


def main(arguments: list[str]) -> int:
    """Run until SIGTERM or SIGINT; the exit codes are a replica's."""
    parser = argparse.ArgumentParser(prog="python -m bft.sim.run_byzantine", description=__doc__.splitlines()[0])
    parser.add_argument("directory", type=Path)
    parser.add_argument("--behaviour", required=True, metavar="SPEC")
    options = parser.parse_args(arguments)
    try:
        behaviour = parse_behaviour(options.behaviour)
        chance = random.Random(load_replica(options.directory).id)
    except BftError as error:
        sys.stderr.write(f"error: {error}\n")
        return error.exit_code
    signal.signal(SIGNAL, lambda *_: pull_trigger(behaviour))
    sys.stderr.write(
        f"WARNING: this replica is BYZANTINE on purpose ({options.behaviour}); never run it in production\n"
    )
    return run(
        options.directory,
        make_replica=partial(ByzantineReplica, behaviour=behaviour, chance=chance),
        make_state=partial(ByzantineState, behaviour=behaviour),
    )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
