"""A backup from a replica's directory has every acknowledged write, whether or not the replica runs."""

import asyncio
import json
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import bft
from bft.client import connect
from bft.errors import EnvironmentFailure, ExitCode
from bft.ops.directory import ClusterDirectory, replicas_by_key
from bft.ops.free_addresses import free_base_port
from bft.ops.restore.backup import take_backup
from bft.ops.running.readiness import NotReady, require_execution
from bft.storage import data_copy
from bft.storage.records import RecordType
from tests.e2e.stand_in_host import use_a_stand_in_host
from tests.helpers.processes.cluster import (
    ProcessCluster,
    causes_of_view_changes,
    kill,
    load,
    make,
    set_protocol,
    stop,
    wait_until,
)
from tests.helpers.repository import ROOT
from tests.helpers.status.reports import down, up

pytestmark = pytest.mark.e2e


def back_up(cluster: ProcessCluster, *replicas: int) -> list[Path]:
    files = [cluster.directory.with_name(f"{cluster.directory.name}-{replica}.backup") for replica in replicas]
    for replica, file in zip(replicas, files, strict=True):
        file.unlink(missing_ok=True)
        cluster.bft("backup", cluster.replica(replica), "--no-fresh", "--out", file)
    return files


def verified(cluster: ProcessCluster, *files: Path) -> Any:
    said = cluster.bft("backup", "verify", *files, "--cluster", cluster.directory / "cluster.toml", "--json")
    return json.loads(said[said.index("{") :])


def until_all_have_a_batch(cluster: ProcessCluster) -> None:
    """A quorum acknowledges writes without a slow replica, and a replica that has nothing yet cannot be backed up."""
    wait_until(lambda: all(row["last_executed"] for row in cluster.status()["replicas"]))


@contextmanager
def restored(cluster: ProcessCluster, files: list[Path]) -> Iterator[ProcessCluster]:
    new = ProcessCluster(cluster.directory.with_name(f"{cluster.directory.name}-2"))
    new.bft("restore", *files, "--cluster", cluster.directory, "--out", new.directory, "-p", str(free_base_port(4)))
    try:
        new.up()
        yield new
    finally:
        stop(new)


def put(cluster: ProcessCluster, count: int) -> None:
    with bft.sync.connect(cluster.directory, timeout=60.0) as client:
        for number in range(count):
            client.put(b"last", b"%d" % number)


@pytest.fixture(scope="module")
def _crashed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    cluster = make(tmp_path_factory.mktemp("crashed") / "c")
    set_protocol(cluster, checkpoint_interval=8, window=16, request_timeout_ms=20_000)
    try:
        cluster.up()
        put(cluster, 12)
        wait_until(lambda: all(row["stable_checkpoint"] == 8 for row in cluster.status()["replicas"]))
        wait_until(lambda: len({row["last_executed"] for row in cluster.status()["replicas"]}) == 1)
        wait_until(lambda: all(verified(cluster, file)["checkpoint"] == 8 for file in back_up(cluster, 1, 2)))
        for replica in (3, 2, 1, 0):  # the primary last, because the others would replace it within milliseconds
            kill(cluster, replica)
    finally:
        stop(cluster)
    return cluster.directory


@pytest.fixture
def crashed(_crashed: Path, tmp_path: Path) -> ProcessCluster:
    """All replicas were killed in view 0, some batches after a checkpoint."""
    return ProcessCluster(Path(shutil.copytree(_crashed, tmp_path / "c")))


def test_the_last_write_is_restored_from_batches_that_were_only_prepared(crashed: ProcessCluster, monkeypatch) -> None:
    # A slow replica may have fetched a batch with its COMMITs.  Each batch was prepared by at least one of the two.
    monkeypatch.setattr(data_copy, "_WANTED", data_copy._WANTED - {RecordType.COMMITTED, RecordType.FETCHED})
    files = back_up(crashed, 1, 2)
    found = verified(crashed, *files)
    assert found["prepared"] == found["seq"] - found["checkpoint"] > 0
    with restored(crashed, files) as new:
        assert new.bft("kv", "get", "last", "--cluster", new.directory) == "11"


