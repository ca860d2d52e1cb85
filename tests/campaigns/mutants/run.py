"""Apply every mutant in the catalogue and check that each is caught: `make mutants`.

A mutant is caught by the unit tests of the weakened file's package, otherwise by the tests of the protocol, otherwise
by the simulator within `--seeds` seeds of each n = 4, 7.  A NameError, AttributeError, ImportError or SyntaxError
catches nothing: such a mutant is broken code, and has to be fixed.  A test that only times out catches nothing
either.  A test that has caught a mutant has to pass without it.  Slow tests are left out.

The test that caught a mutant last time runs first.  `--remember` updates that list, caught_by.json.
"""

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from tests.campaigns.mutants.catalogue import MUTANTS, Mutant
from tests.campaigns.mutants.first_failure import CAUGHT_BY
from tests.helpers.repository import ROOT

_CAUGHT_BY_FILE = Path(__file__).with_name("caught_by.json")
_QUICK_TESTS = ("tests/consensus/paper", "tests/consensus/datadriven")
_PROTOCOL_TESTS = [
    f"tests/unit/{folder}" for folder in ("replica/rounds", "execution", "governance", "journal", "state", "consensus")
]
_NEIGHBOURS = 6  # how many of the latest verdicts suggest a test file for the next mutant
_CONFIRMED_TOGETHER = 20
_INTERRUPTED = threading.Event()
_SEEDS = """
import signal, sys
from bft.sim.search.campaign import Draw
from bft.sim.options import ALL_FAMILIES
from bft.sim.simulation import simulate
from tests.campaigns.mutants.first_failure import is_broken_code
for seed in range(int(sys.argv[1])):
    for n in (4, 7):
        signal.alarm(300)  # ends a run that hangs, which catches nothing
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

    @property
    def test(self) -> str | None:
        """The test as an argument for pytest, covering all its parameters."""
        return self.caught_by.partition("[")[0] if self.caught_by and self.caught_by.startswith("tests/") else None


def judge(mutant: Mutant, seeds: int, likely: Sequence[str] = (), last_test: str | None = None) -> Verdict:
    """Apply the mutant to a copy of the tree and look for something that fails, beginning with `last_test`.

    Raises ValueError if its text does not occur in the file exactly once: the catalogue is out of date.
    """
    with tempfile.TemporaryDirectory(prefix="bft-mutant-") as directory:
        tree = Path(directory)
        weakened_copy(mutant, tree)
        caught_by = None
        if last_test is not None:
            caught_by = _first_failure(tree, "not slow", [last_test])
        if caught_by is None:
            caught_by = failing_test(tree, stages_for(mutant.path, likely))
        if caught_by is None:
            caught_by = failing_seed(tree, seeds)
        return Verdict(mutant, caught_by)


def weakened_copy(mutant: Mutant, tree: Path) -> None:
    """Copy the code and its tests to `tree`, weakened.  Raises ValueError as `judge` does."""
    _copy(tree)
    weaken(mutant, tree)


def weaken(mutant: Mutant, tree: Path) -> None:
    """Apply the mutant to the copy at `tree`.  Raises ValueError as `judge` does."""
    path = tree / mutant.path
    source = path.read_text()
    if source.count(mutant.old) != 1:
        raise ValueError(f"{mutant.name}: stands {source.count(mutant.old)} times in {mutant.path}")
    path.write_text(source.replace(mutant.old, mutant.new))


def _copy(tree: Path) -> None:
    for part in ("bft", "crypto", "tests", "docs", "deploy"):
        shutil.copytree(ROOT / part, tree / part)  # includes the bytecode, which stays valid and saves time
    for file in ("pyproject.toml", "pytest.toml", "README.md"):
        shutil.copy(ROOT / file, tree)


def failure_without_mutant(verdicts: Sequence[Verdict]) -> str | None:
    """Return pytest's output if a test that caught a mutant also fails without it, and so proves nothing."""
    if not (tests := sorted({verdict.test for verdict in verdicts if verdict.test})):
        return None
    with tempfile.TemporaryDirectory(prefix="bft-mutant-") as directory:
        _copy(Path(directory))
        done = _pytest(Path(directory), "-x", *tests)
    return done.stdout + done.stderr if done.returncode else None


def stages_for(weakened: str, likely: Sequence[str] = ()) -> list[list[str]]:
    """The test files for a weakened file, each once, in one list for each run of pytest: collecting takes time.

    The tests that are named after the file come first, with the `likely` files.  For the core the paper's tests and
    the scripts follow, because they take a tenth of the time of its unit tests.  `likely` changes only the order.
    """
    path = Path(weakened)
    mirror = Path("tests/unit", *path.parts[1:] if path.parts[0] == "bft" else path.parts)
    folder = next(parent for parent in mirror.parents if (ROOT / parent).is_dir())
    own = _test_files(str(folder))
    quick = _test_files(*_QUICK_TESTS)
    protocol = _test_files(*_PROTOCOL_TESTS)
    first = [file for file in own if path.stem in Path(file).stem]
    first += [file for file in likely if file in own + quick + protocol]
    stages: list[list[str]] = []
    for files in (first + quick, own, protocol) if "consensus" in path.parts else (first, own, quick + protocol):
        earlier = {file for stage in stages for file in stage}
        stages.append([file for file in dict.fromkeys(files) if file not in earlier])
    return [stage for stage in stages if stage]


def _test_files(*directories: str) -> list[str]:
    return [str(file.relative_to(ROOT)) for each in directories for file in sorted((ROOT / each).rglob("test_*.py"))]


