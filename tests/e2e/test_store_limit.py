"""An administrator changes the limit of a running cluster's store."""

import json
from pathlib import Path

import pytest

from bft.errors import ExitCode
from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import ProcessCluster, stop, wait_until

pytestmark = pytest.mark.e2e

VALUE = "x" * 400_000  # two fit into 1 MiB


def limits(cluster: ProcessCluster) -> list[int | None]:
    return [(row.get("store") or {}).get("bytes_max") for row in cluster.status()["replicas"]]


@pytest.mark.slow
def test_a_raised_limit_survives_a_restart_a_new_replica_and_a_restore(tmp_path: Path) -> None:
    cluster, restored, backup = (
        ProcessCluster(tmp_path / "small"),
        ProcessCluster(tmp_path / "restored"),
        tmp_path / "backup",
    )
    at = ("--cluster", cluster.directory)
    cluster.bft("cluster", "init", cluster.directory, "--store-mib", "1", "--base-port", str(free_base_port(4)))
    try:
        cluster.up()
        for key in "ab":
            cluster.bft("kv", "put", key, VALUE, *at)
        assert "bft policy apply" in cluster.bft("kv", "put", "c", VALUE, *at, code=ExitCode.FAILED)
        (tmp_path / "policy.toml").write_text(cluster.bft("policy", "show", *at).replace("1 MiB", "2 MiB"))
        cluster.bft("policy", "apply", tmp_path / "policy.toml", *at)
        cluster.bft("kv", "put", "c", VALUE, *at)
        assert json.loads(cluster.bft("policy", "show", "--json", *at))["store_limit"] == "2 MiB"

        cluster.bft("cluster", "restart", cluster.directory, "--together")
        cluster.bft("cluster", "reconfigure", cluster.directory, "--replace", "2")
        wait_until(lambda: limits(cluster) == [2 << 20] * 4)

        cluster.bft("backup", cluster.directory, "--out", backup, "--fresh")
        stop(cluster)
        cluster.bft("restore", backup, *at, "--out", restored.directory, "-p", str(free_base_port(4)))
        restored.up()
        assert limits(restored) == [2 << 20] * 4
    finally:
        stop(cluster)
        stop(restored)
