"""How much CPU time the dense search alone needs to find each mutant: `make mutants-sim`.

Each try begins at a fresh seed.  A find counts only if its seed holds without the mutant.  By default the mutants are
the bugs that this project really had; `--only` chooses among all mutants of the catalogue.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import random
import statistics
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from rich.console import Console
from rich.table import Table

from bft.sim.dense import dense_size, draw_dense
from bft.sim.shrinking import attempt
from tests.mutants.catalogue import KNOWN_BUGS, MUTANTS, Mutant
from tests.mutants.run import weakened_copy

_SEARCH = """
import json, sys, time
from bft.sim.dense import dense_size, draw_dense
from bft.sim.shrinking import attempt
seed, budget_s = int(sys.argv[1]), float(sys.argv[2])
while time.process_time() < budget_s:
    if failure := attempt(draw_dense(seed, dense_size(seed))):
        print(json.dumps([time.process_time(), seed, failure.signature]))
        break
    seed += 1
"""


@dataclass(frozen=True, slots=True)
class Find:
    """The result of one try."""

    cpu_s: float = math.inf  # infinite: the budget ran out
    seed: int = 0
    what: str = ""


def search(mutant: Mutant, budget_s: float) -> Find:
    """Run dense seeds on a weakened copy until one fails.  Raises RuntimeError if that seed also fails without it."""
    first = random.SystemRandom().randrange(10**6, 10**9)
    with tempfile.TemporaryDirectory(prefix="bft-mutant-") as directory:
        weakened_copy(mutant, Path(directory))
        command = (sys.executable, "-c", _SEARCH, str(first), str(budget_s))
        printed = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, text=True, check=True).stdout
    find = Find(*json.loads(printed)) if printed else Find()
    if printed and attempt(draw_dense(find.seed, dense_size(find.seed))):
        raise RuntimeError(f"seed {find.seed} also fails without a mutant: bft sim --kind dense --seed {find.seed}")
    found = f"seed {find.seed} after {find.cpu_s:.0f} s: {find.what}" if printed else "not found"
    sys.stderr.write(f"{mutant.name}: {found}\n")
    return find


def _seconds(cpu_s: float) -> str:
    return "not found" if math.isinf(cpu_s) else f"{cpu_s:.0f}"


def main() -> int:
    """Prints a table; exit code 1 if the median try does not find a mutant."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--budget", type=float, default=600, help="CPU seconds for each try")
    parser.add_argument("--tries", type=int, default=5, help="for each mutant")
    parser.add_argument("--only", action="append", help="the mutants whose name contains this; may be repeated")
    options = parser.parse_args()
    chosen = KNOWN_BUGS
    if options.only:
        chosen = tuple([mutant for mutant in MUTANTS if any(part in mutant.name for part in options.only)])
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        tries = [mutant for mutant in chosen for _ in range(options.tries)]
        finds = list(pool.map(partial(search, budget_s=options.budget), tries))
    table = Table("mutant", "median, CPU seconds", "each try")
    medians = []
    for mutant in chosen:
        times = sorted([find.cpu_s for tried, find in zip(tries, finds, strict=True) if tried is mutant])
        medians.append(statistics.median(times))
        table.add_row(mutant.name, _seconds(medians[-1]), ", ".join(map(_seconds, times)))
    Console(width=140).print(table)
    return 1 if math.inf in medians else 0


if __name__ == "__main__":
    sys.exit(main())
