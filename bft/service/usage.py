"""Helps to explain a mistaken declaration while the body of a service's class runs."""

from collections.abc import Callable
from functools import wraps
from inspect import currentframe, signature
from traceback import walk_stack
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])


def earlier_member(method: object) -> object:
    """Return what the class that is being defined already has under a method's name, or None."""
    qualified_name = getattr(method, "__qualname__", "")
    owner, _, name = qualified_name.rpartition(".")
    for frame, _ in walk_stack(currentframe()):
        if frame.f_code.co_qualname == owner:
            return frame.f_locals.get(name)
    return None


def used_as(example: str) -> Callable[[F], F]:
    """Make a function's TypeError for missing or unexpected arguments include an example."""

    def decorate(function: F) -> F:
        @wraps(function)
        def declare(*arguments: Any, **named: Any) -> Any:
            try:
                signature(function).bind(*arguments, **named)
            except TypeError as error:
                name = function.__qualname__.removesuffix(".__init__")
                raise TypeError(f"{name}: {error}: write it as in {example}") from None
            return function(*arguments, **named)

        return cast("F", declare)

    return decorate
