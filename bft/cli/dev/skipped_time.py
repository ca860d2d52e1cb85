"""How far the service of `bft dev` is ahead of the real clocks.  The replica reads this at each batch."""

from datetime import timedelta
from pathlib import Path
from typing import Final

from bft.client.identity import DEVELOPMENT_MARKER
from bft.errors import ConfigurationError
from bft_crypto import files

SKIPPED_FILE: Final = "skipped-ns"


def skipped_ns(directory: Path) -> int:
    """Return the sum of all skips since the last reset."""
    path = directory / SKIPPED_FILE
    return int(path.read_text()) if path.exists() else 0


def skip(directory: Path, duration: timedelta) -> timedelta:
    """Move the clocks forward from the next batch on, and return the sum.  Raises ConfigurationError or OSError."""
    if not (directory / DEVELOPMENT_MARKER).exists():
        raise ConfigurationError(f"{directory} is not a directory of `bft dev`; specify the right one with --cluster")
    total_ns = skipped_ns(directory) + duration // timedelta(microseconds=1) * 1000
    files.replace(directory / SKIPPED_FILE, b"%d" % total_ns, mode=0o644)
    return timedelta(microseconds=total_ns // 1000)
