"""Measuring the CPU time and the memory of the replica's own process."""

import mmap
import time
from contextlib import suppress
from itertools import islice
from pathlib import Path

from bft.common.config.status import THREADS_MAX, Usage


def own_usage() -> Usage | None:
    """Return the resource usage of this process, or None if the system has no /proc."""
    try:
        resident_pages = int(Path("/proc/self/statm").read_bytes().split()[1])
        threads = list(islice(Path("/proc/self/task").iterdir(), THREADS_MAX))
    except OSError:
        return None
    threads_cpu_us = {}
    for thread in threads:
        with suppress(OSError):  # the thread has ended, or the kernel keeps no such statistics
            threads_cpu_us[thread.name] = int((thread / "schedstat").read_bytes().split()[0]) // 1000
    return Usage(
        cpu_us=time.process_time_ns() // 1000,
        threads_cpu_us=threads_cpu_us,
        resident_bytes=resident_pages * mmap.PAGESIZE,
    )
