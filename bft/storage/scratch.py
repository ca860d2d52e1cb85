"""Directories for a command's temporary files, which may include a copy of the state or private keys.

A scratch directory is removed when its `with` block ends, or when the process is terminated by SIGTERM or SIGHUP.
After SIGKILL or a power loss, it is removed the next time a scratch directory is created in the same place.
Directories that are still in use are protected by a lock.
"""

import fcntl
import os
import shutil
import signal
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

PREFIX: Final = ".bft-scratch-"
_in_use: Final[set[Path]] = set()


@contextmanager
def scratch_directory(parent: Path) -> Iterator[Path]:
    """Create a temporary directory in `parent` that only the current user can read.  Raises OSError."""
    _remove_abandoned(parent)
    with ExitStack() as stack:
        for number in (signal.SIGTERM, signal.SIGHUP):
            if threading.current_thread() is threading.main_thread() and signal.getsignal(number) == signal.SIG_DFL:
                stack.callback(signal.signal, number, signal.signal(number, _remove_and_end))
        path = _new_locked(parent, stack)
        _in_use.add(path)
        stack.callback(_in_use.discard, path)
        stack.callback(shutil.rmtree, path, ignore_errors=True)
        yield path


def contents_of(directory: Path) -> set[str]:
    """Return the names that keep a directory from counting as empty, or none if it is missing.  Raises OSError.

    A new volume contains `lost+found`, and a command may already keep its scratch directory there.
    """
    if not directory.exists():
        return set()
    return {path.name for path in directory.iterdir() if not path.name.startswith(PREFIX)} - {"lost+found"}


def _new_locked(parent: Path, stack: ExitStack) -> Path:
    while True:  # until it is locked, another command may mistake the directory for an abandoned one
        try:
            path = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent.absolute()))
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(parent)) from error  # report a path that the user knows
        with suppress(FileNotFoundError):
            descriptor = _open(path, stack)
            with suppress(OSError):  # some network file systems cannot lock directories; none seems abandoned there
                fcntl.flock(descriptor, fcntl.LOCK_EX)
            if path.exists():
                return path


def _remove_abandoned(parent: Path) -> None:
    for path in parent.glob(f"{PREFIX}*"):
        with suppress(OSError), ExitStack() as stack:
            descriptor = _open(path, stack)
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if os.fstat(descriptor).st_uid == os.geteuid():
                shutil.rmtree(path)


def _open(directory: Path, stack: ExitStack) -> int:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
    stack.callback(os.close, descriptor)
    return descriptor


def _remove_and_end(number: int, _frame: object) -> None:
    for path in list(_in_use):
        shutil.rmtree(path, ignore_errors=True)
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    os._exit(128 + number)  # a container's first process ignores a signal without a handler
