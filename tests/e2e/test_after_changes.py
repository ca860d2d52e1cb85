"""A replica is added, one is replaced and one is removed; then the commands run from outdated files.

The tests share the cluster, and each leaves all four replicas running.
"""

import json
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import pytest

from bft.errors import ExitCode
from bft.ops.directory import replicas_by_key
from bft.ops.free_addresses import free_base_port
from bft.ops.machines.hosts import add_directories
from tests.helpers.commands import COMMANDS
from tests.helpers.processes.cluster import ENVIRONMENT, ProcessCluster, make, stop, wait_until
from tests.helpers.processes.dashboard import fetch, served
from tests.helpers.processes.etcd_gateway import gateway

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

EPOCH: Final = 3
# A command line, a part of its output, and its exit code.  BFT_CLUSTER names a new copy of the oldest directory.
LINES: Final = (
    ("cluster status --json", '"reachable": 4', 0),
    ("cluster defragment", "replica 3 has almost no space to free", 0),
    ("cluster upgrade", "nothing to do", 0),
    ("cluster resume", "is not halted", 0),
    ("cluster reconfigure --replace 4", "a number from 0 to 3", 2),
    ("cluster reconfigure --remove 1", "cannot tolerate any fault", 2),
    ("cluster reconfigure --cancel", "no replica is being added", 0),
    ("doctor", "makes progress", 0),
    ("member list --json", f'"epoch": {EPOCH}', 0),
    ("member threshold 2", "from 1 to the number of members", 3),
    ("member remove nobody", "nobody is no member", 3),
    ("member admit upland/upland.card", "--anyway", 3),
    ("ca show", "not in the cluster", 0),
    ("ca revoke --serial 7", "revoked: ", 0),
    ("policy show", "access_control = true", 0),
    ("policy grant eve --read a --dry-run", "eve may read", 0),
    ("policy revoke default root --dry-run", "- grant of the role root to default", 0),
    ("policy apply policy.toml --dry-run", "- grant of the role root to admin", 0),
    ("proposals --all", "applied", 0),
    ("approve", "no proposal is awaiting your vote", 0),
    ("withdraw 00", "no proposal has the id", 2),
    ("reject 00", "no proposal has the id", 2),
    ("settings show", "request_timeout_ms", 0),
    ("settings set request_timeout_ms=1", "must be from", 1),
    ("audit", "accept the card of owner", 0),
    ("journal sync archive --fresh", "has all", 0),
    ("journal verify archive", f"of epoch {EPOCH}", 0),
    ("evidence list", "", 0),
    ("kv put greeting hello --receipt receipt", "", 0),
    ("receipt verify receipt", "valid", 0),
    ("receipt get --seq 1 --out afterwards", "no call or ordered query from", 1),
    ("kv get greeting", "hello", 0),
    ("call nonsense", "", 1),
    ("table", "has no tables", 1),
    ("load add rows.csv", "is not typed", 2),
    ("copy --once", "has the state after batch", 0),
    ("backup take --out backup", "at checkpoint", 0),
    ("backup verify backup", "valid", 0),
    ("restore backup --out restored", "replicas that begin", 0),
)
# `query`, `subscribe` and all of `kv` connect as `kv put` does; the tests below run the other commands, or the fixture.
ELSEWHERE: Final = (
    *("kv", "query", "subscribe", "etcd", "http", "bench run", "member rotate"),
    *("cluster dashboard", "cluster up", "cluster restart"),
)
WITH_A_REPLICA: Final = (
    "cluster down",
    "cluster logs",
    "cluster begin",
    "cluster install",  # tests/outside/hosts/test_hosts.py runs it after changes of members
    "replica ready",
    "replica repair",
    "replica accept-results",
)
ASK_NO_REPLICA: Final = (
    *("cluster init", "cluster found", "cluster kubernetes", "member init", "member join", "member passphrase"),
    *("ca issue", "ca renew", "ca gateway", "evidence audit", "evidence verify", "receipt page", "replica run"),
    "cluster addresses",  # it is for replicas that cannot be reached, so it reads only local files
    *("member card", "bench", "sim", "journal show", "journal export", "journal replay"),
    *("dev", "release", "replica override", "journal releases", "receipt make", "cluster files"),
    *("replica execution-version", "replica check-service"),
)


