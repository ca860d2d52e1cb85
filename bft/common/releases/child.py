"""Running a function in a child process, so that whatever it imports leaves no trace in this one."""

import ctypes
import gc
import io
import multiprocessing.popen_fork  # now, because Python may be upgraded before the first fork
import os
import pickle
import signal
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from multiprocessing.connection import Connection
from typing import Any, Final, NamedTuple, TypeVar, cast

from bft.errors import ServiceError

T = TypeVar("T")
_PR_SET_PDEATHSIG: Final = 1  # prctl(2)


class ChildFailed(ServiceError):
    """Raised when a child process ends without an answer, or with an error that cannot be passed to its parent."""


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


def in_child(work: Callable[[], T]) -> T:
    """Return or raise what `work` does in a fork of this process.  Raises ChildFailed if the child ends before that.

    The result must be picklable.  The child has only the calling thread, so `work` must not use this process's event
    loop, or anything that another thread serves or locks.  The child never outlives the call.
    """
    forking = multiprocessing.get_context("fork")
    receiving, sending = forking.Pipe(duplex=False)
    child = forking.Process(target=_answer, args=(work, sending, os.getpid()))
    with receiving:
        with sending:
            child.start()
        try:
            pickled = receiving.recv_bytes()
        except (EOFError, OSError):
            child.join()
            raise ChildFailed(_ending(child.exitcode or 0)) from None
        finally:
            child.kill()
            child.join()
            child.close()
    answer = _Unpickler(io.BytesIO(pickled)).load()
    if isinstance(answer, _Failure):
        raise _error_of(answer) from ChildTraceback(answer.traceback)
    return cast("T", answer)


def _ending(exit_code: int) -> str:
    if exit_code < 0:
        return (
            f"the process that ran the service's code was killed by signal {-exit_code}; check that there is enough "
            "memory, and that the service's libraries work on this machine"
        )
    return f"the service's code ended its process with exit code {exit_code}; remove the call that exits"


def _error_of(failure: _Failure) -> BaseException:
    try:
        return cast("BaseException", _Unpickler(io.BytesIO(failure.pickled)).load())
    except Exception:  # noqa: BLE001 (unpickling calls the error's constructor)
        return ChildFailed(f"the process that ran the service's code failed with {failure.summary}")


# --- in the child


def _answer(work: Callable[[], object], sending: Connection, parent: int) -> None:
    _separate_from(parent)
    try:
        answer = pickle.dumps(work())
    except SystemExit as error:
        exited = ChildFailed(f"the service's code called exit({error.code!r}); remove that call")
        answer = pickle.dumps(_failure_of(exited))
    except BaseException as error:  # noqa: BLE001 (the parent raises it)
        answer = pickle.dumps(_failure_of(error))
    for stream in (sys.stdout, sys.stderr):
        with suppress(AttributeError, OSError, ValueError):  # it is missing or closed
            stream.flush()
    sending.send_bytes(answer)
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
