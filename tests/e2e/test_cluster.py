"""Real replica processes, managed through the command line and the SDK.

These tests do not measure speed: each waits for the expected outcome, limited only by its own timeout.
"""

import asyncio
import contextlib
import json
import os
import signal
import socket
import ssl
import subprocess
import sys
from pathlib import Path

import pytest

from bft.client import connect
from bft.common.codec import FIRST_WIRE_VERSION, Hello, alpn_protocols, encode_frame
from bft.common.config import load_cluster
from bft.common.config.first_values import first_values
from bft.errors import ExitCode
from bft.ops.machines import launcher
from bft_crypto import tls
from bft_crypto.certificates import Certificate, Role
from tests.helpers.processes.cluster import (
    ENVIRONMENT,
    ProcessCluster,
    kill,
    load,
    make_patient,
    primary_of,
    read_back,
    wait_until,
)
from tests.helpers.processes.fixtures import one_replica
from tests.helpers.repository import ROOT

pytestmark = pytest.mark.e2e

FOUR_GIB_HEADER = b"\xff\xff\xff\xff%c\x20" % FIRST_WIRE_VERSION
GARBAGE = b"\x00\x00\x00\x10%c\x20" % FIRST_WIRE_VERSION + b"\xc1" * 14


# --- a day in the life


def test_a_cluster_starts_serves_requests_and_stops(cluster: ProcessCluster) -> None:
    where = ("--cluster", cluster.directory)
    make_patient(cluster)
    assert "makes progress" in cluster.up()
    assert cluster.bft("kv", "put", "greeting", "hello", *where).startswith("revision")
    assert cluster.bft("kv", "get", "greeting", *where) == "hello"
    cluster.bft("kv", "cas", "greeting", "--expect", "hello", "--new", "goodbye", *where)
    cluster.bft("kv", "cas", "greeting", "--expect", "hello", "--new", "never", *where, code=ExitCode.FAILED)
    assert cluster.bft("kv", "range", *where) == "greeting\tgoodbye\n"
    cluster.bft("kv", "del", "greeting", *where)
    cluster.bft("kv", "get", "greeting", *where, code=ExitCode.FAILED)
    status = cluster.status()
    assert status["progress"]
    assert [replica["pid"] for replica in status["replicas"]] == [cluster.pid(i) for i in range(4)]
    assert {(replica["reachable"], replica["view"], replica["primary"]) for replica in status["replicas"]} == {
        (True, 0, 0)
    }
    processes = [launcher.find(cluster.replica(i)) for i in range(4)]
    assert cluster.bft("cluster", "down", cluster.directory).count("stopped") == 4
    assert not any(launcher.is_replica(process, cluster.replica(i)) for i, process in enumerate(processes) if process)
    assert cluster.status()["reachable"] == 0


