"""A third-party witness cosigns the archives of a real cluster, and refuses a fork.  `make witness` runs this."""

import os
import shutil
import socket
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from bft import sync
from bft.errors import ExitCode
from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import ProcessCluster, set_protocol, wait_until

WITNESS = os.environ.get("WITNESS", "")
pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.skipif(not WITNESS, reason="run `make witness`")]


def is_listening(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


def write(cluster: ProcessCluster, value: str, count: int) -> None:
    with sync.connect(cluster.directory, timeout=120) as client:
        for _ in range(count):
            client.put("owner", value)


def test_two_auditors_that_require_one_witness_cannot_be_shown_two_histories(
    cluster: ProcessCluster, tmp_path: Path
) -> None:
    environment = os.environ | {"AICS_WITNESS_CONFIG": str(tmp_path / "witness.json")}

    def configure(*words: str) -> str:
        return subprocess.run([WITNESS, *words], env=environment, check=True, capture_output=True, text=True).stdout

    def journal(command: str, archive: str, *words: str, code: int = 0) -> str:
        return cluster.bft("journal", command, tmp_path / archive, "--cluster", cluster.directory, *words, code=code)

    set_protocol(cluster, checkpoint_interval=4, window=8, request_timeout_ms=20_000)
    cluster.up()
    key = next(word for word in configure("init", "--name", "witness.example").split() if word.count("+") >= 2)
    write(cluster, "nobody", 1)
    for archive in ("one", "other"):
        journal("sync", archive, "--fresh")
        own = (tmp_path / archive / "public/archive.vkey").read_text().strip()
        configure("add-log", "--origin", own.partition("+")[0], "--vkey", own)
    cluster.bft("cluster", "down", cluster.directory)
    shutil.copytree(cluster.directory, tmp_path / "fork")

    port = free_base_port(1)
    cosigned = "--fresh", "--witness", key, f"http://127.0.0.1:{port}"
    with subprocess.Popen([WITNESS, "serve", "--listen", f"127.0.0.1:{port}"], env=environment) as witness:
        try:
            wait_until(lambda: is_listening(port))
            cluster.up()
            for _ in range(2):
                write(cluster, "alice", 3)
                journal("sync", "one", *cosigned)
            assert "cosigned by witness.example" in journal("verify", "one", "--witness", key)

            cluster.bft("cluster", "down", cluster.directory)
            shutil.rmtree(cluster.directory)
            (tmp_path / "fork").rename(cluster.directory)
            cluster.up()
            write(cluster, "mallory", 40)
            assert "has cosigned a different history" in journal("sync", "other", *cosigned, code=ExitCode.VERIFICATION)
        finally:
            witness.terminate()
    journal("verify", "other")
    assert "has not cosigned" in journal("verify", "other", "--witness", key, code=ExitCode.VERIFICATION)
    theirs = str(tmp_path / "one/public/checkpoint")
    assert "two histories" in journal("verify", "other", "--checkpoint", theirs, code=ExitCode.VERIFICATION)
