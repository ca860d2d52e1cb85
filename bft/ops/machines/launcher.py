"""Starts local replicas as detached processes, finds them again later, and stops them.

After a crash or a reboot, another process may have the same pid, so the pid file also records the start time.  A
process is considered to be the replica only if that time matches and one of the following is true: its command line
contains the replica's directory; its command line is empty because it is exiting; or it writes to the replica's log
file, which covers a directory that was moved.  No other process is ever signalled.
"""

import contextlib
import fcntl
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from bft.common.config.cluster import KEY_VALUE
from bft.common.config.replica import LOG_FILE as LOG_FILE  # noqa: PLC0414 (for the callers of `tail`)
from bft.common.config.replica import OLDER_LOG_SUFFIX, load_replica
from bft.errors import BftError
from bft.protocol.contract.loader import ServiceNotFound
from bft.releases.kept import START_RELEASE
from bft.releases.release import top_level_of
from bft.releases.search_path import RELEASE_PATH, isolated_environment
from bft_crypto.passphrases import SECRET_VARIABLES

PID_FILE: Final = "replica.pid"
REPLICA_MODULE: Final = "bft.replica"
# In a user's shell, BFT_CLUSTER selects the cluster for clients; a replica would mistake the variable for a setting.
# The passphrase or PIN of a member's keys must not outlive the command in a process that faces the network.
_NOT_INHERITED: Final = SECRET_VARIABLES | {"BFT_CLUSTER"}
# A child inherits the signals that `start` blocks.  It unblocks them itself, because `preexec_fn` is unsafe in threads.
_UNBLOCKED: Final = (
    "import os, signal, sys; signal.pthread_sigmask(signal.SIG_SETMASK, ()); "
    "os.execv(sys.executable, [sys.executable, *sys.argv[1:]])"
)
_POLL_S: Final = 0.02
_INTERRUPTS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_TAIL_BYTES: Final = 64 * 1024


class ReplicaProcess(NamedTuple):
    """A process as recorded in the pid file."""

    pid: int
    started: int  # clock ticks between boot and the start of the process


@dataclass(frozen=True, slots=True)
class Launch:
    """The result of `start`."""

    process: ReplicaProcess
    already_running: bool
    log_offset: int  # where in the log file the process began to write


def start(
    directory: Path,
    module: str = REPLICA_MODULE,
    arguments: Sequence[str] = (),
    settings: Mapping[str, str] | None = None,
) -> Launch:
    """Run the replica in `directory` as a detached process, unless it is already running.

    The process has its own session and no terminal, and appends all output to replica.log.  `module` is run with the
    directory and `arguments`, in the caller's environment with `settings` added.  The process imports nothing from the
    current directory.  Raises OSError.
    """
    directory = directory.resolve()
    log = directory / LOG_FILE
    with _locked_pid_file(directory) as descriptor:
        known = _parse(os.pread(descriptor, 64, 0))
        if known is not None and is_replica(known, directory):
            return Launch(known, already_running=True, log_offset=_size(log))
        offset = _size(log)
        # An interrupt between the start and the entry in the pid file would leave an unknown process behind.
        signal.pthread_sigmask(signal.SIG_BLOCK, _INTERRUPTS)
        try:
            process = _spawn(directory, log, module, arguments, settings or {})
            try:
                os.ftruncate(descriptor, 0)
                os.pwrite(descriptor, f"{process.pid} {process.started}\n".encode(), 0)
            except OSError as error:  # a full disk; without a pid file the process could not be found again
                os.kill(process.pid, signal.SIGKILL)
                os.waitpid(process.pid, 0)
                raise OSError(error.errno, error.strerror, str(directory / PID_FILE)) from error
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, _INTERRUPTS)
    return Launch(process, already_running=False, log_offset=offset)


def replica_environment() -> dict[str, str]:
    """Return the environment that `start` passes to a replica."""
    return {name: value for name, value in os.environ.items() if name not in _NOT_INHERITED}


def find(directory: Path) -> ReplicaProcess | None:
    """Return the running process that `start` launched for the directory, or None."""
    directory = directory.resolve()
    try:
        known = _parse((directory / PID_FILE).read_bytes())
    except OSError:
        return None
    return known if known is not None and is_replica(known, directory) else None


def is_replica(process: ReplicaProcess, directory: Path) -> bool:
    """Check whether this exact process is alive and runs the replica in `directory`, which must be an absolute path.

    An exiting process, which has lost its command line but has no exit code yet, is still considered alive.
    """
    stat = _stat(process.pid)
    if stat is None or not stat.alive or stat.started != process.started:
        return False
    try:
        command_line = Path(f"/proc/{process.pid}/cmdline").read_bytes()
    except OSError:
        return False
    if not command_line or os.fsencode(directory) in command_line.split(b"\0"):
        return True
    try:
        return Path(f"/proc/{process.pid}/fd/1").samefile(directory / LOG_FILE)
    except OSError:
        return False


def is_stopped(process: ReplicaProcess) -> bool:
    """Check whether the process has been suspended by SIGSTOP or by a debugger."""
    stat = _stat(process.pid)
    return stat is not None and stat.stopped


def exit_code(process: ReplicaProcess) -> int | None:
    """Return the exit code of a child process that has ended, or None if it is still running or is not our child."""
    try:
        pid, status = os.waitpid(process.pid, os.WNOHANG)
    except ChildProcessError:
        return None
    return os.waitstatus_to_exitcode(status) if pid else None


