"""Run dense seeds until one fails: `python -m tests.campaigns.mutants.search FIRST_SEED BUDGET_S`, in a copied tree.

It prints the seed and the CPU time before each run, so that its caller can tell which run a limit has ended.
"""

import json
import resource
import signal
import sys
import time
from itertools import count
from typing import Final

from bft.sim.dense import dense_size, draw_dense
from bft.sim.search.shrinking import attempt

RUN_CPU_S_MAX: Final = 40
_MEMORY_BYTES_MAX: Final = 2 << 30


def main(first_seed: int, budget_s: float) -> None:
    """Run at least one seed."""
    resource.setrlimit(resource.RLIMIT_AS, (_MEMORY_BYTES_MAX, _MEMORY_BYTES_MAX))
    started_s = time.process_time()

    def report(seed: int, what: str = "") -> None:
        sys.stdout.write(json.dumps([time.process_time() - started_s, seed, what]) + "\n")
        sys.stdout.flush()

    for seed in count(first_seed):
        report(seed)
        signal.setitimer(signal.ITIMER_PROF, RUN_CPU_S_MAX)  # without a handler, the signal ends the process
        if failure := attempt(draw_dense(seed, dense_size(seed))):
            report(seed, failure.signature)
            return
        if time.process_time() - started_s >= budget_s:
            return


if __name__ == "__main__":
    main(int(sys.argv[1]), float(sys.argv[2]))
