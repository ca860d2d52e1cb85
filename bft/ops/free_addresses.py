"""Finds free ports for short-lived clusters, such as those of demos, benchmarks and tests."""

import errno
import os
import random
import socket
from collections import deque

_LOWEST = 20_000
_HIGHEST = 32_000  # below the range that systems use for the ports of outgoing connections
_ATTEMPTS = 200
_RESERVED_MAX = 256  # ports; each occupies a file descriptor
_reserved: deque[int] = deque()  # file descriptors, oldest first


def free_base_port(replicas: int, *, apart: int = 100, kinds: int = 3, host: str = "127.0.0.1") -> int:
    """Find a value for `bft cluster init --base-port` for which all of the cluster's ports are free.

    This process keeps its 256 most recent ports reserved, so that no other caller gets the port of a replica that is
    stopped or will be added later.
    Raises OSError.
    """
    chooser = random.SystemRandom()
    for _ in range(_ATTEMPTS):
        base = chooser.randrange(_LOWEST, _HIGHEST - kinds * apart)
        try:
            for kind in range(kinds):
                for replica in range(replicas):
                    _reserve(host, base + kind * apart + replica)
        except OSError as error:
            if error.errno not in (errno.EADDRINUSE, errno.EACCES):
                raise
            continue
        return base
    raise OSError(errno.EADDRINUSE, f"could not find {kinds * replicas} free ports in {_ATTEMPTS} attempts")


def _reserve(host: str, port: int) -> None:
    """Bind a port without listening on it.  On Linux, only a server with SO_REUSEADDR can then bind it too."""
    with socket.socket() as holder:
        holder.bind((host, port))  # without SO_REUSEADDR: fails when the port is in use or reserved
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        _reserved.append(holder.detach())
    if len(_reserved) > _RESERVED_MAX:
        os.close(_reserved.popleft())
