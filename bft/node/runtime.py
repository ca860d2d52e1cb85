"""The interpreter and the code that execute a user's service, and the check that another Python changes no history.

A starting replica executes the batches after its saved checkpoint again, and another Python may give other results.  So
the data directory says which runtime executed the batches and, after a planned stop, with what result
(`Replica.execution_digest`).  Under another Python the replica starts only if the replay has that very result.  A
replay sends nothing and leaves the saved checkpoint as it is, so a refused start loses nothing.

The record is each replica's own and is not under the state's root, because replicas change their Python one at a time.
"""

import os
import platform
import sys
from contextlib import suppress
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

import structlog

from bft.core.replica import Replica
from bft.errors import ForeignDataError, StorageFailure
from bft.messagepack import pack
from bft.service.loader import KEY_VALUE, parts_of
from bft.state.blocks import StateDamage
from bft.storage import files

RUNTIME: Final = "runtime"  # in the data directory: a line each for Python, code, and the digest at a planned stop
_RECORD_BYTES: Final = 256  # overwritten in place and within a sector, so that a full disk does not matter
_DIGEST_DIGITS: Final = 16
_log = structlog.get_logger()


class Runtime(NamedTuple):
    """What executes a service."""

    python: str  # "CPython 3.11.7": patch releases differ too
    code: str  # a digest of the source files


@cache  # a later epoch runs the code that was imported, whatever has been installed since
def runtime_of(service: str) -> Runtime | None:
    """The runtime of a loaded service; None for the built-in service, whose results are the same on every Python."""
    if service == KEY_VALUE:
        return None
    return Runtime(f"{platform.python_implementation()} {platform.python_version()}", code_digest(service))


def code_digest(service: str) -> str:
    """A digest of the loaded service's module or, for a module in a package, of the whole top-level package."""
    top = sys.modules[parts_of(service)[0].partition(".")[0]]
    if hasattr(top, "__path__"):
        sources = [(str(path.relative_to(root)), path) for root in top.__path__ for path in Path(root).rglob("*.py")]
    else:
        sources = [("", Path(top.__file__ or ""))]
    digest = sha256()
    for name, path in sorted(sources):
        with suppress(OSError):  # Python cannot have imported this file either
            digest.update(pack((os.fsencode(name), path.read_bytes())))
    return digest.hexdigest()[:_DIGEST_DIGITS]


class RuntimeRecord:
    """The file RUNTIME of a locked data directory.  Every method may raise StorageFailure."""

    def __init__(self, data: Path, runtime: Runtime, core: Replica) -> None:
        self._path = data / RUNTIME
        self._runtime = runtime
        self._core = core

    def check_replay(self) -> None:
        """After a replay: raise ForeignDataError if another Python may have changed what the replica executed.

        Changed code only causes a warning, because correcting the code is the way out of a divergence.
        """
        python, code, at_stop = self._read()
        if not python or (python, code) == self._runtime or at_stop == self._core.execution_digest().hex():
            return
        now = self._runtime
        if python == now.python:
            if at_stop:
                _log.warning("the service's new code gave old operations other results", before=code, now=now.code)
        elif at_stop:
            raise ForeignDataError(
                f"{self._path}: the replay of the WAL under {now.python} gives another state than {python} left: start "
                f"the replica with {python}, take a checkpoint with `bft backup --fresh`, stop the replica, and then "
                "change the Python"
            )
        else:
            raise ForeignDataError(
                f"{self._path}: the replica ran under {python} and had no planned stop, so nothing shows that "
                f"{now.python} gives the same results: start the replica with {python}, stop the replica, and then "
                "change the Python"
            )

    def note_start(self) -> None:
        """Before the replica executes a new batch."""
        self._write("")

    def note_planned_stop(self) -> None:
        """After the replica's last round.  A state that is wrong or damaged is no standard for a replay."""
        with suppress(StateDamage):  # the next process meets the damage again, and heals the state
            if not self._core.repairing:
                self._write(self._core.execution_digest().hex())

    def _read(self) -> tuple[str, str, str]:
        """The three lines; empty without a record."""
        try:
            text = self._path.read_text("ascii", "replace") if self._path.exists() else ""
        except OSError as error:
            raise StorageFailure.of_file(self._path, error) from error
        python, code, at_stop, *_ = (*text.split("\n"), "", "")
        return python, code, at_stop

    def _write(self, at_stop: str) -> None:
        record = "\n".join((*self._runtime, at_stop, "")).encode().ljust(_RECORD_BYTES)
        try:
            files.touch(self._path)
            descriptor = files.open_to_write(self._path)
            try:
                files.write_at(descriptor, record, 0)
                files.sync(descriptor)
            finally:
                os.close(descriptor)
        except OSError as error:
            raise StorageFailure.of_file(self._path, error) from error
