"""Replacing the replica's process with a new one, to import another release or to heal a damaged state.

The pid stays the same, so a supervisor notices nothing.  A handover travels in a memory file, and is only a shortcut:
without it, the new process replays its WAL with the old release, reaches the switch again, and replaces itself.
"""

import os
import pickle
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

from bft import __version__
from bft.common.config.replica import ReplicaConfig
from bft.common.net.log_output import drain_output
from bft.errors import EnvironmentFailure
from bft.releases.inspection import Inspection
from bft.replica.identity import IdentityFiles
from bft.replica.rounds.rounds import PausedRounds
from bft.storage.directory import DirectoryLock
from bft.storage.files import create_in_memory

# Its value is bft's version, followed by the descriptors of the memory file, the lock and `_PORTS`.  A later version
# of bft may have been installed in the meantime, which only closes the descriptors.
_VARIABLE: Final = "_BFT_HANDOVER"
_PORTS: Final = ("peer", "client", "admin")


class Handover(NamedTuple):
    """What a replica's process passes to the next one at a switch of releases."""

    # The first three are not read from the files again, because the other members decide when it switches.
    config: ReplicaConfig
    installed: list[Inspection]
    identity: IdentityFiles
    paused: PausedRounds | None
    lock: DirectoryLock
    ports: dict[str, socket.socket]  # still listening, because the peers would replace a primary that refuses them


class Invocation:
    """How this process was started.  Create it before importing a release, which may change what `exec` preserves."""

    def __init__(self) -> None:
        self.handover = _receive(os.environ.pop(_VARIABLE, ""))
        self._command: Final = [sys.executable, *sys.orig_argv[1:]]
        self._environment: Final = dict(os.environ)
        self._directory = Path()
        with suppress(FileNotFoundError):
            self._directory = Path.cwd()
        self._umask: Final = os.umask(0)
        os.umask(self._umask)

    def repeat(self, handover: Handover | None = None) -> NoReturn:
        """Replace this process with one that is started in the same way.  Raises EnvironmentFailure."""
        drain_output()
        with suppress(OSError):  # a replica can be started in a directory that it may not enter
            os.chdir(self._directory)
        os.umask(self._umask)
        try:
            passed = {} if handover is None else {_VARIABLE: _send(handover)}
            os.execve(self._command[0], self._command, self._environment | passed)  # noqa: S606 (this very program)
        except OSError as error:
            raise EnvironmentFailure(
                f"could not continue in a new process of {self._command[0]}: {error.strerror}; start the replica again"
            ) from error


def _send(handover: Handover) -> str:
    memory = create_in_memory("handover")
    with os.fdopen(memory, "wb", closefd=False) as file:
        pickle.dump((handover.config, handover.installed, handover.identity, handover.paused), file)
        file.seek(0)
    descriptors = [memory, handover.lock.descriptor, *[handover.ports[name].fileno() for name in _PORTS]]
    for descriptor in descriptors:
        os.set_inheritable(descriptor, True)
    return " ".join([__version__, *map(str, descriptors)])


def _receive(value: str) -> Handover | None:
    version, _, numbers = value.partition(" ")
    descriptors = [int(number) for number in numbers.split()]
    if version != __version__:
        for descriptor in descriptors:
            os.close(descriptor)
        return None
    for descriptor in descriptors:
        os.set_inheritable(descriptor, False)
    memory, lock, *listening = descriptors
    ports = {name: socket.socket(fileno=descriptor) for name, descriptor in zip(_PORTS, listening, strict=True)}
    for port in ports.values():
        port.setblocking(False)
    with os.fdopen(memory, "rb") as file:
        config, installed, identity, paused = pickle.load(file)  # noqa: S301 (written by this process before its `exec`)
    return Handover(config, installed, identity, paused, DirectoryLock(lock), ports)
