"""More reconfigurations than one message can hold proofs for."""

import shutil

import pytest

import bft
from bft.common.proofs.epochs import PROOFS_SENT_MAX
from tests.helpers.processes.cluster import ProcessCluster


@pytest.mark.slow
def test_a_replica_and_a_client_catch_up_with_many_epochs(running: ProcessCluster, tmp_path):
    home = running.directory
    away = tmp_path / "away"
    shutil.copytree(home / "clients", away / "clients")
    shutil.copy(home / "cluster.toml", away)
    running.bft("cluster", "down", home, "--replica", "3")
    for _ in range(PROOFS_SENT_MAX + 2):
        running.bft("member", "rotate", "administrator", "--cluster", home)
    running.bft("cluster", "up", home, "--replica", "3", "--timeout", "100")
    running.bft("cluster", "down", home, "--replica", "2")
    with bft.sync.connect(away, timeout=100) as client:
        assert client.put(b"key", b"value")
