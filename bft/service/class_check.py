"""Finds the parts of a service's class that can be loaded, but do not do what their author meant.

No result depends on this module.  It judges only new releases (`bft.common.releases.check`), so it may become stricter.
"""

import re
from collections.abc import Iterator
from difflib import get_close_matches
from inspect import get_annotations, iscoroutinefunction, isfunction, signature, unwrap
from types import CodeType
from typing import Any, Final, get_origin

from bft.protocol.contract.state_machine import StateMachine
from bft.service.calls import Method
from bft.service.refusal_codes import with_nested_code
from bft.service.tables import Index, Migration, Table
from bft.service.topics import Topic

_HOOKS: Final = ("may_subscribe", "event_retention", "provable", "apply", "query")
_LIFECYCLE: Final = re.compile(
    r"__post_init__|_init_|__int__|__init|(on_)?(init|initiali[sz]e|set_?up|start(up)?)", re.IGNORECASE
)
_TABLE_OR_TOPIC: Final = re.compile(r"(bft\.[\w.]+\.)?(Table|Topic)\[")


def class_defects(service: type[StateMachine]) -> Iterator[str]:
    """Yield a line, with a remedy, for each member that cannot work."""
    if not isinstance(service.version, int):
        yield f"{service.__name__}.version must be a whole number, such as 2, got {service.version!r}"
    for name, member in members_of(service).items():
        for defect in _defects_of(name, member):
            yield f"{service.__name__}.{name} {defect}"


def class_warnings(service: type[StateMachine]) -> Iterator[str]:
    """Yield a line for each member that seems to be meant for bft, which ignores it."""
    members = members_of(service)
    used = {name for code in code_of(service) for name in code.co_names}
    default_hooks = [hook for hook in _HOOKS[:3] if members[hook] is vars(StateMachine)[hook]]
    for name, member in members.items():
        where = f"{service.__name__}.{name}"
        if isinstance(member, Method | Index) and 0 < (member.retired or 0) < member.since:
            yield f"{where} exists in no version: `retired` must be later than `since`"
        if name in used or not isfunction(member) or hasattr(StateMachine, name):
            continue
        if meant := get_close_matches(name, default_hooks, n=1, cutoff=0.72):
            yield f"{where} is never called: did you mean `{meant[0]}`?"
        elif _LIFECYCLE.fullmatch(name):
            yield f"{where} is never called: read options in `__init__`, and write the first rows in an @operation"
    for name, annotation in get_annotations(service).items():
        if name not in members and _TABLE_OR_TOPIC.match(str(annotation)):
            yield f"{service.__name__}.{name} is only an annotation: use `=`, as in {name} = Table[str, int]()"


def members_of(service: type) -> dict[str, Any]:
    """Return the attributes of a class and its bases, as they were written."""
    return {name: member for base in reversed(service.__mro__) for name, member in vars(base).items()}


def code_of(service: type) -> Iterator[CodeType]:
    """Yield the code of a service's methods, and of the global functions that they refer to."""
    waiting = [member for base in service.__mro__ for member in vars(base).values()]
    seen = set()
    while waiting:
        member = waiting.pop()
        function = member.function if isinstance(member, Method) else _wrapped_by(member)
        if not isfunction(function) or function in seen:
            continue
        seen.add(function)
        waiting.append(unwrap(function))
        for code in with_nested_code(function.__code__):
            yield code
            waiting += [function.__globals__.get(name) for name in code.co_names]


def _wrapped_by(member: Any) -> Any:
    return member.fget if isinstance(member, property) else getattr(member, "__wrapped__", member)


def _defects_of(name: str, member: Any) -> Iterator[str]:
    kind = get_origin(member) or member
    if (kind is Table or kind is Topic) and name.islower():  # otherwise it is a type alias
        yield f"is a type, not a {kind.__name__.lower()}: add parentheses, as in {name} = {kind.__name__}[...]()"
    elif isinstance(member, tuple) and len(member) == 1 and _is_undeclared(member[0]):
        yield "is a tuple: remove the comma at the end of its line"
    elif isinstance(member, Method):
        yield from _defects_of_method(member)
    elif _is_undeclared(_wrapped_by(member)):
        yield "is hidden by another decorator: @operation, @query or @timer must be the topmost one"
    elif isinstance(member, Index):
        if not _accepts(member._value_of, 1):  # noqa: SLF001 (not for a service)
            yield "requires a function of one row as `value_of`, as in index(lambda row: row.owner)"
        if member.unique not in (True, False, None):
            yield f"requires True or False as `unique`, got {member.unique!r}"
    elif isinstance(member, Migration) and not _accepts(member.convert, 3):
        yield "requires a function (key, row, version) as `convert`, which returns the new row"
    elif name in _HOOKS:
        parameters = signature(vars(StateMachine)[name]).parameters
        is_method = _accepts(member, len(parameters)) if isfunction(member) else callable(_wrapped_by(member))
        if not is_method:
            yield f"is called by bft: declare it as `def {name}({', '.join(parameters)})`, or rename it"


def _defects_of_method(method: Method) -> Iterator[str]:
    role = getattr(method, "role", None)
    if role is not None and not (isinstance(role, str) and role):
        yield f'requires the name of one role as `role`, as in role="clerk", got {role!r}'
    if not isinstance(method.since, int):
        yield f"requires a version of the service as `since`, such as 2, got {method.since!r}"


def _is_undeclared(member: object) -> bool:
    return isinstance(member, Table | Topic | Method) and not hasattr(member, "name")


def _accepts(function: Any, count: int) -> bool:
    """Return whether a function can be called with `count` arguments, and runs without being awaited."""
    try:
        signature(function, follow_wrapped=False).bind(*range(count))
    except TypeError:
        return False
    except ValueError:  # some built-in functions have no signature
        return True
    return not iscoroutinefunction(function)
