"""A reader saves the README's service, runs it on a cluster, and calls it."""

import re
import subprocess
import sys

import pytest

from bft.ops.free_addresses import free_base_port
from tests.e2e.harness import ROOT, ProcessCluster, stop

pytestmark = pytest.mark.e2e


def test_the_readme_service_runs_and_prints_the_documented_output(tmp_path, monkeypatch):
    section = (ROOT / "README.md").read_text().partition("## A service in ten lines")[2].partition("\n## ")[0]
    service, commands, call = re.findall(r"^```\w*\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    (tmp_path / "counter.py").write_text(service)
    export, init, up = commands.splitlines()
    assert export == "export PYTHONPATH=$PWD"
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "counter", raising=False)
    cluster = ProcessCluster(tmp_path / "counting")
    try:
        cluster.bft(*init.split()[1:], "--base-port", str(free_base_port(7)))
        cluster.bft(*up.split()[1:])
        printed = subprocess.check_output([sys.executable, "-c", call], text=True)
    finally:
        stop(cluster)
        sys.modules.pop("counter", None)
    assert printed.splitlines() == re.findall(r"  # prints (.*)$", call, re.MULTILINE)
