"""`python -m bft_bench.janitor DIR`: kill a run's processes and remove DIR as soon as the run finishes or is killed.

The janitor waits on a pipe that only the run can write to.  A process belongs to the run if it is a session leader and
one of its arguments contains DIR, a path that no other program could know.  Its process group is killed with it.

This file imports only the standard library, because `--hosts` runs it on machines where nothing is installed yet.
"""

import contextlib
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_ON_DISK: Final = "/var/tmp"  # noqa: S108 - /tmp is often in memory, where a sync costs nothing
_POLL_S: Final = 0.02
_QUIET: Final = 3  # scans in a row that find no process: the first scan can miss a process that is just starting


def parent_directory() -> Path:
    """Return where runs keep their files: in TMPDIR if that is set, and otherwise on a real disk if possible."""
    is_chosen = "TMPDIR" in os.environ or not os.access(_ON_DISK, os.W_OK)
    return Path(tempfile.gettempdir() if is_chosen else _ON_DISK)


@contextlib.contextmanager
def workplace() -> Iterator[Path]:
    """Create a temporary directory for a run.  On exit, kill every process started for it and remove it."""
    directory = parent_directory() / f"bft-bench-{secrets.token_urlsafe(6)}"
    janitor = subprocess.Popen(
        [sys.executable, "-P", "-m", "bft_bench.janitor", str(directory)],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,  # Ctrl-C and a closed terminal end the run, not the janitor
    )
    try:
        directory.mkdir(mode=0o700)  # only now, so that it never exists without its janitor
        yield directory
    finally:
        janitor.communicate()


def clean(directory: Path) -> None:
    """Kill every process of the run, then remove the run's directory."""
    quiet = 0
    while quiet < _QUIET:
        left = _processes(directory)
        quiet = 0 if left else quiet + 1
        for pid in left:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(pid, signal.SIGKILL)
        time.sleep(_POLL_S)
    shutil.rmtree(directory, ignore_errors=True)


def _processes(directory: Path) -> list[int]:
    found = []
    for entry in Path("/proc").iterdir():
        if not entry.name.isdecimal():
            continue
        pid = int(entry.name)
        if pid == os.getpid():
            continue
        with contextlib.suppress(OSError):
            if os.fsencode(directory) in (entry / "cmdline").read_bytes() and os.getsid(pid) == pid:
                found.append(pid)
    return found


if __name__ == "__main__":
    sys.stdin.buffer.read()
    clean(Path(sys.argv[1]))
