"""Key and certificate files: whole, durable, and secrets readable by their owner alone."""

import fcntl
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from shlex import quote

FILE_BYTES_MAX = 64 * 1024  # far above the cluster's PEM files; bounds the read if the path is wrong


class UnsafeFile(ValueError):
    """A file that is unsafe to use; the message says how to fix the file."""


def write_new(path: Path, data: bytes, *, mode: int) -> None:
    """Create `path` with `data`, durable on return.  Raises FileExistsError rather than overwrite.

    The mode holds from the first instant (no window in which a secret is readable), whatever the umask is.
    """
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        with os.fdopen(descriptor, "wb") as file:
            os.fchmod(descriptor, mode)
            file.write(data)
            file.flush()
            os.fsync(descriptor)
        sync_directory(path.parent)
    except BaseException:
        path.unlink(missing_ok=True)  # a torn key file must not block the next attempt
        raise


def replace(path: Path, data: bytes, *, mode: int) -> None:
    """Put a file with `data` at `path`, in place of one that may be there: at every instant one of the two is whole.

    Durable on return.
    """
    temporary = path.with_name(f".{path.name}.{os.getpid()}.tmp")
    temporary.unlink(missing_ok=True)  # of a process that had this number and was killed
    write_new(temporary, data, mode=mode)
    try:
        temporary.replace(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise
    sync_directory(path.parent)


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Wait until no other process or thread is in a block with this `directory`."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        with suppress(OSError):  # some network file systems lock no directories
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def read_secret(path: Path) -> bytes:
    """Return the bytes of a file that is open to no other user.  Raises UnsafeFile or OSError.

    The checks are made on the opened file, so that the file cannot be exchanged between check and read.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)  # a FIFO must not block the open
    with os.fdopen(descriptor, "rb") as file:
        status = os.fstat(descriptor)
        if not stat.S_ISREG(status.st_mode):
            raise UnsafeFile(f"{path} is not a regular file")
        mode = stat.S_IMODE(status.st_mode)
        if mode & (stat.S_IRWXG | stat.S_IRWXO) & ~(stat.S_IRGRP if _is_provided_by_root(status) else 0):
            is_read_only = os.fstatvfs(descriptor).f_flag & os.ST_RDONLY
            advice = "mount the file with mode 0400" if is_read_only else f"run chmod 600 {quote(str(path))}"
            raise UnsafeFile(f"{path} is open to group or others (mode {mode:04o}): {advice}")
        data = file.read(FILE_BYTES_MAX + 1)
    if len(data) > FILE_BYTES_MAX:
        raise UnsafeFile(f"{path} is larger than {FILE_BYTES_MAX} bytes")
    return data


def _is_provided_by_root(status: os.stat_result) -> bool:
    """Whether root owns the file and this process is not meant to write the file, as with a Secret of Kubernetes.

    Such a file reaches the process through the file's group, so the group may read.  PostgreSQL allows the same.
    """
    return status.st_uid == 0 and (os.geteuid() != 0 or not status.st_mode & stat.S_IWUSR)


def sync_directory(directory: Path) -> None:
    """Make the names in `directory` durable."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
