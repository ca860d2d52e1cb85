"""A replica that stays behind truncates its WAL beyond its saved state, and its directory remains usable."""

import os

import pytest

import bft
from bft.ops.machines import launcher
from bft.storage import wal_segments as segments
from tests.helpers.processes.cluster import ProcessCluster, kill, set_protocol, wait_until
from tests.helpers.repository import ROOT

pytestmark = pytest.mark.e2e
WINDOW = 8


def put(cluster: ProcessCluster, count: int, *, size: int = 1) -> None:
    with bft.sync.connect(cluster.directory, timeout=60.0) as client:
        for _ in range(count):
            client.put(b"key", os.urandom(size))


def has_dropped_segments(cluster: ProcessCluster, replica: int) -> bool:
    bases = segments.numbered(cluster.replica(replica) / "data", segments.BASE)
    return any(number > 1 for number, _ in bases)


@pytest.mark.slow
def test_a_lagging_replica_truncates_its_wal_and_rejoins_after_a_crash(cluster: ProcessCluster, monkeypatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    set_protocol(cluster, checkpoint_interval=WINDOW // 2, window=WINDOW, request_timeout_ms=20_000)
    cluster.up()
    kill(cluster, 3)
    put(cluster, 3 * WINDOW)
    launcher.start(cluster.replica(3), "tests.e2e.stalled_replica")
    wait_until(lambda: bool(cluster.status()["replicas"][3].get("stable_checkpoint")))
    for _ in range(20):
        put(cluster, WINDOW, size=500_000)
        if has_dropped_segments(cluster, 3):
            break
    assert has_dropped_segments(cluster, 3)

    kill(cluster, 3)
    examined = cluster.bft("replica", "repair", cluster.replica(3))
    assert "no state has been saved yet" in examined
    assert "nothing is damaged" in examined
    cluster.bft("evidence", "audit", cluster.replica(3), cluster.replica(1))

    put(cluster, 1)  # the others commit the batch at which replica 3 is in doubt
    cluster.up()
    kill(cluster, 2)
    put(cluster, 2 * WINDOW)  # this requires replica 3's votes, including those for checkpoints
