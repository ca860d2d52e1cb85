"""The attacks of docs/start.md, run in the page's order, have the effects that the page describes."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from bft.consensus.effects import ViewChangeCause
from tests.helpers.processes.cluster import ENVIRONMENT, ProcessCluster
from tests.helpers.repository import ROOT

pytestmark = pytest.mark.e2e

START = (ROOT / "docs" / "start.md").read_text()


def test_the_start_page_attacks_replace_a_dead_primary_and_expose_a_liar(
    running: ProcessCluster, tmp_path: Path
) -> None:
    killed, lying = (
        next(block for block in re.findall(r"^```\n(.*?)^```$", START, re.MULTILINE | re.DOTALL) if word in block)
        for word in ("kill -9", "equivocate_split")
    )
    script = f'set -e; bft() {{ {sys.executable} -m bft.cli.main "$@"; }}\n{killed}\n{lying}'
    (tmp_path / "mycluster").symlink_to(running.directory)
    typed = subprocess.run(
        ["bash", "-c", script], cwd=tmp_path, env=ENVIRONMENT, capture_output=True, text=True, check=False
    )
    assert typed.returncode == 0, typed.stderr
    assert "valid: replica 1 of" in typed.stdout
    assert f"changed to view 1: {ViewChangeCause.UNREACHABLE_PRIMARY}" in typed.stdout
