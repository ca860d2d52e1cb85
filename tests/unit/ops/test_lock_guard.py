"""The guard process of `bft kv lock` stops the command no matter what happens to the lock holder."""

import os
import select
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from bft.errors import ExitCode
from bft.ops.lock_guard import GuardedCommand, now_s
from tests.helpers.repository import ROOT

ENVIRONMENT = os.environ | {"PYTHONPATH": str(ROOT)}
KILLED = 128 + signal.SIGKILL


@pytest.fixture
def fifo(tmp_path: Path) -> Iterator[tuple[Path, int]]:
    """A named pipe and its read end, which reaches EOF once all writers have exited."""
    os.mkfifo(tmp_path / "fifo")
    reading = os.open(tmp_path / "fifo", os.O_RDONLY | os.O_NONBLOCK)
    yield tmp_path / "fifo", reading
    os.close(reading)


def running(fifo: tuple[Path, int], start: str) -> GuardedCommand:
    """A command with a child that holds the named pipe open."""
    path, reading = fifo
    guarded = GuardedCommand(["sh", "-c", f"{start} sh -c 'echo; exec sleep 100' > {path} & wait"], ENVIRONMENT)
    guarded.allow(now_s() + 100)
    select.select([reading], [], [], 60)
    assert os.read(reading, 1) == b"\n"
    return guarded


def test_a_detached_child_process_is_killed_when_the_lock_holder_dies(fifo):
    running(fifo, "setsid").kill()  # closes the pipe, as the holder's death does
    assert os.read(fifo[1], 1) == b""


def test_the_command_is_killed_if_its_deadline_is_not_extended(fifo):
    guarded = running(fifo, "setsid")
    guarded.allow(now_s() + 0.05)
    assert guarded.wait() == KILLED
    assert os.read(fifo[1], 1) == b""
    guarded.kill()


def test_the_kernel_kills_the_process_group_when_the_guard_is_killed(fifo):
    guarded = running(fifo, "")
    guarded._guard.kill()
    select.select([fifo[1]], [], [], 60)
    assert os.read(fifo[1], 1) == b""
    guarded.kill()


def test_a_nonexistent_command_is_reported_by_name(capfd):
    guarded = GuardedCommand(["no-such-command"], ENVIRONMENT)
    guarded.allow(now_s() + 100)
    assert guarded.wait() == ExitCode.ENVIRONMENT
    guarded.kill()
    assert capfd.readouterr().err == "error: no-such-command: No such file or directory\n"
