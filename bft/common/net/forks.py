"""Keeps a forked child away from the connections of its parent.

The two processes share their sockets.  A single read or heartbeat in the child would corrupt the parent's TLS stream,
and the child's copy of a socket would keep the connection open after the parent has closed it.
"""

import os
import socket
from contextlib import suppress
from typing import Final
from weakref import WeakSet

_sockets: Final[WeakSet[socket.socket]] = WeakSet()
_owners: Final[WeakSet["OwningProcess"]] = WeakSet()


class OwningProcess:
    """Remembers the process that created it.

    Comparing process IDs detects a server that forks in C without running Python's hooks.  The hook detects a
    descendant that has been given the same ID.
    """

    def __init__(self) -> None:
        self.pid: int | None = os.getpid()
        _owners.add(self)

    @property
    def is_current(self) -> bool:
        """Whether the caller runs in that process, rather than in a fork of it."""
        return self.pid == os.getpid()


def withhold_from_children(sock: socket.socket) -> None:
    """Make the socket appear disconnected in every process that is forked from now on."""
    _sockets.add(sock)


def _disown() -> None:
    for owner in _owners:
        owner.pid = None
    for sock in _sockets:
        # Closing the descriptor would free its number for another file, while an inherited event loop still uses it.
        with suppress(OSError), socket.socket(sock.family) as unconnected:  # fails if `sock` is already closed
            os.dup2(unconnected.fileno(), sock.fileno(), inheritable=False)


os.register_at_fork(after_in_child=_disown)
