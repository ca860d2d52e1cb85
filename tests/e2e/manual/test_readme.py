"""A reader saves the README's service, runs it with `bft dev`, and calls it."""

import re
import subprocess
import sys

import pytest

from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import ENVIRONMENT
from tests.helpers.repository import ROOT

pytestmark = pytest.mark.e2e


def test_the_readme_service_runs_and_prints_the_documented_output(tmp_path):
    section = (ROOT / "README.md").read_text().partition("## A service in ten lines")[2].partition("\n## ")[0]
    service, commands, call = re.findall(r"^```\w*\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    (tmp_path / "counter.py").write_text(service)
    command = [sys.executable, "-P", "-m", "bft.cli.main", *commands.split()[1:], "--port", str(free_base_port(1))]
    with subprocess.Popen(command, cwd=tmp_path, env=ENVIRONMENT, stdout=subprocess.PIPE) as dev:
        try:
            assert any(line.startswith(b"ready") for line in dev.stdout or ())
            printed = subprocess.check_output([sys.executable, "-c", call], cwd=tmp_path, text=True)
        finally:
            dev.terminate()
    assert printed.splitlines() == re.findall(r"  # prints (.*)$", call, re.MULTILINE)
