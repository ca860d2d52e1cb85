"""Puts the replica's code and long-lived objects into pages of 2 MiB.

A replica wakes for every message, and the processor has forgotten its pages by then.  On a virtual machine it takes
long to look each of them up again, and one huge page stands for 512 others.

This is only advice to the system: without Linux 6.1, or with huge pages switched off, nothing changes.
"""

import ctypes
import mmap
from contextlib import suppress
from pathlib import Path
from typing import Final

_MADV_COLLAPSE: Final = 25
_SETTING: Final = Path("/sys/kernel/mm/transparent_hugepage/enabled")
_ARENAS: Final = 13  # of 1 MiB, in which Python keeps small objects; the imports of a replica fill at least so many
_FILLER_BYTES: Final = 470  # with its head just small enough for an arena
_FILLERS_IN_ARENA: Final = 2000
_HEAP_BYTES: Final = 16 << 20  # the part of the C library's heap that the start fills

_anchors: Final[list[bytes]] = []  # some in each arena, because Python returns an empty one to the system


def line_up_arenas() -> None:
    """Have Python take its next arenas side by side.  Call it before the imports.

    Otherwise each arena lies between two shared libraries, and no huge page fits there.
    """
    fillers = [b""] * (_ARENAS * _FILLERS_IN_ARENA)  # a list that grows would leave gaps between the arenas
    for place in range(len(fillers)):
        fillers[place] = bytes(_FILLER_BYTES)
    _anchors[:] = fillers[_FILLERS_IN_ARENA :: _FILLERS_IN_ARENA // 2]


def use_huge_pages() -> None:
    """Move those arenas and the beginning of the heap into huge pages.  That took 55 ms on a slow machine."""
    with suppress(OSError):
        if "[never]" in _SETTING.read_text():
            return
        addresses = [id(anchor) for anchor in _anchors]
        _collapse(min(addresses), max(addresses))
        for line in Path("/proc/self/maps").read_text(errors="replace").splitlines():
            if line.endswith(" [heap]"):
                begin, end = (int(address, 16) for address in line.split()[0].split("-"))
                _collapse(begin, min(end, begin + _HEAP_BYTES))
                return


def _collapse(begin: int, end: int) -> None:
    begin -= begin % mmap.PAGESIZE
    ctypes.CDLL(None).madvise(ctypes.c_void_p(begin), ctypes.c_size_t(end - begin), _MADV_COLLAPSE)
