"""Checks a Python value against its declared type, where JSON would hide the difference.

JSON writes a str, bytes, a date and a UUID all as strings.  Without this check, a hex digest that is given for bytes
would be read as base64, and become other bytes.
"""

from typing import Any, Final, NamedTuple, get_origin

from msgspec import inspect as kinds

from bft.service.marks import leaves_of
from bft.service.newer_values import Unknown

_SCALARS: Final[dict[type, tuple[type, ...]]] = {
    kinds.NoneType: (type(None),),
    kinds.BoolType: (bool,),
    kinds.IntType: (int,),
    kinds.StrType: (str,),
    kinds.BytesType: (bytes, bytearray, memoryview),
    kinds.LiteralType: (str, int, type(None)),
}


class WrongType(NamedTuple):
    """A part of a value that has another type than declared."""

    where: str
    expected: str
    found: str


def wrong_type_in(value: Any, kind: kinds.Type, where: str) -> WrongType | None:
    """Return the first part of `value` that has another type than declared.  The value's JSON has to fit the type.

    A tuple may stand for a list and the reverse, a dict for a record, and the value of an Enum's member for the member.
    """
    if isinstance(value, Unknown):
        return None
    members = leaves_of(kind)
    failures = [_wrong_part(value, member, where) for member in members if isinstance(value, _classes(member))]
    if not failures:
        expected = dict.fromkeys([_classes(member)[0].__name__ for member in members])
        return WrongType(where, " or ".join(expected), type(value).__name__)
    return None if None in failures else failures[0]


def _classes(kind: kinds.Type) -> tuple[type, ...]:
    match kind:
        case kinds.EnumType():
            return (kind.cls, str, int)
        case kinds.ListType() | kinds.VarTupleType() | kinds.TupleType():
            return (list, tuple)
        case kinds.DictType():
            return (dict,)
        case kinds.StructType() | kinds.DataclassType():
            return (get_origin(kind.cls) or kind.cls, dict)
    return _SCALARS[type(kind)]


def _wrong_part(value: Any, kind: kinds.Type, where: str) -> WrongType | None:
    for part, part_kind, place in _parts(value, kind, where):
        failure = wrong_type_in(part, part_kind, place)
        if failure is not None:
            return failure
    return None


def _parts(value: Any, kind: kinds.Type, where: str) -> list[tuple[object, kinds.Type, str]]:
    """The items, keys or fields of a value, each with its declared type and its place."""
    match kind:
        case kinds.ListType() | kinds.VarTupleType():
            return [(item, kind.item_type, f"{where}[{at}]") for at, item in enumerate(value)]
        case kinds.TupleType():
            pairs = zip(value, kind.item_types, strict=False)
            return [(item, item_kind, f"{where}[{at}]") for at, (item, item_kind) in enumerate(pairs)]
        case kinds.DictType():
            keys = [(key, kind.key_type, f"a key of {where}") for key in value]
            return [*keys, *[(item, kind.value_type, f"a value of {where}") for item in value.values()]]
        case kinds.StructType() | kinds.DataclassType() if isinstance(value, dict):
            given = [field for field in kind.fields if field.encode_name in value]
            return [(value[field.encode_name], field.type, f"{where}.{field.name}") for field in given]
        case kinds.StructType() | kinds.DataclassType():
            return [(getattr(value, field.name), field.type, f"{where}.{field.name}") for field in kind.fields]
    return []
