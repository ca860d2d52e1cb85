"""The page "Attack it" works word by word."""

import json
import re
import shlex
import shutil
import subprocess
import sys

import pytest

from bft.errors import ExitCode
from tests.helpers.processes.cluster import ENVIRONMENT
from tests.helpers.repository import ROOT

pytestmark = pytest.mark.e2e
PAGE = (ROOT / "docs/reference/attack-it.md").read_text()


def blocks(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)


@pytest.fixture
def typed(tmp_path):
    (tmp_path / "liars.py").write_text(blocks("python")[0])

    def run(command: str, code: int = ExitCode.OK) -> str:
        words = [sys.executable, "-P", "-m", "bft.cli.main", *shlex.split(command)[1:]]
        done = subprocess.run(words, cwd=tmp_path, env=ENVIRONMENT, capture_output=True, text=True, check=False)
        # A term can end just as the fault begins.  The benchmark then asks for another run.
        if "no longer led" in done.stdout or "never acted" in done.stdout:
            shutil.rmtree(tmp_path / "two-faced")
            done = subprocess.run(words, cwd=tmp_path, env=ENVIRONMENT, capture_output=True, text=True, check=False)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    return run


def test_the_page_leads_from_a_file_to_its_diagram_and_its_plot(typed, tmp_path):
    story, _, campaign, measured = map(typed, "".join(blocks("sh")).splitlines())
    assert "batch B  <- LIE" in story
    assert "PRE-PREPARE" in (tmp_path / "run.svg").read_text()
    assert "lies of replica 0 as liars:TwoFaced" in campaign
    (liar,) = re.findall(r"replica (\d): liars:TwoFaced, switched on", measured)
    assert "it began as the primary" in measured
    assert f"proven faulty: {liar}" in measured
    assert json.loads((tmp_path / "two-faced/result.json").read_text())["safe"]
    assert (tmp_path / "two-faced/run.png").exists()


@pytest.mark.slow
def test_the_benchmark_shows_the_traceback_of_a_typo(typed, tmp_path):
    (tmp_path / "liars.py").write_text(blocks("python")[0].replace("context.others", "context.other"))
    assert 'liars.py", line 16' in typed(blocks("sh")[-1], ExitCode.BEHAVIOUR)


def test_two_faulty_replicas_of_four_cause_a_fork(typed):
    (command,) = re.findall(r"`(bft sim [^`]*--harm[^`]*)`", PAGE)
    assert "executed different batches" in typed(command, ExitCode.FAILED)
