"""Real processes, but no replicas: the launcher starts a module that sleeps."""

import errno
import os
import resource
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from bft.ops.machines import launcher
from tests.helpers.processes.cluster import wait_until

SLEEPER = """
import os, resource, signal, socket, sys, time
if "--stubborn" in sys.argv:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
print("ready", flush=True)
if "--burdened" in sys.argv:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 20_000), most))
    for _ in range(min(most, 20_000) - 100):
        socket.socket(socket.AF_UNIX).detach()
    os._exit(4)
if "--fail" in sys.argv:
    sys.exit(4)
time.sleep(60)
"""


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    (tmp_path / "sleeper.py").write_text(SLEEPER)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    replica_dir = tmp_path / "replica-0"
    replica_dir.mkdir()
    yield replica_dir
    launcher.stop([replica_dir], grace_s=0.0)


def start(directory: Path, *arguments: str) -> launcher.Launch:
    launch = launcher.start(directory, "sleeper", arguments)
    wait_for_log(directory, "ready", launch.log_offset)
    return launch


def wait_for_log(directory: Path, line: str, since: int) -> None:
    wait_until(lambda: line in launcher.tail(directory / launcher.LOG_FILE, 10, since=since))


def test_a_started_process_is_found_again(directory):
    launch = start(directory)
    assert launcher.find(directory) == launch.process
    assert not launch.already_running


def test_starting_twice_leaves_the_first_process_alone(directory):
    first = start(directory)
    second = launcher.start(directory, "sleeper")
    assert second.already_running
    assert second.process == first.process


def test_a_started_process_has_a_session_of_its_own(directory):
    pid = start(directory).process.pid
    assert os.getsid(pid) == pid != os.getsid(0)


def test_a_started_process_blocks_no_signal(directory):
    pid = start(directory).process.pid
    assert "SigBlk:\t0000000000000000\n" in Path(f"/proc/{pid}/status").read_text()


def test_only_the_owner_may_read_the_log(directory):
    start(directory)
    assert (directory / launcher.LOG_FILE).stat().st_mode & 0o777 == 0o600


def test_a_started_process_imports_nothing_from_the_current_directory(directory, monkeypatch):
    (directory / "sleeper.py").write_text("print('impostor'); print('ready')")
    monkeypatch.chdir(directory)
    start(directory)
    assert launcher.tail(directory / launcher.LOG_FILE, 10) == ["ready"]


def test_a_started_process_does_not_inherit_the_parent_scripts_lock(directory):
    reading, lock = os.pipe()
    os.set_inheritable(lock, True)
    start(directory)
    os.close(lock)
    os.set_blocking(reading, False)
    assert os.read(reading, 1) == b""  # the end of the file: nobody holds the other side any more
    os.close(reading)


