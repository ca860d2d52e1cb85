"""The log's requests to the file system, each with what it promises on return.

Tests replace these functions by a disk that loses everything that was not synced.
"""

import os
from pathlib import Path


def create(path: Path) -> int:
    """Make an empty file and open it for writing.  Its name is durable after `sync_directory`."""
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)


def open_to_write(path: Path) -> int:
    """Open an existing file for writing."""
    return os.open(path, os.O_RDWR | os.O_CLOEXEC)


def write_at(descriptor: int, data: bytes, offset: int) -> None:
    """Write all of `data`, in as many calls as it takes.  It is durable after `sync`."""
    written = os.pwrite(descriptor, data, offset)
    while written < len(data):
        written += os.pwrite(descriptor, memoryview(data)[written:], offset + written)


def set_size(descriptor: int, size: int) -> None:
    """Cut the file, or extend it by zeros that take no room on the disk yet."""
    os.ftruncate(descriptor, size)


def sync(descriptor: int) -> None:
    """Make the file's content durable, and as much of its metadata as it takes to read it."""
    os.fdatasync(descriptor)


def rename(old: Path, new: Path) -> None:
    """Give the file another name, durable after `sync_directory`.  At every instant the file has one of the two."""
    old.rename(new)


def unlink(path: Path) -> None:
    """Remove a file.  Until `sync_directory`, a power loss may bring it back."""
    path.unlink()


def sync_directory(directory: Path) -> None:
    """Make all names in `directory` durable: files that were created, renamed or removed."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def sync_tree(directory: Path) -> None:
    """Make `directory` and everything in it durable, except for its own name."""
    for parent, _, names in os.walk(directory):
        for name in names:
            descriptor = os.open(Path(parent, name), os.O_RDONLY | os.O_CLOEXEC)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)
        sync_directory(Path(parent))


def touch(path: Path) -> None:
    """Make an empty file durably, unless it is there."""
    path.touch(mode=0o600)
    sync_directory(path.parent)


def remove(path: Path) -> None:
    """Remove a file durably, if it is there."""
    path.unlink(missing_ok=True)
    sync_directory(path.parent)
