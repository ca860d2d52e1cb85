"""Noticing that a service reads time zone rules from outside its release, whichever library it uses.

Comparing executions cannot find this, because they all read the same files.
"""

import os
import re
import sys
import tempfile
import zoneinfo
from pathlib import Path
from typing import Final

from bft.releases.confinement.names import FIXED_ZONES
from bft.releases.importer import COPY_PREFIX

_REPORT: Final = "bft: opened the machine's time zone "


def report_machine_zones() -> None:
    """From now on, write a line to stderr whenever this process or a fork of it opens the file of a zone."""
    copies = str(Path(tempfile.gettempdir(), COPY_PREFIX))
    folders = "|".join([*map(re.escape, zoneinfo.TZPATH), ".*/zoneinfo"])  # tzdata and pytz bring their own
    zone_file = re.compile(rf"(?:{folders})/([A-Z][\w+/-]*)")

    def on_event(event: str, arguments: tuple[object, ...]) -> None:
        if event != "open":
            return
        path = str(arguments[0])
        match = zone_file.fullmatch(path)
        if match and match[1] not in FIXED_ZONES and not path.startswith(copies):
            os.write(2, f"{_REPORT}{match[1]}\n".encode())

    sys.addaudithook(on_event)


def reported_zone(stderr: bytes) -> str:
    """Return the last zone that a process has reported, or "".  pytz opens all zones before the one that it wants."""
    zones: list[str] = re.findall(f"{_REPORT}(.+)", stderr.decode(errors="replace"))
    return zones[-1] if zones else ""
