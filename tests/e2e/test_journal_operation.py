"""An operator checks how far back the journal reaches, disables it, and replaces replicas without losing it."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bft import BftError, sync
from bft.ops.governance import reconfiguration
from tests.helpers.processes.cluster import ProcessCluster, make, set_protocol, stop, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    """Each replica has more segments than it removes in one step."""
    cluster = make(tmp_path / "c")
    set_protocol(cluster, checkpoint_interval=4, window=8, request_timeout_ms=20_000)
    try:
        cluster.up()
        for number in range(80):
            cluster.bft("kv", "put", "key", str(number), "--cluster", cluster.directory)
        yield cluster
    finally:
        stop(cluster)


def journals(cluster: ProcessCluster) -> list[dict[str, Any]]:
    return [row["journal"] or {} for row in cluster.status()["replicas"]]


def notes(cluster: ProcessCluster) -> list[str]:
    found = json.loads(cluster.bft("doctor", cluster.directory, "--json"))["notes"]
    return [note for note in found if "journal" in note]


def limit(cluster: ProcessCluster, replica: int, size: str) -> None:
    path = cluster.replica(replica) / "replica.toml"
    path.write_text(f'{path.read_text()}\njournal_size = "{size}"\n')
    cluster.bft("cluster", "restart", cluster.directory, "--replica", str(replica), "--together")


def test_disabling_the_journal_removes_all_segments_without_an_alarm(cluster):
    limit(cluster, 3, "0 B")
    journal = cluster.replica(3) / "data" / "journal"
    wait_until(lambda: {path.name for path in journal.iterdir()} <= {"hashes"})
    signed = journals(cluster)[0]["signed"]
    for _ in range(4):
        cluster.bft("kv", "put", "key", "later", "--cluster", cluster.directory)
    wait_until(lambda: journals(cluster)[3]["signed"] > signed)
    assert {path.name for path in journal.iterdir()} <= {"hashes"}
    assert " off\n" in cluster.bft("cluster", "status", cluster.directory)
    (note,) = notes(cluster)
    assert note.startswith("the journal reaches back to batch 1,")


def test_dropping_history_that_no_archive_has_is_logged_and_noted(cluster):
    for replica in (2, 3):
        limit(cluster, replica, "40 KiB")
    log = cluster.replica(3) / "replica.log"
    wait_until(lambda: "which no archive reports having" in log.read_text())
    wait_until(lambda: any("near its journal_size on replicas 2, 3" in note for note in notes(cluster)))


def test_the_journal_survives_replacing_all_replicas_in_turn(cluster):
    for replica in range(4):
        assert "warning" not in cluster.bft("cluster", "reconfigure", cluster.directory, "--replace", str(replica))
    wait_until(lambda: all(each.get("first") == 1 and not each["missing"] for each in journals(cluster)))


def test_replacement_fails_instead_of_waiting_if_peers_cannot_store_the_journal(cluster, monkeypatch):
    monkeypatch.setattr(reconfiguration, "_FETCH_STALLED_S", 1000)
    for replica in (1, 2):
        limit(cluster, replica, "40 KiB")
    replace = "cluster", "reconfigure", cluster.directory, "--replace", "0"
    assert "until you pass --anyway" in cluster.bft(*replace, code=1)
    said = cluster.bft(*replace, "--anyway")
    assert "warning: replica 0 reports that it keeps the journal from batch 1" in said


def test_a_journal_write_failure_is_reported_and_the_gap_is_filled_later(cluster):
    path = cluster.replica(3) / "data" / "journal"
    cluster.bft("cluster", "down", cluster.directory, "--replica", "3")
    path.rename(path.with_name("elsewhere"))
    path.touch()
    cluster.up()
    assert any(note.startswith("replica 3 cannot write its journal") for note in notes(cluster))
    path.unlink()
    wait_until(lambda: len(notes(cluster)) == 1)
    assert journals(cluster)[3]["first"] == 1


def test_a_repaired_replica_keeps_its_journal(cluster):
    cluster.bft("cluster", "down", cluster.directory, "--replica", "3")
    cluster.bft("replica", "repair", cluster.replica(3), "--force")
    assert not (cluster.replica(3) / "data" / "discarded-1" / "journal").exists()
    cluster.up()
    wait_until(lambda: journals(cluster)[3].get("first") == 1 and not journals(cluster)[3]["missing"])
    assert journals(cluster)[3]["fetched_segments"] < 10


def test_a_small_journal_disk_keeps_the_newest_batches_even_after_a_repair(cluster):
    path = cluster.replica(3) / "data" / "journal"
    cluster.bft("cluster", "down", cluster.directory, "--replica", "3")
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=100k", "none", path], check=False).returncode:
        pytest.skip("mount is not allowed here")
    try:
        cluster.up()
        wait_until(lambda: bool(journals(cluster)[3].get("first")))
        cluster.bft("cluster", "down", cluster.directory, "--replica", "3")
        cluster.bft("replica", "repair", cluster.replica(3), "--force")
        cluster.up()
        signed = journals(cluster)[0]["signed"]
        for _ in range(30):
            cluster.bft("kv", "put", "key", "x" * 5000, "--cluster", cluster.directory)
        wait_until(lambda: (journals(cluster)[3].get("first") or 0) > signed)
    finally:
        subprocess.run(["umount", "--lazy", path], check=True)


def test_a_client_without_rights_is_denied_then_throttled_until_it_gets_a_role(cluster, tmp_path):
    policy = tmp_path / "policy.toml"
    policy.write_text("access_control = true\n")
    cluster.bft("policy", "apply", policy, "--cluster", cluster.directory)
    large = bytes(1_500_000)

    def error_of_put(value: bytes, timeout: float = 60) -> str:
        with sync.connect(cluster.directory, timeout=60) as client, pytest.raises(BftError) as raised:
            client.put("key", value, timeout=timeout)
        return str(raised.value)

    assert "not allowed" in error_of_put(large)
    assert any("overloaded" in error_of_put(large, timeout=5) for _ in range(20))
    assert "not allowed" in error_of_put(b"small")
    policy.write_text('revision = 1\naccess_control = true\n[grants]\ndefault = ["root"]\n')
    cluster.bft("policy", "apply", policy, "--cluster", cluster.directory)
    with sync.connect(cluster.directory, timeout=60) as client:
        client.put("key", large)