def test_a_script_that_lowered_its_limit_of_open_files_can_start_a_process(directory):
    """`exec 200>lock; ulimit -n 64; bft cluster up` used to fail with just "Bad file descriptor"."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    reading, writing = os.pipe()
    limit = 50 + max(int(each.name) for each in Path("/proc/self/fd").iterdir())
    lock = os.dup2(writing, limit + 100)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limits[1]))
        start(directory)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        assert os.get_inheritable(lock)  # as before
        for descriptor in (reading, writing, lock):
            os.close(descriptor)


def test_a_started_process_does_not_inherit_the_clients_cluster(directory, monkeypatch):
    monkeypatch.setenv("BFT_CLUSTER", "somewhere")
    pid = start(directory).process.pid
    assert b"BFT_CLUSTER=" not in Path(f"/proc/{pid}/environ").read_bytes()


def test_a_started_process_inherits_no_passphrase_and_no_pin(directory, monkeypatch):
    for variable in ("BFT_PASSPHRASE", "BFT_NEW_PASSPHRASE", "BFT_PIN"):
        monkeypatch.setenv(variable, "open sesame")
    pid = start(directory).process.pid
    assert b"open sesame" not in Path(f"/proc/{pid}/environ").read_bytes()


def test_stopping_a_process_removes_its_pid_file(directory):
    start(directory)
    assert launcher.stop([directory]) == {directory: False}
    assert launcher.find(directory) is None
    assert not (directory / launcher.PID_FILE).exists()


def test_a_process_that_ignores_sigterm_is_killed_after_the_grace_period(directory):
    start(directory, "--stubborn")
    assert launcher.stop([directory], grace_s=0.1) == {directory: True}
    assert launcher.find(directory) is None


def test_stopping_a_process_that_is_not_running_is_harmless(directory):
    assert launcher.stop([directory]) == {}


def test_a_process_is_found_in_its_moved_directory_and_not_in_a_copy(directory):
    process = start(directory).process
    moved = directory.rename(directory.with_name("moved"))
    copy = shutil.copytree(moved, directory.with_name("copy"))
    assert launcher.find(moved) == process
    assert launcher.find(copy) is None
    assert launcher.stop([moved]) == {moved: False}


def test_a_killed_process_can_be_started_again(directory):
    first = start(directory).process
    os.kill(first.pid, signal.SIGKILL)
    os.waitpid(first.pid, 0)
    second = start(directory)
    assert not second.already_running
    assert second.process != first


def test_a_zombie_does_not_count_as_running(directory):
    process = start(directory).process
    os.kill(process.pid, signal.SIGKILL)
    wait_until(lambda: launcher.find(directory) is None)
    assert Path(f"/proc/{process.pid}").exists()
    assert launcher.find(directory) is None
    os.waitpid(process.pid, 0)


def test_the_exit_code_of_a_process_that_ended_is_known(directory):
    launch = start(directory, "--fail")
    while (code := launcher.exit_code(launch.process)) is None:
        time.sleep(0.02)
    assert code == 4


def test_running_another_program_does_not_lose_the_exit_code(directory):
    process = start(directory, "--fail").process
    os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
    subprocess.run([sys.executable, "-c", ""], check=True)
    assert launcher.exit_code(process) == 4


def test_a_process_counts_as_running_until_its_exit_code_is_known(directory):
    """Thousands of open files slow down the exit: the command line is gone before the exit code is available."""
    process = launcher.start(directory, "sleeper", ["--burdened"]).process
    while launcher.is_replica(process, directory):
        pass
    assert launcher.exit_code(process) == 4


def test_a_process_counts_as_running_until_its_last_thread_ends(directory):
    code = "threading.Timer(0.3, os._exit, [4]).start(); ctypes.CDLL(None).pthread_exit(0)"
    (directory / "threads.py").write_text(f"import ctypes, os, threading; {code}")
    process = launcher.start(directory, "threads", settings={"PYTHONPATH": str(directory)}).process
    while launcher.is_replica(process, directory):
        pass
    assert launcher.exit_code(process) == 4


@pytest.fixture
def stranger() -> Iterator[subprocess.Popen[bytes]]:
    """A running process that is not a replica."""
    with subprocess.Popen([sys.executable, "-c", "import time; time.sleep(60)"]) as process:
        # The system shows the process a moment after the start.
        while not Path(f"/proc/{process.pid}/cmdline").read_bytes():
            time.sleep(0.001)
        yield process
        process.kill()


def started(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19])


def test_a_reused_pid_is_not_signalled(directory, stranger):
    (directory / launcher.PID_FILE).write_text(f"{stranger.pid} {started(stranger.pid) - 1}\n")
    assert launcher.find(directory) is None
    assert launcher.stop([directory], grace_s=0.0) == {}
    assert stranger.poll() is None


def test_a_process_with_another_command_line_is_not_signalled(directory, stranger):
    (directory / launcher.PID_FILE).write_text(f"{stranger.pid} {started(stranger.pid)}\n")
    assert launcher.find(directory) is None
    assert launcher.stop([directory], grace_s=0.0) == {}
    assert stranger.poll() is None


@pytest.mark.parametrize("content", ["", "12", "x y", "1 2 3", "-1 5"])
def test_a_torn_pid_file_is_treated_as_no_running_process(directory, content):
    (directory / launcher.PID_FILE).write_text(content)
    assert launcher.find(directory) is None


def test_a_process_is_stopped_if_its_pid_file_cannot_be_written(directory, monkeypatch):
    entries: list[bytes] = []

    def pwrite(_descriptor: int, entry: bytes, _offset: int) -> int:
        entries.append(entry)
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "pwrite", pwrite)
    with pytest.raises(OSError, match=r"No space left on device: .*replica\.pid"):
        launcher.start(directory, "sleeper")
    pid, _started = entries[0].split()
    with pytest.raises(ChildProcessError):  # the child has exited and been reaped
        os.waitpid(int(pid), os.WNOHANG)


def test_the_tail_of_a_log_begins_where_the_process_began_to_write(directory):
    log = directory / launcher.LOG_FILE
    log.write_text("old\n")
    since = log.stat().st_size
    with log.open("a") as file:
        file.write("one\ntwo\nthree\n")
    assert launcher.tail(log, 2, since=since) == ["two", "three"]
    assert launcher.tail(log, 9, since=since) == ["one", "two", "three"]


def test_a_missing_log_has_no_tail(directory):
    assert launcher.tail(directory / "none", 5) == []


def rotate(log: Path, *, last: str, first: str) -> None:
    with log.open("a") as file:
        file.write(last)
    log.replace(f"{log}.1")
    log.write_text(first)


@pytest.mark.parametrize("first", ["", "three\n"])
def test_the_tail_of_a_log_spans_a_rotation(directory, first):
    log = directory / launcher.LOG_FILE
    since = log.write_text("of an earlier process\n")
    rotate(log, last="one\ntwo\n", first=first)
    expected = ["one", "two", *first.split()]
    assert launcher.tail(log, 9, since=since) == expected
    assert launcher.tail(log, 2) == expected[-2:]


def test_a_follower_gets_each_line_once_and_whole_across_rotations(directory):
    log = directory / launcher.LOG_FILE
    reader = launcher.LogReader(log, follow=True)
    assert list(reader.new_lines()) == []
    log.write_text("the first line\nunfin")
    assert list(reader.new_lines()) == ["the first line"]
    rotate(log, last="ished\n", first="")
    assert list(reader.new_lines()) == ["unfinished"]
    assert list(reader.new_lines()) == []
    log.write_text("the third line\n")
    assert list(reader.new_lines()) == ["the third line"]
    rotate(log, last="four\n", first="five\nsi")
    assert list(reader.new_lines()) == ["four", "five"]
    assert list(launcher.LogReader(log, follow=False).new_lines()) == ["the third line", "four", "five", "si"]


FLOODER = """
import os, sys, time
from pathlib import Path
from bft.replica import logs

