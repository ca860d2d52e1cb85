"""Shows a `Review` each use of bft's methods.

The methods are replaced only while a reviewed call runs, so they contain no check that a replica would pay for.  For
other threads and for bft's own code, the replacements just pass the call on.
"""

import dis
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from functools import partial
from inspect import isfunction
from threading import Lock
from typing import Any, Final

from msgspec.structs import replace

from bft.errors import ApplicationError
from bft.protocol.contract.call_stack import never_counted
from bft.protocol.contract.events import Emit
from bft.protocol.contract.state_machine import Context, ReadContext
from bft.protocol.contract.stores import ReadWriteStore
from bft.service import Grants, Index, Seal, Table, Timer, TimeZones, Topic
from bft.testing.mistakes.lines import Line, is_authors
from bft.testing.mistakes.review import Review, Use

_REVIEW: Final[ContextVar[Review | None]] = ContextVar("review", default=None)
_RUNNING: Final[list[Review]] = []  # in all threads
_TRUTH_TESTS: Final = ("POP_JUMP", "JUMP_IF", "TO_BOOL", "UNARY_NOT", "COPY")
_LOCK: Final = Lock()


@contextmanager
def intercepted(review: Review) -> Iterator[None]:
    """Pass this thread's uses of bft's classes to the review."""
    with _LOCK:
        _RUNNING.append(review)
        for (cls, name), replacement in _REPLACEMENTS.items():
            setattr(cls, name, replacement)
    token = _REVIEW.set(review)
    try:
        yield
    finally:
        _REVIEW.reset(token)
        with _LOCK:
            _RUNNING.remove(review)
            if not _RUNNING:
                _restore()


def _restore() -> None:
    for (cls, name), original in _ORIGINALS.items():
        if original is None:
            delattr(cls, name)
        else:
            setattr(cls, name, original)


# --- the methods of classes


def _watched_method(method: Callable[..., Any]) -> Callable[..., Any]:
    @never_counted
    def call(owner: Any, /, *arguments: Any, **named: Any) -> Any:
        review = _REVIEW.get()
        caller = sys._getframe(2)
        if review is None or not is_authors(caller):
            return method(owner, *arguments, **named)
        line = Line.of(caller)
        name = f"{_name_of(owner, method, line)}.{method.__name__}".removesuffix(".__init__")
        return review.run(Use(name, owner, method, line), partial(method, owner), arguments, named)

    return call


def _name_of(owner: Any, method: Callable[..., Any], line: Line) -> str:
    if isinstance(owner, ReadContext):
        return "ctx"
    if not isinstance(owner, Table | Index | Topic | Timer | Seal):
        return type(owner).__name__
    if hasattr(owner, "name"):
        return owner.name
    names = [*line.names(), method.__name__, type(owner).__name__]
    return names[names.index(method.__name__) + 1]


def _always_true(owner: Any) -> bool:
    review = _REVIEW.get()
    line = Line.of(sys._getframe(1))
    if review is not None and getattr(owner, "name", None) in line.names()[:1]:
        review.doubts[f"{owner.name} is true even without rows: use self.{owner.name}.count(ctx)"] = line
    return True


def _user(ctx: ReadContext) -> str:
    """Doubt an empty `ctx.user`, unless the author's code is testing for just that."""
    user: str = _ORIGINALS[ReadContext, "user"].__get__(ctx)
    review = _REVIEW.get()
    caller = sys._getframe(1)
    if user or review is None or not is_authors(caller) or "client_name" in caller.f_code.co_names:
        return user
    following = next(each for each in dis.get_instructions(caller.f_code) if each.offset > caller.f_lasti)
    if not following.opname.startswith(_TRUTH_TESTS) and following.argval != "":
        advice = "ctx.user is empty unless a gateway calls for one of its users: the caller's name is ctx.client_name"
        review.doubts[advice] = Line.of(caller)
    return user


def _encoded(index: Index[Any, Any, Any], ctx: ReadContext, value: object) -> bytes:
    encoded: bytes = _ORIGINALS[Index, "_encoded"](index, ctx, value)
    review = _REVIEW.get()
    if review is not None and sys._getframe(1).f_code is Index._encoded_value.__code__:
        review.index_types.note(index, value)
    return encoded


_REPLACEMENTS: Final[dict[tuple[type, str], object]] = {
    **{
        (cls, name): _watched_method(method)
        for cls in (Table, Index, Topic, Timer, Seal, TimeZones, Grants, ReadContext)
        for name, method in vars(cls).items()
        if isfunction(method) and not name.startswith("_")
    },
    (ApplicationError, "__init__"): _watched_method(ApplicationError.__init__),
    (ReadContext, "user"): property(_user),
    (Table, "__bool__"): _always_true,
    (Index, "__bool__"): _always_true,
    (Index, "_encoded"): _encoded,
}
_ORIGINALS: Final[dict[tuple[type, str], Any]] = {(cls, name): vars(cls).get(name) for cls, name in _REPLACEMENTS}


# --- the fields of a context


def watched_context(ctx: ReadContext, review: Review) -> Any:
    """Return an equivalent context whose store and functions report to the review."""
    store = _Store(ctx.store)
    if not isinstance(ctx, Context):
        return replace(ctx, store=store)
    functions = _ContextFunctions(ctx, review)
    return replace(
        ctx,
        store=store,
        emit=_watched_field("ctx.emit", Emit.__call__, ctx.emit),
        atomic=_watched_field("ctx.atomic", _ContextFunctions.atomic, functions.atomic),
        grants_of=_watched_field("ctx.grants_of", _ContextFunctions.grants_of, functions.grants_of),
    )


def _watched_field(name: str, declared: Callable[..., Any], function: Callable[..., Any]) -> Callable[..., Any]:
    @never_counted
    def call(*arguments: Any, **named: Any) -> Any:
        review = _REVIEW.get()
        caller = sys._getframe(2)
        if review is None or not is_authors(caller):
            return function(*arguments, **named)
        return review.run(Use(name, None, declared, Line.of(caller)), function, arguments, named)

    return call


class _ContextFunctions:
    def __init__(self, ctx: Context, review: Review) -> None:
        self._ctx = ctx
        self._review = review

    def grants_of(self, client_name: str) -> Grants | None:
        return self._ctx.grants_of(client_name)

    def atomic(self) -> "_Savepoint":
        return _Savepoint(self._ctx.atomic(), self._review)


class _Savepoint:
    def __init__(self, savepoint: AbstractContextManager[None], review: Review) -> None:
        self._savepoint = savepoint
        self._review = review

    @never_counted
    def __enter__(self) -> None:
        self._savepoint.__enter__()

    @never_counted
    def __exit__(self, raised: type[BaseException] | None, *_: object) -> None:
        if raised is not None:
            self._review.rows.on_rollback()
        self._savepoint.__exit__(raised, None, None)


class _Store:
    def __init__(self, store: object) -> None:
        self._store = store

    @never_counted
    def __getattr__(self, name: str) -> Any:
        found = getattr(self._store, name)
        declared = getattr(ReadWriteStore, name, None)
        if isfunction(declared):
            found = _watched_field(f"ctx.store.{name}", declared, found)
        if isfunction(declared) or name == "rules":  # these stay the same during a call
            setattr(self, name, found)
        return found
