"""A socket on the event loop that reads only when its owner asks.

asyncio's transports read and decrypt everything that has arrived on all connections before anything else can run, and
they buffer unlimited output.  Here the unread bytes stay in the kernel, and the owner decides whose turn it is.
"""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final

_DISCARDED_BYTES: Final = 64 << 10


class LazySocket:
    """A non-blocking socket that reports when it is ready, but leaves the reading to its owner.

    It calls `on_readable` when `is_readable` becomes true, and `on_writable` once all unsent bytes have been sent.
    """

    def __init__(self, sock: socket.socket, on_readable: Callable[[], None], on_writable: Callable[[], None]) -> None:
        self.socket: Final = sock
        self._descriptor: Final = sock.fileno()
        self._loop: Final = asyncio.get_running_loop()
        self._on_readable = on_readable
        self._on_writable = on_writable
        self._is_watched = True
        self.is_readable = False  # stays true once the input has ended
        self.has_ended = False  # nothing more will arrive
        self.is_broken = False  # nothing more can be sent
        self.unsent: bytes | memoryview = b""
        self._loop.add_reader(self._descriptor, self._notice_input)

    def receive(self, most: int) -> bytes:
        """Read up to `most` bytes.  The result is empty if nothing has arrived or if the input has ended."""
        if self.has_ended:
            return b""
        try:
            data = self.socket.recv(most)
            if not data:
                self.has_ended = True
        except BlockingIOError:
            data = b""
        except OSError:
            data = b""
            self.has_ended = True
        if len(data) < most and not (self.has_ended or self.is_broken):
            self.is_readable = False
            if not self._is_watched:
                self._is_watched = True
                self._loop.add_reader(self._descriptor, self._notice_input)
        return data

    def is_at_end(self) -> bool:
        """Return whether the other end has closed the connection, and all of its input has been read."""
        try:
            return not self.socket.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return False
        except OSError:
            return True

    def end_input(self) -> None:
        """Treat the input as ended.  Anything else that the other end sends stays in the kernel until `close`."""
        self.has_ended = True
        self.is_readable = True

    def write(self, data: bytes) -> None:
        """Send as much of `data` as the kernel accepts now, and the rest later."""
        if self.unsent:
            self.unsent = bytes(self.unsent) + data
        elif rest := self._send(data):
            self.unsent = rest
            self._loop.add_writer(self._descriptor, self._notice_room)

    def close(self) -> None:
        """Close the socket, discarding pending input first.

        Unread input would make the kernel reset the connection and drop the last bytes that were written.
        """
        self._on_readable = self._on_writable = lambda: None
        if not self._loop.is_closed():
            self._loop.remove_reader(self._descriptor)
            self._loop.remove_writer(self._descriptor)
        with suppress(OSError):
            self.socket.recv(_DISCARDED_BYTES)
        self.socket.close()
        self.is_readable = False
        self.has_ended = True
        self.is_broken = True
        self.unsent = b""

    def _send(self, data: bytes | memoryview) -> bytes | memoryview:
        """Send `data`, and return the part that the kernel did not accept.

        After an error, the owner is made to read the remaining input, because the other end may have said why it left.
        Also, uvloop 0.23 calls a reader only once after a reset, even if data and the error are still waiting, so a
        heartbeat may be the first to notice it.
        """
        try:
            sent = self.socket.send(data)
        except BlockingIOError:
            return data
        except OSError:
            self.is_broken = True
            if not self.is_readable:
                self._notice_input()
            return b""
        return memoryview(data)[sent:] if sent < len(data) else b""

    def _notice_input(self) -> None:
        if self.is_readable:  # the owner has not read since the last time
            self._is_watched = False
            self._loop.remove_reader(self._descriptor)
        else:
            self.is_readable = True
            self._on_readable()

    def _notice_room(self) -> None:
        self.unsent = self._send(self.unsent)
        if not self.unsent:
            self._loop.remove_writer(self._descriptor)
            self._on_writable()
