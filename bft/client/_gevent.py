"""What a blocking client needs in order to work with and without gevent, which may patch the program at any time.

The client's thread is a real one even then, and it shares only real locks with its callers, because gevent's locks and
queues are not made for several threads.  No other module of the SDK calls gevent or uses asyncio's private attributes.
"""

import _thread
import asyncio
import select
import selectors
import socket
import sys
import threading
from collections.abc import Callable
from importlib import import_module
from typing import Any, Final

from bft.common.net.forks import unpatched

_new_lock: Final = unpatched(_thread, "allocate_lock")
new_reentrant_lock: Final = unpatched(_thread, "RLock")
thread_id: Final = unpatched(_thread, "get_ident")


def _gevent() -> Any:
    """Return gevent if it has patched this program's sockets, and otherwise None."""
    if "gevent.monkey" in sys.modules and import_module("gevent.monkey").is_module_patched("socket"):
        return import_module("gevent")
    return None


# --- the application's threads and greenlets


class ThreadEvent:
    """An event that one thread sets, and that other threads or their greenlets wait for."""

    def __init__(self) -> None:
        self._is_set = False
        self._gate = _new_lock()  # locked until the event is set
        self._gate.acquire()
        self._watchers: list[Any] = []  # gevent's, one for each waiting greenlet
        self._waking = new_reentrant_lock()  # so that a watcher is not closed while it is used

    def set(self) -> None:
        if self._is_set:
            return
        self._is_set = True
        self._gate.release()
        with self._waking:
            for watcher in self._watchers:
                watcher.send()

    def block_thread(self, timeout_s: float | None) -> None:
        """Wait without letting any other greenlet of this thread run."""
        if self._gate.acquire(timeout=-1 if timeout_s is None else timeout_s):
            self._gate.release()

    def wait(self, timeout_s: float | None = None) -> None:
        """Wait as a socket would, so that under gevent the other greenlets keep running."""
        gevent = _gevent()
        # The hub, which runs signal handlers, cannot yield.
        if gevent is None or gevent.getcurrent() is gevent.get_hub():
            self.block_thread(timeout_s)
            return
        woken = import_module("gevent.event").Event()
        # Any thread may use this kind of watcher.  It also tells the hub that this greenlet is not deadlocked.
        with gevent.get_hub().loop.async_() as watcher:
            watcher.start(woken.set)
            self._watchers.append(watcher)
            try:
                if not self._is_set:
                    woken.wait(timeout_s)
            finally:
                with self._waking:
                    self._watchers.remove(watcher)
                watcher.stop()


class MainHub:
    """gevent's event loop in the main thread, to which another thread can pass work."""

    def __init__(self) -> None:
        self._hub: Any = None

    def find(self) -> None:
        """Remember the hub, if the caller runs in the main thread of a patched program."""
        gevent = _gevent()
        if gevent and gevent.get_hub().main_hub:
            self._hub = gevent.get_hub()

    def spawn(self, function: Callable[..., object], *arguments: object) -> bool:
        """From any thread, call a function in a new greenlet.  Returns False if no running hub has been found."""
        if self._hub is None or self._hub.loop is None:
            return False
        self._hub.loop.run_callback_threadsafe(_gevent().spawn, function, *arguments)
        return True


def release_rule() -> Callable[[], bool]:
    """Return a test of whether closing may release the caller's block: the caller itself closes, or has ended."""
    if gevent := _gevent():
        greenlet = gevent.getcurrent()
        return lambda: greenlet is gevent.getcurrent() or greenlet.dead
    thread = threading.current_thread()
    return lambda: thread is threading.current_thread() or not thread.is_alive()


# --- the client's own thread


class _Selector(selectors.PollSelector):
    """Unlike epoll, poll keeps no state in the kernel that a forked child would share."""

    _selector_cls = unpatched(select, "poll")  # gevent replaces this attribute of the base class


class UnpatchedLoop(asyncio.SelectorEventLoop):
    """An event loop without gevent's sockets, which belong to the thread that created them and fail once it ends."""

    def __init__(self) -> None:
        super().__init__(_Selector())
        self._ssock: socket.socket = _real_socket(self._ssock)  # the pair through which other threads wake the loop
        self._csock: socket.socket = _real_socket(self._csock)


def _real_socket(sock: socket.socket) -> socket.socket:
    real: socket.socket = unpatched(socket, "socket")(fileno=sock.detach())
    real.setblocking(False)
    return real
