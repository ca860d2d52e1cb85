"""Giving a service the same recursion depth wherever it is called from, so that RecursionError can be a refusal.

Python counts depth from the bottom of the stack, but execution, dry runs and replays reach the service at different
depths, so the limit is reset on every entry.  The store's own calls are not counted, because their depth depends on
each replica's caches.  docs/coding/own-services.md lists the cases in which the depth can still differ.
"""

from collections.abc import Callable, Iterator
from functools import cache
from operator import attrgetter
from sys import getrecursionlimit, setrecursionlimit
from typing import Any, Final, ParamSpec, TypeVar

from bft.rules.limits import CALL_DEPTH_MAX
from bft.service import ReadWriteStore

P = ParamSpec("P")
T = TypeVar("T")

_STORE_DEPTH: Final = 200  # more than the store ever needs


def within_depth(function: Callable[..., T], *arguments: Any) -> T:
    """Call into a service, allowing it `CALL_DEPTH_MAX` levels of calls before it gets RecursionError."""
    limit = getrecursionlimit()
    setrecursionlimit(_depth() + CALL_DEPTH_MAX)
    try:
        return function(*arguments)
    finally:
        setrecursionlimit(limit)


def _depth() -> int:
    """Return the interpreter's recursion depth, which on 3.11 includes C calls.  Only this error reveals it."""
    try:
        setrecursionlimit(1)
    except RecursionError as error:
        return _depth_in(error.args[0])
    raise AssertionError("no stack is that shallow")


@cache
def _depth_in(message: str) -> int:
    """Extract the depth from the message "cannot set the recursion limit to 1 at the recursion depth 12: ..."."""
    return int(message.partition(":")[0].rpartition(" ")[2])


def uncounted(function: Callable[P, T]) -> Callable[P, T]:
    """Wrap a framework function for use by a service, so that it raises RecursionError immediately or not at all."""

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
        self._range: Final = uncounted(store.range)
        self.deferred: Final = store.deferred
        self.get: Final = uncounted(store.get)
        self.peek: Final = uncounted(store.peek)
        self.count: Final = uncounted(store.count)
        self.charge: Final = uncounted(store.charge)
        self.surcharge: Final = store.surcharge  # needs no more depth than the calls that it accompanies
        self.put: Final = uncounted(store.put)
        self.delete: Final = uncounted(store.delete)
        self.defer: Final = uncounted(store.defer)

    @property
    def work(self) -> int:
        return self._store.work

    @property
    def keeping_work(self) -> int:
        return self._store.keeping_work

    rules = property(attrgetter("_store.rules"))  # without a frame, because a call reads it several times

    def range(
        self, start: bytes = b"", end: bytes | None = None, *, limit: int | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        return iter(uncounted(self._range(start, end, limit=limit, reverse=reverse).__next__), None)
