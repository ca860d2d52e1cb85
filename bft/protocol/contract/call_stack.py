"""Gives a service the same recursion depth on every replica, so that RecursionError can be a refusal.

Python counts depth from the bottom of the stack, but execution, dry runs and replays reach the service at different
depths, so the limit is set on entry.  Only the service's own frames count:

- The methods of contexts, tables, indexes, topics, timers and seals are marked `uncounted`, and raise RecursionError
  immediately or not at all.  Those of plain values, such as `Grants` and `Offset`, count like any library's functions.
- A method of a typed service begins with `start_counting`, and any other function of it is called through `own_code`.

Only `ServiceCalls` sets the limit elsewhere, because a wrapper would add a frame to each call.
"""

from collections.abc import Callable, Iterator
from contextvars import ContextVar
from functools import cache, partial, wraps
from sys import getrecursionlimit, setrecursionlimit
from typing import Any, Final

from bft.protocol.contract.stores import ReadWriteStore
from bft.protocol.rules.limits import CALL_DEPTH_MAX

_FRAMEWORK_DEPTH: Final = 200  # several times what the framework needs, including the store below it
_STORE_DEPTH: Final = 200  # likewise for the store alone


class CallStack:
    """The recursion limits for a series of calls that reach a service at the same depth, such as one request's.

    Measuring the depth is slow, so only the first call does it.
    """

    __slots__ = ("limit", "outer_limit", "starts_at_method")

    def __init__(self) -> None:
        self.outer_limit: Final = getrecursionlimit()  # between calls
        self.limit = 0  # during a call; 0 until it is measured
        self.starts_at_method = False  # whether `start_counting` has measured it

    def measure(self) -> int:
        """Set and return the limit that allows `CALL_DEPTH_MAX` levels below the caller."""
        self.limit = _depth() - 1 + CALL_DEPTH_MAX
        return self.limit


#: None unless this thread is executing a service other than the built-in one.
CURRENT: Final[ContextVar[CallStack | None]] = ContextVar("call_stack", default=None)


def _depth() -> int:
    """Return the interpreter's recursion depth.  Only this error reveals it.

    The number of frames is no substitute.  Python 3.14 counts a hidden frame for a constructor once it has
    specialised its call.  A service's limit would then differ between replicas.
    """
    try:
        setrecursionlimit(1)
    except RecursionError as error:
        return _depth_in(error.args[0])
    raise AssertionError("no stack is that shallow")


@cache
def _depth_in(message: str) -> int:
    """Extract the depth from the message "cannot set the recursion limit to 1 at the recursion depth 12: ..."."""
    return int(message.partition(":")[0].rpartition(" ")[2])


# --- from the framework into the service


def start_counting() -> None:
    """Count the service's levels from the caller's frame, which is about to call an operation, a query or a timer."""
    stack = CURRENT.get()
    if stack is None or stack.starts_at_method:
        return
    stack.starts_at_method = True
    stack.limit = _depth() - 1 + CALL_DEPTH_MAX
    setrecursionlimit(stack.limit)


def own_code[T](function: Callable[..., T]) -> Callable[..., T]:
    """Prepare one call of a service's function, such as that of an index, with `CALL_DEPTH_MAX` levels of its own."""
    if CURRENT.get() is None:
        return function
    return partial(_with_own_levels, function)


def _with_own_levels[T](function: Callable[..., T], *arguments: Any) -> T:
    limit = getrecursionlimit()
    setrecursionlimit(_depth() + CALL_DEPTH_MAX)
    try:
        return function(*arguments)
    finally:
        setrecursionlimit(limit)


def lend_levels() -> int:
    """Do what `own_code` does, for each function that the caller calls.  Pass the result to `resume_counting`."""
    limit = getrecursionlimit()
    if CURRENT.get() is not None:
        setrecursionlimit(_depth() - 1 + CALL_DEPTH_MAX)
    return limit


# --- from the service into the framework


