"""Accepting connections on a listening socket."""

import asyncio
import errno
import logging
import math
import os
import socket
import time
from collections import Counter
from collections.abc import Callable
from typing import Final

from bft.common.net.tcp import explain, no_delay

_ACCEPTS_MAX: Final = 8  # per callback, because everything else has to wait meanwhile
_ACCEPTING_S: Final = 0.001  # of CPU time per callback, so that a slow machine does not wait longer
_OUT_OF_DESCRIPTORS_PAUSE_S: Final = 0.1
_WARNING_INTERVAL_S: Final = 30.0
_REMEDIES: Final[dict[int | None, str]] = {
    errno.EMFILE: "raise this process's limit on open files (`ulimit -n`, LimitNOFILE), or close leaked connections",
    errno.ENFILE: "stop the processes that hold the system's open files",
    errno.ENOBUFS: "free some memory",
    errno.ENOMEM: "free some memory",
}
_log: Final = logging.getLogger(__name__)


class Listener:
    """Passes each accepted socket, in non-blocking mode, to `accept` together with its remote address."""

    def __init__(self, listening: socket.socket, accept: Callable[[socket.socket, str], object]) -> None:
        self.socket: Final = listening
        self._accept = accept
        self._loop = asyncio.get_running_loop()
        self._pause: asyncio.TimerHandle | None = None
        self._warned_at = -math.inf
        self.refused: Final[Counter[str]] = Counter()  # connections, by reason

    def start(self) -> None:
        self._loop.add_reader(self.socket.fileno(), self._on_arrival)

    def close(self) -> None:
        """Stop accepting and close the listening socket.  It is safe to call this more than once."""
        if self._pause is not None:
            self._pause.cancel()
        if self.socket.fileno() >= 0:
            self._loop.remove_reader(self.socket.fileno())
            self.socket.close()

    def _warn(self, error: OSError) -> None:
        """Log a shortage that keeps new connections waiting."""
        now = self._loop.time()
        if error.errno in _REMEDIES and now >= self._warned_at + _WARNING_INTERVAL_S:
            self._warned_at = now
            _log.warning("could not accept connections: %s: %s", explain(error), _REMEDIES[error.errno])

    def _on_arrival(self) -> None:
        until_s = time.thread_time() + _ACCEPTING_S
        for _ in range(_ACCEPTS_MAX):
            try:
                sock, place = self.socket.accept()
            except BlockingIOError:
                return
            except OSError as error:  # out of descriptors, or the other end has hung up: neither is a reason to stop
                self.refused[os.strerror(error.errno or 0)] += 1
                self._warn(error)
                self._loop.remove_reader(self.socket.fileno())
                self._pause = self._loop.call_later(_OUT_OF_DESCRIPTORS_PAUSE_S, self.start)
                return
            sock.setblocking(False)
            no_delay(sock)
            self._accept(sock, "" if sock.family == socket.AF_UNIX else str(place[0]))
            if time.thread_time() >= until_s:
                return
