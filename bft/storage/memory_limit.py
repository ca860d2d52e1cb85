"""How much memory this process may use, with the page cache."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

# By the controllers in /proc/self/cgroup: the directory below /sys/fs/cgroup, and the file with the limit.
_LIMIT_FILES: Final = {"": ("", "memory.max"), "memory": ("memory", "memory.limit_in_bytes")}


def memory_limit_bytes(root: Path = Path("/")) -> int:
    """The machine's memory, or the lowest limit of the process's cgroups (version 1 or 2) if that is less."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    with suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            if controllers in _LIMIT_FILES:
                mount, name = _LIMIT_FILES[controllers]
                group = Path(path.lstrip("/"))
                for each in (group, *group.parents):
                    with suppress(OSError, ValueError):  # not mounted here, or "max"
                        limits.append(int((root / "sys/fs/cgroup" / mount / each / name).read_text()))
    return min(limits)