logs.LOG_BYTES_MAX = 1000
logs.start_rotating(Path(sys.argv[1]))
for descriptor in (1, 2):  # as C code writes
    os.write(descriptor, b"%d" % descriptor * 1000 + b"\\n")
    while os.fstat(2).st_size:
        time.sleep(0.01)
raise RuntimeError("the end")
"""


def test_a_full_log_is_rotated_whoever_writes_to_it_and_still_gets_the_last_traceback(directory):
    (directory.parent / "flooder.py").write_text(FLOODER)
    launcher.start(directory, "flooder")
    wait_until(lambda: launcher.find(directory) is None)
    log = directory / launcher.LOG_FILE
    assert sorted(directory.glob("*.log*")) == [log, Path(f"{log}.1")]
    assert Path(f"{log}.1").read_text() == "2" * 1000 + "\n"
    assert log.read_text().endswith("RuntimeError: the end\n")
    assert log.stat().st_mode & 0o777 == 0o600


OVERTAKEN = """
import os, sys
from bft.replica import logs

os.write(2, b"old\\n")
folder = os.open(sys.argv[1], os.O_RDONLY)
full = os.dup(2)
logs._rotate(folder)
os.write(2, b"new\\n")
os.dup2(full, 2)  # like a second process, which still has the full file
logs._rotate(folder)
os.write(2, b"newer\\n")
"""


def test_a_log_that_two_processes_share_is_rotated_once(directory):
    (directory.parent / "overtaken.py").write_text(OVERTAKEN)
    launcher.start(directory, "overtaken")
    wait_until(lambda: launcher.find(directory) is None)
    assert launcher.tail(directory / launcher.LOG_FILE, 9) == ["old", "new", "newer"]
