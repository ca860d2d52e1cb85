"""Follows one call of a service with a profile function, and reports its first hidden input or its state in memory.

A profile function sees calls under whichever name they were imported, affects only its own thread, and leaves the
trace function to debuggers and coverage.  The call runs once and to its end, so the service cannot catch the report.
"""

import gc
import os
import sys
from collections.abc import Callable
from contextvars import ContextVar
from functools import cache
from random import Random
from traceback import walk_tb
from types import BuiltinFunctionType, CodeType, FrameType, TracebackType
from typing import Any, Final, TypeVar

from bft.execution.service_calls import ServiceCalls
from bft.protocol.contract.authorship import Origin
from bft.testing.nondeterminism.inputs import BUILT_IN_NAMES, FILE, IN_PYTHON, RANDOM, Input, input_of, is_shipped
from bft.testing.nondeterminism.memory import Memory
from bft.testing.nondeterminism.origins import Origins, module_of

T = TypeVar("T")

_OPENERS: Final = ("open", "listdir", "scandir")
_NOTABLE: Final = BUILT_IN_NAMES | {*_OPENERS, "print", "breakpoint", "random", "getrandbits"}
_FRAMEWORK: Final = Origin.FRAMEWORK  # looking up a member is slow
_RUNNING: Final["ContextVar[_Call | None]"] = ContextVar("watched_call", default=None)


class NotDeterministic(AssertionError):
    """Raised when replicas could disagree.  The message identifies the operation and the cause or the difference."""


class DeterminismWatch:
    """Makes a call of a service that is not deterministic raise NotDeterministic."""

    def __init__(self, calls: ServiceCalls) -> None:
        self._calls: Final = calls
        self._service = calls.service
        self._origins = Origins(type(calls.service))

    def run(self, function: Callable[..., T], arguments: tuple[object, ...]) -> T:
        calls = self._calls
        if calls.service is not self._service:
            self._service = calls.service
            self._origins = Origins(type(calls.service))
        # A thread has only one profile function: a profiler's, or that of a call that is being watched already.
        if not self._origins.packages or sys.getprofile() is not None:
            return function(*arguments)
        call = _Call(calls, self._origins, arguments)
        try:
            result = call.run(function)
        except Exception as error:  # a refusal is a result too
            calls.raise_if_local(error, is_ordered=True)
            call.raise_finding()
            raise
        call.raise_finding()
        return result


