"""The parts of `bft cluster` that can be tested without a running replica; tests/e2e covers the rest."""

import errno
import json
import os
import shlex
import shutil
import signal
import socket
import stat
import subprocess
import sys
import sysconfig
import time
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import google_crc32c
import msgpack
import msgpack.fallback
import pytest

from bft.common.config import Address, load_cluster
from bft.common.config.replica import load_replica
from bft.errors import EnvironmentFailure, ExitCode
from bft.ops.machines import launcher
from bft.ops.status import observation
from bft.replica.identity import OwnIdentity
from bft_crypto.certificates import Certificate, Role
from tests.helpers.repository import ROOT


class Outcome(NamedTuple):
    code: int
    out: str
    err: str


def files(directory: Path) -> dict[str, bytes]:
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


# --- the cluster's directory


def test_commands_read_the_cluster_directory_from_the_environment(bft, cluster, monkeypatch):
    monkeypatch.setenv("BFT_CLUSTER", str(cluster))
    assert "replica 3 does not answer" in bft("cluster", "status").out
    assert "no replicas are running" in bft("cluster", "down").out
    assert "makes no progress" in bft("doctor").out
    assert "clients/alice" in bft("ca", "issue", "alice").out
    assert bft("ca", "renew", "alice", "admin").out.count("never expires") == 2
    assert "alice" in bft("ca", "show").out
    assert bft("backup", "--no-fresh", "--out", cluster / "file").code == ExitCode.UNAVAILABLE


def test_an_explicit_directory_overrides_the_environment_variable(bft, cluster, monkeypatch):
    monkeypatch.setenv("BFT_CLUSTER", "/nowhere")
    assert "clients/alice" in bft("ca", "issue", cluster, "alice").out
    assert "no replicas are running" in bft("cluster", "down", cluster).out


def test_the_missing_directory_error_explains_how_to_specify_one(bft, monkeypatch):
    monkeypatch.delenv("BFT_CLUSTER", raising=False)
    for command in (("cluster", "status"), ("ca", "issue", "alice")):
        assert_one_line(bft(*command), ExitCode.USAGE, "pass the cluster's directory, or set BFT_CLUSTER")


# --- init


def test_a_cluster_has_four_replicas_by_default(bft, tmp_path):
    bft("cluster", "init", tmp_path / "c")
    assert len(load_cluster(tmp_path / "c").replicas) == 4


def test_init_rejects_three_replicas_and_explains_why(bft, tmp_path):
    result = bft("cluster", "init", tmp_path / "c", "--replicas", "3")
    assert_one_line(result, ExitCode.USAGE, "requires 3f + 1", "at least 4 replicas")


def test_git_ignores_all_files_of_a_new_cluster(bft, tmp_path):
    subprocess.run(["git", "init", "--quiet", tmp_path], check=True)
    bft("cluster", "init", tmp_path / "c")
    told = subprocess.run(["git", "-C", tmp_path, "status", "--short"], check=True, capture_output=True, text=True)
    assert told.stdout == ""


def test_each_replica_directory_is_self_contained(cluster, tmp_path):
    """A replica's directory still loads after it is moved on its own, for example to another machine."""
    for replica in range(4):
        moved = tmp_path / "elsewhere" / f"replica-{replica}"
        shutil.move(cluster / f"replica-{replica}", moved)
        config = load_replica(moved, {})
        assert config.id == replica
        assert config.cluster == load_cluster(cluster)
        assert config.key.is_file()
        assert config.certificate.is_file()
        assert config.first_start.is_file()


def test_no_replica_directory_contains_the_ca_key(cluster):
    secret = (cluster / "ca" / "ca.key").read_bytes()
    assert all(secret not in files(cluster / f"replica-{replica}").values() for replica in range(4))


def test_all_replicas_get_the_same_cluster_file(cluster):
    texts = {path.read_bytes() for path in (cluster / "cluster.toml", *cluster.glob("replica-*/cluster.toml"))}
    assert len(texts) == 1


