"""A listening port, with a bounded number of half-open connections.

The TLS handshake may take 5 s, and so may the HELLO that follows.
"""

import asyncio
import os
import socket
import ssl
from collections import Counter
from collections.abc import Callable
from typing import Final

from bft.config import Address
from bft.net.connection import HANDSHAKE_TIMEOUT_S, SHUTDOWN_TIMEOUT_S, Connection
from bft.net.tcp import cannot_listen, explain, keep_alive, listen
from bft.net.warning_log import WarningLog

HALF_OPEN_MAX: Final = 128
HALF_OPEN_PER_ADDRESS_MAX: Final = 32
_OUT_OF_DESCRIPTORS_PAUSE_S: Final = 0.1


class Listener:
    """Accepts sockets, and makes a `Connection` of each socket that completes the TLS handshake."""

    def __init__(
        self,
        name: str,
        address: Address,
        context: ssl.SSLContext,
        make_connection: Callable[[], Connection],
        warning_log: WarningLog,
    ) -> None:
        self._name = name
        self._address = address
        self._context = context
        self._make_connection = make_connection
        self._warning_log = warning_log
        self._socket: socket.socket | None = None
        self._half_open: dict[asyncio.Task[None], str] = {}  # the host of each, oldest first
        self.refused: Counter[str] = Counter()  # connections, by reason

    def bind(self, inherited: socket.socket | None = None) -> Address:
        """Listen, and return the address. Raises EnvironmentFailure if the address cannot be used.

        `inherited` listens there already: see `detach`.
        """
        try:
            listening = self._socket = inherited or listen(self._address)
        except OSError as error:
            raise cannot_listen(self._name, self._address, error) from error
        host, port = listening.getsockname()[:2]
        return Address(host, port)

    def detach(self) -> socket.socket | None:
        """A socket that goes on listening after this listener ends; connections wait for the next listener."""
        return None if self._socket is None else self._socket.dup()

    async def serve(self) -> None:
        """Accept until cancelled."""
        if self._socket is None:
            self.bind()
        listening = self._socket
        if listening is None:
            raise RuntimeError("not bound")
        try:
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
                    host = str(place[0])
                    if not self._make_capacity(host):
                        self.refused["too many half-open connections"] += 1
                        sock.close()
                        continue
                    task = handshakes.create_task(self._begin_connection(sock, host))
                    self._half_open[task] = host
                    task.add_done_callback(self._on_begun)
        finally:
            listening.close()
            self._socket = None

    def _make_capacity(self, host: str) -> bool:
        """Whether `host` may begin another handshake. At the limit, evicts a handshake of the host with the most."""
        held = Counter(self._half_open.values())
        if held[host] >= HALF_OPEN_PER_ADDRESS_MAX:
            return False
        if len(self._half_open) < HALF_OPEN_MAX:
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

    async def _begin_connection(self, sock: socket.socket, host: str) -> None:
        """From the handshake until frames may pass, or never will."""
        connection = self._make_connection()
        try:
            keep_alive(sock)
            transport, _ = await asyncio.get_running_loop().connect_accepted_socket(
                lambda: connection,
                sock,
                ssl=self._context,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
                ssl_shutdown_timeout=SHUTDOWN_TIMEOUT_S,
            )
        except asyncio.CancelledError:
            connection.on_handshake_cancelled()
            raise
        except Exception as error:  # noqa: BLE001 (see `rejection_reason`)
            sock.close()
            self.refused["TLS handshake"] += 1
            self._warning_log.warn(
                f"{self._name} {host}", "TLS handshake failed", port=self._name, host=host, reason=explain(error)
            )
            return
        if connection.reason:
            self.refused["identity"] += 1
            self._warning_log.warn(
                f"{self._name} {host}", "connection refused", port=self._name, host=host, reason=connection.reason
            )
        try:
            await connection.begun
        except asyncio.CancelledError:
            transport.abort()
            raise


async def _arrival(listening: socket.socket) -> None:
    """Wait for a connection. Not `loop.sock_accept`, which leaks a connection that arrives during cancellation."""
    loop = asyncio.get_running_loop()
    arrived = asyncio.Event()
    loop.add_reader(listening, arrived.set)
    try:
        await arrived.wait()
    finally:
        loop.remove_reader(listening)
