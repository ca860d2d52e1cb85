"""A small HTTP server: the standard library reads each request on a thread, and the event loop answers.

A connection carries a single request and ends after ten seconds.  When too many connections are open, the oldest is
evicted, so that an attacker cannot lock monitoring out or use up a replica's file descriptors by holding connections
open.
"""

import asyncio
import json
import logging
import socket
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import CancelledError
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from threading import Thread
from typing import Any, Final, NamedTuple, TypeAlias

from bft.config import Address
from bft.net.tcp import listen

CONNECTIONS_MAX: Final = 32
_DEADLINE_S: Final = 10.0
_PAUSE_S: Final = 0.1
_log = logging.getLogger(__name__)


class Document(NamedTuple):
    """The body of an answer."""

    content_type: str
    body: bytes

    @classmethod
    def of(cls, value: Any) -> "Document":
        """A JSON document."""
        return cls("application/json; charset=utf-8", json.dumps(value).encode())


Page: TypeAlias = Callable[[], Awaitable[Document]]


class HttpServer:
    """Serves a document for each path. Every `Page` runs on the event loop, and so may read the loop's state."""

    def __init__(self, pages: Mapping[str, Page], headers: Mapping[str, str] | None = None) -> None:
        self._pages = pages
        self._headers = headers or {}
        self._accepting: asyncio.Task[None] | None = None
        self._open: dict[socket.socket, None] = {}  # oldest first

    def start(self, address: Address) -> Address:
        """Begin to serve on the running loop and return where.  Raises OSError when the address cannot be had."""
        listening = listen(address)
        host, port = listening.getsockname()[:2]
        self._accepting = asyncio.get_running_loop().create_task(self._accept(listening))
        return Address(host, port)

    async def stop(self) -> None:
        """Stop serving; idempotent."""
        if self._accepting is not None:
            self._accepting.cancel()
            await asyncio.wait([self._accepting])
        for connection in list(self._open):
            _hang_up(connection)

    async def _accept(self, listening: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        with listening:
            while True:
                try:
                    connection, _ = await loop.sock_accept(listening)
                except OSError:  # out of descriptors, or the caller hung up: neither is a reason to stop
                    await asyncio.sleep(_PAUSE_S)
                    continue
                if len(self._open) >= CONNECTIONS_MAX:
                    oldest = next(iter(self._open))
                    del self._open[oldest]
                    _hang_up(oldest)
                self._open[connection] = None
                loop.call_later(_DEADLINE_S, _hang_up, connection)
                try:
                    Thread(target=self._serve, args=(connection, loop), name="http", daemon=True).start()
                except RuntimeError:  # the system grants no more threads now; the next caller may have one
                    del self._open[connection]
                    connection.close()

    def _serve(self, connection: socket.socket, loop: asyncio.AbstractEventLoop) -> None:
        def ask(page: Page) -> Document:
            async def answer() -> Document:
                return await page()

            return asyncio.run_coroutine_threadsafe(answer(), loop).result(_DEADLINE_S)

        try:
            with connection, suppress(OSError):  # either end hung up
                connection.settimeout(_DEADLINE_S)
                _Exchange(connection, self._pages, self._headers, ask)
        finally:
            with suppress(RuntimeError):  # the loop has ended
                loop.call_soon_threadsafe(self._open.pop, connection, None)


class _Exchange(BaseHTTPRequestHandler):
    """An HTTP request and the response."""

    def __init__(
        self,
        connection: socket.socket,
        pages: Mapping[str, Page],
        headers: Mapping[str, str],
        ask: Callable[[Page], Document],
    ) -> None:
        self._pages = pages
        self._extra = headers
        self._ask = ask
        super().__init__(connection, ("", 0), None)  # type: ignore[arg-type]  # it only keeps the server for us

    def do_GET(self) -> None:
        page = self._pages.get(self.path.partition("?")[0])
        if page is None:
            self.send_error(HTTPStatus.NOT_FOUND)
            return
        try:
            document = self._ask(page)
        except CancelledError:  # the server stops
            return
        except Exception:  # noqa: BLE001 (our own bug: the server goes on, and the log has it in full)
            _log.exception("no answer for %s", self.path)
            self.send_error(HTTPStatus.INTERNAL_SERVER_ERROR)
            return
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", document.content_type)
        self.send_header("Content-Length", str(len(document.body)))
        for name, value in self._extra.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(document.body)

    do_HEAD = do_GET  # noqa: N815 (as do_GET)

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 (the standard library's name)
        """Nothing: monitoring asks every few seconds."""


def _hang_up(connection: socket.socket) -> None:
    with suppress(OSError):  # the connection has ended already
        connection.shutdown(socket.SHUT_RDWR)
