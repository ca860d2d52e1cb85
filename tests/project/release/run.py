"""Run the checks that CI leaves out, and print one table in Markdown: `make release-check`.

A result stays valid while the product's files and the step's own tests are unchanged, so the same command continues
after an interruption or a corrected test.  Logs are in build/release-check.  The exit code is 0 only if all the chosen
steps have passed at their first attempt.
"""

import argparse
import json
import os
import re
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from tests.campaigns.attacks.run import NAMES as ATTACKS
from tests.campaigns.overload.scenes import SCENES
from tests.helpers.programs import REQUIRE
from tests.project.release.inputs import Checkout
from tests.project.release.runner import ROOT, Part, Runner, Step

FOLDER: Final = ROOT / "build" / "release-check"
INSTALL: Final = ROOT / "tests" / "project" / "release" / "install.sh"
_MINUTE: Final = 60
_SEEDS_IN_A_PART: Final = 25
_SIZES: Final = "-n 4 -n 5 -n 6 -n 7"
_DENSE_SEEDS: Final = 5000
_DENSE_SEEDS_IN_A_PART: Final = 1000
_SOAK_MINUTES: Final = 3
_PYTEST: Final = (sys.executable, "-m", "pytest", "-q", "-m")
_WITHOUT_E2E: Final = "not slow and (essential or not e2e)"  # as in tests/campaigns.mk
# Other steps do what the slow tests of these files do, and CI runs test_install.py and `make test-web`.
ELSEWHERE: Final = [
    f"tests/e2e/test_{name}.py"
    for name in (
        "control_plane",
        "crash",
        "generated_clients",
        "gevent",
        "hosts",
        "install",
        "kubelet",
        "life_cycle",
        "old_release",
        "soak",
        "web",
        "witness",
    )
] + ["tests/outside/sql/test_analysts.py", "tests/outside/sql/test_server_limits.py"]


def files_with(markers: str) -> list[str]:
    """Return the files that have such tests.  Exits if the tests cannot be collected."""
    command = (*_PYTEST, markers, "--collect-only")
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{done.stdout}{done.stderr}error: the tests cannot be collected")
    return sorted({*re.findall(r"^(\S+\.py)::", done.stdout, re.MULTILINE)})


def tally(logs: list[str]) -> str:
    """The sum of pytest's last lines."""
    counts: Counter[str] = Counter()
    for log in logs:
        for line in re.findall(r"^\d+ \w+.* in [\d.]+s.*$", log, re.MULTILINE)[-1:]:
            for count, kind in re.findall(r"(\d+) (passed|failed|skipped|xfailed|error)", line):
                counts[kind] += int(count)
    return ", ".join(f"{count:,} {kind}" for kind, count in counts.most_common())


def branch_coverage(report: dict[str, Any]) -> str:
    """From the JSON of coverage.py."""

    def share(folder: str) -> str:
        files = [file["summary"] for name, file in report["files"].items() if name.startswith(folder)]
        return f"{sum(file['covered_branches'] for file in files) / sum(file['num_branches'] for file in files):.1%}"

    return f"{share('')} of the branches of `bft` and `crypto`, {share('bft/consensus/')} of `bft/consensus`"


def _coverage(_logs: list[str]) -> str:
    report = ROOT / "build" / "coverage.json"
    return branch_coverage(json.loads(report.read_text())) if report.exists() else "no report"


def _lines(pattern: str, noun: str) -> Callable[[list[str]], str]:
    return lambda logs: f"{sum(len(re.findall(pattern, log, re.MULTILINE)) for log in logs)} {noun}"


def _mutant_counts(logs: list[str]) -> str:
    return "".join(re.findall(r"^\d+ of \d+ mutants caught", "".join(logs), re.MULTILINE))


def _worst_ratio(logs: list[str]) -> str:
    return "".join(re.findall(r"^the worst request .*", "".join(logs), re.MULTILINE))


def _longest_wait(logs: list[str]) -> str:
    waits_s = [float(wait) for wait in re.findall(r" \d+ +([\d.]+) s$", "".join(logs), re.MULTILINE)]
    return f"{len(waits_s)} steps; the longest write took {max(waits_s, default=0):.1f} s"


def _runs(logs: list[str]) -> str:
    counts = [int(count) for log in logs for count in re.findall(r"^(\d+) runs in ", log, re.MULTILINE)]
    return f"{sum(counts):,} runs"


