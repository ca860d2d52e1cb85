"""Run a real replica process that deliberately misbehaves, for testing.

Usage: `python -m bft.sim.run_byzantine DIR --behaviour SPEC`

SPEC is parsed by `bft.sim.byzantine.parse`, and `bft sim --list-behaviours` lists the available behaviours.  A
behaviour with `@signal` starts when the process receives SIGUSR1 and stops at the next SIGUSR1.
"""

import argparse
import random
import signal
import sys
import time
from contextlib import chdir
from functools import partial
from pathlib import Path

from bft.common.config.replica import load_replica
from bft.errors import BftError, ConfigurationError
from bft.replica.run import run
from bft.sim.behaviours.base import Behaviour
from bft.sim.behaviours.combinators import TRIGGERS
from bft.sim.behaviours.lie_counter import LieCounter
from bft.sim.behaviours.replica import ByzantineReplica, ByzantineState
from bft.sim.byzantine import parse, pull_trigger


def signal_of(trigger: int) -> int:
    """Return the signal that toggles `on_signal(trigger, ...)`."""
    if sys.platform == "linux" and trigger:
        return signal.SIGRTMIN + trigger
    return signal.SIGUSR1


def parse_behaviour(text: str) -> Behaviour:
    """Parse a behaviour specification, raising ConfigurationError if it is invalid."""
    try:
        return parse(text)
    except ValueError as error:
        raise ConfigurationError(str(error)) from error


def main(arguments: list[str]) -> int:
    """Run the replica until SIGTERM or SIGINT, and return the same exit codes as a normal replica."""
    parser = argparse.ArgumentParser(prog="python -m bft.sim.run_byzantine", description=__doc__.splitlines()[0])
    parser.add_argument("directory", type=Path)
    parser.add_argument("--behaviour", required=True, metavar="SPEC")
    parser.add_argument("--from", dest="source", default=".", metavar="DIR", help="where to find a custom behaviour")
    options = parser.parse_args(arguments)
    try:
        with chdir(options.source):
            behaviour = parse_behaviour(options.behaviour)
        config = load_replica(options.directory)
        key = config.read_public_key()
    except BftError as error:
        sys.stderr.write(f"error: {error}\n")
        return error.exit_code
    triggers = {signal_of(trigger): trigger for trigger in range(TRIGGERS)}
    for number in triggers:
        signal.signal(number, lambda received, _: pull_trigger(behaviour, triggers[received]))
    sys.stderr.write(
        f"WARNING: this replica is BYZANTINE on purpose ({options.behaviour}); never run it in production\n"
    )
    lies = LieCounter(behaviour, time.time)
    return run(
        options.directory,
        make_replica=partial(
            ByzantineReplica, behaviour=behaviour, chance=random.Random(config.id), key=key, lies=lies
        ),
        make_state=partial(ByzantineState, behaviour=behaviour, lies=lies),
    )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
