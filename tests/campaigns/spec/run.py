"""Check the specification with TLC, and the simulator's runs against the specification: `make spec`.

Exit code 0: everything holds.  1: something does not hold.  2: TLC is missing or reached no verdict.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from tests.campaigns.mutants.catalogue import MUTANTS
from tests.campaigns.mutants.run import weakened_copy
from tests.campaigns.spec import tlc
from tests.campaigns.spec.cases import DROPPED_RULES, INSTANCES, MUTANT_NAMES
from tests.campaigns.spec.recorder import Recording, record

_MUTANT_SEEDS = range(1, 41)
_NEEDED = ("VoteLate", "AcceptEarly", "Enter", "Truncate", "Stop", "Restart")  # runs without these steps show little

Results = Iterator[tuple[bool, str]]  # whether a check had the expected outcome, and a line about it


def explore(options: argparse.Namespace) -> Results:
    for instance in INSTANCES:
        if options.only in instance.name:
            verdict = tlc.check("Instance", instance.config(), is_long=True)
            found = f"{verdict.violated} is violated\n{verdict.output}" if verdict.violated else "no violation"
            yield not verdict.violated, f"{instance.name}: {verdict.states:,} states, {found}"


def drop_rules(options: argparse.Namespace) -> Results:
    for rule in DROPPED_RULES:
        if options.only in rule.name:
            verdict = tlc.check("Instance", rule.instance.config(rule.replacement))
            schedule = f"\n{verdict.output}" if options.verbose else ""
            found = f"{verdict.violated or 'nothing'} is violated{schedule}"
            yield verdict.violated == rule.invariant, f"without '{rule.name}': {found}"


def refusal(recording: Recording) -> str | None:
    """The first step of the run that the specification does not allow.  Raises `TlcFailed`."""
    steps = ",\n".join(recording.steps)
    run = f"---- MODULE Run ----\nEXTENDS Consensus\nSteps == <<\n{steps}>>\n====\n"
    config = f"CONSTANTS {recording.constants}\nINIT Begin NEXT Next VIEW Essence\n"
    taken = tlc.check("Trace", config, generated={"Run": run}).states - 1
    return None if taken == len(recording.steps) else f"refused at step {taken + 1}, {recording.steps[taken][:160]}"


def validate_runs(options: argparse.Namespace) -> Results:
    counts: Counter[str] = Counter()
    for seed in range(1, options.seeds + 1):
        recording = record(seed)
        counts.update(step.split('"')[1] for step in recording.steps)
        refused = refusal(recording)
        yield refused is None, f"seed {seed}: {len(recording.steps):,} steps, {refused or 'accepted'}"
    yield all(counts[step] for step in _NEEDED), ", ".join(f"{count:,} {step}" for step, count in counts.most_common())


def refuse_mutants(options: argparse.Namespace) -> Results:
    by_name = {mutant.name: mutant for mutant in MUTANTS}
    for name in MUTANT_NAMES:
        if options.only in name:
            with tempfile.TemporaryDirectory(prefix="bft-mutant-") as directory:
                weakened_copy(by_name[name], Path(directory))
                refused = _first_refusal(Path(directory))
            yield refused is not None, f"'{name}': {refused or 'every run is accepted'}"


def _first_refusal(tree: Path) -> str | None:
    for seed in _MUTANT_SEEDS:
        command = (sys.executable, "-m", "tests.campaigns.spec.recorder", str(seed))
        printed = subprocess.run(command, cwd=tree, stdout=subprocess.PIPE, check=True).stdout
        if refused := refusal(Recording(**json.loads(printed))):
            return f"seed {seed} is {refused}"
    return None


_PARTS = {"instances": explore, "rules": drop_rules, "runs": validate_runs, "mutants": refuse_mutants}


def _cpu_s() -> float:
    return sum(os.times()[:4])  # including child processes


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", choices=_PARTS, action="append", help="only this part")
    parser.add_argument("--only", default="", help="only instances, rules and mutants whose name contains this")
    parser.add_argument("--seeds", type=int, default=12, help="how many runs of the simulator to validate")
    parser.add_argument("--verbose", action="store_true", help="show the schedule that violates a dropped rule")
    options = parser.parse_args()
    if problem := tlc.missing_tool():
        sys.stderr.write(f"error: {problem}\n")
        return 2
    failures, began_s = 0, _cpu_s()
    try:
        for part in options.part or _PARTS:
            sys.stdout.write(f"{part}\n")
            for is_right, line in _PARTS[part](options):
                sys.stdout.write(f"  {'ok    ' if is_right else 'FAILED'} {_cpu_s() - began_s:4.0f} s  {line}\n")
                sys.stdout.flush()
                failures, began_s = failures + (not is_right), _cpu_s()
    except tlc.TlcFailed as failure:
        sys.stderr.write(f"{failure}\nerror: TLC came to no verdict, so this says nothing about the protocol\n")
        return 2
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