@one_replica
def test_the_key_value_commands_work_as_documented(running: ProcessCluster) -> None:
    where = ("--cluster", running.directory)
    running.bft("kv", "put", "user/ada", "1", "--ttl", "60", *where)
    running.bft("kv", "put", "user/bob", "\x1b[2J", *where)
    page = json.loads(running.bft("kv", "range", "--prefix", "user/", "--limit", "1", "--json", *where))
    assert ([item["key"] for item in page["items"]], page["next"]) == (["user/ada"], "user/bob")
    assert page["items"][0]["expires_ns"] > 0
    swap = ("kv", "txn", "--if", "value user/ada == 1", "--then", "put user/ada '2 3'", "--else", "get user/ada")
    done = json.loads(running.bft(*swap, "--json", *where))
    assert done["results"] == [{"revision": done["revision"]}]
    assert "2 3" in running.bft(*swap, *where, code=ExitCode.FAILED)
    watched = running.bft("kv", "watch", "user/", "--since", str(page["revision"]), "--count", "2", *where)
    kinds = [line.split("\t")[1:] for line in watched.splitlines()]
    assert kinds == [["put", "user/bob", "\x1b[2J"], ["put", "user/ada", "2 3"]]  # a pipe gets the exact bytes
    change = json.loads(running.bft("kv", "watch", "user/", "--since", "1", "--count", "1", "--json", *where))
    (event,) = change["events"]
    assert (event["kind"], event["key"], event["version"]) == ("put", "user/ada", 1)
    assert json.loads(running.bft("kv", "status", "--json", *where))["revision"] == done["revision"]
    lease = running.bft("kv", "lease", "grant", "60", *where).strip()
    for key in ("worker/1", "worker/2"):
        running.bft("kv", "put", key, "", "--lease", lease, *where)
    assert running.bft("kv", "lease", "status", lease, *where).splitlines()[1:] == ["worker/1", "worker/2"]
    assert running.bft("kv", "lease", "renew", lease, *where) == "lasts 60 s from now\n"
    assert running.bft("kv", "del", "--prefix", "worker/1", *where) == "deleted keys: 1\n"
    assert running.bft("kv", "lease", "list", *where).split() == [lease]
    assert running.bft("kv", "lease", "revoke", lease, *where) == "revoked, keys removed: 1\n"
    assert running.bft("call", "--hex", "9203c408757365722f626f62", "--print-hex", *where).startswith("92c3")
    assert "result_base64" in running.bft("call", "--hex", "9108", "--json", *where)
    too_large = running.directory / "too-large"
    too_large.write_bytes(bytes(2 << 20))
    assert "at most" in running.bft("call", "--file", too_large, *where, code=ExitCode.USAGE)
    for branch in ("put x 1 ttl=-1", "put x 1 ttl=nan"):
        assert "expected a duration" in running.bft("kv", "txn", "--then", branch, *where, code=ExitCode.USAGE)
    never = ("kv", "txn", "--if", f"mod x == {1 << 64}", "--then", "get x")
    assert "64 bits" in running.bft(*never, *where, code=ExitCode.USAGE)
    history = running.directory / "history.receipt"
    running.bft("call", "--hex", "940701c400c0", "--json", "--receipt", history, *where)
    assert "events(since=1" in running.bft("receipt", "verify", history, *where)
    assert "bad_operation: the request is not a valid operation" in running.bft(
        "call", "nonsense", *where, code=ExitCode.FAILED
    )


def test_a_binary_key_is_base64_encoded_in_all_json_output(shared: ProcessCluster) -> None:
    key, where = os.fsdecode(b"\xff"), ("--json", "--cluster", shared.directory)
    swap = ("kv", "cas", key, "--expect", "1", "--new", "2")
    for command in (("kv", "put", key, "1"), swap, ("kv", "get", key), ("kv", "del", key)):
        assert json.loads(shared.bft(*command, *where))["key_base64"] == "/w=="


def test_a_value_put_from_a_file_is_read_back_unchanged(shared: ProcessCluster) -> None:
    value = "a line\nand no end of one"
    shared.bft("kv", "put", "file", value, "--cluster", shared.directory)
    assert shared.bft("kv", "get", "file", "--cluster", shared.directory) == value


def test_a_transaction_prints_plain_lines_without_a_terminal(shared: ProcessCluster) -> None:
    txn = ("kv", "txn", "--then", "put plain line", "--then", "get plain", "--cluster", shared.directory)
    first, second = shared.bft(*txn).splitlines()
    assert first.startswith("put plain line\trevision ")
    assert second == "get plain\tline"


@pytest.mark.slow
def test_cluster_up_starts_only_the_stopped_replicas(running: ProcessCluster) -> None:
    before = [running.pid(i) for i in range(4)]
    kill(running, 2)
    out = running.up()
    after = [running.pid(i) for i in range(4)]
    assert out.count("is already running") == 3
    assert after[2] != before[2]
    assert [after[i] for i in (0, 1, 3)] == [before[i] for i in (0, 1, 3)]


@one_replica
def test_cluster_up_does_not_mistake_another_process_for_its_replica(running: ProcessCluster) -> None:
    pid_file = running.replica(0) / launcher.PID_FILE
    known = pid_file.read_bytes()
    pid_file.unlink()
    try:
        said = running.bft("cluster", "up", running.directory, "--replica", "0", code=ExitCode.ENVIRONMENT)
    finally:
        pid_file.write_bytes(known)  # so that the cluster is stopped
    assert f"in use by process {running.pid(0)}" in said