@dataclass(frozen=True)
class Scene:
    """The directories of one cluster.  The backups are stored next to them."""

    present: ProcessCluster  # made the changes
    oldest: Path  # a copy from before the first start
    machine: ProcessCluster  # has only replica 1, which was down during the changes
    dashboard: str  # has been running since before the changes

    def old_copy(self, place: Path) -> Path:
        shutil.rmtree(place, ignore_errors=True)
        return Path(shutil.copytree(self.oldest, place))


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    root = tmp_path_factory.mktemp("changes")
    present, machine = make(root / "present"), ProcessCluster(root / "machine")
    shutil.copytree(present.directory, root / "oldest")
    for name in ("machine", "monitor"):
        shutil.copytree(present.directory, root / name, ignore=shutil.ignore_patterns("replica-*", "ca"))
    present.replica(1).rename(machine.replica(1))
    with ExitStack() as stack:
        stack.callback(stop, present)
        stack.callback(stop, machine)
        dashboard = stack.enter_context(served(root / "monitor"))
        present.up()
        for number, change in enumerate((("--replicas", "5"), ("--replace", "2"), ("--remove", "0"))):
            put = present.bft("kv", "put", "changes", str(number), "--json", "--cluster", present.directory)
            (root / f"put-{number}.json").write_text(put)
            present.bft("cluster", "reconfigure", present.directory, *change)
            present.bft("backup", present.directory, "--out", root / f"backup-{number}")
        machine.up()
        wait_until(lambda: present.status()["tolerates"] == 1)
        yield Scene(present, root / "oldest", machine, dashboard)


def test_every_command_finds_the_current_replicas(
    scene: Scene, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    known = (*[line for line, _, _ in LINES], *ELSEWHERE, *WITH_A_REPLICA, *ASK_NO_REPLICA)
    for command in map(" ".join, COMMANDS):
        assert any(line.startswith(command) or command.startswith(line) for line in known), f"run `bft {command}` here"
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFT_CLUSTER", "old")
    Path("policy.toml").write_text("access_control = true\n")
    scene.present.bft("member", "init", "upland")
    for line, expected, code in LINES:
        scene.old_copy(Path("old"))
        assert expected in scene.present.bft(*shlex.split(line), code=code), line
    with gateway(ProcessCluster(scene.old_copy(tmp_path / "old"))):
        pass


def test_a_receipt_from_before_the_changes_verifies_with_the_original_cluster_file(
    scene: Scene, tmp_path: Path
) -> None:
    seq, file = json.loads(scene.oldest.with_name("put-0.json").read_text())["seq"], tmp_path / "receipt"
    scene.present.bft("receipt", "get", "--seq", seq, "--out", file, "--cluster", scene.old_copy(tmp_path / "old"))
    first = shutil.copy(scene.oldest / "cluster.toml", tmp_path)
    assert json.loads(scene.present.bft("receipt", "verify", file, "--json", "--cluster", first))["epoch"] == EPOCH
    assert "put(key='changes', value='0'" in scene.present.bft("receipt", "verify", file, "--cluster", first)


def test_a_dashboard_started_before_the_changes_shows_the_current_replicas(scene: Scene) -> None:
    shown = json.loads(fetch(scene.dashboard, "/cluster.json")[1])
    assert (shown["epoch"], shown["reachable"]) == (EPOCH, 4)


def test_a_machine_that_missed_the_changes_can_still_manage_its_replica(scene: Scene) -> None:
    machine = scene.machine
    assert "replica 1 votes again" in machine.bft("cluster", "restart", machine.directory)
    assert f'"epoch": {EPOCH}' in machine.bft("cluster", "logs", machine.directory, "--lines", "1000")
    assert "replica 1 stopped" in machine.bft("cluster", "down", machine.directory)
    assert "nothing is damaged" in machine.bft("replica", "repair", machine.replica(1))
    machine.bft("replica", "accept-results", machine.replica(1))
    machine.up()
    wait_until(lambda: scene.present.status()["tolerates"] == 1)
    assert machine.bft("cluster", "begin", machine.directory).endswith("your replicas are ready\n")


@pytest.mark.parametrize("change", range(3), ids=["add", "replace", "remove"])
def test_a_backup_right_after_a_change_is_verified_with_the_oldest_files(scene: Scene, change: int) -> None:
    backup = scene.oldest.with_name(f"backup-{change}")
    assert "valid" in scene.present.bft("backup", "verify", backup, "--cluster", scene.oldest / "cluster.toml")


def test_a_backup_after_a_change_is_restored_with_the_oldest_files(scene: Scene, tmp_path: Path) -> None:
    new, backup = ProcessCluster(tmp_path / "new"), scene.oldest.with_name("backup-2")
    port = str(free_base_port(4))
    new.bft("restore", backup, "--cluster", scene.oldest, "--out", new.directory, "-n", "4", "-p", port)
    try:
        new.up()
        assert new.bft("kv", "get", "changes", "--cluster", new.directory) == "2"
    finally:
        stop(new)


def test_a_failed_replica_addition_can_be_corrected_or_cancelled(scene: Scene) -> None:
    cluster = scene.present
    add = ("cluster", "reconfigure", str(cluster.directory), "--replicas", "5")
    command = [sys.executable, "-m", "bft.cli.main", *add, "--host", "127.0.0.99"]
    with subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.PIPE, text=True) as mistyped:
        assert any("waits until the replica is running" in line for line in mistyped.stdout or ())
        mistyped.send_signal(signal.SIGINT)
    port = free_base_port(1)
    with socket.create_server(("127.0.0.1", port)):
        said = cluster.bft(*add, "--host", "127.0.0.1", "--base-port", str(port), code=ExitCode.ENVIRONMENT)
    assert "the new replica at 127.0.0.99" in said
    assert f"127.0.0.1:{port}" in said
    assert "in use" in said
    assert "is already running" in cluster.up()  # the newcomer does not keep the other replicas from starting
    assert "was abandoned" in cluster.bft("cluster", "reconfigure", cluster.directory, "--cancel")
    assert len(list(cluster.directory.glob("replica-*"))) == 3
    assert cluster.status()["epoch"] == EPOCH


