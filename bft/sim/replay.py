"""The command that runs a simulation again."""

from bft.sim.dense import draw_dense
from bft.sim.options import RunKind, SimOptions


def replay_command(options: SimOptions) -> str:
    """One line for a shell: `bft sim` if the seed draws these options, and otherwise a Python program."""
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
