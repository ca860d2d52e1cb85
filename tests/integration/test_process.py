"""Replicas as processes: start, stop and exit codes."""

import asyncio
import json
import signal
import subprocess
import sys
import urllib.request
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from bft.common.config import ClusterConfig
from bft.errors import ExitCode
from bft.kv import encode_put
from bft.protocol.rules.versions import NEWEST
from tests.helpers.nodes.cluster import RawClient, make_cluster
from tests.helpers.repository import ROOT

pytestmark = pytest.mark.e2e

TIMEOUT_S = 30


def launch(directory: Path, replica: int) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "bft.replica", str(directory / f"replica-{replica}")]
    return subprocess.Popen(command, cwd=ROOT, stderr=subprocess.PIPE, text=True)


def get(cluster: ClusterConfig, replica: int, path: str) -> str:
    with urllib.request.urlopen(f"http://{cluster.replicas[replica].admin}{path}", timeout=TIMEOUT_S) as response:
        text: str = response.read().decode()
        return text


async def status(cluster: ClusterConfig, replica: int) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(await asyncio.to_thread(get, cluster, replica, "/status"))
    return found


async def until_connected(cluster: ClusterConfig, replicas: list[int]) -> None:
    """Wait until all the given replicas are connected in both directions."""
    async with asyncio.timeout(TIMEOUT_S):
        for replica in replicas:
            while True:
                try:
                    found = await status(cluster, replica)
                    if all(peer["connected"] for peer in found["peers"] if peer["id"] in replicas):
                        break
                except OSError:
                    pass
                await asyncio.sleep(0.05)


@asynccontextmanager
async def cluster_of_processes(directory: Path, cluster: ClusterConfig) -> AsyncIterator[list[subprocess.Popen[str]]]:
    replicas = range(len(cluster.replicas))
    processes = [launch(directory, replica) for replica in replicas]
    try:
        await until_connected(cluster, list(replicas))
        yield processes
    finally:
        for process in processes:
            if process.poll() is None:
                process.kill()
        for process in processes:
            process.communicate()


async def stop(process: subprocess.Popen[str], number: int = signal.SIGTERM) -> tuple[int, str]:
    """Stop the process, and return its exit code and standard error."""
    process.send_signal(number)
    _, said = await asyncio.to_thread(process.communicate, timeout=TIMEOUT_S)
    return process.returncode, said


def fail_to_start(directory: Path, replica: int = 0) -> tuple[int, list[str]]:
    process = launch(directory, replica)
    _, said = process.communicate(timeout=TIMEOUT_S)
    return process.returncode, [line for line in said.splitlines() if line.startswith("error: ")]


NAMES = """
from bft.service import StateMachine
from tests.helpers import library

class Names(StateMachine):
    def apply(self, ctx, operation):
        ctx.store.put(operation, library.getenv("UNICODE").encode())
        return b""
"""


async def test_a_replica_refuses_to_start_if_changed_settings_alter_its_wal_replay(tmp_path, monkeypatch):
    (tmp_path / "names.py").write_text(NAMES)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("UNICODE", "14")
    cluster = make_cluster(tmp_path, 1, service="names:Names")
    async with cluster_of_processes(tmp_path, cluster) as (process,):
        async with RawClient(tmp_path, cluster) as client:
            await client.register()
            await client.call(b"anna")
        before = await status(cluster, 0)
        assert (await stop(process))[0] == ExitCode.OK

    monkeypatch.setenv("UNICODE", "15")
    code, (said,) = fail_to_start(tmp_path)
    assert code == ExitCode.SERVICE
    assert "[service_options] or a library has changed" in said

    monkeypatch.setenv("UNICODE", "14")
    async with cluster_of_processes(tmp_path, cluster):
        assert (await status(cluster, 0))["state_root"] == before["state_root"]


async def test_four_processes_serve_survive_a_kill_of_the_primary_and_stop_cleanly(tmp_path):
    cluster = make_cluster(tmp_path, request_timeout_ns=500_000_000, view_change_timeout_ns=500_000_000)
    async with cluster_of_processes(tmp_path, cluster) as processes:
        async with RawClient(tmp_path, cluster) as client:
            await client.register()
            await client.call(encode_put(b"before", b"1"))
            processes[0].kill()
            await client.call(encode_put(b"after", b"2"))
            assert await client.value_of(b"before") == b"1"
        found = await status(cluster, 1)
        assert found["view"] >= 1
        assert found["primary"] == found["view"] % 4
        assert found["pid"] == processes[1].pid
        assert "bft_executed_operations_total" in await asyncio.to_thread(get, cluster, 1, "/metrics")
        assert json.loads(await asyncio.to_thread(get, cluster, 1, "/healthz")) == {"status": "ok"}
        for process, number in zip(processes[1:], (signal.SIGTERM, signal.SIGINT, signal.SIGTERM), strict=True):
            code, said = await stop(process, number)
            assert code == ExitCode.OK, said
            assert "Traceback" not in said