def test_keys_are_readable_by_their_owner_alone(cluster):
    keys = list(cluster.rglob("*.key"))
    assert len(keys) == 4 + 2 + 2  # replicas, CA and administrator, clients
    assert all(stat.S_IMODE(key.stat().st_mode) == 0o600 for key in keys)


def test_generated_certificates_have_the_right_identities_and_roles(cluster):
    config = load_cluster(cluster)
    for entry in config.replicas:
        certificate = Certificate.from_pem((cluster / f"replica-{entry.id}" / "replica.crt").read_bytes())
        assert config.replica_of(certificate) == entry.id
        assert certificate.public_key.raw == entry.public_key
    for name, role in (("default", Role.CLIENT), ("admin", Role.ADMIN)):
        certificate = Certificate.from_pem((cluster / "clients" / name / "client.crt").read_bytes())
        assert certificate.subject_identity.role is role


def test_the_cluster_id_is_its_name_plus_a_random_suffix(bft, cluster, tmp_path):
    first = load_cluster(cluster).cluster
    assert first.startswith("acme-")
    bft("cluster", "init", tmp_path / "b", "--replicas", "4", "--name", "acme")
    second = load_cluster(tmp_path / "b").cluster
    assert second.startswith("acme-")
    assert first != second


def test_init_refuses_to_overwrite(bft, cluster):
    before = files(cluster)
    result = bft("cluster", "init", cluster, "--replicas", "4")
    assert result.code == ExitCode.ENVIRONMENT
    assert "will not be overwritten" in result.err
    assert files(cluster) == before


def full_disk(*_: object) -> None:
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def test_a_failed_init_leaves_no_files_behind(bft, tmp_path, monkeypatch):
    monkeypatch.setattr("bft.ops.founding.provisioning.sync_tree", full_disk)
    assert bft("cluster", "init", tmp_path / "c", "--replicas", "4").code == ExitCode.ENVIRONMENT
    assert list(tmp_path.iterdir()) == []


def test_init_removes_the_leftovers_of_a_killed_init(bft, tmp_path, monkeypatch):
    """The unfinished directory holds private keys."""
    with monkeypatch.context() as killed:
        killed.setattr("bft.ops.founding.provisioning.sync_tree", full_disk)
        killed.setattr("shutil.rmtree", lambda *_, **__: None)
        killed.setattr("bft.ops.founding.provisioning._check_free", lambda _: None)
        bft("cluster", "init", tmp_path / "c", "--replicas", "4")
    (left,) = tmp_path.glob(".*/*")
    assert (left / "ca" / "ca.key").exists()
    assert bft("cluster", "init", tmp_path / "c", "--replicas", "4").code == ExitCode.OK
    assert sorted(tmp_path.iterdir()) == [tmp_path / "c"]


def test_init_syncs_every_file_of_the_new_cluster_to_disk(bft, tmp_path, monkeypatch):
    """Regression: a power loss in the first 30 s left cluster.toml and all certificates empty, but not the WAL."""
    synced: list[int] = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
    bft("cluster", "init", tmp_path / "c", "-n", "4")
    made = {path: path.stat().st_ino for path in (tmp_path / "c").rglob("*")}
    assert [path for path, inode in made.items() if inode not in synced] == []
    assert synced[-1] == tmp_path.stat().st_ino  # and the directory's name


@pytest.mark.parametrize(
    ("option", "code"),
    [
        (("--listen", "0.0.0.0:7100"), ExitCode.USAGE),
        (("--listen-admin", "[::1"), ExitCode.USAGE),
        (("--service", "counter"), ExitCode.CONFIGURATION),
    ],
)
def test_init_rejects_options_that_would_prevent_replicas_from_starting(bft, tmp_path, option, code):
    result = bft("cluster", "init", tmp_path / "c", "--replicas", "4", *option)
    assert_one_line(result, code, option[0].lstrip("-"), option[1])
    assert list(tmp_path.iterdir()) == []


