"""How far the service of `bft dev` is ahead of the real clocks.  The replica reads this at each batch."""

from datetime import timedelta
from pathlib import Path
from typing import Final

from bft.client.identity import DEVELOPMENT_MARKER
from bft.errors import ConfigurationError, EnvironmentFailure
from bft.storage.directory import DirectoryLock
from bft_crypto import files

SKIPPED_FILE: Final = "skipped-ns"


def skipped_ns(directory: Path) -> int:
    """Return the sum of all skips since the last reset."""
    path = directory / SKIPPED_FILE
    return int(path.read_text()) if path.exists() else 0


def require_running(directory: Path) -> None:
    """Raise ConfigurationError unless a `bft dev` holds the directory."""
    if not (directory / DEVELOPMENT_MARKER).exists():
        raise ConfigurationError(f"{directory} is not a directory of `bft dev`; specify the right one with --cluster")
    try:
        DirectoryLock.acquire(directory).release()
    except EnvironmentFailure:
        return
    raise ConfigurationError(f"no `bft dev` is running in {directory}; start it, and skip in a second terminal")


def skip(directory: Path, duration: timedelta) -> timedelta:
    """Move the clocks forward from the next batch on, and return the sum.  Raises OSError."""
    total_ns = skipped_ns(directory) + duration // timedelta(microseconds=1) * 1000
    files.replace(directory / SKIPPED_FILE, b"%d" % total_ns, mode=0o644)
    return timedelta(microseconds=total_ns // 1000)
