"""Finds free ports for short-lived clusters, such as those of demos, benchmarks and tests."""

import errno
import random
import socket

_LOWEST = 20_000
_HIGHEST = 32_000  # below the range that systems use for the ports of outgoing connections
_ATTEMPTS = 200


def free_base_port(replicas: int, *, apart: int = 100, kinds: int = 3, host: str = "127.0.0.1") -> int:
    """Find a value for `bft cluster init --base-port` for which all of the cluster's ports are free.

    The ports stay reserved for a minute, so that no other caller gets any of them while the cluster starts.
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
    """Leave a closed connection (TIME_WAIT) on a port, so that only a server with SO_REUSEADDR can bind the port."""
    with socket.socket() as listening:
        listening.bind((host, port))  # without SO_REUSEADDR: fails when the port is in use or reserved
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listening.listen(1)
        with socket.create_connection((host, port)):
            listening.accept()[0].close()  # the side that closes first keeps the port in TIME_WAIT