class _Call:
    """The observations of one call."""

    def __init__(self, calls: ServiceCalls, origins: Origins, arguments: tuple[object, ...]) -> None:
        self._calls: Final = calls
        self._origins: Final = origins
        self._arguments: Final = arguments
        self._timer = ""
        self._memory: Memory | None = None  # created when the author's code starts
        self._frames: Final[dict[CodeType, FrameType]] = {}  # the first frame of each of the author's functions
        self._seeded: Final[dict[int, object]] = {}  # the generators that this call has seeded
        self._tool: FrameType | None = None  # nothing is observed until this frame, or its `print`, returns
        self._tool_ends: tuple[str, ...] = ()
        self._opener: tuple[FrameType, str] | None = None  # about to open a file, whose path only an audit hook sees
        self._finding: NotDeterministic | None = None

    def run(self, function: Callable[..., T]) -> T:
        _install_audit_hook()
        token = _RUNNING.set(self)
        # A collection would run unrelated finalizers inside the call, and is unreliable under a profiler in early 3.11.
        was_collecting = gc.isenabled()
        gc.disable()
        try:
            sys.setprofile(self._on_event)
            return function(*self._arguments)
        finally:
            sys.setprofile(None)
            _RUNNING.reset(token)
            if was_collecting:
                gc.enable()

    def raise_finding(self) -> None:
        changed = [] if self._memory is None else self._memory.undo()
        if changed and self._finding is None:
            name = changed[0].rpartition(".")[2]
            first = min(self._frames.values(), key=lambda frame: name not in frame.f_code.co_names)
            self._finding = self._error(
                f"it changes `{changed[0]}`, which exists only in one replica's memory; keep state in a Table, and use "
                "`functools.cache` for a cache",
                TracebackType(None, first, -1, first.f_code.co_firstlineno),
            )
        self._frames.clear()
        if self._finding is not None:
            raise self._finding

    # --- events

    def _on_event(self, frame: FrameType, event: str, argument: Any) -> None:
        if self._tool is not None:
            if frame is self._tool and event in self._tool_ends:
                self._tool = None
        elif event == "c_call":
            if argument.__name__ in _NOTABLE:
                self._on_built_in(frame, argument)
        elif event == "call":
            origin = self._origins[frame.f_globals.get("__name__") or ""]
            if origin is not _FRAMEWORK:
                self._on_function(frame, origin)

    def _on_function(self, frame: FrameType, origin: Origin | None) -> None:
        code = frame.f_code
        if origin is None:
            self._tool = frame
            self._tool_ends = ("return",)
        elif origin is Origin.AUTHOR:
            if code not in self._frames:
                self._on_authors_function(frame)
        elif code is Random.seed.__code__ or code is Random.setstate.__code__:
            generator = _argument(frame, 0)
            self._seeded[id(generator)] = None if _argument(frame, 1) is None else generator
        elif kind := IN_PYTHON.get((module_of(frame), code.co_qualname)):
            if kind is FILE and self._is_shipped(_argument(frame, 0)):
                return
            self._note(kind, frame, code.co_name)

    def _on_authors_function(self, frame: FrameType) -> None:
        if self._memory is None:
            self._memory = Memory(self._calls.service, self._origins)
            self._timer = self._calls.typed.running_timer
        self._frames[frame.f_code] = frame
        self._memory.on_function(frame.f_code, frame.f_globals)

    def _on_built_in(self, frame: FrameType, function: BuiltinFunctionType) -> None:
        name = function.__name__
        owner = function.__self__
        if name in ("print", "breakpoint"):
            self._tool = frame
            self._tool_ends = ("c_return", "c_exception")
        elif name in _OPENERS:
            self._opener = (frame, name)
        elif isinstance(owner, Random):
            if self._seeded.get(id(owner)) is not owner:
                self._note(RANDOM, frame, f"random.{name}")
        elif kind := input_of(function, frame):
            module = (function.__module__ or "").replace("posix", "os").replace("builtins", "")
            self._note(kind, frame, f"{module}.{function.__qualname__}".lstrip("._"))

    def on_file(self, path: object, *, is_written: bool) -> None:
        if self._opener is None:  # for example, a debugger reads the source
            return
        frame, name = self._opener
        self._opener = None
        if is_written or not self._is_shipped(path):
            self._note(FILE, frame, name)

    def _is_shipped(self, path: object) -> bool:
        packages = {module_of(frame).partition(".")[0] for frame in self._frames.values()}
        return is_shipped(path, packages | self._origins.packages)

    # --- the report

    def _note(self, kind: Input, innermost: FrameType, name: str) -> None:
        """Record a hidden input if the author's code asked for it, under the name of the function that it called."""
        if self._finding is not None:
            return
        frame: FrameType | None = innermost
        used = f"{name}()"
        while frame is not None and self._origins[module_of(frame)] in kind.through:
            if frame.f_code.co_argcount and _argument(frame, 0) is os.environ:
                used = "os.environ"
            else:
                used = f"{module_of(frame)}.{frame.f_code.co_qualname.removesuffix('.__init__')}()"
            frame = frame.f_back
        if frame is None or self._origins[module_of(frame)] is not Origin.AUTHOR:
            return
        traceback = None
        while frame is not None and frame.f_code is not _Call.run.__code__:
            traceback = TracebackType(traceback, frame, frame.f_lasti, frame.f_lineno)
            frame = frame.f_back
        used = used.replace("random.Random.", "random.").replace("genericpath.", "os.path.")
        self._finding = self._error(f"`{used}` {kind.reason}; {kind.advice}", traceback)

    def _error(self, cause: str, traceback: TracebackType | None) -> NotDeterministic:
        operations = self._calls.typed.operation_names([each for each in self._arguments if isinstance(each, bytes)])
        functions = [frame.f_code.co_name for frame, _ in walk_tb(traceback) if frame.f_code in self._frames]
        name = next(filter(None, [*operations, self._timer, *functions]), "apply")
        error = NotDeterministic(f"{type(self._calls.service).__name__}.{name} is not deterministic: {cause}")
        return error.with_traceback(traceback)


def _argument(frame: FrameType, position: int) -> object:
    return frame.f_locals.get(frame.f_code.co_varnames[position])


@cache  # Python cannot remove an audit hook
def _install_audit_hook() -> None:
    sys.addaudithook(_on_audit_event)


def _on_audit_event(event: str, arguments: tuple[Any, ...]) -> None:
    if event in {"open", "os.listdir", "os.scandir"}:
        call = _RUNNING.get()
        if call is not None:
            is_written = event == "open" and bool(arguments[2] & (os.O_WRONLY | os.O_RDWR))
            call.on_file(arguments[0], is_written=is_written)
