"""Running a function in a child process, so that neither its imports nor a crash affect this one."""

import ctypes
import gc
import io
import multiprocessing.popen_fork  # now, because Python may be upgraded before the first fork
import os
import pickle
import signal
import sys
import traceback
import warnings
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from multiprocessing.connection import Connection
from typing import Any, Final, NamedTuple, cast

from bft.errors import ServiceError

_PR_SET_PDEATHSIG: Final = 1  # prctl(2)


class ChildFailed(ServiceError):
    """Raised when a child process ends without an answer, or with an error that cannot be passed to its parent."""

    def __init__(self, reason: str, remedy: str, *, killed_by: int | None = None) -> None:
        super().__init__(f"{reason}; {remedy}")
        self.reason: Final = reason
        self.killed_by: Final = killed_by  # the number of a signal


class ChildTraceback(Exception):
    """The `__cause__` of an error from a child process.  Its text is the traceback in that process."""


class _Failure(NamedTuple):
    pickled: bytes  # empty if the error cannot be pickled
    summary: str
    traceback: str


class _Unpickler(pickle.Unpickler):
    """Refuses an object of the service, because unpickling it would import the release after all."""

    def find_class(self, module: str, name: str) -> Any:
        package = module.partition(".")[0]
        if package not in sys.modules and package not in sys.stdlib_module_names:
            raise pickle.UnpicklingError(f"only the child process may import {module}.{name}")
        return super().find_class(module, name)


def in_child[T](work: Callable[[], T], *, is_fresh: bool = False) -> T:
    """Return or raise what `work` does in a `Child`.  Raises ChildFailed if the child ends before that."""
    with closing(Child(partial(_without_parent, work), is_fresh=is_fresh)) as child:
        return cast("T", child.receive())


class Child:
    """A fork of this process that runs `work`, and can exchange picklable messages with it until `close` is called.

    The child has only the calling thread, so `work` must not use this process's event loop, or anything that another
    thread serves or locks.  The result of `work` is the child's last message.

    A fork inherits all imports and the hash seed.  With `is_fresh`, it inherits neither, and `work` must be picklable.
    """

    def __init__(self, work: Callable[[Parent], object], *, is_fresh: bool = False) -> None:
        forking = multiprocessing.get_context("fork")
        self._connection, other_end = forking.Pipe()
        parent = Parent(other_end, os.getpid())
        arguments = _start_interpreter if is_fresh else work, parent, self._connection
        with other_end, _allowing_children():
            self._process: Final = forking.Process(target=_begin, args=arguments)
            self._process.start()
        if is_fresh:
            self.send(work)

    def send(self, message: object) -> None:
        with suppress(ConnectionError):  # the child has ended, and `receive` says why
            self._connection.send_bytes(pickle.dumps(message))

    @property
    def has_answered(self) -> bool:
        """Whether `receive` would return or raise immediately."""
        return self._connection.poll()

    def receive(self, timeout_s: float | None = None) -> Any:
        """Return the next message, or raise what `work` has raised.  Raises ChildFailed if the child ends or hangs."""
        if timeout_s is not None and not self._connection.poll(timeout_s):
            raise ChildFailed(f"the service's code hung for {timeout_s:g} s", "correct the code")
        try:
            pickled = self._connection.recv_bytes()
        except EOFError, OSError:
            self._process.join()
            raise _ending(self._process.exitcode or 0) from None
        message = _Unpickler(io.BytesIO(pickled)).load()
        if isinstance(message, _Failure):
            raise _error_of(message) from ChildTraceback(message.traceback)
        return message

    def close(self) -> None:
        """Kill the child, whatever it is doing, and wait until it has ended."""
        if not self._connection.closed:
            self._process.kill()
            self._process.join()
            self._connection.close()
            self._process.close()


