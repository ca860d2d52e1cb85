"""A backup of a running cluster, verified offline, and a new cluster that begins with the backup."""

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bft.common.config import load_cluster
from bft.errors import ConfigurationError, ExitCode, NoQuorum
from bft.kv import stored_key
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from bft.ops.restore.backup import back_up_replica
from bft.state.blocks import Blocks
from bft.storage.backup import verify
from tests.helpers.processes.cluster import ProcessCluster, make, set_protocol, stop

pytestmark = pytest.mark.e2e


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """Shared by all tests: a backup does not change the cluster."""
    cluster = make(tmp_path_factory.mktemp("source") / "c")
    set_protocol(cluster, checkpoint_interval=4, window=8)
    cluster.up()
    for number in range(10):
        cluster.bft("kv", "put", f"k{number}", f"v{number}", "--cluster", cluster.directory)
    yield cluster
    stop(cluster)


def take(cluster: ProcessCluster, out: Path) -> dict[str, object]:
    found: dict[str, object] = json.loads(cluster.bft("backup", cluster.directory, "--out", out, "--json"))
    return found


def test_a_restored_cluster_has_the_certified_state_and_accepts_writes(cluster: ProcessCluster, tmp_path: Path) -> None:
    out = tmp_path / "state.backup"
    taken = take(cluster, out)
    launcher.stop([cluster.replica(1)], grace_s=5.0)
    assert f"checkpoint {taken['seq']}, certified by" in cluster.bft(
        "backup", "verify", out, "--cluster", cluster.directory
    )
    again = ProcessCluster(tmp_path / "again")
    try:
        cluster.bft(
            "restore", out, "--cluster", cluster.directory, "--out", again.directory, "-p", str(free_base_port(4))
        )
        assert load_cluster(again.directory).cluster != load_cluster(cluster.directory).cluster
        again.up()
        assert again.bft("kv", "get", "k3", "--cluster", again.directory) == "v3"
        # An application that resumed a watch at a revision of the old cluster would not learn of the lost writes.
        watch = ("kv", "watch", "--since", "177", "--cluster", again.directory)
        assert "read again" in again.bft(*watch, code=ExitCode.FAILED)
        for number in range(10):
            again.bft("kv", "put", "more", str(number), "--cluster", again.directory)
        again.bft("cluster", "down", again.directory)
        again.up()
        assert again.bft("kv", "get", "more", "--cluster", again.directory) == "9"
        roots = {json.loads(again.bft("backup", again.directory, "--out", tmp_path / "b2", "--json"))["root"]}
        assert roots != {taken["root"]}
    finally:
        stop(again)
        cluster.up()


def test_a_backup_contains_every_earlier_write(cluster: ProcessCluster, tmp_path: Path) -> None:
    """This includes the very last write, after which the cluster has nothing to order."""
    out = tmp_path / "state.backup"
    for number in range(3):  # vary the last write's position in the checkpoint interval
        cluster.bft("kv", "put", "last", str(number), "--cluster", cluster.directory)
        take(cluster, out)
        held = verify(out, load_cluster(cluster.directory)).load(Blocks()).items()
        assert any(stored_key(b"last") in key and value.endswith(b"%d" % number) for key, value in held)
        out.unlink()


def test_repeated_backups_of_an_idle_cluster_order_nothing(cluster: ProcessCluster, tmp_path: Path) -> None:
    cluster.bft("kv", "put", "last", "word", "--cluster", cluster.directory)
    take(cluster, tmp_path / "first")  # on a slow machine, a batch may follow this checkpoint
    assert take(cluster, tmp_path / "second")["seq"] == take(cluster, tmp_path / "third")["seq"]


def test_a_replica_is_backed_up_only_while_it_is_up_to_date(cluster: ProcessCluster, tmp_path: Path) -> None:
    backup = ("backup", cluster.replica(3), "--json", "--out")
    launcher.stop([cluster.replica(3)], grace_s=5.0)
    try:
        written = json.loads(cluster.bft("kv", "put", "missed", "yes", "--json", "--cluster", cluster.directory))["seq"]
        assert "--no-fresh" in cluster.bft(*backup, tmp_path / "stale", code=ExitCode.UNAVAILABLE)
        stale = json.loads(cluster.bft(*backup, tmp_path / "stale", "--no-fresh"))
    finally:
        cluster.up()
    current = json.loads(cluster.bft(*backup, tmp_path / "current"))
    assert stale["seq"] + stale["batches"] < written <= current["seq"] + current["batches"]


def test_a_ready_replica_whose_files_trail_is_not_backed_up(cluster: ProcessCluster, tmp_path, monkeypatch) -> None:
    """The running replica answers for an earlier copy of its directory, which is also far from any client."""
    monkeypatch.setattr("bft.ops.restore.backup._CATCH_UP_S", 0.0)
    trailing = tmp_path / "replica"
    launcher.stop([cluster.replica(3)], grace_s=5.0)
    try:
        shutil.copytree(cluster.replica(3), trailing)
    finally:
        cluster.up()
    cluster.bft("kv", "put", "missed", "yes", "--cluster", cluster.directory)
    with pytest.raises(NoQuorum, match="end with batch"):
        back_up_replica(trailing, tmp_path / "backup", identity=cluster.directory / "clients" / "default")
    with pytest.raises(ConfigurationError, match=r"--as; --no-fresh"):
        back_up_replica(trailing, tmp_path / "backup")
    assert not (tmp_path / "backup").exists()


def test_a_backup_that_is_damaged_forged_or_foreign_is_refused(cluster: ProcessCluster, tmp_path: Path) -> None:
    out = tmp_path / "state.backup"
    take(cluster, out)
    cluster.bft("backup", cluster.directory, "--out", out, code=ExitCode.ENVIRONMENT)
    whole = out.read_bytes()
    other = ProcessCluster(tmp_path / "other")
    other.bft("cluster", "init", other.directory, "-n", "4")
    other.bft("backup", "verify", out, "--cluster", other.directory, code=ExitCode.VERIFICATION)
    for position in range(0, len(whole), len(whole) // 16):
        damaged = bytearray(whole)
        damaged[position] ^= 4
        out.write_bytes(damaged)
        said = cluster.bft("backup", "verify", out, "--cluster", cluster.directory, code=ExitCode.VERIFICATION)
        assert said.startswith("error: ")


def test_a_client_may_not_read_the_whole_state(cluster: ProcessCluster, tmp_path: Path) -> None:
    out = tmp_path / "state.backup"
    said = cluster.bft("backup", cluster.directory, "--out", out, "--as", "default", code=ExitCode.CONFIGURATION)
    assert "requires an admin certificate" in said


def test_a_replica_with_the_wrong_genesis_file_does_not_start(cluster: ProcessCluster, tmp_path: Path) -> None:
    out = tmp_path / "state.backup"
    take(cluster, out)
    again = ProcessCluster(tmp_path / "again")
    again.bft("restore", out, "--cluster", cluster.directory, "--out", again.directory, "-p", str(free_base_port(4)))
    genesis = again.replica(0) / "genesis"
    genesis.write_bytes(genesis.read_bytes()[:-9] + b"\0" * 9)
    command = [sys.executable, "-m", "bft.cli.main", "replica", "run", str(again.replica(0))]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == ExitCode.DATA_DIRECTORY
    (line,) = done.stderr.splitlines()
    assert "damaged" in line
