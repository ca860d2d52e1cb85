"""Fill a small file system."""

from pathlib import Path

from bft.storage.disk_space import DiskSpace


def fill(disk: Path, *, but: int) -> Path:
    """Fill the disk, leaving only `but` bytes free."""
    filler = disk / "filler"
    filler.write_bytes(bytes(DiskSpace(disk).free_bytes - but))
    return filler
