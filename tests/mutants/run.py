"""Weaken the protocol in every way of the catalogue and demand that each is caught: `make mutants`.

A mutant is caught by the unit tests of the weakened file's package, otherwise by the tests of the protocol, otherwise
by the simulator within `--seeds` seeds of each n = 4, 7.  A NameError, AttributeError, ImportError or SyntaxError
catches nothing: such a mutant is broken code, and has to be mended.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from rich.console import Console
from rich.progress import Progress
from rich.table import Table

from tests.mutants.catalogue import MUTANTS, Mutant
from tests.mutants.first_failure import CAUGHT_BY

_ROOT = Path(__file__).resolve().parents[2]
_PROTOCOL_TESTS = (
    ("tests/paper", "tests/datadriven"),
    ("tests/unit/governance", "tests/unit/execution", "tests/unit/scheduling", "tests/unit/core"),
)
_SEEDS = """
import sys
from bft.sim.campaign import Draw
from bft.sim.options import ALL_FAMILIES
from bft.sim.simulation import simulate
from tests.mutants.first_failure import is_broken_code
for seed in range(int(sys.argv[1])):
    for n in (4, 7):
        try:
            simulate(Draw(ALL_FAMILIES).options(seed, n))
        except Exception as violation:
            if is_broken_code(violation):
                continue
            print(f"seed {seed}, n = {n}: {type(violation).__name__}")
            sys.exit(1)
"""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The test or seed that caught the mutant; None: nothing did."""

    mutant: Mutant
    caught_by: str | None


def judge(mutant: Mutant, seeds: int) -> Verdict:
    """Apply the mutant to a copy of the tree and look for something that fails.

    Raises ValueError if its text does not stand in the file exactly once: the catalogue is out of date.
    """
    with tempfile.TemporaryDirectory(prefix="bft-mutant-") as directory:
        tree = Path(directory)
        weakened_copy(mutant, tree)
        return Verdict(mutant, failing_test(tree, stages_for(mutant.path)) or failing_seed(tree, seeds))


def weakened_copy(mutant: Mutant, tree: Path) -> None:
    """Copy the code and its tests to `tree`, weakened.  Raises ValueError as `judge` does."""
    _copy(tree)
    path = tree / mutant.path
    source = path.read_text()
    if source.count(mutant.old) != 1:
        raise ValueError(f"{mutant.name}: stands {source.count(mutant.old)} times in {mutant.path}")
    path.write_text(source.replace(mutant.old, mutant.new))


def _copy(tree: Path) -> None:
    for part in ("bft", "crypto", "tests", "docs", "deploy"):
        shutil.copytree(_ROOT / part, tree / part)  # with what Python compiled, which stays valid: it saves time
    for file in ("pyproject.toml", "README.md"):
        shutil.copy(_ROOT / file, tree)


def _failure_without_mutant(mutants: list[Mutant]) -> str | None:
    """The output of pytest if a test for the mutants fails in a plain copy: that test would catch every mutant."""
    files = {file for path in {mutant.path for mutant in mutants} for stage in stages_for(path) for file in stage}
    with tempfile.TemporaryDirectory(prefix="bft-mutant-") as directory:
        _copy(Path(directory))
        done = _pytest(Path(directory), "-x", *sorted(files))
    return done.stdout + done.stderr if done.returncode else None


def stages_for(weakened: str) -> list[list[str]]:
    """The test files for a weakened file, each once, in one list for each run of pytest: collecting takes time.

    The unit tests of the file's package come first, beginning with the tests that are named after the file.
    """
    path = Path(weakened)
    package = path.parts[1] if path.parts[0] == "bft" else path.parts[0]
    own = _test_files(f"tests/unit/{package}")
    stages = [[file for file in own if path.stem in Path(file).stem]]
    for directories in ((f"tests/unit/{package}",), *_PROTOCOL_TESTS):
        earlier = {file for stage in stages for file in stage}
        stages.append([file for file in _test_files(*directories) if file not in earlier])
    return [stage for stage in stages if stage]


def _test_files(*directories: str) -> list[str]:
    return [str(file.relative_to(_ROOT)) for each in directories for file in sorted((_ROOT / each).glob("test_*.py"))]


def failing_test(tree: Path, stages: list[list[str]]) -> str | None:
    """The first test that fails other than by broken code."""
    for files in stages:
        done = _pytest(tree, "-p", "tests.mutants.first_failure", "--tb=no", *files)
        if CAUGHT_BY in done.stdout:
            return done.stdout.rpartition(CAUGHT_BY)[2].splitlines()[0].rstrip("! ")
    return None


def _pytest(tree: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = (sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--no-header", *arguments)
    return subprocess.run(command, cwd=tree, capture_output=True, text=True, check=False)


def failing_seed(tree: Path, seeds: int) -> str | None:
    """The first seed that fails other than by broken code."""
    command = (sys.executable, "-c", _SEEDS, str(seeds))
    return subprocess.run(command, cwd=tree, capture_output=True, text=True, check=False).stdout.strip() or None


def main() -> int:
    """Exit code 0 iff every mutant is caught."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100, help="simulator seeds for a mutant that passes the tests")
    parser.add_argument("--only", default="", help="only mutants whose name contains this")
    parser.add_argument("--jobs", type=int, default=2)
    options = parser.parse_args()
    chosen = [mutant for mutant in MUTANTS if options.only in mutant.name]
    if not chosen:
        parser.error(f"no mutant's name contains {options.only!r}")
    if (output := _failure_without_mutant(chosen)) is not None:
        sys.stderr.write(f"{output}error: a test fails without any mutant: mend that first\n")
        return 1
    table = Table("mutant", "caught by")
    survivors = 0
    with Progress(console=Console(stderr=True), transient=True) as progress, ThreadPoolExecutor(options.jobs) as pool:
        task = progress.add_task("mutants", total=len(chosen))
        for verdict in pool.map(lambda mutant: judge(mutant, options.seeds), chosen):
            progress.advance(task)
            survivors += verdict.caught_by is None
            table.add_row(verdict.mutant.name, verdict.caught_by or "[red]NOTHING[/red]")
    console = Console(width=140)
    console.print(table)
    console.print(f"{len(chosen) - survivors} of {len(chosen)} mutants caught")
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
