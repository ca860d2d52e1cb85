"""Accepts TCP connections, and bounds how many of them strangers can keep half open."""

import asyncio
import os
import socket
from collections import Counter
from collections.abc import Callable, Coroutine
from typing import Final

_OUT_OF_DESCRIPTORS_PAUSE_S: Final = 0.1


class Acceptor:
    """Runs `begin` for each socket and its remote host. A connection is half open until `begin` returns."""

    def __init__(
        self,
        begin: Callable[[socket.socket, str], Coroutine[None, None, None]],
        *,
        half_open_max: int,
        per_address_max: int,
    ) -> None:
        self._begin = begin
        self._half_open_max = half_open_max
        self._per_address_max = per_address_max
        self._half_open: dict[asyncio.Task[None], str] = {}  # the host of each, oldest first
        self.refused: Counter[str] = Counter()  # connections, by reason

    async def serve(self, listening: socket.socket) -> None:
        """Accept until cancelled. `listening` must not block."""
        async with asyncio.TaskGroup() as handshakes:
            while True:
                await _arrival(listening)
                try:
                    sock, place = listening.accept()
                except BlockingIOError:  # the connection is gone again
                    continue
                except OSError as error:
                    # Out of descriptors, or the remote end hung up before the accept: neither is a reason to stop.
                    self.refused[os.strerror(error.errno or 0)] += 1
                    await asyncio.sleep(_OUT_OF_DESCRIPTORS_PAUSE_S)
                    continue
                sock.setblocking(False)
                host = "" if listening.family == socket.AF_UNIX else str(place[0])
                if not self._make_capacity(host):
                    self.refused["too many half-open connections"] += 1
                    sock.close()
                    continue
                task = handshakes.create_task(self._begin(sock, host))
                self._half_open[task] = host
                task.add_done_callback(self._on_begun)

    def _make_capacity(self, host: str) -> bool:
        """Whether `host` may begin another handshake. At the limit, evicts a handshake of the host with the most."""
        held = Counter(self._half_open.values())
        if held[host] >= self._per_address_max:
            return False
        if len(self._half_open) < self._half_open_max:
            return True
        top_holder, most = held.most_common(1)[0]
        if most <= held[host] + 1:
            return False
        oldest = next(task for task, of in self._half_open.items() if of == top_holder)
        del self._half_open[oldest]
        oldest.cancel()
        self.refused["evicted for another host"] += 1
        return True

    def _on_begun(self, task: asyncio.Task[None]) -> None:
        self._half_open.pop(task, None)


async def _arrival(listening: socket.socket) -> None:
    """Wait for a connection. Not `loop.sock_accept`, which leaks a connection that arrives during cancellation."""
    loop = asyncio.get_running_loop()
    arrived = asyncio.Event()
    loop.add_reader(listening, arrived.set)
    try:
        await arrived.wait()
    finally:
        loop.remove_reader(listening)
