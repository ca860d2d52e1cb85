"""`bft etcd import` takes over a real etcd."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import ProcessCluster, wait_until
from tests.helpers.processes.etcd_gateway import gateway

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.needs("etcd", "etcdctl"),
]


def etcdctl(address: str, *arguments: str) -> Any:
    """The answer in JSON; None if etcdctl fails."""
    command = ["etcdctl", "--endpoints", address, "--command-timeout=60s", "-w", "json", *arguments]
    done = subprocess.run(command, capture_output=True, check=False)
    return None if done.returncode else json.loads(done.stdout)


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[str]:
    port = free_base_port(2)
    url, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
    command = ["etcd", f"--data-dir={tmp_path / 'etcd'}", "--heartbeat-interval=10", "--election-timeout=100"]
    command += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}", f"--listen-peer-urls={peer}"]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        try:
            wait_until(lambda: process.poll() is not None or etcdctl(url, "get", "a") is not None)
            yield url
        finally:
            process.kill()


def test_an_import_preserves_the_keys_revisions_and_leases_of_etcd(running: ProcessCluster, etcd: str):
    lease = f"{etcdctl(etcd, 'lease', 'grant', '600')['ID']:x}"
    for put in (["lock/1", "", "--lease", lease], ["a", "old"], ["a", "long" * 1000], ["b", "short"]):
        etcdctl(etcd, "put", *put)
    before = etcdctl(etcd, "get", "", "--prefix")

    told = running.bft("etcd", "import", running.directory, "--endpoint", etcd)

    assert told.splitlines()[-1] == "imported revision 5: keys 3, leases 1"
    with gateway(running) as address:
        assert etcdctl(address, "get", "", "--prefix")["kvs"] == before["kvs"]
        assert etcdctl(address, "lease", "keep-alive", "--once", lease)["TTL"] == 600
        assert etcdctl(address, "put", "b", "new")["header"]["revision"] == 6
