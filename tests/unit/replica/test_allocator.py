"""Large blocks of memory are reused without page faults, and eventually returned to the system."""

import platform
import subprocess
import sys

import pytest

from bft.replica import allocator

MEASURE = """
import resource
from pathlib import Path
from bft.replica.allocator import FreeMemory, keep_large_blocks

def faults():
    return resource.getrusage(resource.RUSAGE_SELF).ru_minflt

def memory_mb():
    return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize() >> 20

def block(size):
    return b"x" * size

def use_blocks():
    for _ in range(100):
        block(900_000)

keep_large_blocks()
use_blocks()
before = faults()
use_blocks()
print(faults() - before)

before = memory_mb()
large = []
small = []  # one behind each large block, so that the heap cannot shrink
for _ in range(100):
    large.append(block(900_000))
    small.append(block(20_000))
large.clear()
free_memory = FreeMemory()
free_memory.release(1 << 20)
print(memory_mb() - before)
free_memory.release(1 << 30)
print(memory_mb() - before)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other C libraries have no such settings")
def test_large_blocks_are_reused_and_then_released_after_heavy_traffic():
    """When each 900 kB value got a fresh block from the system, page faults took most of the time."""
    measured = subprocess.run([sys.executable, "-c", MEASURE], capture_output=True, text=True, check=True)
    faults, kept_mb, left_mb = map(int, measured.stdout.split())
    assert faults < 100
    assert kept_mb > 50
    assert left_mb < 10


def test_free_pages_are_released_only_three_times_after_heavy_traffic(monkeypatch):
    returned: list[None] = []
    monkeypatch.setattr(allocator, "return_free_pages", lambda: returned.append(None))
    memory = allocator.FreeMemory()
    for _ in range(6):
        memory.release(1 << 30)
    assert len(returned) == 3
