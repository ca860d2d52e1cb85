"""Two versions of a service in one cluster, and the way out that docs/coding/own-services.md describes."""

import os
from pathlib import Path

import pytest

from bft.errors import ExitCode
from tests.e2e.harness import Cluster

pytestmark = pytest.mark.e2e

SERVICE = """
from bft.service import StateMachine

class Steps(StateMachine):
    def apply(self, ctx, operation):
        total = int(ctx.store.get(b"total") or b"0") + {step}
        ctx.store.put(b"total", b"%d" % total)
        return b"%d" % total
"""
WINDOW = 8


def configure(cluster: Cluster, old: str, new: str) -> None:
    """Change every cluster.toml alike."""
    for config_dir in (cluster.directory, *(cluster.replica(i) for i in range(4))):
        path = config_dir / "cluster.toml"
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))


@pytest.mark.slow
def test_a_cluster_that_agreed_on_no_checkpoint_of_a_window_goes_on_with_a_larger_one(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    found_before = os.environ.get("PYTHONPATH", "")

    def install(step: int) -> None:
        directory = tmp_path / f"step-{step}"
        directory.mkdir(exist_ok=True)
        (directory / "steps.py").write_text(SERVICE.format(step=step))
        monkeypatch.setenv("PYTHONPATH", f"{directory}{os.pathsep}{found_before}")

    def call(*, code: int = 0) -> None:
        cluster.bft("call", "x", "--timeout", "60" if code == 0 else "2", "--cluster", cluster.directory, code=code)

    configure(cluster, "bft.kv:KeyValue", "steps:Steps")
    first = "[[replica]]\nid = 0"
    configure(cluster, first, f"[protocol]\ncheckpoint_interval = 4\nwindow = {WINDOW}\n\n{first}")
    install(1)
    cluster.up()
    install(2)
    for replica in ("0", "1"):
        cluster.bft("cluster", "down", cluster.directory, "--replica", replica)
        cluster.up("--replica", replica)
    while cluster.status()["replicas"][0]["last_executed"] < WINDOW - 1:  # each call is two batches: session, operation
        call()
    call(code=ExitCode.UNAVAILABLE)
    assert "different states after batch 8" in cluster.bft("doctor", cluster.directory, code=ExitCode.UNAVAILABLE)

    cluster.bft("cluster", "down", cluster.directory)
    # All agree now, but these checkpoints cannot be voted on again: every replica answers, and none will execute.
    told = cluster.bft("cluster", "up", cluster.directory, "--timeout", "20", code=ExitCode.UNAVAILABLE)
    assert "makes no progress until a checkpoint is stable" in told
    cluster.bft("cluster", "down", cluster.directory)
    configure(cluster, f"window = {WINDOW}", f"window = {2 * WINDOW}")
    cluster.up()
    for _ in range(2 * WINDOW):
        call()
    assert cluster.status()["replicas"][0]["stable_checkpoint"] > WINDOW
