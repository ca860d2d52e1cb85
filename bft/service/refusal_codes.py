"""Finds the error codes that a method may raise, for `Service.describe`.

The list is partial, so no client reads it.  It is part of an ordered query's answer, which the recorded executions pin.
"""

import dis
from collections.abc import Callable, Iterator
from inspect import getattr_static
from itertools import pairwise
from types import CodeType, FunctionType
from typing import Any

from bft.errors import ApplicationError
from bft.protocol.rules.refusals import TypedRefusal
from bft.service.tables import Table


def refusal_codes(service: type, method: Callable[..., Any]) -> list[str]:
    """Return the literal codes in ``ApplicationError("code", ...)`` in a method and the functions it calls by name.

    Calls to `Table.require` are recognised too.  Only the service's methods and the functions in their modules are
    searched, so the list may be incomplete.
    """
    codes: set[str] = set()
    seen: set[FunctionType] = set()
    waiting = [method]
    while waiting:
        function = waiting.pop()
        if not isinstance(function, FunctionType) or function in seen:
            continue
        seen.add(function)
        for code in with_nested_code(function.__code__):
            codes.update(_raised_in(code, function.__globals__, service))
            for name in code.co_names:
                member = getattr_static(service, name, None) or function.__globals__.get(name)
                called = getattr(member, "function", member)  # unwrap an operation
                if isinstance(called, FunctionType) and not called.__module__.startswith("bft."):
                    waiting.append(called)
    return sorted(codes)


def with_nested_code(code: CodeType) -> Iterator[CodeType]:
    """Yield the code and all code that is defined inside it, such as that of lambdas."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from with_nested_code(constant)


def _raised_in(code: CodeType, names: dict[str, Any], service: type) -> Iterator[str]:
    steps = [step for step in dis.get_instructions(code) if step.opname not in ("EXTENDED_ARG", "PUSH_NULL")]
    for first, second in pairwise(steps):
        is_error = first.opname == "LOAD_GLOBAL" and names.get(first.argval) is ApplicationError
        if is_error and second.opname == "LOAD_CONST" and isinstance(second.argval, str):
            yield second.argval
        elif second.argval == "require" and isinstance(getattr_static(service, str(first.argval), None), Table):
            yield TypedRefusal.ROW_MISSING.code
