"""Accepting connections on a listening socket."""

import asyncio
import os
import socket
import time
from collections import Counter
from collections.abc import Callable
from typing import Final

from bft.net.tcp import no_delay

_ACCEPTS_MAX: Final = 8  # per callback, because everything else has to wait meanwhile
_ACCEPTING_S: Final = 0.001  # of CPU time per callback, so that a slow machine does not wait longer
_OUT_OF_DESCRIPTORS_PAUSE_S: Final = 0.1


class Listener:
    """Passes each accepted socket, in non-blocking mode, to `accept` together with its remote address."""

    def __init__(self, listening: socket.socket, accept: Callable[[socket.socket, str], object]) -> None:
        self.socket: Final = listening
        self._accept = accept
        self._loop = asyncio.get_running_loop()
        self._pause: asyncio.TimerHandle | None = None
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

    def _on_arrival(self) -> None:
        until_s = time.thread_time() + _ACCEPTING_S
        for _ in range(_ACCEPTS_MAX):
            try:
                sock, place = self.socket.accept()
            except BlockingIOError:
                return
            except OSError as error:  # out of descriptors, or the other end has hung up: neither is a reason to stop
                self.refused[os.strerror(error.errno or 0)] += 1
                self._loop.remove_reader(self.socket.fileno())
                self._pause = self._loop.call_later(_OUT_OF_DESCRIPTORS_PAUSE_S, self.start)
                return
            sock.setblocking(False)
            no_delay(sock)
            self._accept(sock, "" if sock.family == socket.AF_UNIX else str(place[0]))
            if time.thread_time() >= until_s:
                return
