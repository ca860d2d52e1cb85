"""Compares the arguments of a call with the signature of one of bft's methods, and words the difference."""

from collections.abc import Callable, Mapping
from functools import cache, wraps
from inspect import Signature, signature
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NewType, TypeVar, Union, cast, get_args, get_origin

from bft.protocol.contract.state_machine import Context, ReadContext

F = TypeVar("F", bound=Callable[..., Any])

_ALSO_ACCEPTED: Final[dict[type, tuple[type, ...]]] = {
    bool: (int, NoneType),
    float: (int,),
    bytes: (bytearray, memoryview),
}


@cache
def _signature_of(method: Callable[..., Any]) -> Signature:
    whole = signature(method, eval_str=True)
    return whole.replace(parameters=list(whole.parameters.values())[1:])


def usage_of(name: str, method: Callable[..., Any]) -> str:
    """Return how a method is called, such as `rows.get(ctx, key, default=None)`."""
    parameters = [each.replace(annotation=each.empty) for each in _signature_of(method).parameters.values()]
    return f"{name}{Signature(parameters)}".replace(", /", "")


def bind(
    name: str,
    method: Callable[..., Any],
    arguments: tuple[Any, ...],
    named: Mapping[str, Any],
    types: Mapping[str, Any],
) -> dict[str, Any]:
    """Return the arguments by name, or raise TypeError.  `types` overrides the annotations of some parameters."""
    declared = _signature_of(method)
    if "ctx" in declared.parameters:
        ctx = arguments[0] if arguments else named.get("ctx")
        if not isinstance(ctx, ReadContext):
            raise TypeError(f"{name} requires `ctx` as its first argument: call {usage_of(name, method)}")
        if declared.parameters["ctx"].annotation is Context and not isinstance(ctx, Context):
            raise TypeError(write_in_query(name))
    try:
        given = declared.bind(*arguments, **named).arguments
    except TypeError as error:
        raise TypeError(f"{name}: {error}: call {usage_of(name, method)}") from None
    for parameter in map(declared.parameters.__getitem__, given):
        expected = types.get(parameter.name, parameter.annotation)
        values = given[parameter.name] if parameter.kind is parameter.VAR_POSITIONAL else [given[parameter.name]]
        for value in values:
            if value is not parameter.default and not fits(value, expected):
                raise TypeError(
                    f"{name}: `{parameter.name}` must be {type_name(expected)}, got {shown(value)}: call "
                    f"{usage_of(name, method)}"
                )
    return given


def checked(method: F) -> F:
    """Make a method of the harness raise TypeError for arguments that do not match its annotations."""

    @wraps(method)
    def call(self: object, /, *arguments: Any, **named: Any) -> Any:
        bind(f"harness.{method.__name__}", method, arguments, named, {})
        return method(self, *arguments, **named)

    return cast("F", call)


def write_in_query(name: str) -> str:
    """Explain that a query has used something that writes."""
    return f"{name} is not available in a query, which can only read: use @operation and `ctx: Context`"


def fits(value: object, expected: Any) -> bool:
    """Return False if a value evidently does not have a type.  Of all containers, only tuples are looked into."""
    expected = _bare(expected)
    origin = get_origin(expected) or expected
    parts = get_args(expected)
    if origin in (Union, UnionType):
        return any(fits(value, part) for part in parts)
    if origin is Literal:
        return value in parts
    if origin is tuple and isinstance(value, tuple) and parts and ... not in parts:
        return len(value) == len(parts) and all(map(fits, value, parts))
    if origin is Any or not isinstance(origin, type):
        return True
    return isinstance(value, (origin, *_ALSO_ACCEPTED.get(origin, ())))


def type_name(expected: Any) -> str:
    """Return a type as an author writes it, without annotations."""
    expected = _bare(expected)
    origin = get_origin(expected)
    parts = [type_name(part) for part in get_args(expected)]
    if origin in (Union, UnionType, Literal):
        return " or ".join(parts)
    if origin is not None:
        return f"{origin.__name__}[{', '.join(parts)}]"
    return {NoneType: "None", ...: "..."}.get(expected) or str(getattr(expected, "__name__", repr(expected)))


def shown(value: object) -> str:
    """Describe a value briefly."""
    if isinstance(value, ReadContext):
        return "`ctx`"
    return "None" if value is None else f"the {type(value).__name__} {value!r:.60}"


def _bare(expected: Any) -> Any:
    if isinstance(expected, NewType):
        return _bare(expected.__supertype__)
    return _bare(get_args(expected)[0]) if get_origin(expected) is Annotated else expected
