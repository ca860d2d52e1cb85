"""The `set` and `frozenset` of a confined release.  They iterate in the order of their values, whatever the hashes.

A shared hash seed would not do: some hashes depend on addresses, and clients could choose keys that collide.
"""

from collections import deque
from collections.abc import Callable, Iterator
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from itertools import islice
from typing import Any, Final

from bft.protocol.contract.confined_call import CALL, refuse

_COMPARABLE: Final = (str, bytes, int | float | Decimal | Fraction, datetime, date, time, timedelta)
_PLAIN: Final = (set, frozenset)
_SORTED_BY_PYTHON: Final = ({str}, {int}, {bytes}, {date})


def _order(value: Any) -> tuple[Any, ...]:
    """Return a key that is comparable with that of any other value, and equal to it only if the values are alike."""
    for rank, kind in enumerate(_COMPARABLE):
        if isinstance(value, kind):
            return rank, value
    if value is None or isinstance(value, type):
        return -1, repr(value)
    name = type(value).__qualname__
    if isinstance(value, Enum):
        return -2, name, _order(value.value)
    if isinstance(value, set | frozenset):
        return -3, sorted(map(_order, value))
    if isinstance(value, tuple | list | dict):
        return -4, [_order(each) for each in (value.items() if isinstance(value, dict) else value)]
    if value.__class__.__eq__ is object.__eq__:
        refuse(f"a set of {name} objects has no order that all replicas share; use a list, or the keys of a dict")
    return -5, name, _order(value.__reduce_ex__(2)[1:3])  # the fields of a record, as `copy` sees them


def _sorted(values: list[Any]) -> list[Any]:
    deque(islice(CALL.steps, len(values)), maxlen=0)  # each value is a step
    values.sort(key=None if set(map(type, values)) in _SORTED_BY_PYTHON else _order)
    return values


class _LikeBuiltIn(type):
    def __instancecheck__(cls, value: object) -> bool:
        if cls is Set or cls is FrozenSet:  # a library's set is a set too
            return isinstance(value, cls.__bases__)
        return super().__instancecheck__(value)


class Set(set[Any], metaclass=_LikeBuiltIn):
    """A release's `set`."""

    _unpopped: list[Any] | None = None  # so that a loop of `pop` does not sort the set in each turn

    def __iter__(self) -> Iterator[Any]:
        return iter(_sorted([*set.__iter__(self)]))

    def __repr__(self) -> str:
        return f"{{{repr([*self])[1:-1]}}}" if self else "set()"

    def pop(self) -> Any:
        while self:
            self._unpopped = self._unpopped or [*self][::-1]
            value = self._unpopped.pop()
            if value in self:
                self.remove(value)
                return value
        return set.pop(self)


class FrozenSet(frozenset[Any], metaclass=_LikeBuiltIn):
    """A release's `frozenset`."""

    def __iter__(self) -> Iterator[Any]:
        return iter(_sorted([*frozenset.__iter__(self)]))

    def __repr__(self) -> str:
        return f"frozenset({Set(self) or ''})"


def ordered(value: Any) -> Any:
    """Convert a set that Python has made, as in `a.keys() - b.keys()`.  Return anything else unchanged."""
    kind = type(value)
    if kind is set:
        return Set(value)
    return FrozenSet(value) if kind is frozenset else value


def in_order(values: Any) -> Any:
    """Return something that is about to be iterated, or an ordered copy if it is a set that a library has made."""
    if isinstance(values, _PLAIN) and type(values).__iter__ in (set.__iter__, frozenset.__iter__):
        return Set(values)
    return values


def _with_ordered_result(method: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *arguments: ordered(method(*arguments))


for _own, _plain in ((Set, set), (FrozenSet, frozenset)):
    _own.__name__ = _plain.__name__
    for _name in [
        "copy",
        "union",
        "intersection",
        "difference",
        "symmetric_difference",
        "__or__",
        "__and__",
        "__sub__",
        "__xor__",
    ]:
        setattr(_own, _name, _with_ordered_result(getattr(_plain, _name)))