def test_the_start_command_suggested_by_init_is_shell_quoted(bft, tmp_path):
    directory = tmp_path / "my cluster"
    result = bft("cluster", "init", directory, "--replicas", "4")
    assert shlex.split(result.out.partition("start it with: ")[2]) == ["bft", "cluster", "up", str(directory)]


def test_multi_host_init_suggests_replica_run_instead_of_cluster_up(bft, tmp_path):
    hosts = [word for number in range(4) for word in ("--host", f"10.0.0.{number}")]
    result = bft("cluster", "init", tmp_path / "prod", "--replicas", "4", *hosts)
    assert "bft cluster up" not in result.out
    assert "bft replica run" in result.out


def test_init_accepts_an_existing_empty_directory(bft, tmp_path):
    (tmp_path / "empty").mkdir()
    assert bft("cluster", "init", tmp_path / "empty", "--replicas", "4").code == ExitCode.OK


def test_replicas_on_the_same_host_have_distinct_ports(bft, tmp_path):
    bft("cluster", "init", tmp_path / "c", "--replicas", "7", "--base-port", "9000")
    config = load_cluster(tmp_path / "c")
    assert [replica.peer.port for replica in config.replicas] == list(range(9000, 9007))
    addresses = [address for r in config.replicas for address in (r.peer, r.client, r.admin)]
    assert len(set(addresses)) == 3 * 7


def test_the_listen_address_can_differ_from_the_advertised_address(bft, tmp_path):
    hosts = [part for i in range(1, 5) for part in ("--host", f"10.0.0.{i}")]
    bft("cluster", "init", tmp_path / "c", "--replicas", "4", "--listen", "10.9.9.9", *hosts)
    config = load_replica(tmp_path / "c" / "replica-2", {})
    assert config.cluster.replicas[2].peer == Address("10.0.0.3", 7100)
    assert config.listen_peer == Address("10.9.9.9", 7100)
    assert config.listen_client == Address("10.9.9.9", 7200)
    assert config.listen_admin == Address("127.0.0.1", 7300)


def test_init_requires_either_one_host_or_one_host_per_replica(bft, tmp_path):
    result = bft("cluster", "init", tmp_path / "c", "--replicas", "4", "--host", "a", "--host", "b")
    assert result.code == ExitCode.USAGE
    assert result.err.startswith("error: --host must be given once")


# --- errors


def run_replica(directory: Path) -> Outcome:
    """`bft replica run`, in a separate process because the command configures logging, signals and the event loop."""
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
    command = [sys.executable, "-m", "bft.cli.main", "replica", "run", str(directory)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, env=environment, timeout=60)
    return Outcome(done.returncode, done.stdout, done.stderr)


def assert_one_line(result: Outcome, code: ExitCode, *words: str) -> None:
    assert result.code == code, result.err
    assert result.err.startswith("error: ")
    assert result.err.count("\n") == 1
    assert all(word in result.err for word in words), result.err


@pytest.mark.parametrize("command", ["up", "down", "status", "logs"])
def test_a_missing_directory_produces_a_one_line_error(bft, command, tmp_path):
    assert_one_line(bft("cluster", command, tmp_path / "none"), ExitCode.ENVIRONMENT, "bft cluster init")


@pytest.mark.parametrize("command", [("cluster", "status"), ("evidence", "audit")], ids=" ".join)
def test_an_inaccessible_directory_is_not_reported_as_a_usage_error(bft, command, tmp_path, monkeypatch):
    monkeypatch.setattr("os.access", lambda *_, **__: False)  # the tests may run as root, which has every permission
    assert_one_line(bft(*command, tmp_path), ExitCode.ENVIRONMENT)


def test_an_unknown_cluster_setting_produces_a_one_line_error(bft, cluster):
    with (cluster / "cluster.toml").open("r+") as file:
        text = file.read()
        file.seek(0)
        file.write('sevrice = "x"\n' + text)
    result = bft("cluster", "status", cluster)
    assert_one_line(result, ExitCode.CONFIGURATION, 'unknown key "sevrice"', 'did you mean "service"')


