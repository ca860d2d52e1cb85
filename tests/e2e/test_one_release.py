"""A replica's process imports one release, and hands its execution to a new process at a switch."""

import asyncio
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import bft.sync
from bft.client import connect
from bft.errors import ExitCode
from bft.governance.pending_commands import CommandKind
from bft.governance.versions import Versions
from bft.ops.directory import ClusterDirectory
from bft.ops.governance.approvals import Administrator
from bft.ops.machines import launcher
from bft.ops.releases import command_with, installed_release
from bft.ops.running.approved_code import provide
from bft.ops.running.processes import Processes
from bft.ops.status.observation import observe
from bft.protocol.rules.versions import NEWEST
from bft.releases.inspection import inspect_release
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
from tests.helpers.processes.till import SERVICE, SOURCE, beside_a_client
from tests.helpers.releases import code_digest

pytestmark = pytest.mark.e2e
STEPS = {"before the commit": "os.rename paused", "before the exec": "os.exec", "after the exec": "till"}
FILL_DISK = "os.system(f'cd {HOME}/data && rm reserve && cat /dev/zero > filler 2> /dev/null')"


@pytest.fixture
def till(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ProcessCluster]:
    """A cluster that has not run yet, on which a successor with one more comment is installed."""
    (tmp_path / "code").mkdir()
    (tmp_path / "code/till.py").write_text(SOURCE)
    monkeypatch.setenv("BFT_RELEASE_PATH", str(tmp_path / "code"))
    cluster = make(tmp_path / "c", "--service", SERVICE)
    (tmp_path / "code/till.py").write_text(f"{SOURCE}# Reviewed.\n")
    yield cluster
    stop(cluster)


def start(till: ProcessCluster, interval: int = 32) -> None:
    set_protocol(till, request_timeout_ms=20_000, checkpoint_interval=interval, window=2 * interval)
    up_with_installed(till)
    with bft.sync.connect(till.directory, timeout=60) as client:
        client.put(b"before", bytes(range(256)) * 400)


def up_with_installed(till: ProcessCluster) -> None:
    """Start the replicas with the installed release, as hosts do.  `bft cluster up` would choose the approved one."""
    cluster = ClusterDirectory.open(till.directory)
    release = installed_release(SERVICE)
    assert release is not None
    provide(cluster, release)
    Processes(cluster).bring_up(timeout_s=120)


def approve(till: ProcessCluster) -> None:
    """Approve the successor, without waiting for the switch as `bft cluster upgrade` does."""
    code = inspect_release(SERVICE)

    async def enact() -> None:
        assert code.release is not None
        command = command_with(code.release.digest, code.declarations(1), Versions(NEWEST, 1))
        async with Administrator.open(till.directory, timeout_s=60) as owner:
            await owner.admin.publish(code.release.encode())
            await owner.enact(CommandKind.RELEASE, command.encode())

    asyncio.run(enact())


def log_of(till: ProcessCluster, replica: int) -> str:
    return (till.replica(replica) / launcher.LOG_FILE).read_text()


def assert_all_agree_on_the_successor(till: ProcessCluster) -> None:
    """Also replay the journal, whose open segment all replicas had to hand over."""

    def agree() -> bool:
        statuses = [each.status for each in observe(ClusterDirectory.open(till.directory), needs_root=True)]
        running = {each.release and each.release.may_execute and each.release.running for each in statuses}
        return running == {code_digest(SERVICE)} and len({each.state_root for each in statuses}) == 1

    with bft.sync.connect(till.directory, timeout=60) as client:
        assert client.get(b"before") is not None
        client.put(b"after", b"")
    wait_until(agree)
    archive = till.directory.parent / "archive"
    till.bft("journal", "sync", archive, "--fresh", "--cluster", till.directory)
    till.bft("journal", "replay", archive, "--cluster", till.directory)


def test_calls_a_watch_a_lock_and_the_view_survive_a_switch(till: ProcessCluster) -> None:
    start(till)
    pids = [till.pid(replica) for replica in range(4)]
    asyncio.run(beside_a_client(till.directory, lambda: till.bft("cluster", "upgrade", till.directory)))
    assert_all_agree_on_the_successor(till)
    assert [till.pid(replica) for replica in range(4)] == pids
    assert [log_of(till, replica).count("starting a new process") for replica in range(4)] == [1] * 4
    assert causes_of_view_changes(till) == []


@pytest.mark.slow
@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize("name", ["SIGKILL", "SIGTERM"])
def test_a_signal_to_all_replicas_during_a_switch_stops_them_and_loses_nothing(
    till: ProcessCluster, step: str, name: str
):
    start(till)
    kill(till, 3)  # so that each of the others is needed, and reaches the switch
    for replica in range(3):
        (till.replica(replica) / "mishap").write_text(f"{STEPS[step]}\nos.kill(os.getpid(), signal.{name})")
    approve(till)
    wait_until(lambda: not any(launcher.find(till.replica(replica)) for replica in range(3)))
    till.up()
    assert_all_agree_on_the_successor(till)


