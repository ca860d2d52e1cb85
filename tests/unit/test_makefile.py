"""`make setup` after the dependencies changed."""

import shutil
import subprocess
from pathlib import Path

import pytest


@pytest.mark.parametrize("exists", [False, True])
def test_an_environment_is_made_only_if_there_is_none(tmp_path, exists):
    shutil.copy(Path(__file__).parents[2] / "Makefile", tmp_path)
    for name in ["pyproject.toml", "deploy/requirements-dev.lock", *[".venv/bin/pip"] * exists]:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    planned = subprocess.check_output(["make", "--dry-run", "setup"], cwd=tmp_path, text=True)
    assert "--requirement" in planned
    assert ("-m venv" in planned) != exists


def test_a_bare_make_lists_the_first_targets_and_then_each_other_one_once():
    printed = subprocess.check_output(["make"], cwd=Path(__file__).parents[2], text=True)
    first, others = [[line.split()[0] for line in part.splitlines()[1:]] for part in printed.split("\n\n")]
    assert first == ["setup", "demo", "test", "test-all", "check", "format", "docs"]
    assert "release-check" in others
    assert set(first).isdisjoint(others)