def uncounted[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Mark a function that a service calls, so that the frames inside it do not count towards the service's limit."""

    @wraps(function)
    def call(*arguments: P.args, **named: P.kwargs) -> T:
        if CURRENT.get() is None:
            return function(*arguments, **named)
        limit = getrecursionlimit()
        setrecursionlimit(limit)  # raises now, rather than below, if the service has no depth left
        setrecursionlimit(limit + _FRAMEWORK_DEPTH)
        try:
            return function(*arguments, **named)
        finally:
            setrecursionlimit(limit)

    return call


def stop_counting() -> int:
    """Do what `uncounted` does, in half the time.  The caller must finally pass the result to `resume_counting`."""
    limit = getrecursionlimit()
    if CURRENT.get() is not None:
        setrecursionlimit(limit)
        setrecursionlimit(limit + _FRAMEWORK_DEPTH - 1)
    return limit


resume_counting: Final = setrecursionlimit  # a Python function would need a level of its own


def uncounted_steps[**P, T](generator: Callable[P, Iterator[T]]) -> Callable[P, Iterator[T]]:
    """Mark a generator as `uncounted` marks a function.  It must not yield None."""

    @wraps(generator)
    def start(*arguments: P.args, **named: P.kwargs) -> Iterator[T]:
        if CURRENT.get() is None:
            return generator(*arguments, **named)
        return _steps(generator(*arguments, **named))

    return start


def _steps[T](items: Iterator[T]) -> Iterator[T]:
    while True:
        limit = stop_counting()
        try:
            item = next(items, None)
        finally:
            resume_counting(limit)
        if item is None:
            return
        yield item


# --- from the service into the store, whose frames never count, because they depend on each replica's caches


def never_counted[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Wrap a function as `uncounted` does, but faster: without copying its name or checking for a service."""

    def call(*arguments: P.args, **named: P.kwargs) -> T:
        limit = getrecursionlimit()
        setrecursionlimit(limit)  # raises now, rather than below, if the service has no depth left
        setrecursionlimit(limit + _STORE_DEPTH)
        try:
            return function(*arguments, **named)
        finally:
            setrecursionlimit(limit)

    return call


class UncountedStore:
    """A `ReadWriteStore` whose internal calls do not count towards the service's recursion limit."""

    def __init__(self, store: ReadWriteStore) -> None:
        self._store: Final = store
        self._unguarded: Final = store
        self._range: Final = never_counted(store.range)
        self.rules = store.rules  # the workspace keeps this up to date; a property would be slow
        self.deferred: Final = store.deferred
        self.peek: Final = never_counted(store.peek)
        self.count: Final = never_counted(store.count)
        self.charge: Final = never_counted(store.charge)
        self.surcharge: Final = store.surcharge  # needs no more depth than the calls that it accompanies
        self.delete: Final = never_counted(store.delete)
        self.defer: Final = never_counted(store.defer)

    @property
    def work(self) -> int:
        return self._store.work

    @property
    def keeping_work(self) -> int:
        return self._store.keeping_work

    # Nearly every call uses the next two, and passing arguments through `never_counted` takes as long as a read.

    def get(self, key: bytes) -> bytes | None:
        limit = getrecursionlimit()
        setrecursionlimit(limit)
        setrecursionlimit(limit + _STORE_DEPTH)
        try:
            return self._store.get(key)
        finally:
            setrecursionlimit(limit)

    def put(self, key: bytes, value: bytes, counts_as: int | None = None) -> None:
        limit = getrecursionlimit()
        setrecursionlimit(limit)
        setrecursionlimit(limit + _STORE_DEPTH)
        try:
            self._store.put(key, value, counts_as)
        finally:
            setrecursionlimit(limit)

    def range(
        self, start: bytes = b"", end: bytes | None = None, *, limit: int | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        return iter(never_counted(self._range(start, end, limit=limit, reverse=reverse).__next__), None)