def own_tests(quick: list[str]) -> dict[str, list[str]]:
    """Return the tests of each make target, and the pages that they follow.  What they import is found from there."""
    return {
        "analysts": ["tests/outside/sql/test_analysts.py"],
        "attacks": ["tests/campaigns/attacks/run.py"],
        "check-macos": [],
        "clients": ["tests/e2e/test_generated_clients.py", "tests/outside/clients"],
        "crash": ["tests/e2e/test_crash.py"],
        "fuzz": ["tests/campaigns/fuzz/run.py"],
        "hosts": [
            "tests/e2e/test_hosts.py",
            "tests/outside/hosts",
            "docs/operating/deploy.md",
            "docs/reference/benchmark.md",
        ],
        "kubelet": ["tests/e2e/test_kubelet.py", "tests/outside/kubelet", "docs/operating/kubernetes.md"],
        "kubernetes": ["tests/e2e/test_control_plane.py"],
        "mutants": ["tests/campaigns/mutants", *quick],
        "overload": ["tests/campaigns/overload/run.py"],
        "postgres": ["tests/outside/sql"],
        "prices": ["tests/campaigns/prices/run.py"],
        "sim": [],
        "soak": ["tests/e2e/test_soak.py"],
        "spec": ["tests/consensus/spec"],
        "test-lowest": quick,
        "test-other-python": quick,
        "test-sdist": quick,
        "test-upgrade": ["tests/e2e/test_old_release.py", "tests/upgrade", "docs/CHANGELOG.md"],
        "witness": ["tests/e2e/test_witness.py"],
    }


def steps(jobs: int, seeds: int, *, quick: list[str], slow: list[str], fingerprint: Callable[..., str]) -> list[Step]:
    """The short steps and those that need a program come first, so that their failures show early.

    A budget only ends a step that hangs, so it leaves room for a slow and busy machine.
    """
    inputs = {target: fingerprint(*tests) for target, tests in own_tests(quick).items()}

    def make(target: str, *variables: str) -> Part:
        name = re.sub(r"\w*ARGS=", "", " ".join((target, *variables)))
        return Part(name, ("make", target, *variables), inputs[target])

    spec = [make("spec", f"ARGS=--part {part}") for part in ("instances", "rules", "runs", "mutants")]
    other = [make("test-other-python")]
    sim = [
        make("sim", f"SEEDS={min(_SEEDS_IN_A_PART, seeds - start)}", f"SIM_ARGS=--start {start} {_SIZES}")
        for start in range(0, seeds, _SEEDS_IN_A_PART)
    ]
    dense = [
        make("sim", f"SEEDS={_DENSE_SEEDS_IN_A_PART}", f"SIM_ARGS=--kind dense --start {start}")
        for start in range(0, _DENSE_SEEDS, _DENSE_SEEDS_IN_A_PART)
    ]
    caught = FOLDER / f"mutants.{inputs['mutants']}.json"
    mutate = ("make", "mutants", f"ARGS=--jobs {jobs} --keep {caught.relative_to(ROOT)}")
    mutants = Part("mutants", mutate, inputs["mutants"], caught)
    files = [Part(file, (*_PYTEST, "slow", file), fingerprint(file)) for file in slow if file not in ELSEWHERE]
    attacks = [make("attacks", f"ARGS=--short {name}") for name in ATTACKS]
    overload = [make("overload", f"ARGS=--verbose {name}") for name in SCENES]
    soak = make("soak", f"MINUTES={_SOAK_MINUTES}")
    upgrade = make("test-upgrade", "UPGRADE_ROUNDS=1")
    return [
        Step("macos", "types as on macOS", 10 * _MINUTE, [make("check-macos")], _lines(r": error: ", "errors")),
        Step("spec", "specification", 30 * _MINUTE, spec, _lines(r"^  ok ", "checks hold"), jobs),
        Step("python", "the tests under Python 3.14", 60 * _MINUTE, other, tally),
        Step("coverage", "branch coverage of that run", 60 * _MINUTE, other, _coverage),
        Step("lowest", "the tests with the lowest versions", 60 * _MINUTE, [make("test-lowest")], tally),
        Step("sdist", "twine, and `make test` in the sdist", 30 * _MINUTE, [make("test-sdist")], tally),
        Step("kubernetes", "Kubernetes", 30 * _MINUTE, [make("kubernetes")], tally),
        Step("kubelet", "the manual under a kubelet", 40 * _MINUTE, [make("kubelet")], _longest_wait),
        Step("hosts", "the manual on four hosts with systemd", 60 * _MINUTE, [make("hosts")], tally),
        Step("witness", "a real witness", 30 * _MINUTE, [make("witness")], tally),
        Step("clients", "generated clients in four languages", 15 * _MINUTE, [make("clients")], tally),
        Step("analysts", "the SQL copy in DuckDB and pandas", 15 * _MINUTE, [make("analysts")], tally),
        Step("postgres", "the SQL copy in PostgreSQL 18", 20 * _MINUTE, [make("postgres")], tally),
        Step("prices", "the search for underpriced requests", 30 * _MINUTE, [make("prices")], _worst_ratio),
        Step("fuzz", "generated typed services, for 15 minutes", 60 * _MINUTE, [make("fuzz", "BUDGET=900")], _runs),
        Step("crash", "kills at random moments", 30 * _MINUTE, [make("crash")], tally),
        Step("upgrade", "upgrade from 0.5.0, and back", 45 * _MINUTE, [upgrade], tally),
        Step("soak", f"soak of {_SOAK_MINUTES} minutes", 15 * _MINUTE, [soak], tally),
        Step("dense", f"simulator, {_DENSE_SEEDS:,} dense seeds", 120 * _MINUTE, dense, _runs),
        Step("sim", f"simulator, {seeds:,} seeds with 4 to 7 replicas", 2 * _MINUTE * seeds, sim, _runs),
        Step("slow", "slow tests", 120 * _MINUTE, files, tally, jobs),
        Step("mutants", "mutants", 120 * _MINUTE, [mutants], _mutant_counts),
        Step("attacks", "attacks, with `--short`", 45 * _MINUTE, attacks, _lines(r"  ok$", "withstood")),
        Step("overload", "three times the capacity", 30 * _MINUTE, overload, _lines(r"  ok$", "withstood")),
    ]


