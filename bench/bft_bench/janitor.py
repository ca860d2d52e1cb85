"""`python -m bft_bench.janitor DIR` ends a run's processes and removes DIR as soon as the run is over or was killed.

It waits at the reading end of a pipe whose other end only the run holds.  A process belongs to the run if it leads a
session of its own and an argument of it names DIR, which nobody else could know.
"""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_POLL_S: Final = 0.02
_QUIET: Final = 3  # looks in a row that find no process: the first one can miss a process that is just being started


@contextlib.contextmanager
def workplace() -> Iterator[Path]:
    """A temporary directory for one run.  Nothing that was started in it outlives the block."""
    directory = Path(tempfile.mkdtemp(prefix="bft-bench-"))
    janitor = subprocess.Popen(
        [sys.executable, "-P", "-m", "bft_bench.janitor", str(directory)],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,  # Ctrl-C and a closed terminal end the run, not its janitor
    )
    try:
        yield directory
    finally:
        janitor.communicate()


def clean(directory: Path) -> None:
    """Kill every process of the run, then remove its directory."""
    quiet = 0
    while quiet < _QUIET:
        left = _processes(directory)
        quiet = 0 if left else quiet + 1
        for pid in left:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(_POLL_S)
    shutil.rmtree(directory, ignore_errors=True)


def _processes(directory: Path) -> list[int]:
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdecimal() and (pid := int(entry.name)) != os.getpid():
            with contextlib.suppress(OSError):
                if os.fsencode(directory) in (entry / "cmdline").read_bytes() and os.getsid(pid) == pid:
                    found.append(pid)
    return found


if __name__ == "__main__":
    sys.stdin.buffer.read()
    clean(Path(sys.argv[1]))