@pytest.mark.parametrize("is_on_hosts", [False, True])
def test_repeating_a_removal_does_not_remove_a_second_replica(
    scene: Scene, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_on_hosts: bool
) -> None:
    """The oldest directory still has the removed replica's files, as it would after an interrupted command."""
    old = scene.old_copy(tmp_path / "old")
    if is_on_hosts:
        (tmp_path / "ssh").symlink_to("/bin/false")  # the hosts are down
        monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
        for key, path in replicas_by_key(old).items():
            add_directories(old, {key: path.name})
            shutil.rmtree(path)
    assert "was already removed" in scene.present.bft("cluster", "reconfigure", old, "--remove", "0", "--anyway")
    assert scene.present.status()["epoch"] == EPOCH


def test_a_denied_fresh_backup_reports_the_missing_permission(scene: Scene, tmp_path: Path) -> None:
    cluster, policy = scene.present, tmp_path / "policy.toml"
    apply = ("policy", "apply", policy, "--cluster", cluster.directory)
    cluster.bft("ca", "issue", cluster.directory, "ops", "--admin")
    backup = ("backup", cluster.directory, "--fresh", "--out")
    assert "the right to read all keys; backing up from" in cluster.bft(*backup, tmp_path / "local", "--as", "ops")
    cluster.bft(*backup, tmp_path / "backup")
    cluster.bft("backup", "verify", tmp_path / "backup", "--cluster", scene.oldest)
    policy.write_text(cluster.bft("policy", "show", "--cluster", cluster.directory))
    assert "nothing to do" in cluster.bft(*apply)


def test_a_benchmark_and_a_rotation_work_from_the_oldest_directory(scene: Scene, tmp_path: Path) -> None:
    """Comes last, because the rotation begins another epoch."""
    bft = scene.present.bft
    bft("bench", "run", "--cluster", scene.old_copy(tmp_path / "old"), "--duration", "1", "--out", tmp_path / "run")
    bft("member", "rotate", "administrator", "--cluster", scene.old_copy(tmp_path / "old"))
    assert scene.present.status()["epoch"] == EPOCH + 1