def test_cluster_up_starts_nothing_if_a_replica_has_an_unknown_setting(bft, cluster):
    with (cluster / "replica-3" / "replica.toml").open("a") as file:
        file.write("lisen_peer = 1\n")
    result = bft("cluster", "up", cluster)
    assert_one_line(result, ExitCode.CONFIGURATION, 'unknown key "lisen_peer"', 'did you mean "listen_peer"')
    assert not list(cluster.glob("replica-*/replica.pid"))


def test_cluster_up_starts_nothing_if_copies_of_the_cluster_file_differ(bft, cluster):
    with (cluster / "cluster.toml").open("a") as file:
        file.write("[protocol]\nwindow = 512\n")
    named = "[protocol] window is not set in the first and 512 in the second"
    assert_one_line(bft("cluster", "up", cluster), ExitCode.CONFIGURATION, "replica-0/cluster.toml", named)
    assert not (cluster / "replica-0" / "replica.pid").exists()


def test_a_replica_with_an_unknown_setting_refuses_to_start(cluster):
    with (cluster / "replica-3" / "replica.toml").open("a") as file:
        file.write("lisen_peer = 1\n")
    assert_one_line(run_replica(cluster / "replica-3"), ExitCode.CONFIGURATION, "lisen_peer")


def test_a_missing_certificate_file_produces_a_one_line_error(cluster):
    (cluster / "replica-0" / "replica.crt").unlink()
    assert_one_line(run_replica(cluster / "replica-0"), ExitCode.ENVIRONMENT, "replica.crt", "No such file")


def test_a_certificate_from_another_ca_produces_a_one_line_error(bft, cluster, tmp_path):
    bft("cluster", "init", tmp_path / "other", "--replicas", "4")
    for name in ("replica.crt", "replica.key"):
        shutil.copy(tmp_path / "other" / "replica-0" / name, cluster / "replica-0" / name)
    result = run_replica(cluster / "replica-0")
    assert_one_line(result, ExitCode.CONFIGURATION, "is not the one that cluster.toml pins")


def test_an_unset_clock_is_reported_as_an_environment_failure(cluster, monkeypatch):
    config = load_replica(cluster / "replica-0")
    monkeypatch.setattr(time, "time_ns", lambda: 0)
    with pytest.raises(EnvironmentFailure, match="the clock is wrong: it shows 1970-01-01"):
        OwnIdentity(config)