@contextmanager
def _allowing_children() -> Iterator[None]:
    """Lift two objections that do not apply to a `Child`.

    A worker of a `multiprocessing.Pool` may have no children, for fear of orphans, but ours end with their parent.
    Python warns of a fork beside threads, and from 3.15 on `-W error` makes that fail, but ours use no other thread.
    """
    own = multiprocessing.current_process()
    is_daemon = own.daemon
    own.daemon = False
    try:
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", r"This process .* is multi-threaded", DeprecationWarning)
            yield
    finally:
        own.daemon = is_daemon


def _ending(exit_code: int) -> ChildFailed:
    if exit_code < 0:
        return ChildFailed(
            f"the process that ran the service's code was killed by signal {-exit_code}",
            "check that there is enough memory, and that the service's libraries work on this machine",
            killed_by=-exit_code,
        )
    return ChildFailed(f"the service's code ended its process with exit code {exit_code}", "remove the call that exits")


def _error_of(failure: _Failure) -> BaseException:
    try:
        return cast("BaseException", _Unpickler(io.BytesIO(failure.pickled)).load())
    except Exception:  # noqa: BLE001 (unpickling calls the error's constructor)
        return ChildFailed(f"the process that ran the service's code failed with {failure.summary}", "correct the code")


# --- in the child


class Parent(NamedTuple):
    """The process that has created a `Child`, as that child sees it."""

    connection: Connection
    pid: int

    def send(self, message: object) -> None:
        for stream in (sys.stdout, sys.stderr):  # the parent may kill this process after any message
            with suppress(AttributeError, OSError, ValueError):  # it is missing or closed
                stream.flush()
        try:
            self.connection.send_bytes(pickle.dumps(message))
        except ConnectionError:  # the parent has died
            os._exit(1)

    def receive(self) -> Any:
        return self.connection.recv()


def discard_output() -> None:
    """Keep whatever a service prints, and the last words of a crashing library, out of the parent's output."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, 1)
    os.dup2(nowhere, 2)


def _begin(work: Callable[[Parent], object], parent: Parent, parents_end: Connection) -> None:
    _separate_from(parent.pid)
    parents_end.close()  # otherwise the connection would outlast the parent
    _answer(work, parent)


def _without_parent[T](work: Callable[[], T], _parent: Parent) -> T:
    return work()


def _start_interpreter(parent: Parent) -> None:
    descriptor = parent.connection.fileno()
    os.set_inheritable(descriptor, True)
    os.environ["PYTHONHASHSEED"] = "random"
    if sys.dont_write_bytecode:
        os.environ["PYTHONDONTWRITEBYTECODE"] = "1"
    program = f"import sys; sys.path[:] = sys.argv[1:]; import {__name__}; {__name__}._continue_on({descriptor})"
    os.execv(sys.executable, [sys.executable, "-P", "-c", program, *sys.path])  # noqa: S606 (this very module)


def _continue_on(descriptor: int) -> None:
    parent = Parent(Connection(descriptor), os.getppid())
    _answer(parent.receive(), parent)


def _answer(work: Callable[[Parent], object], parent: Parent) -> None:
    try:
        parent.send(work(parent))
    except SystemExit as error:
        exited = ChildFailed(f"the service's code called exit({error.code!r})", "remove that call")
        parent.send(_failure_of(exited))
    except BaseException as error:  # noqa: BLE001 (the parent raises it)
        parent.send(_failure_of(error))
    os._exit(0)  # the exit handlers belong to the parent


def _separate_from(parent: int) -> None:
    gc.freeze()  # collecting the parent's garbage could remove its temporary files
    signal.set_wakeup_fd(-1)  # otherwise the parent's event loop would receive this process's signals
    for number in signal.valid_signals():
        if callable(signal.getsignal(number)):
            signal.signal(number, signal.SIG_DFL)
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
    if os.getppid() != parent:  # it has died already
        os._exit(1)


def _failure_of(error: BaseException) -> _Failure:
    pickled = b""
    with suppress(Exception):
        pickled = pickle.dumps(error)
    return _Failure(pickled, " ".join(f"{type(error).__name__}: {error}".split()), traceback.format_exc())