def test_a_backup_changes_nothing_in_the_replicas_directory(crashed: ProcessCluster) -> None:
    def files() -> dict[Path, int]:
        return {path: path.stat().st_mtime_ns for path in crashed.replica(1).rglob("*")}

    before = files()
    back_up(crashed, 1)
    assert files() == before


@pytest.mark.parametrize("is_on_hosts", [False, True], ids=["local", "on hosts"])
def test_one_command_backs_up_every_disk_that_is_left(crashed: ProcessCluster, tmp_path, monkeypatch, is_on_hosts):
    whole = verified(crashed, *back_up(crashed, 1, 2))
    for lost in (0, 3):
        shutil.rmtree(crashed.replica(lost) / "data")
    if is_on_hosts:
        move_to_a_stand_in_host(crashed, tmp_path / "host", monkeypatch)
    said = crashed.bft("backup", crashed.directory, "--from-disks", "--out", tmp_path / "saved")
    files = sorted((tmp_path / "saved").iterdir())
    assert [file.name for file in files] == ["replica-1.backup", "replica-2.backup"]
    assert "warning: replica 3" in said
    assert verified(crashed, *files)["root"] == whole["root"]


@pytest.mark.parametrize("is_on_hosts", [False, True], ids=["local", "on hosts"])
def test_too_few_undamaged_disks_are_saved_but_fail_the_backup(crashed, tmp_path, monkeypatch, is_on_hosts) -> None:
    for lost in (0, 3):
        shutil.rmtree(crashed.replica(lost) / "data")
    (crashed.replica(1) / "data" / "log-0000000001").unlink()
    if is_on_hosts:
        move_to_a_stand_in_host(crashed, tmp_path / "host", monkeypatch)
    backup = ("backup", crashed.directory, "--from-disks", "--out")
    assert "2 undamaged disks" in crashed.bft(*backup, tmp_path / "saved", code=ExitCode.UNAVAILABLE)
    assert sorted(file.name for file in (tmp_path / "saved").iterdir()) == ["replica-1.backup", "replica-2.backup"]
    crashed.bft(*backup, tmp_path / "accepted", "--no-fresh")