def test_a_port_conflict_produces_a_one_line_error(bft, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        bft("cluster", "init", tmp_path / "c", "--replicas", "4", "--base-port", "1")
        (tmp_path / "c/replica-0/replica.toml").write_text(f'id = 0\nlisten_peer = "127.0.0.1:{port}"\n')
        result = run_replica(tmp_path / "c" / "replica-0")
    who = f"peer port 127.0.0.1:{port} is in use by process {os.getpid()} ("
    assert_one_line(result, ExitCode.ENVIRONMENT, who, "listen_peer")


def test_cluster_up_reports_which_replica_stopped_and_why(bft, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        bft("cluster", "init", tmp_path / "c", "--replicas", "4", "--base-port", "1")
        (tmp_path / "c/replica-2/replica.toml").write_text(f'id = 2\nlisten_peer = "127.0.0.1:{port}"\n')
        result = bft("cluster", "up", tmp_path / "c", "--replica", "2")
    assert result.code == ExitCode.ENVIRONMENT
    *tail, last = result.err.splitlines()
    assert last.startswith(f"error: replica 2 stopped: peer port 127.0.0.1:{port} is in use")
    assert not any("is in use" in line for line in tail)


@pytest.mark.parametrize(
    "command",
    [
        ("cluster", "up", "c", "--timeout", "nan"),
        ("cluster", "down", "c", "--grace", "nan"),
        ("bench", "run", "--duration", "nan"),
        ("sim", "--budget", "nan"),
    ],
)
def test_a_nan_duration_produces_a_one_line_error(bft, command):
    assert_one_line(bft(*command), ExitCode.USAGE, "nan is not a number")


def test_a_replica_on_another_machine_cannot_be_started_locally(bft, cluster):
    shutil.rmtree(cluster / "replica-1")
    assert_one_line(
        bft("cluster", "up", cluster, "--replica", "1"), ExitCode.ENVIRONMENT, "replica 1 is not on this machine"
    )


@pytest.mark.parametrize(
    "behaviour", ["equivocate_split", "x=equivocate_split", "0=", "7=equivocate_split", "1=equivocat"]
)
def test_an_invalid_behaviour_is_rejected_before_any_replica_starts(bft, cluster, behaviour):
    result = bft("cluster", "up", cluster, "--behaviour", behaviour)
    assert_one_line(result, ExitCode.CONFIGURATION, behaviour.partition("=")[2] or behaviour)
    assert not list(cluster.glob("replica-*/replica.pid"))


def test_setting_a_behaviour_on_a_running_replica_fails_and_suggests_stopping_it(bft, cluster, monkeypatch):
    """A user starts the same cluster with one behaviour after the other."""
    monkeypatch.setattr(launcher, "find", lambda _: launcher.ReplicaProcess(1, 0))
    result = bft("cluster", "up", cluster, "--behaviour", "0=silent")
    assert_one_line(result, ExitCode.ENVIRONMENT, f"`bft cluster down {cluster} --replica 0`")


# --- a stopped cluster


def test_status_reports_no_progress_for_a_stopped_cluster(bft, cluster):
    result = bft("cluster", "status", cluster, "--json")
    assert result.code == ExitCode.UNAVAILABLE
    document = json.loads(result.out)
    assert document["progress"] is False
    assert document["summary"] == "makes no progress: 0 of 4 replicas answer, but 3 are required"
    wanted = (
        "id",
        "address",
        "pid",
        "reachable",
        "view",
        "primary",
        "last_executed",
        "stable_checkpoint",
        "state_root",
    )
    assert [replica["id"] for replica in document["replicas"]] == [0, 1, 2, 3]
    assert all(key in replica for replica in document["replicas"] for key in wanted)
    assert not any(replica["reachable"] for replica in document["replicas"])


@pytest.mark.parametrize(
    ("command", "row", "columns"), [(("cluster", "status"), "no answer", 90), (("ca", "show"), "replica 0", 80)]
)
def test_status_and_certificate_tables_fit_in_a_terminal(bft, cluster, command, row, columns):
    table, _, _ = bft(*command, cluster).out.partition("\ncluster ")
    assert row in table
    assert max(map(len, table.splitlines())) <= columns


def test_backing_up_a_stopped_cluster_reports_the_connection_errors(bft, cluster, tmp_path):
    result = bft("backup", cluster, "--no-fresh", "--out", tmp_path / "backup")
    assert_one_line(result, ExitCode.UNAVAILABLE, "replicas 0, 1, 2, 3: Connection refused")


def test_the_status_names_every_replica_that_does_not_answer(bft, cluster):
    out = bft("cluster", "status", cluster).out
    assert all(f"replica {replica} does not answer at 127.0.0.1" in out for replica in range(4))


def test_doctor_reports_a_port_still_held_by_a_removed_cluster(bft, cluster, monkeypatch):
    monkeypatch.setattr(observation, "fetch_json", lambda *_: {"id": 2, "cluster": "removed", "epoch": 0, "pid": 559})
    out = bft("doctor", cluster).out
    assert "replica 2 does not answer at 127.0.0.1:203: the address is in use by replica 2 of cluster removed" in out


def test_doctor_reports_an_address_held_by_a_replica_of_the_next_epoch(bft, cluster, monkeypatch):
    """Other replicas may have the same addresses, and the same cluster id."""
    name = load_cluster(cluster).cluster
    monkeypatch.setattr(observation, "fetch_json", lambda *_: {"id": 2, "cluster": name, "epoch": 1, "pid": 559})
    assert f"replica 2 of epoch 1 of cluster {name}, process 559" in bft("doctor", cluster).out


@pytest.mark.parametrize(
    ("arguments", "flag", "noted"),
    [
        ("'--enable-shared'", "-fprofile-use", True),
        ("'--enable-optimizations' '--with-lto'", "-fprofile-use", False),
        ("'--enable-shared'", "", False),  # Debian's build is optimised, but its settings do not show it
    ],
)
def test_doctor_notes_an_unoptimised_python_build(bft, cluster, monkeypatch, arguments, flag, noted):
    build = {"CONFIG_ARGS": arguments, "PGO_PROF_USE_FLAG": flag}
    monkeypatch.setattr(sysconfig, "get_config_vars", lambda: build)
    assert ("was built without optimisation" in bft("doctor", cluster).out) == noted


def test_doctor_notes_a_missing_msgpack_c_extension(bft, cluster, monkeypatch):
    monkeypatch.setattr(msgpack, "Packer", msgpack.fallback.Packer)
    notes = json.loads(bft("doctor", cluster, "--json").out)["notes"]
    assert any(note.startswith("msgpack is running without its C extension") for note in notes)


def test_doctor_notes_a_missing_crc32c_extension(bft, cluster, monkeypatch):
    monkeypatch.setattr(google_crc32c, "implementation", "python")
    assert "google-crc32c is running without its C extension" in bft("doctor", cluster).out


def test_a_client_timeout_error_suggests_running_doctor(bft, cluster):
    result = bft("kv", "get", "x", "--timeout", "0.05", "--cluster", cluster)  # too short for a progress message
    assert_one_line(result, ExitCode.UNAVAILABLE, f"`bft doctor {cluster}`")


def test_doctor_detects_a_replica_suspended_by_a_signal(bft, cluster, tmp_path, monkeypatch):
    """The replica does not respond, and its log shows nothing unusual."""
    directory = cluster / "replica-1"
    (tmp_path / "sleeper.py").write_text("import time; time.sleep(60)")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    launch = launcher.start(directory, "sleeper")
    try:
        os.kill(launch.process.pid, signal.SIGSTOP)
        os.waitid(os.P_PID, launch.process.pid, os.WSTOPPED | os.WNOWAIT)
        assert (
            f"replica 1 was stopped by a signal; resume it with `kill -CONT {launch.process.pid}`"
            in bft("doctor", cluster).out
        )
    finally:
        os.kill(launch.process.pid, signal.SIGCONT)
        launcher.stop([directory], grace_s=5.0)


def test_doctor_shows_why_a_replica_stopped_or_how_to_restart_it(bft, cluster):
    """After `kill -9` or a power loss, the log shows nothing unusual."""
    (cluster / "replica-1" / "replica.log").write_text('{"event": "view entered"}\n')
    (cluster / "replica-2" / "replica.log").write_text("error: the disk is full\n")
    out = bft("doctor", cluster).out
    assert "replica 1 is not running; the last line" in out
    assert f"; start it with `bft cluster up {cluster} --replica 1`" in out
    assert "replica 2 is not running; the last line of its log: the disk is full" in out


def test_cluster_down_succeeds_when_nothing_is_running(bft, cluster):
    result = bft("cluster", "down", cluster)
    assert result.code == ExitCode.OK
    assert "no replicas are running" in result.out


def test_cluster_down_reports_untracked_replicas_that_still_respond(bft, cluster, monkeypatch):
    """This happens when the directory is copied to another disk and the original is removed."""
    config = load_cluster(cluster)
    status = {
        "id": 2, "cluster": config.cluster, "epoch": 0, "pid": 559, "view": 0, "primary": 0, "active": True,
        "last_executed": 0, "stable_checkpoint": {"seq": 0, "root": ""}, "state_root": "", "obstacle": None,
        "settings": {},
    }  # fmt: skip
    monkeypatch.setattr(observation, "fetch_json", lambda *_: status)
    result = bft("cluster", "down", cluster)
    assert result.code == ExitCode.FAILED
    assert result.out.startswith("replica 2 still answers at 127.0.0.1:203: process 559 ")
    assert "no replicas are running" not in result.out


LOGGED = {"view": 2, "event": "new view", "level": "info", "timestamp": "2026-03-01T12:30:00.123456Z"}


@pytest.fixture
def terminal(monkeypatch):
    monkeypatch.setattr("bft.cli.cluster.sys", SimpleNamespace(stdout=SimpleNamespace(isatty=lambda: True)))


def test_piped_logs_are_json_lines_marked_with_their_replica(bft, cluster):
    (cluster / "replica-1" / "replica.log").write_text(f"old\n{json.dumps(LOGGED | {'replica': 3})}\nKilled\n")
    lines = bft("cluster", "logs", cluster, "--lines", "2").out.splitlines()
    assert list(map(json.loads, lines)) == [LOGGED | {"replica": 1}, {"event": "Killed", "replica": 1}]


@pytest.mark.parametrize(("options", "expected"), [((), 300), (("--lines", "200"), 200), (("--lines", "0"), 0)])
def test_piped_logs_are_as_long_as_requested_and_otherwise_complete(bft, cluster, options, expected):
    (cluster / "replica-1" / "replica.log").write_text(f"{'x' * 1000}\n" * 300)
    assert len(bft("cluster", "logs", cluster, *options).out.splitlines()) == expected


@pytest.mark.usefixtures("terminal")
def test_a_terminal_shows_only_recent_logs_and_says_so(bft, cluster):
    (cluster / "replica-1" / "replica.log").write_text("line\n" * 30)
    result = bft("cluster", "logs", cluster)
    assert len(result.out.splitlines()) == 20
    assert "the last 20 lines" in result.err


@pytest.mark.usefixtures("terminal")
def test_logs_are_text_on_a_terminal(bft, cluster):
    (cluster / "replica-1" / "replica.log").write_text(json.dumps(LOGGED | {"exception": "one\ntwo"}) + "\n[7]\n")
    assert bft("cluster", "logs", cluster).out.splitlines() == [
        "1 | 2026-03-01 12:30:00.123 info    new view  view=2",
        "1 |     one",
        "1 |     two",
        "1 | [7]",
    ]


@pytest.mark.usefixtures("terminal")
def test_the_json_option_forces_json_logs_on_a_terminal(bft, cluster):
    (cluster / "replica-1" / "replica.log").write_text(json.dumps(LOGGED) + "\n")
    assert json.loads(bft("cluster", "logs", cluster, "--json").out) == LOGGED | {"replica": 1}


@pytest.mark.usefixtures("terminal")
@pytest.mark.parametrize("line", ["\x1b]0;owned\x07", json.dumps({"event": "", "\x1b]0;owned\x07": "\x1b[2J"})])
def test_terminal_control_codes_in_log_fields_are_escaped(bft, cluster, line):
    (cluster / "replica-1" / "replica.log").write_text(line + "\n")
    assert "\\x1b]0;owned" in (out := bft("cluster", "logs", cluster).out)
    assert "\x1b" not in out


@pytest.mark.usefixtures("terminal")
def test_logs_and_doctor_escape_terminal_control_codes_from_log_files(bft, cluster):
    """A compromised replica can log anything."""
    (cluster / "replica-1" / "replica.log").write_text("\x1b]0;owned\x07\n")
    for command in (("cluster", "logs"), ("doctor",)):
        assert "\\x1b]0;owned" in (out := bft(*command, cluster).out)
        assert "\x1b" not in out


def test_the_start_script_prints_a_one_line_error_for_a_missing_directory(tmp_path):
    script = ROOT / "deploy" / "replica.sh"
    done = subprocess.run([script, tmp_path], capture_output=True, text=True, check=False)
    assert done.returncode == ExitCode.ENVIRONMENT
    assert done.stderr.startswith("error: ")
    assert done.stderr.count("\n") == 1
