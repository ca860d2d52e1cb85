"""`bft journal sync` and `verify` against real replicas, and iteration with the SDK."""

import json
import random
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from bft import NotAuthorised, RolledBack, kv, sync
from bft.errors import ExitCode
from bft.ops.free_addresses import free_base_port
from tests.helpers.execution.archives import files_in
from tests.helpers.processes.cluster import ENVIRONMENT, ProcessCluster, kill, make, set_protocol, stop, wait_until
from tests.helpers.processes.transcript import Transcript
from tests.helpers.repository import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(600)]

DOCS = ROOT / "docs"
PAGE = DOCS / "coding/auditing.md"
INTERVAL = 4  # batches between two checkpoints
# What the page describes without showing the commands.
FOLLOW = """\
auditor$ bft journal sync archive --cluster demo --follow &
archive has all 128 batches until ... UTC
auditor$ kill %1
"""
FROM_A_DIRECTORY = """\
auditor$ bft journal sync second --from demo/replica-0
added 128 batches; second has all 128 batches until ... UTC
"""
DAMAGE = """\
auditor$ rm archive/private/segments/000 archive/public/tile/0/000.p/128
auditor$ bft journal verify archive --cluster demo
error: archive/private/segments/000 (batches 1 to 128) is missing; ...
auditor$ bft journal sync archive --cluster demo --repair
damaged segments that were replaced: 1; the public files were rewritten
auditor$ bft journal verify archive --cluster demo
valid: all 128 batches until ... UTC
"""


def started(cluster: ProcessCluster) -> ProcessCluster:
    set_protocol(cluster, checkpoint_interval=INTERVAL, window=8, request_timeout_ms=20_000)
    cluster.up()
    return cluster


def put(cluster: ProcessCluster, count: int) -> None:
    with sync.connect(cluster.directory, timeout=120) as client:
        for number in range(count):
            client.put(b"key", b"value %d" % number)


def journal(cluster: ProcessCluster, *words: str | Path, code: int = 0) -> str:
    return cluster.bft("journal", *words, "--cluster", cluster.directory, code=code)


def follower(cluster: ProcessCluster, archive: Path) -> subprocess.Popen[str]:
    words = ["journal", "sync", str(archive), "--follow", "--cluster", str(cluster.directory)]
    command = [sys.executable, "-m", "bft.cli.main", *words]
    return subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def size_of(archive: Path) -> int:
    note = archive / "public/checkpoint"
    return int(note.read_text().split("\n")[1]) if note.exists() else 0


def await_journal(cluster: ProcessCluster, replica: int) -> None:
    """Wait until the replica keeps the whole journal, signed up to the last checkpoint that any replica has reached."""
    executed = max(row["last_executed"] or 0 for row in cluster.status()["replicas"])
    checkpoint = executed - executed % INTERVAL

    def keeps_all() -> bool:
        kept = cluster.status()["replicas"][replica]["journal"]
        return kept is not None and (kept["first"], kept["missing"]) == (1, 0) and kept["signed"] >= checkpoint

    wait_until(keeps_all)


