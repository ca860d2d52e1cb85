"""Build the command that reproduces a simulation."""

from bft.sim.dense import draw_dense
from bft.sim.options import RunKind, SimOptions


def replay_command(options: SimOptions) -> str:
    """Return a shell command that repeats the run: `bft sim` if the seed draws these options, otherwise `python -c`."""
    seed = options.seed
    n = options.n
    command = f"bft sim --seed {seed} -n {n}"
    if options.beat_ns:
        kind = RunKind.DENSE
        drawn = draw_dense(seed, n)
    elif options.timely:
        kind = RunKind.TIMELY
        drawn = SimOptions.draw_timely(seed, n)
    else:
        kind = RunKind.FAULTS
        drawn = SimOptions.draw(seed, n)
    if options == drawn:
        return command if kind is RunKind.of(seed) else f"{command} --kind {kind}"
    if options.families and options == SimOptions.draw(seed, n, options.families):
        return command + "".join(f" --family {family}" for family in options.families)
    imports = "from bft.protocol.parameters import *; from bft.sim.attacks import *; from bft.sim.simulation import *"
    return f"python -c '{imports}; simulate({options.describe()}, print)'"