def move_to_a_stand_in_host(cluster: ProcessCluster, host: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    host.mkdir()
    use_a_stand_in_host(cluster, host, monkeypatch)
    for path in replicas_by_key(cluster.directory).values():
        path.rename(host / path.name)


def test_a_backup_is_not_downloaded_without_room_for_it(crashed: ProcessCluster, tmp_path, monkeypatch) -> None:
    reports = [up(replica, disk={"file_bytes": 1 << 60}) for replica in range(2)]
    monkeypatch.setattr("bft.ops.restore.backup.observe", lambda _: [*reports, down(2), down(3)])
    with pytest.raises(EnvironmentFailure, match="B are free"):
        take_backup(crashed.directory, tmp_path / "backup")


def test_a_cluster_that_executes_nothing_does_not_pass_for_restarted(crashed: ProcessCluster) -> None:
    with pytest.raises(NotReady, match="did not execute a new request"):
        require_execution(ClusterDirectory.open(crashed.directory), timeout_s=0.1)


def test_two_partly_damaged_replicas_together_yield_a_complete_backup(crashed: ProcessCluster, tmp_path: Path) -> None:
    whole = verified(crashed, *back_up(crashed, 2))
    (crashed.replica(1) / "data" / "log-0000000001").unlink()
    os.truncate(crashed.replica(2) / "data" / "state" / "blocks", 0)
    for replica, part in ((1, "WAL"), (2, "state")):
        out = tmp_path / part
        said = crashed.bft("backup", crashed.replica(replica), "--no-fresh", "--out", out, code=ExitCode.DATA_DIRECTORY)
        assert f"has a damaged {part}, so {out} contains only the undamaged part" in said
    assert verified(crashed, tmp_path / "WAL", tmp_path / "state")["root"] == whole["root"]


def test_only_an_undamaged_replica_overwrites_a_backup(crashed: ProcessCluster, tmp_path: Path) -> None:
    out = tmp_path / "nightly"
    out.write_bytes(b"yesterday")
    os.truncate(crashed.replica(2) / "data" / "state" / "blocks", 0)
    options = ("--no-fresh", "--overwrite", "--out", out)
    assert "was kept" in crashed.bft("backup", crashed.replica(2), *options, code=ExitCode.DATA_DIRECTORY)
    assert out.read_bytes() == b"yesterday"
    crashed.bft("backup", crashed.replica(0), *options)
    assert verified(crashed, out)["root"]


@pytest.mark.slow
def test_a_custom_service_can_be_restored_twice_without_any_checkpoint(tmp_path, monkeypatch) -> None:
    monkeypatch.syspath_prepend(examples := ROOT / "docs" / "examples")
    monkeypatch.setenv("PYTHONPATH", str(examples), prepend=os.pathsep)
    first = ProcessCluster(tmp_path / "c")
    first.bft("cluster", "init", first.directory, "--service", "counter:Counter", "-p", str(free_base_port(4)))
    try:
        first.up()
        until_all_have_a_batch(first)  # `up` has published the release
        first.bft("call", "add", "name=visits", "--cluster", first.directory)
        files = back_up(first, 0, 1)
    finally:
        stop(first)
    with restored(first, files) as second:
        second.bft("call", "add", "name=visits", "--cluster", second.directory)
        files = back_up(second, 0, 1)
    with restored(second, files) as third:
        assert third.bft("query", "total", "name=visits", "--cluster", third.directory) == "2\n"
        assert third.bft("audit", "--cluster", third.directory).count("restore the state of") == 2


@pytest.mark.slow
async def test_a_busy_replica_is_backed_up_while_it_replaces_its_state_and_wal(cluster: ProcessCluster) -> None:
    set_protocol(cluster, checkpoint_interval=4, window=16, request_timeout_ms=20_000)
    cluster.up()
    async with connect(cluster.directory, timeout=60.0) as client:

        async def overwrite() -> None:
            while True:
                for number in range(100):
                    await client.put(b"~%d" % number, os.urandom(200_000))

        acknowledged: dict[bytes, bytes] = {}
        files: list[Path] = []
        churn = asyncio.create_task(overwrite())
        async with load(client, concurrency=2) as writing:
            await asyncio.to_thread(until_all_have_a_batch, cluster)
            for _ in range(3):
                await writing.grows(by=20)
                acknowledged = dict(writing.done)
                files = await asyncio.to_thread(back_up, cluster, 1, 2)
        churn.cancel()
        await asyncio.gather(churn, return_exceptions=True)
    assert causes_of_view_changes(cluster) == []
    stop(cluster)

    def read_restored() -> dict[bytes, bytes]:
        with restored(cluster, files) as new, bft.sync.connect(new.directory, timeout=60.0) as client:
            return {key: entry.value for key in acknowledged if (entry := client.get(key))}

    assert await asyncio.to_thread(read_restored) == acknowledged


@pytest.mark.slow
def test_backed_up_batches_are_replayed_across_an_epoch_change(cluster: ProcessCluster, tmp_path: Path) -> None:
    """The replica moved to the next epoch, but crashed before it had saved a state of that epoch."""
    set_protocol(cluster, checkpoint_interval=32, window=64, request_timeout_ms=20_000)
    cluster.up()
    put(cluster, 2)
    cluster.bft("cluster", "reconfigure", cluster.directory, "--replace", "3", "-p", str(free_base_port(1)))
    put(cluster, 3)
    stop(cluster)
    saved = verified(cluster, *back_up(cluster, 1, 2))
    for replica in (1, 2):
        shutil.rmtree(cluster.replica(replica) / "data" / "state")
    files = back_up(cluster, 1, 2)
    replayed = verified(cluster, *files)
    assert replayed["checkpoint"] == 0 < saved["checkpoint"] < saved["seq"]
    assert replayed["root"] == saved["root"]
    with restored(cluster, files) as new:
        assert new.bft("kv", "get", "last", "--cluster", new.directory) == "2"