def test_the_start_script_runs_one_replica(cluster: ProcessCluster) -> None:
    environment = ENVIRONMENT | {"BFT": str(cluster.directory / "bft")}
    (cluster.directory / "bft").write_text(f'#!/bin/sh\nexec {sys.executable} -m bft.cli.main "$@"\n')
    (cluster.directory / "bft").chmod(0o700)
    command = [ROOT / "deploy" / "replica.sh", cluster.replica(1)]
    with subprocess.Popen(command, env=environment, stderr=subprocess.DEVNULL) as process:
        wait_until(lambda: cluster.status()["replicas"][1]["reachable"])
        assert cluster.status()["replicas"][1]["pid"] == process.pid
        process.send_signal(signal.SIGTERM)
        assert process.wait(timeout=30) == ExitCode.OK


# --- kill -9 under load


async def test_killing_a_backup_and_then_the_primary_fails_no_call_and_both_catch_up(running: ProcessCluster) -> None:
    async with connect(running.directory, timeout=60.0) as client:
        async with load(client) as work:
            for after_primary in (3, 0):
                await work.grows(by=100)
                victim = (await asyncio.to_thread(primary_of, running) + after_primary) % 4
                kill(running, victim)
                await work.grows(by=200)
                await asyncio.to_thread(wait_until, lambda: running.status()["progress"])
                replicas = running.status()["replicas"]
                assert not replicas[victim]["reachable"]
                assert victim not in [replica["primary"] for replica in replicas if replica["reachable"]]
                await asyncio.to_thread(running.up)
        held = await read_back(client)
    assert {key: held.get(key) for key in work.done} == work.done
    await asyncio.to_thread(wait_until, lambda: same_state(running))


@pytest.mark.slow
async def test_clients_keep_working_when_the_primary_is_suspended_and_resumed(running: ProcessCluster) -> None:
    """SIGSTOP makes a replica merely slow: the replica comes back and still acts as the primary."""
    async with connect(running.directory, timeout=60.0) as client, load(client) as work:
        await work.grows(by=100)
        pid = running.pid(await asyncio.to_thread(primary_of, running))
        os.kill(pid, signal.SIGSTOP)
        try:
            await work.grows(by=200)
        finally:
            os.kill(pid, signal.SIGCONT)
        await work.grows(by=100)
    await asyncio.to_thread(wait_until, lambda: same_state(running))


# --- bad input


def test_garbage_without_tls_is_counted_and_does_no_harm(shared: ProcessCluster) -> None:
    config = load_cluster(shared.directory)
    for address in (config.replicas[0].peer, config.replicas[0].client):
        for garbage in (GARBAGE, FOUR_GIB_HEADER, b"GET / HTTP/1.1\r\n\r\n"):
            with socket.create_connection((address.host, address.port)) as connection:
                connection.sendall(garbage)
                until_closed(connection)
    with socket.create_connection((config.replicas[0].admin.host, config.replicas[0].admin.port)) as connection:
        connection.sendall(b"\xff" * 10_000)
    wait_until(lambda: min(refused_handshakes(shared, "peer"), refused_handshakes(shared, "client")) >= 3)
    serves(shared)


@pytest.mark.parametrize("frame", [GARBAGE, FOUR_GIB_HEADER], ids=["garbage", "4 GiB"])
def test_a_bad_frame_from_a_certified_client_is_counted_and_harmless(shared: ProcessCluster, frame: bytes) -> None:
    config = load_cluster(shared.directory)
    config_dir = shared.directory / "clients" / "default"
    context = tls.client_context(
        certificate=config_dir / "client.crt", key=config_dir / "client.key", protocols=alpn_protocols()
    )
    hello = encode_frame(Hello(config.cluster, config.epoch, Role.CLIENT, "default"))
    address = config.replicas[0].client
    with (
        socket.create_connection((address.host, address.port)) as plain,
        context.wrap_socket(plain) as connection,
    ):
        connection.sendall(hello + frame)
        until_closed(connection)
    wait_until(lambda: counted(shared.status()["replicas"][0], "client"))
    serves(shared)


