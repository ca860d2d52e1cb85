"""Real replicas get version 2 of a service one at a time, and all switch to version 2 at the same batch."""

import os
from pathlib import Path

import pytest

from bft.errors import ExitCode
from bft.ops import launcher
from tests.e2e.harness import Cluster, wait_until
from tests.e2e.test_changed_service import configure

pytestmark = pytest.mark.e2e

SERVICE = """
from bft.service import StateMachine

class Teller(StateMachine):
    version = {version}

    def apply(self, ctx, operation):
        return b"rules %d" % ctx.version
"""


def test_a_replica_without_the_new_version_stops_after_the_upgrade_and_goes_on_with_new_code(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    found_before = os.environ.get("PYTHONPATH", "")

    def install(version: int) -> None:
        directory = tmp_path / f"version-{version}"
        directory.mkdir(exist_ok=True)
        (directory / "teller.py").write_text(SERVICE.format(version=version))
        monkeypatch.setenv("PYTHONPATH", f"{directory}{os.pathsep}{found_before}")

    def call() -> str:
        return cluster.bft("call", "x", "--timeout", "60", "--cluster", cluster.directory)

    configure(cluster, "bft.kv:KeyValue", "teller:Teller")
    install(1)
    cluster.up()
    install(2)
    cluster.bft("cluster", "restart", cluster.directory, "--replica", "0")
    assert "nothing to do" in cluster.bft("cluster", "upgrade", cluster.directory)  # one replica's word is not enough
    for replica in ("1", "2", "3"):
        cluster.bft("cluster", "restart", cluster.directory, "--replica", replica)
    assert f"upgrade {cluster.directory}` lets them" in cluster.bft("doctor", cluster.directory)
    install(1)  # until the upgrade there is a way back
    cluster.bft("cluster", "restart", cluster.directory, "--replica", "3")
    assert "unknown to replica 3" in cluster.bft("cluster", "upgrade", cluster.directory, code=ExitCode.UNAVAILABLE)
    assert "rules 1" in call()

    cluster.bft("cluster", "upgrade", cluster.directory, "--without", "3")
    assert "rules 2" in call()
    wait_until(lambda: launcher.find(cluster.replica(3)) is None)
    told = "the cluster executes by version 1.2, this replica knows 1.1: install a newer service"
    assert told in (cluster.replica(3) / "replica.log").read_text()

    install(2)
    cluster.up("--replica", "3")
    cluster.bft("cluster", "down", cluster.directory, "--replica", "1")  # now every quorum needs replica 3
    assert "rules 2" in call()

    install(1)  # the command asks the new replica itself, so the machine makes no difference
    replace = ("cluster", "reconfigure", cluster.directory, "--replace", "1")
    assert "version 1.2, and the new replica at" in cluster.bft(*replace, code=ExitCode.OUTDATED)
    assert cluster.status()["epoch"] == 0
    assert launcher.find(cluster.directory / "replica-1-new") is None
