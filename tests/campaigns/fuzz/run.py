"""Fuzz typed services on real replicated states, without a network: `make fuzz`.

Each seed draws a service with three successors, and a history for it.  The exit code is 1 if any seed breaks an oracle.
"""

import argparse
import os
import secrets
import sys
from collections import Counter
from itertools import count

from rich.console import Console
from rich.progress import Progress
from rich.table import Table

from tests.campaigns.fuzz.followers import OtherProcess
from tests.campaigns.fuzz.model import Violation
from tests.campaigns.fuzz.search import Run


def _cpu_s(other: OtherProcess) -> float:
    own = os.times()  # a replay runs in child processes
    return own.user + own.system + own.children_user + own.children_system + other.cpu_s()


def _campaign(first: int, runs: int | None, budget_s: float, other: OtherProcess, *, keep_going: bool) -> int:
    """Run this many seeds, or as many as fit into the budget if `runs` is None."""
    console = Console()
    seen = Counter[str]()
    failures: dict[str, str] = {}
    began_s = _cpu_s(other)
    with Progress(console=console, transient=True) as progress:
        task = progress.add_task(f"fuzzing from seed {first}", total=runs or budget_s)
        for seed in count(first):
            seen["runs"] += 1
            try:
                Run(seed, seen).run(other)
            except Exception as error:  # noqa: BLE001 - an exception of the product is a finding too
                kind = error.oracle if isinstance(error, Violation) else type(error).__name__
                when = f"after {_cpu_s(other) - began_s:.1f} s"
                failures.setdefault(kind, f"{kind}, {when}: make fuzz ARGS='--seed {seed}'\n    {str(error)[:600]!a}")
            progress.update(task, completed=seen["runs"] if runs else _cpu_s(other) - began_s)
            if progress.finished or (failures and not keep_going):
                break
    table = Table("reached", "times", box=None)
    for name, times in sorted(seen.items()):
        table.add_row(name, f"{times:,}")
    console.print(table)
    sys.stdout.writelines([f"{failure}\n" for failure in failures.values()])
    spent_s = _cpu_s(other) - began_s
    sys.stdout.write(f"{seen['runs']} runs in {spent_s:.0f} s from seed {first}: {len(failures)} kinds of violation\n")
    return 1 if failures else 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="make fuzz", description=__doc__)
    parser.add_argument("--budget", type=float, default=300, help="seconds of CPU time (default: 300)")
    parser.add_argument("--runs", type=int, help="run this many seeds, however long they take")
    parser.add_argument("--start", type=int, default=secrets.randbelow(10**9), help="the first seed (default: random)")
    parser.add_argument("--keep-going", action="store_true", help="continue after a violation, and list each kind")
    parser.add_argument("--seed", type=int, help="run only this seed, and print its service")
    options = parser.parse_args()
    with OtherProcess() as other:
        if options.seed is None:
            return _campaign(options.start, options.runs, options.budget, other, keep_going=options.keep_going)
        run = Run(options.seed, Counter())
        sys.stdout.write(run.plan.sources[max(run.plan.sources)])
        run.run(other)
    return 0


if __name__ == "__main__":
    sys.exit(main())