def stop(directories: Sequence[Path], *, grace_s: float = 10.0) -> dict[Path, bool]:
    """Stop the replicas in the directories together, using SIGTERM and, after the grace period, SIGKILL.

    Returns, for each replica that was running, whether SIGKILL was needed.
    """
    found = {directory: find(directory) for directory in directories}
    running = {directory: process for directory, process in found.items() if process is not None}
    for directory, process in running.items():
        _signal(process, directory, signal.SIGTERM)
    killed = dict.fromkeys(running, False)
    deadline = time.monotonic() + grace_s
    while alive := [directory for directory, process in running.items() if _lives(process, directory)]:
        if time.monotonic() > deadline:
            for directory in alive:
                killed[directory] = True
                _signal(running[directory], directory, signal.SIGKILL)
        time.sleep(_POLL_S)
    for directory in running:
        (directory / PID_FILE).unlink(missing_ok=True)
    return killed


# --- the log, which the replica rotates


def tail(log: Path, lines: int, *, since: int | None = None) -> list[str]:
    """Return the last lines of a log, ignoring those that it contained when its file had `since` bytes."""
    text = b""
    for path, offset in _parts_of(log, since):
        with contextlib.suppress(OSError), path.open("rb") as file:
            file.seek(max(offset, _size(path) - _TAIL_BYTES))
            text += file.read()
    return text[-_TAIL_BYTES:].decode(errors="replace").splitlines()[-lines:] if lines else []


class LogReader:
    """Reads each line of a log once.  It misses none unless it falls behind by a whole file."""

    def __init__(self, log: Path, *, follow: bool) -> None:
        self._log: Final = log
        self._follow: Final = follow
        self._offset: int | None = None

    def new_lines(self) -> Iterator[str]:
        """Yield the lines since the previous call.  With `follow`, an unfinished line is left for the next one."""
        for path, offset in _parts_of(self._log, self._offset):
            with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
                file.seek(offset)
                for line in file:
                    if self._follow and path == self._log and not line.endswith(b"\n"):
                        return
                    self._offset = file.tell()
                    yield line.decode(errors="replace").removesuffix("\n")


def _parts_of(log: Path, since: int | None) -> list[tuple[Path, int]]:
    """Return the files and offsets at which a log continues.  If its file has shrunk, it was rotated."""
    if since is not None and since <= _size(log):
        return [(log, since)]
    return [(log.with_name(log.name + OLDER_LOG_SUFFIX), since or 0), (log, 0)]


# --- the operating system's view


def _spawn(
    directory: Path, log: Path, module: str, arguments: Sequence[str], settings: Mapping[str, str]
) -> ReplicaProcess:
    environment = {**replica_environment(), **settings}
    if module == REPLICA_MODULE:  # a faulty replica's behaviour may be defined next to the service
        environment = _with_isolated_release(directory, environment)
    with open(log, "ab", opener=partial(os.open, mode=0o600)) as output:
        child = subprocess.Popen(  # noqa: S603 - our own interpreter, and no shell
            [sys.executable, "-I", "-S", "-c", _UNBLOCKED, "-P", "-m", module, str(directory), *arguments],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env=environment,
            start_new_session=True,
        )
    # The process outlives this object.  Otherwise `subprocess` would warn of that, and reap it before `exit_code` does.
    child.returncode = 0
    stat = _stat(child.pid)
    return ReplicaProcess(child.pid, stat.started if stat else 0)


def _with_isolated_release(directory: Path, environment: dict[str, str]) -> dict[str, str]:
    try:
        service = load_replica(directory, environment).cluster.service
        if service == KEY_VALUE:
            return environment
        environment = isolated_environment(top_level_of(service), environment)
    except BftError, ServiceNotFound:  # the replica reports the same error and stops
        return environment
    approved = directory / START_RELEASE  # comes first, whatever code the user's shell names
    environment[RELEASE_PATH] = os.pathsep.join(filter(None, [str(approved), environment.get(RELEASE_PATH)]))
    return environment


class _Stat(NamedTuple):
    alive: bool
    stopped: bool
    started: int


def _stat(pid: int) -> _Stat | None:
    """Read the state and start time of a process.  See proc(5)."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text(errors="replace")
    except OSError:
        return None
    fields = text.rpartition(")")[2].split()  # the process's name may contain blanks and parentheses
    is_alive = fields[0] not in "ZXx" or int(fields[17]) > 1  # the state is the first thread's, which may end first
    return _Stat(alive=is_alive, stopped=fields[0] in "Tt", started=int(fields[19]))


def _lives(process: ReplicaProcess, directory: Path) -> bool:
    exit_code(process)  # reaps a child process, which would otherwise stay a zombie
    return is_replica(process, directory.resolve())


def _signal(process: ReplicaProcess, directory: Path, number: signal.Signals) -> None:
    if is_replica(process, directory.resolve()):
        with contextlib.suppress(ProcessLookupError):
            os.kill(process.pid, number)


def _parse(text: bytes) -> ReplicaProcess | None:
    parts = text.split()
    if len(parts) != 2 or not all(part.isdigit() for part in parts):
        return None
    return ReplicaProcess(int(parts[0]), int(parts[1]))


@contextlib.contextmanager
def _locked_pid_file(directory: Path) -> Iterator[int]:
    """Open and lock the pid file, so that two launchers cannot start the same replica twice."""
    descriptor = os.open(directory / PID_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield descriptor
    finally:
        os.close(descriptor)


def _size(log: Path) -> int:
    try:
        return log.stat().st_size
    except OSError:
        return 0