@pytest.fixture(scope="module")
def working(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    cluster = make(tmp_path_factory.mktemp("journal") / "c")
    try:
        started(cluster)
        assert "immediately if you omit --no-fresh" in journal(
            cluster, "sync", cluster.directory.with_name("early"), "--no-fresh", code=1
        )
        put(cluster, 20)
        yield cluster
    finally:
        stop(cluster)


def test_syncing_from_the_cluster_or_a_replica_directory_produces_the_same_archive(
    working: ProcessCluster, tmp_path: Path
) -> None:
    await_journal(working, 2)  # a replica saves the next signed checkpoint only if it already has a segment
    assert "has all" in journal(working, "sync", tmp_path / "a")
    await_journal(working, 2)  # a sync from its directory fails while it has a gap

    def is_same() -> bool:
        working.bft("journal", "sync", tmp_path / "b", "--from", working.replica(2))
        return files_in(tmp_path / "a/private/segments") == files_in(tmp_path / "b/private/segments")

    wait_until(is_same)
    assert "valid: all" in journal(working, "verify", tmp_path / "a")
    assert "valid: all" in journal(working, "verify", tmp_path / "b")


def test_a_denied_journal_read_reports_the_missing_policy_rule(working: ProcessCluster, tmp_path: Path) -> None:
    said = journal(working, "sync", tmp_path, "--as", "default", code=ExitCode.CONFIGURATION)
    assert "admin certificate" in said
    with sync.connect(working.directory, session=False) as client, pytest.raises(NotAuthorised, match="read_journal"):
        next(client.journal())


def test_the_sdk_iterates_the_journal_without_a_session_and_follows_it(working: ProcessCluster) -> None:
    with sync.connect(working.directory, identity="admin", session=False) as client:
        batches = list(client.journal())
        calls = [each for batch in batches for each in batch.operations if each.kind == "application"]
        assert [(each.client, each.operation) for each in calls[:9]] == [
            ("default", kv.encode_put(b"key", b"value %d" % number)) for number in range(9)
        ]
        numbers = [batch.seq for batch in batches]
        assert numbers == list(range(1, len(numbers) + 1))
        following = client.journal(since=len(numbers) + 1, follow=True)
        put(working, 4)
        assert next(following).seq == len(numbers) + 1


def test_a_sync_and_an_iteration_include_the_latest_write(working: ProcessCluster, tmp_path: Path) -> None:
    with sync.connect(working.directory, identity="admin", timeout=120) as client:
        for _ in range(2):  # at least one of the writes does not fall on a checkpoint
            written = client.call(kv.encode_put(b"key", b"iterated")).seq
            assert next(client.journal(since=written)).seq == written
            written = client.call(kv.encode_put(b"key", b"archived")).seq
            journal(working, "sync", tmp_path / "a")
            assert size_of(tmp_path / "a") >= written


def test_the_replicas_track_the_progress_of_an_archive(working: ProcessCluster, tmp_path: Path) -> None:
    journal(working, "sync", tmp_path / "a", "--metrics", tmp_path / "archive.prom")
    size = size_of(tmp_path / "a")
    assert f'bft_archive_size{{reporter="{tmp_path}/archive.prom"}} {size}.0' in (tmp_path / "archive.prom").read_text()
    reports = [each["journal_risks"]["archives"] for each in working.status()["replicas"]]
    assert [[(each["name"], each["size"]) for each in said] for said in reports].count([("admin", size)]) >= 2


@pytest.mark.slow
def test_without_a_quorum_a_sync_stores_the_signed_batches_and_fails(cluster: ProcessCluster, tmp_path: Path) -> None:
    put(started(cluster), 10)
    await_journal(cluster, 0)
    for replica in (2, 3):
        kill(cluster, replica)
    assert "--no-fresh" in journal(cluster, "sync", tmp_path / "a", "--timeout", "1", code=ExitCode.UNAVAILABLE)
    assert size_of(tmp_path / "a") >= 8
    assert "added 0 batches" in journal(cluster, "sync", tmp_path / "a", "--no-fresh")


@pytest.mark.slow
def test_clients_and_archives_detect_a_rollback_of_all_disks(cluster: ProcessCluster, tmp_path: Path) -> None:
    # The snapshots end with a checkpoint, and the next one is far away.  Otherwise the cluster might sign another
    # checkpoint after the rollback, and the sync would report two histories instead.
    set_protocol(cluster, checkpoint_interval=32, window=64, request_timeout_ms=20_000, journal_interval_ms=3_600_000)
    cluster.up()
    put(cluster, 1)
    journal(cluster, "sync", tmp_path / "a")
    cluster.bft("cluster", "down", cluster.directory)
    for replica in range(4):
        shutil.copytree(cluster.replica(replica) / "data", tmp_path / f"snapshot-{replica}")
    cluster.up()
    with sync.connect(cluster.directory, timeout=120) as client:
        for _ in range(30):
            client.put(b"key", b"acknowledged")
        journal(cluster, "sync", tmp_path / "a")
        cluster.bft("cluster", "down", cluster.directory)
        for replica in range(4):
            shutil.rmtree(data := cluster.replica(replica) / "data")
            (tmp_path / f"snapshot-{replica}").rename(data)
        cluster.up()
        with pytest.raises(RolledBack):
            client.get(b"key")
    assert "was rolled back" in journal(cluster, "sync", tmp_path / "a", code=ExitCode.VERIFICATION)


@pytest.mark.slow
def test_a_follower_survives_kills_and_an_outage_of_the_cluster(cluster: ProcessCluster, tmp_path: Path) -> None:
    archive, chance = tmp_path / "archive", random.Random(1)
    put(started(cluster), 600)
    for _ in range(6):
        with follower(cluster, archive) as process:
            lock = archive / "private/LOCK"
            wait_until(lambda lock=lock, pid=process.pid: lock.exists() and lock.read_text() == f"{pid}\n")  # type: ignore[misc]
            time.sleep(chance.random())
            process.kill()
        put(cluster, 8)
    with follower(cluster, archive) as process:
        try:
            assert process.stdout is not None
            assert "has all" in process.stdout.readline()
            cluster.bft("cluster", "down", cluster.directory)
            assert any("trying again" in line for line in process.stdout)
            before = size_of(archive)
            cluster.up()
            put(cluster, 8)
            wait_until(lambda: size_of(archive) > before)
        finally:
            process.send_signal(signal.SIGTERM)
        assert "Traceback" not in process.communicate()[0]
    assert process.returncode == 0
    assert "valid: all" in journal(cluster, "verify", archive)


@pytest.mark.slow
def test_a_gap_is_filled_when_the_replica_with_the_longer_journal_returns(
    cluster: ProcessCluster, tmp_path: Path
) -> None:
    for replica in range(3):
        settings = cluster.replica(replica) / "replica.toml"
        settings.write_text(f'journal_size = "20 KiB"\n{settings.read_text()}')
    with sync.connect(started(cluster).directory, timeout=120) as client:
        for number in range(1, 61):
            client.put(b"key", b"value %d" % number)
            if number % INTERVAL == 0:
                await_journal(cluster, 3)  # if it lagged, the others could drop batches before it has fetched them
    cluster.bft("cluster", "down", cluster.directory, "--replica", "3")
    for name in ("a", "b"):
        assert "is missing batches 1 to" in journal(cluster, "sync", tmp_path / name, code=ExitCode.GAP)
    assert "is missing batches 1 to" in journal(cluster, "verify", tmp_path / "a", code=ExitCode.GAP)
    assert "has all" in cluster.bft("journal", "sync", tmp_path / "a", "--from", cluster.replica(3))
    cluster.up()
    journal(cluster, "sync", tmp_path / "b", "--without", "3", code=ExitCode.GAP)
    assert "has all" in journal(cluster, "sync", tmp_path / "b")
    for name in ("a", "b"):
        assert "valid: all" in journal(cluster, "verify", tmp_path / name)


@pytest.mark.slow
def test_an_auditor_needs_only_the_epoch_proofs_after_all_replicas_move(
    cluster: ProcessCluster, tmp_path: Path
) -> None:
    put(started(cluster), 8)
    away = ProcessCluster(tmp_path / "away")
    shutil.copytree(cluster.directory, away.directory, ignore=shutil.ignore_patterns("replica-*", "ca"))
    journal(away, "sync", tmp_path / "old")
    with follower(away, tmp_path / "followed") as process:
        try:
            assert process.stdout is not None
            assert "has all" in process.stdout.readline()  # until then, its client would save later epochs in `away`
            for replica in range(4):
                port = str(free_base_port(1))
                cluster.bft("cluster", "reconfigure", cluster.directory, "--replace", str(replica), "-p", port)
                put(cluster, 4)
            assert "cluster.epochs" in journal(away, "sync", tmp_path / "old", code=ExitCode.UNAVAILABLE)
            shutil.copy(cluster.directory / "cluster.epochs", away.directory)
            assert "has all" in journal(away, "sync", tmp_path / "old")
            wait_until(lambda: size_of(tmp_path / "followed") >= size_of(tmp_path / "old"))
        finally:
            process.terminate()
    (away.directory / "cluster.epochs").unlink()
    for name in ("old", "followed"):
        verdict = json.loads(journal(away, "verify", tmp_path / name, "--json"))
        assert (verdict["epoch"], verdict["gaps"], verdict["retired"]) == (4, [], [])


@pytest.mark.slow
def test_the_commands_on_the_journal_page_work_as_written(tmp_path: Path) -> None:
    transcript = Transcript(PAGE, tmp_path)
    try:
        transcript.follow("Sync")
        transcript.run(FOLLOW)
        transcript.follow("Verify")
        transcript.run(FROM_A_DIRECTORY)
        transcript.follow("Publish")
        transcript.run(DAMAGE)
        subprocess.run([sys.executable, DOCS / "examples/read_tiles.py"], cwd=tmp_path / "auditor", check=True)
    finally:
        transcript.close()


@pytest.mark.slow
def test_the_documented_mirror_verifies_during_concurrent_writes_and_syncs(
    cluster: ProcessCluster, tmp_path: Path
) -> None:
    put(started(cluster), 2 * INTERVAL)
    transcript = Transcript(PAGE, tmp_path)
    auditor = tmp_path / "auditor"
    auditor.mkdir()
    (auditor / "demo").symlink_to(cluster.directory)
    with follower(cluster, auditor / "archive") as process, ThreadPoolExecutor() as threads:
        try:
            wait_until(lambda: size_of(auditor / "archive") > 0)
            writer = threads.submit(put, cluster, 600)  # fills two tiles
            while not writer.done():
                transcript.follow("Publish")
            writer.result()
        finally:
            process.terminate()
    verdicts = {each.output.splitlines()[0] for each in transcript.typed if "verify" in each.command}
    assert len(verdicts) > 1
