"""The choice of tests by cost, in a small project whose tests advance a simulated CPU clock."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.helpers.processes.cluster import ENVIRONMENT
from tests.project.tiers.plugin import CATCHERS_FILE, COSTS_FILE

SOURCE = """
import pytest
from tests.project.tiers import plugin

spent = []
plugin.cpu_time_s = lambda: sum(spent)

@pytest.fixture(scope="module")
def shared(): spent.append(9)

def test_cheap(shared): pass
def test_costly(): spent.append(9)
def test_catcher(): spent.append(1)
def test_skipped(): pytest.skip()

@pytest.mark.essential
def test_essential(): spent.append(9)

@pytest.mark.parametrize("seed", range(10))
def test_seeds(seed): spent.append(0.05)
"""


def run(project: Path, *arguments: str, listed: tuple[str, ...] = (), cpu_s: float = 5, source: str = SOURCE) -> str:
    files = {
        "pytest.ini": "[pytest]\nmarkers =\n essential\n costly",
        "test_it.py": source,
        COSTS_FILE: json.dumps({f"test_it.py::test_{name}": cpu_s for name in listed}),
        CATCHERS_FILE: json.dumps({"a mutant": "test_it.py::test_catcher"}),
    }
    for name, text in files.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "--disable-plugin-autoload",
        "-p",
        "tests.project.tiers.plugin",
        *arguments,
    ]
    done = subprocess.run(command, cwd=project, env=ENVIRONMENT, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def test_a_very_costly_catcher_is_deselected(tmp_path):
    assert "::test_catcher" in run(tmp_path, "--collect-only", "-m", "costly", listed=("catcher",), cpu_s=2.1)


def test_costly_tests_are_deselected_unless_they_are_essential_or_catch_mutants(tmp_path):
    output = run(tmp_path, "--collect-only", "-m", "costly", listed=("costly", "catcher", "essential"), cpu_s=2)
    assert [line for line in output.splitlines() if "::" in line] == ["test_it.py::test_costly"]


@pytest.mark.parametrize("workers", ["0", "2"])
def test_recording_lists_costly_tests_and_keeps_the_cost_of_skipped_ones(tmp_path, workers):
    run(tmp_path, "--record-costs", "-p", "xdist.plugin", "-n", workers, listed=("cheap", "skipped", "deleted"))
    recorded = json.loads((tmp_path / COSTS_FILE).read_text())
    expected = {"catcher": 1, "costly": 9, "seeds": 0.5, "skipped": 5}
    assert recorded == {f"test_it.py::test_{name}": cpu_s for name, cpu_s in expected.items()}


def test_a_run_names_the_test_that_has_become_slow(tmp_path):
    (notice,) = [line for line in run(tmp_path).splitlines() if line.startswith("note:")]
    assert "test_costly took 9.0 s" in notice


def test_a_test_cannot_be_marked_as_costly_by_hand(tmp_path):
    assert "remove the mark" in run(tmp_path, source=SOURCE.replace("essential", "costly"))