def failing_test(tree: Path, stages: list[list[str]]) -> str | None:
    """Return the first test that fails for a reason other than broken code.  Long tests of all stages run last."""
    every = [file for files in stages for file in files]
    for marks, files in (*(("not costly", files) for files in stages), ("costly", every)):
        if test := _first_failure(tree, f"not slow and {marks}", files):
            return test
    return None


def _first_failure(tree: Path, marks: str, tests: Sequence[str]) -> str | None:
    done = _pytest(tree, "-m", marks, "-p", "tests.campaigns.mutants.first_failure", "--tb=no", *tests)
    if CAUGHT_BY not in done.stdout:
        return None
    return done.stdout.rpartition(CAUGHT_BY)[2].splitlines()[0].rstrip("! ")


def last_tests() -> dict[str, str]:
    """Return the test that caught each mutant last time, by the mutant's name.  The test may no longer exist."""
    tests: dict[str, str] = json.loads(_CAUGHT_BY_FILE.read_text())
    return tests


def _remember(verdicts: Sequence[Verdict]) -> None:
    tests = last_tests() | {verdict.mutant.name: verdict.test for verdict in verdicts if verdict.test}
    in_catalogue = {mutant.name: tests[mutant.name] for mutant in MUTANTS if mutant.name in tests}
    _CAUGHT_BY_FILE.write_text(json.dumps(in_catalogue, indent=1) + "\n")


def _pytest(tree: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    plugins = ("-p", "no:cacheprovider", "-p", "no:xdist", "-p", "no:pytest_cov")
    return _python(tree, "-m", "pytest", "-q", "--no-header", "-m", "not slow", "--timeout=120", *plugins, *arguments)


def _python(tree: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    if _INTERRUPTED.is_set():
        raise KeyboardInterrupt
    return subprocess.run((sys.executable, *arguments), cwd=tree, capture_output=True, text=True, check=False)


def failing_seed(tree: Path, seeds: int) -> str | None:
    """Return the first seed that fails for a reason other than broken code."""
    return _python(tree, "-c", _SEEDS, str(seeds)).stdout.strip() or None


def spread(mutants: Sequence[Mutant], count: int) -> list[Mutant]:
    """Return at most `count` evenly spaced mutants."""
    count = min(count, len(mutants))
    return [mutants[index * len(mutants) // count] for index in range(count)]


def _verdicts(mutants: Sequence[Mutant], seeds: int, jobs: int) -> Generator[list[Verdict]]:
    """Judge a few at a time.  Adjacent mutants mostly weaken one feature, so the same test files catch them."""
    judged: list[Verdict] = []
    tests = last_tests()

    def judge_like_neighbours(mutant: Mutant) -> Verdict:
        likely = [each.test.partition("::")[0] for each in reversed(judged[-_NEIGHBOURS:]) if each.test]
        verdict = judge(mutant, seeds, likely, tests.get(mutant.name))
        judged.append(verdict)
        if not _INTERRUPTED.is_set():
            sys.stdout.write(f"{len(judged)}/{len(mutants)} {mutant.name}: {verdict.caught_by or 'NOT CAUGHT'}\n")
            sys.stdout.flush()
        return verdict

    with ThreadPoolExecutor(jobs) as pool:
        futures = [pool.submit(judge_like_neighbours, mutant) for mutant in mutants]
        try:
            for start in range(0, len(futures), _CONFIRMED_TOGETHER):
                yield [future.result() for future in futures[start : start + _CONFIRMED_TOGETHER]]
        except BaseException:
            _INTERRUPTED.set()
            pool.shutdown(cancel_futures=True)
            raise


def main() -> int:
    """Exit code 0 iff every mutant is caught."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=5, help="simulator seeds for a mutant that passes the tests")
    parser.add_argument("--only", default="", help="only mutants whose name contains this")
    parser.add_argument("--spread", type=int, default=len(MUTANTS), metavar="N", help="only N, from all over the list")
    parser.add_argument("--keep", type=Path, metavar="FILE", help="note the caught mutants there, and skip those noted")
    parser.add_argument("--remember", action="store_true", help="write the catching tests to caught_by.json")
    parser.add_argument("--jobs", type=int, default=2)
    options = parser.parse_args()
    chosen = spread([mutant for mutant in MUTANTS if options.only in mutant.name], options.spread)
    if not chosen:
        parser.error(f"no mutant's name contains {options.only!r}")
    caught: dict[str, str] = json.loads(options.keep.read_text()) if options.keep and options.keep.exists() else {}
    left = [mutant for mutant in chosen if mutant.name not in caught]
    # Compile the code and the tests once.  Otherwise, in a fresh clone, each mutant's copy would do that again.
    _pytest(ROOT, "--collect-only", "tests/unit", *_QUICK_TESTS)
    with closing(_verdicts(left, options.seeds, options.jobs)) as batches:
        for verdicts in batches:
            if (output := failure_without_mutant(verdicts)) is not None:
                sys.stderr.write(f"{output}error: a test fails without any mutant: mend that first\n")
                return 1
            caught |= {verdict.mutant.name: verdict.caught_by for verdict in verdicts if verdict.caught_by}
            if options.remember:
                _remember(verdicts)
            if options.keep:
                options.keep.write_text(json.dumps(caught, indent=1))
    survivors = [mutant.name for mutant in chosen if mutant.name not in caught]
    sys.stdout.write(f"{len(chosen) - len(survivors)} of {len(chosen)} mutants caught\n")
    sys.stdout.writelines(f"not caught: {name}\n" for name in survivors)
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
