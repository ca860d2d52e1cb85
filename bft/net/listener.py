"""A listening port, with a bounded number of half-open connections.

The TLS handshake may take 5 s, and so may the HELLO that follows.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from typing import Final

from bft.config import Address
from bft.net.acceptor import Acceptor
from bft.net.connection import HANDSHAKE_TIMEOUT_S, SHUTDOWN_TIMEOUT_S, Connection
from bft.net.tcp import cannot_listen, explain, listen, no_delay
from bft.net.warning_log import WarningLog

HALF_OPEN_MAX: Final = 128
HALF_OPEN_PER_ADDRESS_MAX: Final = 32


class Listener:
    """Accepts sockets, and makes a `Connection` of each socket that completes the TLS handshake."""

    def __init__(
        self,
        name: str,
        address: Address,
        context: Callable[[], ssl.SSLContext],
        make_connection: Callable[[], Connection],
        warning_log: WarningLog,
    ) -> None:
        self._name = name
        self._address = address
        self._context = context
        self._make_connection = make_connection
        self._warning_log = warning_log
        self._socket: socket.socket | None = None
        self._acceptor = Acceptor(
            self._begin_connection, half_open_max=HALF_OPEN_MAX, per_address_max=HALF_OPEN_PER_ADDRESS_MAX
        )
        self.refused: Final = self._acceptor.refused  # connections, by reason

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
            await self._acceptor.serve(listening)
        finally:
            listening.close()
            self._socket = None

    async def _begin_connection(self, sock: socket.socket, host: str) -> None:
        """From the handshake until frames may pass, or never will."""
        connection = self._make_connection()
        try:
            no_delay(sock)
            transport, _ = await asyncio.get_running_loop().connect_accepted_socket(
                lambda: connection,
                sock,
                ssl=self._context(),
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
