"""`bft kv lock` stops the child process before another client can acquire the lock."""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.helpers.nodes.cluster import add_client, make_cluster
from tests.helpers.processes.cluster import WAITING
from tests.helpers.repository import ROOT
from tests.integration.sdk_clients import cluster_on_a_thread

pytestmark = pytest.mark.e2e

SLEEPER = "sleep 100 & echo $!; wait"


@pytest.fixture
def cluster(tmp_path: Path) -> Path:
    make_cluster(tmp_path, durability="memory")
    add_client(tmp_path, "default")
    return tmp_path


def start(cluster: Path, *arguments: str) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "bft.cli.main", "kv", *arguments]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "BFT_CLUSTER": str(cluster)}
    return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def code_of(cluster: Path, *arguments: str) -> int:
    with start(cluster, *arguments) as command:
        command.communicate(timeout=60)
        return command.returncode


def ends(process: int) -> bool:
    """Whether the process, which is not a child of the test, exits soon."""
    for _ in range(600):
        try:
            if Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[0] == "Z":
                return True
        except FileNotFoundError:
            return True
        time.sleep(0.05)
    return False


def test_the_command_receives_a_token_and_its_exit_code_is_propagated(cluster):
    with cluster_on_a_thread(cluster):
        with start(cluster, "lock", "l", "--", "sh", "-c", 'echo "$BFT_LOCK_TOKEN"; exit 3') as locked:
            told, errors = locked.communicate(timeout=60)
        assert (locked.returncode, WAITING.sub("", errors)) == (3, "")
        assert int(told) > 0
        assert code_of(cluster, "holder", "l") == 1


def test_terminating_the_command_stops_its_children_and_releases_the_lock(cluster):
    with cluster_on_a_thread(cluster):
        with start(cluster, "lock", "l", "--", "sh", "-c", SLEEPER) as locked:
            assert locked.stdout is not None
            sleeper = int(locked.stdout.readline())
            assert code_of(cluster, "lock", "l", "--wait", "0.2", "--", "true") == 1
            locked.send_signal(signal.SIGTERM)
            assert locked.wait(60) == 128 + signal.SIGTERM
        assert ends(sleeper)
        assert code_of(cluster, "lock", "l", "--wait", "5", "--", "true") == 0


@pytest.mark.slow
@pytest.mark.parametrize("ending", [signal.SIGQUIT, signal.SIGKILL, signal.SIGSTOP], ids=lambda each: each.name)
def test_signalling_the_holder_never_leaves_a_child_running_under_the_next_holder(cluster, ending):
    stubborn = "trap '' TERM; setsid sleep 100 & echo $!; wait"
    with cluster_on_a_thread(cluster), start(cluster, "lock", "l", "--ttl", "5", "--", "sh", "-c", stubborn) as locked:
        assert locked.stdout is not None
        try:
            sleeper = int(locked.stdout.readline())
            locked.send_signal(ending)
            assert code_of(cluster, "lock", "l", "--", "test", "!", "-e", f"/proc/{sleeper}") == 0
        finally:
            locked.kill()


def test_losing_the_cluster_kills_the_command_and_its_children(cluster):
    with ExitStack() as running:
        running.enter_context(cluster_on_a_thread(cluster))
        with start(cluster, "lock", "l", "--ttl", "2", "--", "sh", "-c", SLEEPER) as locked:
            assert locked.stdout is not None
            sleeper = int(locked.stdout.readline())
            running.close()
            _, errors = locked.communicate(timeout=60)
        assert locked.returncode == 1
        assert "was not renewed in time" in errors
        assert ends(sleeper)
