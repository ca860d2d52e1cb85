"""A small HTTP server: threads accept the connections and read the requests, and the event loop answers.

A connection carries a single request and ends after ten seconds.  When too many connections are open, the oldest is
evicted, so that an attacker cannot lock monitoring out or use up a replica's file descriptors by holding connections
open.
"""

import asyncio
import json
import logging
import math
import socket
import time
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import CancelledError, wait
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from threading import Lock, Thread
from typing import Any, Final, NamedTuple, TypeAlias

from bft.config import Address
from bft.net.tcp import listen

CONNECTIONS_MAX: Final = 32
_DEADLINE_S: Final = 10.0
PATIENCE_S: Final = 1.0  # with the event loop, before a thread looks for an obstacle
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

    def __init__(
        self,
        pages: Mapping[str, Page],
        headers: Mapping[str, str] | None = None,
        *,
        obstacle: Callable[[], str] = lambda: "",
    ) -> None:
        """If the loop does not answer, a thread calls `obstacle`, and sends any text with the status 503."""
        self._pages = pages
        self._headers = headers or {}
        self._obstacle = obstacle
        self._accepting: tuple[socket.socket, Thread] | None = None
        self._is_stopped = False
        self._closing = Lock()  # otherwise a thread might hang up a descriptor that was closed and used again

    def start(self, address: Address) -> Address:
        """Begin to serve for the running loop and return where.  Raises OSError when the address cannot be had."""
        listening = listen(address)
        listening.settimeout(_DEADLINE_S / 10)  # so that the deadlines are checked
        host, port = listening.getsockname()[:2]
        thread = Thread(target=self._accept, args=(listening, asyncio.get_running_loop()), name="http", daemon=True)
        self._accepting = listening, thread
        thread.start()
        return Address(host, port)

    async def stop(self) -> None:
        """Stop serving; idempotent."""
        self._is_stopped = True
        if self._accepting is not None:
            listening, thread = self._accepting
            self._hang_up(listening)  # ends `accept`
            await asyncio.to_thread(thread.join)
            listening.close()

    def _accept(self, listening: socket.socket, loop: asyncio.AbstractEventLoop) -> None:
        deadlines: dict[socket.socket, float] = {}  # of the open connections, oldest first
        while not self._is_stopped:
            try:
                connection, _ = listening.accept()
            except TimeoutError:
                pass
            except OSError:  # out of descriptors, or the caller hung up: neither is a reason to stop
                time.sleep(0 if self._is_stopped else _PAUSE_S)
            else:
                try:
                    Thread(target=self._serve, args=(connection, loop), name="http", daemon=True).start()
                    deadlines[connection] = time.monotonic() + _DEADLINE_S
                except RuntimeError:  # the system grants no more threads now; the next caller may have one
                    connection.close()
            deadlines = {each: at for each, at in deadlines.items() if each.fileno() >= 0}
            for each, at in list(deadlines.items()):
                if len(deadlines) > CONNECTIONS_MAX or at <= time.monotonic():
                    del deadlines[each]
                    self._hang_up(each)
        for each in deadlines:
            self._hang_up(each)

    def _hang_up(self, connection: socket.socket) -> None:
        with self._closing, suppress(OSError):  # the connection has ended already
            connection.shutdown(socket.SHUT_RDWR)

    def _serve(self, connection: socket.socket, loop: asyncio.AbstractEventLoop) -> None:
        try:
            with suppress(OSError):  # either end hung up
                connection.settimeout(_DEADLINE_S)
                _Exchange(connection, self._pages, self._headers, lambda page: self._ask(page, loop))
        finally:
            with self._closing:
                connection.close()

    def _ask(self, page: Page, loop: asyncio.AbstractEventLoop) -> Document:
        """Raises _Blocked, CancelledError or TimeoutError."""

        async def answer() -> Document:
            return await page()

        answering = asyncio.run_coroutine_threadsafe(answer(), loop)
        for _ in range(math.ceil(_DEADLINE_S / PATIENCE_S)):
            if wait([answering], PATIENCE_S).done:
                break
            if why := self._obstacle():
                raise _Blocked(why)
        return answering.result(0)


class _Blocked(Exception):
    """The event loop cannot answer; the text says why."""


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
            status, document = HTTPStatus.OK, self._ask(page)
        except _Blocked as why:
            status, document = HTTPStatus.SERVICE_UNAVAILABLE, Document("text/plain; charset=utf-8", str(why).encode())
        except CancelledError:  # the server stops
            return
        except Exception:  # noqa: BLE001 (our own bug: the server goes on, and the log has it in full)
            _log.exception("no answer for %s", self.path)
            self.send_error(HTTPStatus.INTERNAL_SERVER_ERROR)
            return
        self.send_response(status)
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
