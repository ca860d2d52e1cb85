"""Measure how much memory a block of code uses."""

import gc
import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

_ALIGNMENT = 16  # used by Python's allocator


@dataclass(slots=True)
class Memory:
    """Sizes in bytes, available after the block ends."""

    kept: int = 0  # as the allocator rounds it up
    peak: int = 0


@contextmanager
def traced() -> Iterator[Memory]:
    memory = Memory()
    tracemalloc.start()
    try:
        yield memory
        gc.collect()
        memory.peak = tracemalloc.get_traced_memory()[1]
        memory.kept = sum([-(-trace.size // _ALIGNMENT) * _ALIGNMENT for trace in tracemalloc.take_snapshot().traces])
    finally:
        tracemalloc.stop()
