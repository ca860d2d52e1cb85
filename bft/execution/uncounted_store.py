"""The store as a service sees it.  Its frames never count as depth, because they depend on each replica's caches."""

from collections.abc import Callable, Iterator
from sys import getrecursionlimit, setrecursionlimit
from typing import Final, ParamSpec, TypeVar

from bft.contract.call_stack import FRAMEWORK_DEPTH
from bft.contract.state_machine import ReadWriteStore

P = ParamSpec("P")
T = TypeVar("T")


def never_counted(function: Callable[P, T]) -> Callable[P, T]:
    """Wrap a function as `bft.contract.call_stack.uncounted` does, but for every version of execution."""

    def call(*arguments: P.args, **named: P.kwargs) -> T:
        limit = getrecursionlimit()
        setrecursionlimit(limit)  # raises now, rather than below, if the service has no depth left
        setrecursionlimit(limit + FRAMEWORK_DEPTH)
        try:
            return function(*arguments, **named)
        finally:
            setrecursionlimit(limit)

    return call


class UncountedStore:
    """A `ReadWriteStore` whose internal calls do not count towards the service's recursion limit."""

    def __init__(self, store: ReadWriteStore) -> None:
        self._store: Final = store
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
        setrecursionlimit(limit + FRAMEWORK_DEPTH)
        try:
            return self._store.get(key)
        finally:
            setrecursionlimit(limit)

    def put(self, key: bytes, value: bytes, counts_as: int | None = None) -> None:
        limit = getrecursionlimit()
        setrecursionlimit(limit)
        setrecursionlimit(limit + FRAMEWORK_DEPTH)
        try:
            self._store.put(key, value, counts_as)
        finally:
            setrecursionlimit(limit)

    def range(
        self, start: bytes = b"", end: bytes | None = None, *, limit: int | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        return iter(never_counted(self._range(start, end, limit=limit, reverse=reverse).__next__), None)