@pytest.mark.parametrize("frame", [GARBAGE, FOUR_GIB_HEADER], ids=["garbage", "4 GiB"])
def test_a_bad_frame_from_a_certified_replica_is_counted_and_harmless(shared: ProcessCluster, frame: bytes) -> None:
    config = load_cluster(shared.directory)
    config_dir = shared.replica(3)
    context = tls.client_context(
        certificate=config_dir / "replica.crt", key=config_dir / "replica.key", protocols=alpn_protocols()
    )
    name = Certificate.from_pem((config_dir / "replica.crt").read_bytes()).subject_identity.name
    hello = encode_frame(Hello(config.cluster, config.epoch, Role.REPLICA, name, first_values(config)))
    address = config.replicas[0].peer
    with (
        socket.create_connection((address.host, address.port)) as plain,
        context.wrap_socket(plain) as connection,
    ):
        connection.sendall(hello + frame)
        until_closed(connection)
    wait_until(lambda: counted(shared.status()["replicas"][0], "peer"))
    serves(shared)


def test_a_client_from_another_ca_fails_with_a_one_line_error(shared: ProcessCluster, tmp_path: Path) -> None:
    stranger = ProcessCluster(tmp_path / "stranger")
    stranger.bft("cluster", "init", stranger.directory, "--replicas", "4", "--name", "stranger")
    identity = stranger.directory / "clients" / "default"
    get = ("kv", "get", "x", "--cluster", shared.directory, "--as", identity, "--timeout", "3")
    text = shared.bft(*get, code=ExitCode.UNAVAILABLE)  # the client has to ask: the CA could be of a later epoch
    assert "is it for another cluster?" in text
    assert text.startswith("error: ")
    assert text.count("\n") == 1
    config = load_cluster(shared.directory)
    context = tls.client_context(
        certificate=identity / "client.crt", key=identity / "client.key", protocols=alpn_protocols()
    )
    address = config.replicas[0].client
    with (
        contextlib.suppress(OSError),
        socket.create_connection((address.host, address.port)) as plain,
        context.wrap_socket(plain) as connection,
    ):
        assert connection.recv(1) == b""
    wait_until(lambda: refused_handshakes(shared, "client") >= 1)
    serves(shared)


# --- the demo


def test_the_demo_succeeds_and_cleans_up(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "bft_deploy.demo", "--seconds", "2"]
    environment = ENVIRONMENT | {"TMPDIR": str(tmp_path)}
    done = subprocess.run(command, capture_output=True, text=True, check=False, env=environment)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "verdict" in done.stdout
    assert list(tmp_path.iterdir()) == []


# --- helpers


def until_closed(connection: socket.socket) -> None:
    """Read until the other end closes."""
    connection.settimeout(30.0)
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        while connection.recv(4096):
            pass


def refused_handshakes(cluster: ProcessCluster, port: str) -> int:
    return int(cluster.status()["replicas"][0]["refused_connections"][port].get("TLS handshake", 0))


def counted(replica: dict[str, dict[str, int]], port: str) -> bool:
    """Whether the replica reports a closed connection or a refused frame."""
    return bool(replica["invalid_frames"]) or bool(replica["closed_connections"][port])


def serves(cluster: ProcessCluster) -> None:
    where = ("--cluster", cluster.directory)
    cluster.bft("kv", "put", "still", "here", *where)
    assert cluster.bft("kv", "get", "still", *where) == "here"
    status = cluster.status()
    assert status["reachable"] == 4
    assert {replica["view"] for replica in status["replicas"]} == {0}


def same_state(cluster: ProcessCluster) -> bool:
    replicas = cluster.status()["replicas"]
    stands = {(replica["reachable"], replica["last_executed"], replica["state_root"]) for replica in replicas}
    return len(stands) == 1
