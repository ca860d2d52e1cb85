"""The file system calls of the WAL and a few others, each documented with its durability guarantee.

Tests replace these functions with a simulated disk that loses everything that was not synced.
"""

import ctypes
import errno
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import bft_crypto.files
from bft.errors import StorageFailure

_MFD_CLOEXEC: Final = 1


@contextmanager
def stopping_on_error(path: Path) -> Iterator[None]:
    """Convert an OSError into the StorageFailure that stops the replica.  It names `path` if the error has no file."""
    try:
        yield
    except OSError as error:
        raise StorageFailure.of_file(path, error) from error


def create(path: Path) -> int:
    """Create an empty file and open it for writing.  Its name is durable after `sync_directory`."""
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)


def create_in_memory(label: str) -> int:
    """Open an empty file that never reaches a disk.  Raises OSError on any system but Linux."""
    if sys.platform != "linux":
        raise OSError(errno.ENOSYS, "a file in memory requires Linux")
    # A Python that was built for an old C library, as conda-forge's is, has no `os.memfd_create`.
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(label.encode(), _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def open_to_write(path: Path) -> int:
    """Open an existing file for writing."""
    return os.open(path, os.O_RDWR | os.O_CLOEXEC)


def write_at(descriptor: int, data: bytes, offset: int) -> None:
    """Write all of `data`, in as many calls as needed.  The data is durable after `sync`."""
    written = os.pwrite(descriptor, data, offset)
    while written < len(data):
        written += os.pwrite(descriptor, memoryview(data)[written:], offset + written)


def set_size(descriptor: int, size: int) -> None:
    """Truncate the file, or extend it with zeros that do not use disk space yet."""
    os.ftruncate(descriptor, size)


def sync(descriptor: int) -> None:
    """Make the file's content durable, along with the metadata needed to read it."""
    if sys.platform == "linux":
        os.fdatasync(descriptor)
    else:  # only for the files of client commands: a replica needs Linux
        os.fsync(descriptor)


def rename(old: Path, new: Path) -> None:
    """Rename a file atomically.  The new name is durable after `sync_directory`."""
    old.rename(new)


def unlink(path: Path) -> None:
    """Remove a file.  Until `sync_directory`, a power loss may bring the file back."""
    path.unlink()


def sync_file(path: Path) -> None:
    """Make the content and metadata of a file or directory durable, whoever has written them."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def sync_directory(directory: Path) -> None:
    """Make all names in `directory` durable: files that were created, renamed or removed."""
    bft_crypto.files.sync_directory(directory)


def sync_tree(directory: Path) -> None:
    """Make the whole tree below `directory` durable, except for the directory's own name."""
    for parent, _, names in directory.walk():
        for name in names:
            sync_file(parent / name)
        sync_directory(parent)


def touch(path: Path) -> None:
    """Durably create an empty file, unless it already exists."""
    path.touch(mode=0o600)
    sync_directory(path.parent)


def remove(path: Path) -> None:
    """Durably remove a file, if it exists."""
    path.unlink(missing_ok=True)
    sync_directory(path.parent)
