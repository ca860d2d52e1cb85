"""The branches of the core and the rounds that a campaign of the simulator never takes: `make coverage-sim`."""

import argparse
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from rich.console import Console
from rich.table import Table

from tests.helpers.repository import ROOT

_WORK = ROOT / "build" / "coverage-sim"
_COVERAGE = (sys.executable, "-m", "coverage")
_PURE_NET = [f"bft/common/net/{name}.py" for name in ("allowance", "greeting", "in_transit", "strangers")]
_PROTOCOL = [f"bft/protocol/{name}.py" for name in ("cost", "pace", "quorum", "ration")]
_MEASURED = ",".join(["bft/consensus/*", "bft/replica/rounds/*", *_PROTOCOL, *_PURE_NET])
_DENSE_IN_A_PART = 500
_LONG_IN_A_PART = 20


@dataclass(frozen=True, slots=True)
class Branch:
    """A line with a branch that is never taken, or a function that is never called."""

    function: str  # for example "consensus/clock.py AgreedClock.read_ns"
    line: int
    text: str  # empty: the whole function

    def __str__(self) -> str:
        return f"{self.function}: {self.text}" if self.text else self.function


def unreached(report: dict[str, Any]) -> Iterator[Branch]:
    """Return the missed branches in a coverage.py JSON report, except those nested in another missed branch."""
    for path, file in report["files"].items():
        lines = (ROOT / path).read_text().splitlines()
        for name, region in file["functions"].items():
            function = f"{path.removeprefix('bft/')} {name}"
            if region["missing_lines"] and not region["executed_lines"]:
                yield Branch(function, region["missing_lines"][0], "")
                continue
            begins = {source for source, _ in region["missing_branches"]} & set(region["executed_lines"])
            handlers = {line for line in region["missing_lines"] if lines[line - 1].lstrip().startswith("except ")}
            for line in sorted(begins | handlers):
                yield Branch(function, line, lines[line - 1].strip())


def _run_part(arguments: list[str]) -> int:
    """Run `bft sim` under coverage.py, and print its violations.  Returns their number."""
    measured = ("run", "--branch", "--parallel-mode", f"--data-file={_WORK}/data", f"--include={_MEASURED}")
    command = (*_COVERAGE, *measured, "-m", "bft.cli.main", "sim", "--jobs=1", "--json", *arguments)
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if '"results"' not in done.stdout:
        raise RuntimeError(done.stderr)
    results = json.loads(done.stdout)["results"]
    violations: list[str] = [result["violation"] for result in results if result["violation"]]
    sys.stderr.write(f"{len(results)} runs, {len(violations)} violations: bft sim {' '.join(arguments)}\n")
    sys.stderr.writelines(f"VIOLATION {violation}\n" for violation in violations)
    return len(violations)


def _parts(first: int, count: int, size: int, *more: str) -> list[list[str]]:
    last = first + count
    return [[f"--start={start}", f"--seeds={min(size, last - start)}", *more] for start in range(first, last, size)]


def _campaign(first: int, *, dense: int, long: int) -> int:
    """Returns the number of violations."""
    shutil.rmtree(_WORK, ignore_errors=True)
    _WORK.mkdir(parents=True)
    parts = _parts(first, long, _LONG_IN_A_PART, "-n4") + _parts(first, dense, _DENSE_IN_A_PART, "--kind=dense")
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        return sum(pool.map(_run_part, parts))


def _read_report() -> dict[str, Any]:
    data = f"--data-file={_WORK}/data"
    subprocess.run((*_COVERAGE, "combine", "--quiet", "--append", "--keep", data), cwd=ROOT, check=True)
    subprocess.run((*_COVERAGE, "json", "--quiet", data, "-o", f"{_WORK}/report.json"), cwd=ROOT, check=True)
    report: dict[str, Any] = json.loads((_WORK / "report.json").read_text())
    return report


def main() -> int:
    """Prints a table; exit code 1 after a violation."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--dense", type=int, default=20_000, help="dense runs")
    parser.add_argument("--long", type=int, default=120, help="long and timely runs")
    parser.add_argument("--start", type=int, default=0, help="the first seed")
    parser.add_argument("--report", action="store_true", help="run nothing, and report on the last campaign")
    options = parser.parse_args()
    violations = 0 if options.report else _campaign(options.start, dense=options.dense, long=options.long)
    report = _read_report()
    table = Table("line", "never taken")
    for branch in unreached(report):
        table.add_row(str(branch.line), str(branch))
    Console(width=200, markup=False).print(table)
    totals = report["totals"]
    sys.stdout.write(f"{totals['covered_branches']} of {totals['num_branches']} branches taken\n")
    if violations:
        sys.stdout.write(f"{violations} runs ended in a violation: see above\n")
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
