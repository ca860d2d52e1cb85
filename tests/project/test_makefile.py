"""`make setup` after the dependencies changed."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest


@pytest.mark.parametrize("exists", [False, True])
def test_make_setup_creates_a_virtual_environment_only_if_none_exists(tmp_path, exists):
    (tmp_path / "tests").mkdir()
    for name in ("Makefile", "tests/campaigns.mk"):
        shutil.copy(Path(__file__).parents[2] / name, tmp_path / name)
    locks = ["deploy/requirements.lock", "deploy/requirements-dev.lock"]
    for name in ["pyproject.toml", *locks, *[".venv/bin/pip"] * exists]:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    planned = subprocess.check_output(["make", "--dry-run", "setup"], cwd=tmp_path, text=True)
    assert "--requirement" in planned
    assert ("-m venv" in planned) != exists


def test_the_demo_installs_no_development_tools():
    command = ["make", "--dry-run", "--always-make", "demo"]
    planned = subprocess.check_output(command, cwd=Path(__file__).parents[2], text=True)
    assert "requirements.lock" in planned
    assert "requirements-dev.lock" not in planned


def test_every_installation_from_a_lock_file_skips_the_resolver():
    """pip 23.0.1 ignores the pin of a package that another requires with an extra, once a newer version exists."""
    root = Path(__file__).parents[2]
    files = [
        root / "Makefile",
        root / "tests/campaigns.mk",
        root / "deploy/Dockerfile",
        root / "tests/upgrade/releases.py",
    ]
    files += [*root.glob("deploy/hosts/*.yml"), *root.glob("docs/*/*.md"), *root.glob("tests/e2e/*.py")]
    lines = [line for file in files for line in file.read_text().splitlines() if "--require-hashes" in line]
    assert lines
    assert [line for line in lines if not re.search(r"--no-deps\W+--require-hashes", line)] == []


def test_plain_make_lists_the_main_targets_first_without_repeating_them():
    printed = subprocess.check_output(["make"], cwd=Path(__file__).parents[2], text=True)
    first, others = [[line.split()[0] for line in part.splitlines()[1:]] for part in printed.split("\n\n")]
    assert first == ["setup", "demo", "test", "test-all", "check", "format", "docs"]
    assert "release-check" in others
    assert set(first).isdisjoint(others)