@pytest.mark.slow
def test_a_replica_whose_disk_is_full_at_the_switch_continues_once_there_is_space(till: ProcessCluster) -> None:
    data = till.replica(3) / "data"
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=400m", "none", data], capture_output=True, check=False
    )
    if mounted.returncode:
        pytest.skip(f"mount is not allowed here: {mounted.stderr.decode().strip()}")
    try:
        start(till)
        (till.replica(3) / "mishap").write_text(f"{STEPS['before the commit']}\n{FILL_DISK}")
        approve(till)
        wait_until(lambda: launcher.find(till.replica(3)) is None)
        assert "free disk space, then start it again" in log_of(till, 3).splitlines()[-1]
        (data / "filler").unlink()
        till.up()
        assert_all_agree_on_the_successor(till)
    finally:
        subprocess.check_call(["umount", "--lazy", data])


@pytest.mark.slow
@pytest.mark.parametrize("is_wiped", [False, True], ids=["lagging", "wiped"])
def test_a_state_transfer_across_a_switch_starts_one_new_process(till: ProcessCluster, is_wiped: bool) -> None:
    start(till, interval=8)
    kill(till, 3)
    approve(till)
    wait_until(
        lambda: len(list((till.replica(0) / "data/releases").iterdir())) == 1 and "new process" in log_of(till, 0)
    )
    till.bft("backup", till.directory, "--fresh", "--out", till.directory.parent / "backup")
    stop(till)  # the peers forget the batches before their checkpoint
    if is_wiped:
        shutil.rmtree(till.replica(3) / "data")
        (till.directory / "releases").rename(till.directory / "elsewhere")  # so it imports nothing at its start
    up_with_installed(till)
    if is_wiped:
        (till.directory / "elsewhere").rename(till.directory / "releases")
    assert_all_agree_on_the_successor(till)
    assert log_of(till, 3).count("starting a new process") == 1
    assert "state received" in log_of(till, 3)


@pytest.mark.slow
def test_a_lagging_replica_logs_the_calls_that_have_waited_for_its_switch(till: ProcessCluster) -> None:
    start(till, interval=512)
    kill(till, 3)
    approve(till)
    wait_until(lambda: all(log_of(till, replica).count("may sign") == 2 for replica in range(3)))
    with bft.sync.connect(till.directory, timeout=60) as client:
        client.put(b"announced", b"")
    up_with_installed(till)
    assert_all_agree_on_the_successor(till)
    assert [log_of(till, replica).count("announced") for replica in range(4)] == [1] * 4


@pytest.mark.slow
async def test_a_rolling_restart_waits_for_a_switch_and_fails_no_call(till: ProcessCluster) -> None:
    await asyncio.to_thread(start, till)
    for replica in range(4):
        (till.replica(replica) / "mishap").write_text(f"{STEPS['before the exec']}\nimport time; time.sleep(5)")
    async with connect(till.directory, timeout=60) as client, load(client, concurrency=1) as seen:
        await asyncio.to_thread(approve, till)
        await asyncio.to_thread(wait_until, lambda: not (till.replica(0) / "mishap").exists())
        await asyncio.to_thread(till.bft, "cluster", "restart", till.directory)
        await seen.grows(by=20)
    await asyncio.to_thread(assert_all_agree_on_the_successor, till)


@pytest.mark.slow
def test_a_switch_ignores_files_that_were_edited_since_the_start(till: ProcessCluster, tmp_path: Path) -> None:
    start(till)
    for replica in range(4):
        files = f"HOME / 'replica.toml', HOME / 'replica.crt', HOME / 'replica.key', '{tmp_path}/code/till.py'"
        edits = f"for file in ({files}): open(file, 'w').close()"
        (till.replica(replica) / "mishap").write_text(f"{STEPS['before the exec']}\n{edits}")
    approve(till)
    wait_until(lambda: all(log_of(till, replica).count("may sign") == 2 for replica in range(4)))
    with bft.sync.connect(till.directory, timeout=60) as client:
        assert client.get(b"before") is not None


@pytest.mark.slow
def test_a_primary_that_cannot_import_the_successor_hands_over(till: ProcessCluster) -> None:
    start(till)
    (till.replica(0) / "mishap").write_text(f"{STEPS['after the exec']}\nraise ImportError('a library is missing')")
    approve(till)
    wait_until(lambda: bool(causes_of_view_changes(till)))
    assert "not executing requests" in log_of(till, 0)


@pytest.mark.slow
def test_the_first_process_of_a_container_stops_after_a_signal_during_a_switch(till: ProcessCluster) -> None:
    """The kernel drops the signals for which that process has no handler."""
    isolated = ["unshare", "--pid", "--fork", "--kill-child"]
    if subprocess.run([*isolated, "true"], capture_output=True, check=False).returncode:
        pytest.skip("unshare is not allowed here")
    start(till)
    kill(till, 3)
    (till.replica(3) / "mishap").write_text(f"{STEPS['before the exec']}\nsignal.raise_signal(signal.SIGTERM)")
    container = subprocess.Popen([*isolated, sys.executable, "-m", "bft.replica", till.replica(3)])
    try:
        approve(till)
        assert container.wait(60) == 0
    finally:
        container.kill()
        container.wait()


@pytest.mark.slow
def test_a_cluster_without_disks_refuses_a_successor(till: ProcessCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setenv("BFT_DURABILITY", "memory")
        patch.setenv("BFT_RELEASE_PATH", str(next((till.directory / "releases").iterdir())))
        start(till)
    assert 'durability = "memory"' in till.bft("cluster", "upgrade", till.directory, code=ExitCode.SERVICE)
