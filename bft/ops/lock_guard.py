"""Runs the command of `bft kv lock` under a guard process, which kills the command before the lock can be lost.

`bft kv lock` cannot do this itself, because it may be killed or suspended at any moment.  Instead, it repeatedly sends
the guard, through a pipe, the time until which the lease is certain to last.  When that time is reached, the pipe is
closed or the command exits, the guard kills the command and all its descendants, including those that have left the
command's process group.

If the guard itself is killed, the kernel kills the command's process group.  The guard holds the only write end of a
second pipe, the fuse, and closing it makes the read end signal its owner.  See fcntl(2).
"""

import ctypes
import fcntl
import os
import select
import signal
import struct
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from bft.errors import ExitCode

if sys.platform != "linux":
    raise ImportError("the lock guard requires Linux")

SIGNAL_BASE: Final = 128  # shells exit with 128 + the signal's number
INTERVAL_S: Final = 0.1  # between two messages to the guard
_MESSAGE: Final = struct.Struct("d?")  # the command's deadline, and whether to send it SIGTERM
_KILLING_S: Final = 5.0
_PR_SET_CHILD_SUBREAPER: Final = 36  # prctl(2): orphaned descendants become children of this process


class GuardedCommand:
    """The handle through which `bft kv lock` controls the guard.  The command starts at the first call to `allow`."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        messages, self._messages = os.pipe()
        self._fuse, fuse_end = os.pipe()
        self._guard = subprocess.Popen(  # noqa: S603 (an argument list, without a shell)
            [sys.executable, "-P", "-m", __name__, str(messages), str(self._fuse), *command],
            stdin=subprocess.DEVNULL if sys.stdin.isatty() else None,
            env=environment,
            pass_fds=(messages, self._fuse, fuse_end),
            process_group=0,  # a signal to the whole job does not reach the guard
        )
        os.close(messages)
        os.close(fuse_end)

    def allow(self, until_s: float, *, terminate: bool = False) -> None:
        """Let the command run until `until_s` on the clock of `now_s`.  With `terminate`, also send it SIGTERM."""
        with suppress(BrokenPipeError):  # the command has ended
            os.write(self._messages, _MESSAGE.pack(until_s, terminate))

    def wait(self) -> int:
        """Wait until the command and all its descendants have exited, and return the command's exit code."""
        return _exit_code(self._guard.wait())

    def kill(self) -> None:
        """Tell the guard to kill all remaining processes, and wait until it has done so."""
        os.close(self._messages)
        self._guard.send_signal(signal.SIGCONT)
        try:
            self._guard.wait(_KILLING_S)
        except subprocess.TimeoutExpired:  # a descendant belongs to another user, or hangs in the kernel
            self._guard.kill()
        os.close(self._fuse)


def now_s() -> float:
    """Return the time on a clock that is shared by all processes and keeps running while the machine is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def _exit_code(returncode: int) -> int:
    return returncode if returncode >= 0 else SIGNAL_BASE - returncode


# --- the guard's process


def _guard(messages: int, fuse: int, command: Sequence[str]) -> int:
    signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals() - {signal.SIGCHLD})
    ended, wakeup = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(wakeup)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    until_s, terminate = _receive(messages)
    if terminate or until_s <= now_s():
        return SIGNAL_BASE + signal.SIGKILL

    def prepare() -> None:
        fcntl.fcntl(fuse, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(fuse, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(fuse, fcntl.F_SETFL, os.O_ASYNC)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())

    try:
        # The command holds the fuse too, in case `bft kv lock` and the guard are killed together.
        process = subprocess.Popen(command, pass_fds=[fuse], process_group=0, preexec_fn=prepare)  # noqa: PLW1509, S603 (no threads, no shell)
    except OSError as error:
        sys.stderr.write(f"error: {command[0]}: {error.strerror}\n")
        return ExitCode.ENVIRONMENT
    try:
        return _watch(process.pid, messages, ended, until_s)
    finally:
        _kill_descendants(process.pid)


def _receive(messages: int) -> tuple[float, bool]:
    """Read the latest message.  A closed pipe is treated as a deadline that has passed."""
    data = os.read(messages, _MESSAGE.size << 16)
    return _MESSAGE.unpack(data[-_MESSAGE.size :]) if data else (0.0, False)


def _watch(command: int, messages: int, ended: int, until_s: float) -> int:
    """Wait until the command exits or has to be killed, and return its exit code."""
    while True:
        # The timeout of `select` does not advance while the machine is suspended.
        ready, _, _ = select.select([messages, ended], [], [], max(0.0, min(until_s - now_s(), INTERVAL_S)))
        if ended in ready:
            os.read(ended, 4096)
            while (child := os.waitpid(-1, os.WNOHANG))[0]:
                if child[0] == command:
                    return _exit_code(os.waitstatus_to_exitcode(child[1]))
        if messages in ready:
            until_s, terminate = _receive(messages)
            if terminate:
                with suppress(OSError):
                    os.killpg(command, signal.SIGTERM)
        if until_s <= now_s():
            return SIGNAL_BASE + signal.SIGKILL


def _kill_descendants(command: int) -> None:
    """Kill the descendants one generation at a time.  The children of a killed process become children of the guard."""
    with suppress(OSError):
        os.killpg(command, signal.SIGKILL)
    with suppress(ChildProcessError):  # none is left
        while True:
            if os.waitpid(-1, os.WNOHANG)[0]:
                continue
            for process in filter(str.isdigit, os.listdir("/proc")):  # noqa: PTH208 (only names are wanted)
                with suppress(OSError):  # the process has ended, or belongs to another user
                    if int(Path("/proc", process, "stat").read_bytes().rpartition(b")")[2].split()[1]) == os.getpid():
                        os.kill(int(process), signal.SIGKILL)
            time.sleep(INTERVAL_S / 10)


if __name__ == "__main__":
    sys.exit(_guard(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]))
