"""Tuning the C allocator so that large blocks are reused and free pages are periodically returned to the system.

By default, glibc keeps free memory that lies below a block that is still in use.  A flood of large requests would
leave a replica holding a gigabyte for good.  The other extreme is to get each large block from the system, but the
system clears it page by page, which takes two thirds of the time for a 900 kB request.  We therefore allocate large
blocks from the heap, and return the heap's free pages after startup and after a WAL truncation, both of which free a
lot of memory.
"""

import ctypes
from contextlib import suppress
from typing import Final

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8
_FROM_THE_HEAP_BYTES: Final = 32 << 20  # the most that glibc allows; larger blocks come from the system
_FREE_AT_THE_END_BYTES: Final = 16 << 20  # any more free space at the end of the heap is returned immediately
# Returning free pages takes 1 ms, and 0.1 s in a replica with a million small values.
_WORTHWHILE_BYTES: Final = 16 << 20
_TRUNCATIONS: Final = 3  # after this many, older data is in neither the message log nor the core's executed batches


def keep_large_blocks() -> None:
    """Make the allocator serve large blocks from the heap.  Does nothing if the C library has no such setting."""
    with suppress(AttributeError):
        mallopt = ctypes.CDLL(None).mallopt
        mallopt(_M_MMAP_THRESHOLD, _FROM_THE_HEAP_BYTES)
        mallopt(_M_TRIM_THRESHOLD, _FREE_AT_THE_END_BYTES)
        mallopt(_M_ARENA_MAX, 1)  # otherwise each thread keeps its peak; the snapshot thread kept 50 MB


def return_free_pages() -> None:
    """Return the heap's free pages to the system.  Does nothing if the C library does not support this."""
    with suppress(AttributeError):
        ctypes.CDLL(None).malloc_trim(0)


class FreeMemory:
    """Returns free memory to the system once the replica has handled enough traffic to make that worthwhile."""

    def __init__(self) -> None:
        self._last_traffic_bytes = 0  # on all connections
        self._times = 0  # truncations left at which to return free pages

    def release(self, traffic_bytes: int) -> None:
        """Return free memory if that is due.  Call this after each WAL truncation, with the total traffic so far."""
        if traffic_bytes >= self._last_traffic_bytes + _WORTHWHILE_BYTES:
            self._last_traffic_bytes = traffic_bytes
            self._times = _TRUNCATIONS
        if self._times:
            self._times -= 1
            return_free_pages()
