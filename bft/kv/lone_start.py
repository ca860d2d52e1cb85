"""Deprecates reads such as `range("job/")`, whose only bound looks like a prefix but is the start of an open range."""

import inspect
import sys
import warnings
from collections.abc import Callable
from functools import wraps
from typing import Any, Final, TypeVar, cast

from bft.protocol.contract.authorship import is_authors

F = TypeVar("F", bound=Callable[..., Any])

_WARNING: Final = (
    "a range with only a positional start is deprecated and will be refused in bft 0.6, because it looks like a prefix "
    "but also reads every later key: pass it as prefix=... to read the keys that begin with it, or as start=... to "
    "read up to the last key"
)


def warns_of_lone_start(method: F) -> F:
    """Make a method issue a DeprecationWarning if it is called with a positional start, but no end and no prefix.

    An async method warns when it is called, not when its coroutine runs.  By then the caller's line may be unknown,
    because the coroutine can run in another task or on the blocking client's thread.
    """

    @wraps(method)
    def call(self: object, /, *args: Any, **kwargs: Any) -> Any:
        if len(args) == 1 and "end" not in kwargs and kwargs.get("prefix") is None:
            warnings.warn(_WARNING, DeprecationWarning, stacklevel=_level_of_user())
            kwargs["end"] = None  # so that a method which delegates to another does not warn twice
        return method(self, *args, **kwargs)

    if inspect.iscoroutinefunction(method):
        _mark_as_async(call)
    return cast("F", call)


def _level_of_user() -> int:
    """Return the `stacklevel` at which this function's caller finds the nearest frame of the user's code."""
    level = 0
    frame = inspect.currentframe()
    while frame is not None and not is_authors(frame.f_code.co_filename):
        frame = frame.f_back
        level += 1
    return level


def _mark_as_async(function: Callable[..., Any]) -> None:
    """Let `inspect` and `unittest.mock` recognise a plain function that returns a coroutine."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:
        # In Python 3.11 the flag does not change how the function runs, because an instruction creates the coroutine.
        code = function.__code__
        function.__code__ = code.replace(co_flags=code.co_flags | inspect.CO_COROUTINE)
