"""The verdicts of the benchmark and of the demo catch every planted fault."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from bft.errors import ExitCode
from tests.e2e import planted
from tests.helpers.processes.cluster import ENVIRONMENT
from tests.helpers.repository import ROOT

pytestmark = pytest.mark.e2e
FAULTS = [*planted.IN_CLIENT, *planted.IN_REPLICAS]


def slow_except(name: str) -> list[object]:
    return [pytest.param(each, marks=[] if each == name else [pytest.mark.slow]) for each in FAULTS]


def run(fault: str, scratch: Path, *arguments: object) -> subprocess.CompletedProcess[str]:
    environment = ENVIRONMENT | planted.environment(fault, scratch / "planted") | {"TMPDIR": str(scratch)}
    command = [sys.executable, "-m", *map(str, arguments)]
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("fault", slow_except("executes_twice"))
def test_a_short_default_run_with_a_planted_fault_is_violated_and_reports_no_figures(tmp_path, fault):
    out = tmp_path / "out"
    done = run(fault, tmp_path, "bft.cli.main", "bench", "run", "--warmup", 0, "--duration", 1, "--out", out)
    assert done.returncode == ExitCode.VERIFICATION, done.stdout + done.stderr
    assert json.loads((out / "result.json").read_text())["figures"] is None
    assert {path.name for path in out.iterdir()} == {"calls.csv.gz", "result.json"}


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
def test_the_demo_fails_with_a_planted_fault(tmp_path, fault):
    done = run(fault, tmp_path, "bft_deploy.demo", "--seconds", 1)
    assert done.returncode == ExitCode.FAILED, done.stdout + done.stderr
    assert "the demo failed" in done.stdout
