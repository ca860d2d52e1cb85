import shutil
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from bft.cli import main


class Outcome(NamedTuple):
    code: int
    out: str
    err: str


@pytest.fixture
def bft(capfd: pytest.CaptureFixture[str]) -> Callable[..., Outcome]:
    """Runs a command line as the console script does."""

    def execute(*arguments: str | Path) -> Outcome:
        capfd.readouterr()
        code = main.run([str(argument) for argument in arguments])
        captured = capfd.readouterr()
        return Outcome(code, captured.out, captured.err)

    return execute


@pytest.fixture(scope="session")
def _made(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("clusters") / "acme"
    assert main.run(["cluster", "init", str(directory), "--replicas", "4", "--base-port", "1"]) == 0
    return directory


@pytest.fixture
def cluster(_made: Path, tmp_path: Path) -> Path:
    """A cluster's directory for a single test; nothing listens on the cluster's ports."""
    return Path(shutil.copytree(_made, tmp_path / "acme"))


@pytest.fixture(scope="session")
def _members(tmp_path_factory: pytest.TempPathFactory) -> Path:
    root = tmp_path_factory.mktemp("members")
    for port, name in enumerate(("north", "south", "east", "west", "fifth"), 1):
        assert main.run(["member", "init", str(root / name), "--base-port", str(port)]) == 0
    return root


@pytest.fixture
def cards(_members: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The cards of four founders.  The current directory contains their directories and the member `fifth`'s."""
    monkeypatch.chdir(shutil.copytree(_members, tmp_path / "members"))
    return [f"{name}/{name}.card" for name in ("north", "south", "east", "west")]