def _git(*arguments: str) -> str:
    return subprocess.run(("git", *arguments), cwd=ROOT, capture_output=True, text=True, check=True).stdout.strip()


def main() -> int:
    names = [step.name for step in steps(1, 1, quick=[], slow=[], fingerprint=lambda *_: "")]
    parser = argparse.ArgumentParser(
        prog="make release-check", usage="%(prog)s ARGS='[OPTION ...] [STEP ...]'", description=__doc__
    )
    parser.add_argument("steps", nargs="*", metavar="STEP", help=f"default: all of {', '.join(names)}")
    parser.add_argument("--again", action="store_true", help="forget the results of these steps")
    parser.add_argument("--jobs", type=int, default=2, help="processes for spec, slow and mutants (default: 2)")
    parser.add_argument("--seeds", type=int, default=50, help="long runs of the simulator for each size (default: 50)")
    options = parser.parse_args()
    if unknown := sorted({*options.steps} - {*names}):
        parser.error(f"no such step: {', '.join(unknown)}; there are {', '.join(names)}")
    if min(options.jobs, options.seeds) < 1:
        parser.error("--jobs and --seeds have to be at least 1")
    if _git("status", "--porcelain"):
        parser.error("there are uncommitted changes, and each result has to belong to a commit: commit them first")
    commit = _git("rev-parse", "--short=8", "HEAD")
    wanted = options.steps or names
    if subprocess.run((INSTALL, *wanted), stdin=subprocess.DEVNULL, check=False).returncode:
        return 1
    quick = files_with(_WITHOUT_E2E)
    slow = files_with("slow") if "slow" in wanted else []
    every = steps(options.jobs, options.seeds, quick=quick, slow=slow, fingerprint=Checkout(ROOT).fingerprint)
    chosen = [step for step in every if step.name in wanted]
    # Otherwise make would hand our own ARGS to `make test`.
    environment = {name: value for name, value in os.environ.items() if not re.match("ARGS$|MAKE", name)}
    runner = Runner(FOLDER, commit, environment | {REQUIRE: "1"})
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        if options.again:
            for step in chosen:
                runner.forget(step)
        for step in chosen:
            runner.run(step)
    except KeyboardInterrupt:
        sys.stderr.write("\ninterrupted: `make release-check` continues from here\n")
    sys.stdout.write(f"\n{runner.table(chosen)}")
    return 0 if all(map(runner.has_passed, chosen)) else 1


if __name__ == "__main__":
    sys.exit(main())