async def test_a_replica_survives_a_closed_terminal_and_log_rotation(tmp_path):
    """Both send SIGHUP, which by default ends a process silently, as if nothing were wrong."""
    cluster = make_cluster(tmp_path)
    process = launch(tmp_path, 0)
    try:
        await until_connected(cluster, [0])
        process.send_signal(signal.SIGHUP)
        assert (await stop(process))[0] == ExitCode.OK  # the exit code after SIGTERM
    finally:
        process.kill()


def test_an_unwritable_log_affects_neither_serving_nor_the_exit_code(tmp_path):
    cluster = make_cluster(tmp_path)
    command = [sys.executable, "-m", "bft.replica", str(tmp_path / "replica-0")]
    with Path("/dev/full").open("w") as full, subprocess.Popen(command, cwd=ROOT, stderr=full) as process:
        try:
            asyncio.run(until_connected(cluster, [0]))
            assert subprocess.call(command, cwd=ROOT, stderr=full, timeout=TIMEOUT_S) == ExitCode.ENVIRONMENT
            process.terminate()
            assert process.wait(TIMEOUT_S) == ExitCode.OK
        finally:
            process.kill()


async def test_a_second_process_on_one_directory_is_refused(tmp_path):
    cluster = make_cluster(tmp_path, 1)
    async with cluster_of_processes(tmp_path, cluster):
        code, (line,) = await asyncio.to_thread(fail_to_start, tmp_path)
    assert code == ExitCode.ENVIRONMENT
    assert "in use by process" in line


def edit(path: Path, old: str, new: str) -> None:
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new, 1))


def break_key(home: Path) -> None:
    edit(home / "replica.toml", "id = 0", 'id = 0\nlog_levle = "info"')


def break_service(home: Path) -> None:
    edit(home / "cluster.toml", "kv:KeyValue", "kv:Nothing")


def swap_certificate(home: Path) -> None:
    (home / "replica.crt").write_bytes((home.parent / "clients" / "test" / "client.crt").read_bytes())


def break_certificate(home: Path) -> None:
    (home / "replica.crt").unlink()


def break_key_mode(home: Path) -> None:
    (home / "replica.key").chmod(0o644)


def break_cluster(home: Path) -> None:
    edit(home / "replica.toml", "id = 0", "id = 1")


def upgrade_cluster(home: Path) -> None:
    edit(home / "cluster.toml", f'execution = "{NEWEST}.1"', 'execution = "99.1"')


def damage_data(home: Path) -> None:
    (home / "data" / "base-0000000001").write_bytes(b"bft-log\0" + b"\xff" * 5000)


@pytest.mark.parametrize(
    ("break_it", "code", "says"),
    [
        (break_key, ExitCode.CONFIGURATION, 'unknown key "log_levle"; did you mean "log_level"?'),
        (break_service, ExitCode.CONFIGURATION, "no attribute Nothing"),
        (swap_certificate, ExitCode.CONFIGURATION, "expected the role replica, got client"),
        (break_key_mode, ExitCode.CONFIGURATION, "run chmod 600"),
        (break_cluster, ExitCode.CONFIGURATION, "cluster.toml pins for replica 1"),
        (break_certificate, ExitCode.ENVIRONMENT, "replica.crt: No such file or directory"),
        (upgrade_cluster, ExitCode.OUTDATED, f"only supports up to {NEWEST}.1; install a newer bft"),
        (damage_data, ExitCode.DATA_DIRECTORY, "damaged at byte 0: not a WAL file, or its header"),
    ],
    ids=lambda value: value.__name__ if callable(value) else None,
)
def test_a_replica_that_cannot_start_says_why_in_one_line(tmp_path, break_it, code, says):
    make_cluster(tmp_path)
    break_it(tmp_path / "replica-0")
    found, lines = fail_to_start(tmp_path)
    assert found == code
    assert len(lines) == 1
    assert says in lines[0]


@pytest.mark.parametrize("port", ["peer", "client", "admin"])
def test_a_port_in_use_causes_a_one_line_error(tmp_path, port):
    import socket

    cluster = make_cluster(tmp_path)
    address = getattr(cluster.replicas[0], port)
    with socket.create_server((address.host, address.port)):
        code, lines = fail_to_start(tmp_path)
    assert code == ExitCode.ENVIRONMENT
    (line,) = lines
    assert f"{port} port {address} is in use" in line
    assert f"listen_{port}" in line


def test_a_missing_directory_causes_a_one_line_error(tmp_path):
    code, (line,) = fail_to_start(tmp_path)
    assert code == ExitCode.ENVIRONMENT
    assert "replica.toml: No such file" in line
