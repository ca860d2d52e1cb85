"""The machine of a run, and the CPU time and memory of processes."""

import contextlib
import os
import platform
import subprocess
import sysconfig
import time
from pathlib import Path
from typing import Any, Final

import bft

_TICKS: Final = os.sysconf("SC_CLK_TCK")
_PAGE: Final = os.sysconf("SC_PAGE_SIZE")


def describe() -> dict[str, Any]:
    """The machine, for result.json."""
    models = [line for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith("model name")]
    return {
        "commit": _commit(),
        "python": platform.python_version(),
        "python_has_pgo": _has_pgo(),
        "cpu": models[0].partition(":")[2].strip() if models else platform.machine(),
        "cores": len(os.sched_getaffinity(0)),
        "memory_mb": os.sysconf("SC_PHYS_PAGES") * _PAGE >> 20,
        "kernel": platform.release(),
    }


def cpu_s(pid: int | None) -> float | None:
    """CPU time in seconds that a process used so far, to the nanosecond; None when the process does not run."""
    try:
        return None if pid is None else time.clock_gettime((~pid << 3) | 2)  # as in clock_getcpuclockid(3)
    except OSError:
        return None


def threads_cpu_s(pid: int | None) -> dict[int, float]:
    """CPU time in seconds that each thread of a process used so far, by its id; empty when the process does not run."""
    found = {}
    for thread in Path(f"/proc/{pid}/task").glob("*"):
        with contextlib.suppress(OSError):  # the thread has ended
            found[int(thread.name)] = int((thread / "schedstat").read_text().split()[0]) / 1e9
    return found


def resident_mb(pid: int | None) -> float | None:
    """Resident set size of a process; None when the process does not run."""
    try:
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * _PAGE / 2**20
    except OSError:
        return None


def anonymous_mb(pid: int | None) -> float | None:
    """Resident memory of a process without the pages of files, which the system can drop; None as above."""
    try:
        _, resident, shared, *_ = map(int, Path(f"/proc/{pid}/statm").read_text().split())
    except OSError:
        return None
    return (resident - shared) * _PAGE / 2**20


def proportional_mb(pid: int) -> float:
    """Proportional set size of a process: a page that processes share counts in part. Raises OSError."""
    sizes = dict(line.split()[:2] for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines())
    return int(sizes["Pss:"]) / 1024


def busy_s() -> float:
    """CPU time in seconds that all processes of the machine used since boot; proc(5)."""
    user, nice, system, _idle, _iowait, irq, softirq, *_ = Path("/proc/stat").read_text().splitlines()[0].split()[1:]
    return sum(map(int, (user, nice, system, irq, softirq))) / _TICKS


def _has_pgo() -> bool:
    """Whether Python was built with profile-guided optimisation.  Debian's is, and has both settings empty."""
    build = sysconfig.get_config_vars()
    return not build.get("PGO_PROF_USE_FLAG") or "--enable-optimizations" in build.get("CONFIG_ARGS", "")


def _commit() -> str | None:
    """The commit of the measured build; None outside of a checkout."""
    command = ["git", "describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"]
    try:
        done = subprocess.run(
            command, cwd=Path(bft.__file__).parent, capture_output=True, text=True, check=True, timeout=10
        )
    except (OSError, subprocess.SubprocessError):
        return None
    return done.stdout.strip() or None
