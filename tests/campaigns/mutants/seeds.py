"""How much CPU time the dense search alone needs to find each mutant: `make mutants-sim`.

Each attempt begins at a fresh seed.  A failure counts only if its seed passes without the mutant.  By default the
mutants are the bugs that this project really had.  The tree is copied at the start, so you can edit it during the
search.
"""

import argparse
import json
import math
import os
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

from tests.campaigns.mutants.catalogue import KNOWN_BUGS, MUTANTS, Mutant
from tests.campaigns.mutants.generated import GeneratedMutant, draw, generate
from tests.campaigns.mutants.run import weaken
from tests.campaigns.mutants.search import RUN_CPU_S_MAX
from tests.helpers.repository import ROOT


@dataclass(frozen=True, slots=True)
class Patch:
    """A planted bug, as printed by `git diff`."""

    name: str
    diff: bytes


Bug = Mutant | GeneratedMutant | Patch


@dataclass(frozen=True, slots=True)
class Find:
    """The result of one attempt."""

    cpu_s: float  # infinite: the budget ran out
    seed: int  # the last seed that ran
    what: str = ""


def plant(bug: Bug, tree: Path) -> None:
    """Put the bug into a copy of the code."""
    match bug:
        case Mutant():
            weaken(bug, tree)
        case GeneratedMutant():
            file = tree / bug.path
            file.write_text(bug.applied_to(file.read_text()))
        case Patch():
            subprocess.run(("git", "apply", "-C1"), input=bug.diff, cwd=tree, check=True)


def run_seeds(tree: Path, first_seed: int, budget_s: float) -> Find:
    """Run dense seeds in `tree` until one fails, hangs or runs out of memory.  A budget of 0 runs one seed."""
    command = (sys.executable, "-m", "tests.campaigns.mutants.search", str(first_seed), str(budget_s))
    environment = os.environ | {"PYTHONPATH": os.pathsep.join((str(tree), str(tree / "crypto")))}
    done = subprocess.run(command, cwd=tree, env=environment, capture_output=True, text=True, check=False)
    if done.returncode == -signal.SIGINT:
        raise KeyboardInterrupt
    last = Find(*json.loads(done.stdout.splitlines()[-1])) if done.stdout else Find(0, first_seed)
    if done.returncode == -signal.SIGPROF:
        return Find(last.cpu_s + RUN_CPU_S_MAX, last.seed, f"LIMIT: the run took over {RUN_CPU_S_MAX} CPU seconds")
    if "MemoryError" in last.what + done.stderr:
        return replace(last, what="LIMIT: the run exhausted its memory")
    if done.returncode:
        error = done.stderr.strip().rpartition("\n")[2]
        return replace(last, what=f"CRASH: the search exited with status {done.returncode}: {error}")
    return last if last.what else Find(math.inf, last.seed)


def search(weakened: Path, original: Path, first_seed: int, budget_s: float) -> Find:
    """Search for a seed that fails in the weakened tree and passes in the original."""
    seed = first_seed
    spent_s = 0.0
    while True:
        find = run_seeds(weakened, seed, budget_s - spent_s)
        if not find.what:
            return find
        spent_s += find.cpu_s
        control = run_seeds(original, find.seed, 0)
        if not control.what:
            return replace(find, cpu_s=spent_s)
        if not control.cpu_s:
            raise RuntimeError(f"the search does not start even without a mutant: {control.what}")
        _print(f"ALSO FAILS WITHOUT A MUTANT: bft sim --kind dense --seed {find.seed}: {control.what}")
        if spent_s >= budget_s:
            return Find(math.inf, find.seed)
        seed = find.seed + 1


def _try_once(bug: Bug, original: Path, options: argparse.Namespace) -> float:
    """Print the result of one attempt, and return its CPU seconds."""
    first_seed = options.first_seed
    if first_seed is None:
        first_seed = random.SystemRandom().randrange(10**6, 10**9)
    with tempfile.TemporaryDirectory(prefix="bft-mutant-") as directory:
        weakened = Path(directory)
        shutil.copytree(original, weakened, dirs_exist_ok=True)
        plant(bug, weakened)
        find = search(weakened, original, first_seed, options.budget)
    if find.what:
        _print(f"{bug.name}\n    found after {find.cpu_s:.1f} s, seed {find.seed}: {find.what}")
    else:
        _print(f"{bug.name}\n    NOT FOUND in {find.seed - first_seed + 1} runs from seed {first_seed}")
    return find.cpu_s


def _measure(bugs: list[Bug], original: Path, options: argparse.Namespace) -> int:
    """Print the results, and return how many of the bugs the median attempt finds."""
    pool = ThreadPoolExecutor(options.jobs)
    try:
        tries = [[pool.submit(_try_once, bug, original, options) for _ in range(options.tries)] for bug in bugs]
        times = [sorted([future.result() for future in futures]) for futures in tries]
    finally:
        pool.shutdown(cancel_futures=True)
    if options.tries > 1:
        for bug, each in zip(bugs, times, strict=True):
            _print(f"{bug.name}: median {_seconds(statistics.median(each))} ({', '.join(map(_seconds, each))})")
    return sum(math.isfinite(statistics.median(each)) for each in times)


def _chosen(options: argparse.Namespace, original: Path) -> list[Bug]:
    if not (options.only or options.patch or options.draw or options.id):
        return list(KNOWN_BUGS)
    bugs: list[Bug] = [mutant for mutant in MUTANTS if any(part in mutant.name for part in options.only)]
    bugs += [Patch(file.name, file.read_bytes()) for file in options.patch]
    if options.draw or options.id:
        generated = generate(original)
        _print(f"{len(generated)} mutants generated")
        if unknown := set(options.id) - {mutant.id for mutant in generated}:
            sys.exit(f"error: no mutant has the id {', '.join(sorted(unknown))}; its code may have changed")
        bugs += draw(generated, options.draw, options.seed)
        bugs += [mutant for mutant in generated if mutant.id in options.id]
    return bugs


def _seconds(cpu_s: float) -> str:
    return "not found" if math.isinf(cpu_s) else f"{cpu_s:.0f} s"


def _print(line: str) -> None:
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def main() -> int:
    """Exit code 1 if the median attempt does not find a mutant."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", default=[], help="the catalogue's mutants whose name contains this")
    parser.add_argument("--patch", action="extend", nargs="+", default=[], type=Path, help="bugs given as diffs")
    parser.add_argument("--draw", type=int, default=0, metavar="N", help="N generated mutants of the core and rounds")
    parser.add_argument("--seed", type=int, default=1, help="of the draw")
    parser.add_argument("--id", action="extend", nargs="+", default=[], help="the generated mutants with these ids")
    parser.add_argument("--list", action="store_true", help="only list the mutants")
    parser.add_argument("--budget", type=float, default=600, help="CPU seconds for each try")
    parser.add_argument("--tries", type=int, default=5, help="for each mutant")
    parser.add_argument("--first-seed", type=int, help="begin each try at this seed instead of a fresh one")
    parser.add_argument("--jobs", type=int, default=os.cpu_count())
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bft-original-") as directory:
        original = Path(directory)
        for part in ("bft", "crypto", "tests/campaigns/mutants"):
            shutil.copytree(ROOT / part, original / part)
        bugs = _chosen(options, original)
        if options.list:
            _print("\n".join([bug.name for bug in bugs]))
            return 0
        found = _measure(bugs, original, options)
    _print(f"{found} of {len(bugs)} mutants found")
    return 0 if found == len(bugs) else 1


if __name__ == "__main__":
    sys.exit(main())
